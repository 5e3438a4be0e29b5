//! The backups in a target, their schedule, and the target's settings.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::kv::txn::Document;

/// The default of [`Schedule::verify_bytes`]. A link of 1 Mbit/s carries it in 36 minutes.
pub const DEFAULT_VERIFY_BYTES: u64 = 256 << 20;

/// One complete backup of the volumes that share a pod. Release 0.3 recorded none of the optional fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupSnapshot {
    /// restic's ID of the snapshot.
    pub id: String,
    /// The time of the backup by its node's clock, as a Unix timestamp.
    pub time: i64,
    /// Whether a schedule started it.
    pub is_scheduled: bool,
    /// Whether a Compose release started it. Retention deletes only these and the scheduled ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_before_release: bool,
    /// The volumes.
    pub volumes: Vec<BackedUpVolume>,
    /// The ID of the cluster that wrote it.
    pub cluster: Option<String>,
    /// Whether it is known that another cluster wrote it than the one that lists it.
    pub is_foreign: bool,
    /// Its place in the order of the repository: one more than that of every backup that was there before.
    pub sequence: Option<u64>,
    /// The revision of its cluster's store at which it was requested.
    pub revision: Option<u64>,
    /// The size of its files.
    pub bytes: Option<u64>,
    /// The identity of its namespace. Releases before 0.5 recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace_identity: Option<String>,
    /// Whether it is known to be of another namespace than the one that has that name now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_earlier_namespace: bool,
}

impl BackupSnapshot {
    /// Returns whether it can be of the namespace with this identity. An unknown identity matches any.
    #[must_use]
    pub fn may_be_of(&self, identity: Option<&str>) -> bool {
        self.namespace_identity.as_deref().zip(identity).is_none_or(|(own, other)| own == other)
    }
}

/// A volume in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackedUpVolume {
    /// The name of the claim.
    pub claim: String,
    /// The top-level directory in the snapshot. It is the name of the PersistentVolume, which is made from the
    /// claim's UID and so identifies the volume.
    pub directory: String,
    /// The claim's storage request, in bytes.
    pub requested_bytes: u64,
    /// The claim's storage class, if it is replicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Whether the volume got its data from a restore, and so continues the series that its user chose.
    #[serde(default)]
    pub is_restored: bool,
    /// The rest of the claim. Responses leave it out, because a thousand of them would exceed their limit.
    #[serde(skip)]
    pub metadata: Option<ClaimMetadata>,
    /// The size of its files. Releases before 0.5 recorded only that of the whole backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
    /// The Compose release that ran on the volume, according to the metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<BackedUpRelease>,
    /// Whether it was backed up apart from the other volumes of its pods, according to the metadata.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_separate: bool,
}

/// A file or a directory in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPath {
    /// The namespace of the backup.
    pub namespace: String,
    /// The ID of the backup, or its start.
    pub snapshot: String,
    /// The claim whose volume has the path.
    pub claim: String,
    /// The path in that volume.
    pub path: String,
    /// Selects the lines of `restic ls --json`, instead of a file's contents or a directory's tar archive.
    pub is_listing: bool,
}

/// A release of a Compose project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpRelease {
    /// The name of the project.
    pub project: String,
    /// The ID of the release, which starts with its number.
    pub id: String,
}

/// What a backup records of a claim, so that a restore can create it again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimMetadata {
    /// The labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The annotations that users write, which include the claim's schedule.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The storage class.
    pub class: Option<String>,
    /// The access modes.
    pub access_modes: Vec<String>,
    /// The number of labels and annotations that did not fit.
    pub omitted: usize,
}

/// Data that no backup covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UnprotectedData {
    /// The namespace of `object`.
    pub namespace: Option<String>,
    /// The claim, volume or workload that has the data, as `KIND/NAME`.
    pub object: String,
    /// What the data is, and why no backup has it.
    pub reason: String,
}

impl fmt::Display for UnprotectedData {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(formatter, "{} in namespace {namespace}: {}", self.object, self.reason),
            None => write!(formatter, "{}: {}", self.object, self.reason),
        }
    }
}

/// The result of restoring the objects of a namespace. Each object is named as `KIND/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoredObjects {
    /// The ID of the site backup.
    pub snapshot: String,
    /// Its time, as a Unix timestamp.
    pub time: i64,
    /// The ID of the cluster that wrote it.
    pub cluster: String,
    /// The revision of that cluster's store at which it was requested.
    pub revision: Option<u64>,
    /// The objects that were created.
    pub created: Vec<String>,
    /// The number of objects that exist, and were left as they are.
    pub existing: usize,
    /// The objects that were refused, each with the reason.
    pub refused: BTreeMap<String, String>,
    /// The backup's claims of the built-in classes, each with the name of the volume that it had.
    pub claims: BTreeMap<String, String>,
    /// The access that the created RoleBindings give, and the bindings that are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub access_warnings: Vec<String>,
    /// The identity of the namespace in the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace_identity: Option<String>,
}

/// The interval, the retention and the verification of scheduled backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    /// The interval.
    pub every_seconds: u64,
    /// The number of intervals of which each claim keeps a backup.
    pub keep: u32,
    /// The same for days.
    #[serde(default)]
    pub keep_daily: u32,
    /// The same for weeks.
    #[serde(default)]
    pub keep_weekly: u32,
    /// The same for months.
    #[serde(default)]
    pub keep_monthly: u32,
    /// The amount of each repository that is read back in a day. 0 turns scheduled verification off.
    #[serde(default = "default_verify_bytes")]
    pub verify_bytes: u64,
}

const fn default_verify_bytes() -> u64 {
    DEFAULT_VERIFY_BYTES
}

impl Schedule {
    /// Creates a schedule whose other settings have their defaults.
    #[must_use]
    pub const fn new(every_seconds: u64, keep: u32) -> Self {
        Self { every_seconds, keep, keep_daily: 0, keep_weekly: 0, keep_monthly: 0, verify_bytes: DEFAULT_VERIFY_BYTES }
    }

    /// Returns the number of daily backups with which a schedule of another interval reaches as far back as this one.
    #[must_use]
    pub fn daily_backups_for(&self, every_seconds: u64) -> u32 {
        const DAY_SECONDS: u64 = 24 * 3600;
        let covered_days = self.every_seconds.saturating_mul(self.keep.into()) / DAY_SECONDS;
        let lost_days = if every_seconds < self.every_seconds { covered_days } else { 0 };
        self.keep_daily.max(u32::try_from(lost_days).unwrap_or(u32::MAX))
    }
}

/// The interval and the count of a [`Schedule`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicSchedule {
    /// See [`Schedule::every_seconds`].
    pub every_seconds: u64,
    /// See [`Schedule::keep`].
    pub keep: u32,
}

impl BasicSchedule {
    /// Returns the schedule with these settings, and the others of `current`.
    #[must_use]
    pub fn merge(self, current: Option<Schedule>) -> Schedule {
        let Self { every_seconds, keep } = self;
        Schedule { every_seconds, keep, ..current.unwrap_or(Schedule::new(every_seconds, keep)) }
    }
}

/// A backup target with its credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSettings {
    /// An absolute path, an `sftp:` location or an `s3:` location, in restic's notation.
    pub location: String,
    /// The JSON of a [`TargetCredentials`], so that kinds of credentials can be added. It may also have
    /// [`Self::ALLOW_SAME_FILE_SYSTEM`].
    pub credentials: SecretDocument,
}

impl TargetSettings {
    /// The key beside the credentials whose value `true` accepts a directory on the file system of the data.
    pub const ALLOW_SAME_FILE_SYSTEM: &str = "allowSameFileSystem";
}

/// A document that `Debug` does not print.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretDocument(pub Document);

impl fmt::Debug for SecretDocument {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SecretDocument(..)")
    }
}

/// The credentials of a backup target.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TargetCredentials {
    /// The password that encrypts the backups.
    pub password: String,
    /// The access key ID for S3.
    pub s3_access_key: Option<String>,
    /// The secret access key for S3.
    pub s3_secret_key: Option<String>,
    /// The region for S3.
    pub s3_region: Option<String>,
    /// The CA certificates of an S3 server, in PEM.
    pub ca_certificates: Option<String>,
    /// The private key for SFTP, without a passphrase.
    pub ssh_key: Option<String>,
    /// The host keys of the SFTP server, in the format of `known_hosts`.
    pub ssh_known_hosts: Option<String>,
}

impl fmt::Debug for TargetCredentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("TargetCredentials(..)")
    }
}

/// The backup target, without its credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TargetStatus {
    /// The location.
    pub location: String,
    /// The schedule of the site.
    pub schedule: Option<Schedule>,
    /// The time of day of that schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_of_day: Option<String>,
    /// The time of the last backup of the site, as a Unix timestamp.
    pub last_site_backup: Option<i64>,
    /// The reason why the last backup of the site has failed.
    pub site_backup_error: Option<String>,
    /// The time at which the site's repository was last read back without a fault, as a Unix timestamp.
    #[serde(default)]
    pub last_site_verified: Option<i64>,
    /// The reason why a later verification has failed.
    #[serde(default)]
    pub site_verification_error: Option<String>,
}
