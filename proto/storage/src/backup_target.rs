//! The cluster's backup target: one location, its credentials, and the schedule of the site.
//!
//! They are two objects of the internal kind `Cluster`, which no API client can read or write. The
//! store encrypts the one with the credentials like a Secret. Both stay valid in a restored cluster.
//!
//! Invariant: the target and its credentials are written and removed in one transaction.

pub mod credentials;
pub mod location;
pub mod repository;
pub mod verification;

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{CLUSTERS, Kind},
    record::{Record, RecordError, RecordType},
    snapshot::Snapshot,
};
use quorate_proto::{
    kv::{
        key::{Key, KeyError},
        txn::Txn,
    },
    rpc::volume::{Schedule, TargetCredentials, TargetStatus},
};
use serde::{Deserialize, Serialize};

use self::{location::Location, verification::Verification};

/// The name of the target's record.
const TARGET: &str = "backup-target";
/// The name of the credentials' record.
const CREDENTIALS: &str = "backup-credentials";

/// The backup target. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupTarget {
    /// Changes with the location or the password, and with a reset. The records of its repositories name it.
    pub id: String,
    /// The time at which it got its ID, as a Unix timestamp. Earlier backups may be out of reach.
    #[serde(default)]
    pub created: i64,
    /// The directory that holds the repositories.
    pub location: Location,
    /// The schedule of the site, which also applies to claims without another one.
    pub schedule: Option<Schedule>,
    /// The time of day of that schedule, as the text of a `TimeOfDay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_of_day: Option<String>,
    /// The time of the last backup of the site, as a Unix timestamp.
    pub last_site_backup: Option<i64>,
    /// The reason why the last backup of the site has failed.
    pub site_backup_error: Option<String>,
    /// The time at which the last backup of the site has failed, as a Unix timestamp.
    pub site_backup_failed: Option<i64>,
    /// The time at which the target or its interval last changed, as a Unix timestamp.
    pub configured: i64,
    /// Whether scheduled backups and pruning are suspended, so that a restored cluster does not write to
    /// the target of a site that still runs. It ends when that site has missed a backup, or when the target or its
    /// schedule is set.
    #[serde(default)]
    pub is_suspended: bool,
    /// The ID of the site backup from which the cluster was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<String>,
    /// Whether an administrator has accepted a directory on the file system of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_same_file_system: bool,
    /// The nodes whose last backup found data of theirs on the target's file system, each with one such path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub same_file_system: BTreeMap<String, String>,
}

impl RecordType for BackupTarget {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "backupTarget";

    fn name(&self) -> String {
        TARGET.to_owned()
    }

    fn uid(&self) -> String {
        TARGET.to_owned()
    }
}

impl BackupTarget {
    /// Creates a target without a schedule or a backup.
    #[must_use]
    pub const fn new(id: String, location: Location, now: i64) -> Self {
        Self {
            id,
            created: now,
            location,
            schedule: None,
            time_of_day: None,
            last_site_backup: None,
            site_backup_error: None,
            site_backup_failed: None,
            configured: now,
            is_suspended: false,
            restored_from: None,
            allows_same_file_system: false,
            same_file_system: BTreeMap::new(),
        }
    }

    /// Reads the target, if one is set.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn read(snapshot: &Snapshot) -> Result<Option<Self>, RecordError> {
        Ok(Record::read(snapshot, TARGET)?.map(|(_, target)| target))
    }

    /// Adds the write of this record to a transaction, which then fails if the record has changed since
    /// `snapshot`.
    ///
    /// # Errors
    /// Fails if the record's key is invalid, which is a bug.
    pub fn write(&self, snapshot: &Snapshot, txn: Txn) -> Result<Txn, KeyError> {
        Record::write(self, snapshot, txn)
    }

    /// Like [`Self::write`], but also replaces the credentials.
    ///
    /// # Errors
    /// Fails if a record's key is invalid, which is a bug.
    pub fn write_with_credentials(
        &self,
        credentials: &TargetCredentials,
        snapshot: &Snapshot,
        txn: Txn,
    ) -> Result<Txn, KeyError> {
        let record = Record::document(&Credentials(credentials.clone()));
        Ok(self.write(snapshot, txn)?.put(credentials_key()?, record))
    }

    /// Adds the removal of the target and its credentials to a transaction.
    ///
    /// # Errors
    /// Fails if a record's key is invalid, which is a bug.
    pub fn remove(snapshot: &Snapshot, txn: Txn) -> Result<Txn, KeyError> {
        Ok(Self::expect_unchanged(snapshot, txn)?.delete(target_key()?).delete(credentials_key()?))
    }

    /// Makes a transaction fail if the record has changed since `snapshot`.
    ///
    /// # Errors
    /// Fails if the record's key is invalid, which is a bug.
    pub fn expect_unchanged(snapshot: &Snapshot, txn: Txn) -> Result<Txn, KeyError> {
        Record::<Self>::expect_unchanged(snapshot, TARGET, txn)
    }

    /// Records a complete backup of the site.
    pub fn record_site_success(&mut self, time: i64) {
        self.last_site_backup = Some(time);
        self.site_backup_error = None;
        self.site_backup_failed = None;
    }

    /// Records a failed backup of the site.
    pub fn record_site_failure(&mut self, error: &str, time: i64) {
        self.site_backup_error = Some(error.to_owned());
        self.site_backup_failed = Some(time);
    }

    /// Returns the target as users see it. `site` has the verifications of the site's repository.
    #[must_use]
    pub fn status(&self, site: Verification) -> TargetStatus {
        TargetStatus {
            location: self.location.to_string(),
            schedule: self.schedule,
            time_of_day: self.time_of_day.clone(),
            last_site_backup: self.last_site_backup,
            site_backup_error: self.site_backup_error.clone(),
            last_site_verified: site.passed,
            site_verification_error: site.fault.map(|fault| fault.error),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Credentials(TargetCredentials);

impl RecordType for Credentials {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "backupCredentials";

    fn name(&self) -> String {
        CREDENTIALS.to_owned()
    }

    fn uid(&self) -> String {
        CREDENTIALS.to_owned()
    }
}

/// Reads the credentials, with the administrator's password. Only a member's snapshot has them.
///
/// They are missing beside a target only if they cannot be decrypted or decoded. The cause is dropped,
/// because it could quote a secret.
#[must_use]
pub fn read_credentials(snapshot: &Snapshot) -> Option<TargetCredentials> {
    let (_, Credentials(credentials)) = Record::read(snapshot, CREDENTIALS).ok()??;
    Some(credentials)
}

/// Returns the key of the target's record.
///
/// # Errors
/// Fails if the key is invalid, which is a bug.
pub fn target_key() -> Result<Key, KeyError> {
    CLUSTERS.key(None, TARGET)
}

/// Returns the key of the credentials' record.
///
/// # Errors
/// Fails if the key is invalid, which is a bug.
pub fn credentials_key() -> Result<Key, KeyError> {
    CLUSTERS.key(None, CREDENTIALS)
}

/// Returns whether a key is that of the target's record.
#[must_use]
pub fn is_target_key(key: &Key) -> bool {
    CLUSTERS.matches_key(key) && key.name() == TARGET
}

/// Returns whether a key is that of the credentials' record.
#[must_use]
pub fn is_credentials_key(key: &Key) -> bool {
    CLUSTERS.matches_key(key) && key.name() == CREDENTIALS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_and_credentials_are_written_and_removed_together() {
        let mut snapshot = Snapshot::default();
        let mut target = BackupTarget::new("a".to_owned(), Location::parse("/mnt/backups").unwrap(), 1);
        let credentials = TargetCredentials { password: "secret".to_owned(), ..TargetCredentials::default() };
        snapshot.commit(&target.write_with_credentials(&credentials, &snapshot, Txn::new()).unwrap()).unwrap();
        assert_eq!(BackupTarget::read(&snapshot).unwrap().as_ref(), Some(&target));

        let outdated = BackupTarget::remove(&snapshot, Txn::new()).unwrap();
        target.record_site_failure("no space", 2);
        target.record_site_success(3);
        snapshot.commit(&target.write(&snapshot, Txn::new()).unwrap()).unwrap();
        let status = BackupTarget::read(&snapshot).unwrap().unwrap().status(Verification::default());
        assert_eq!((status.last_site_backup, status.site_backup_error), (Some(3), None));
        assert_eq!(read_credentials(&snapshot), Some(credentials));
        assert!(snapshot.commit(&outdated).is_err());

        snapshot.commit(&BackupTarget::remove(&snapshot, Txn::new()).unwrap()).unwrap();
        assert_eq!((BackupTarget::read(&snapshot), read_credentials(&snapshot)), (Ok(None), None));
    }
}
