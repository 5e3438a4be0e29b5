//! The record of one restic repository in the backup target: its identity, and the checks of its data.
//!
//! Every node that makes a backup can write to the whole target, so nothing in the target proves that a repository
//! is the one that the cluster created. Its master key does: restic draws it at random, and encrypts everything
//! else with it.
//!
//! Invariant: no two repositories on record have the same master key.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{CLUSTERS, Kind},
    record::{Record, RecordError, RecordType},
    snapshot::Snapshot,
};
use quorate_proto::kv::key::Key;
use serde::{Deserialize, Serialize};

use super::verification::{Verdict, Verification};

/// The name of the site's record. That of a namespace adds a dot and the namespace.
const NAME: &str = "backup-repository";

/// The largest number of shares into which restic divides a repository.
const MAX_SHARES: u32 = 256;

/// A repository that the cluster has used. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupRepository {
    /// The ID of the target. The record does not apply to another one.
    pub target: String,
    /// `None` for the site's repository.
    pub namespace: Option<String>,
    /// The SHA-256 digest of the master key.
    pub fingerprint: String,
    /// Whether it has the key for its own password, which opens no other repository.
    pub has_own_key: bool,
    /// The checks of its data.
    pub verification: Verification,
    /// The volumes that had a backup when a check last passed.
    pub verified_volumes: BTreeSet<String>,
    /// The number of shares that have passed, which selects the next one.
    pub passed_shares: u32,
    /// The share that is repeated until it passes.
    pub failed_share: Option<Share>,
}

/// The part of a repository's data that one check reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Its number, from 1 to `of`.
    pub number: u32,
    /// The number of shares.
    pub of: u32,
}

impl Share {
    /// All data.
    pub const ALL: Self = Self { number: 1, of: 1 };
}

impl RecordType for BackupRepository {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "backupRepository";

    fn name(&self) -> String {
        record_name(self.namespace.as_deref())
    }

    fn uid(&self) -> String {
        self.name()
    }
}

impl BackupRepository {
    /// Reads the record of a namespace's repository, or with `None` the site's, in the target with the ID `target`.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn read(snapshot: &Snapshot, target: &str, namespace: Option<&str>) -> Result<Option<Self>, RecordError> {
        let found = Record::<Self>::read(snapshot, &record_name(namespace))?;
        Ok(found.map(|(_, repository)| repository).filter(|repository| repository.target == target))
    }

    /// Reads all records, including those of earlier targets.
    ///
    /// # Errors
    /// Fails if one is unreadable.
    pub fn list(snapshot: &Snapshot) -> Result<Vec<Self>, RecordError> {
        let records = snapshot.list(&CLUSTERS).filter(|stored| is_repository_key(&stored.key));
        records.filter_map(|stored| Record::decode(snapshot, stored).transpose()).collect()
    }

    /// Returns the share that the next scheduled check reads of a repository with `total_bytes`. It has at most
    /// `share_bytes`, unless the repository has more than 256 such shares.
    #[must_use]
    pub fn next_share(&self, total_bytes: u64, share_bytes: u64) -> Share {
        if let Some(share) = self.failed_share {
            return share;
        }
        // With powers of two, a repository that grows splits its shares instead of mixing them.
        let needed = total_bytes.div_ceil(share_bytes.max(1)).min(u64::from(MAX_SHARES));
        let of = u32::try_from(needed).unwrap_or(MAX_SHARES).next_power_of_two();
        Share { number: self.passed_shares % of + 1, of }
    }

    /// Records a check at the Unix time `now`. `scheduled` is its share if a schedule started it, and `volumes` are
    /// those that have a backup.
    pub fn record(&mut self, verdict: Verdict, scheduled: Option<Share>, volumes: BTreeSet<String>, now: i64) {
        let is_damage = verdict.fault.as_ref().is_some_and(|fault| fault.is_damage);
        self.verification.record(verdict, now);
        if self.verification.fault.is_none() {
            self.verified_volumes = volumes;
            self.passed_shares = self.passed_shares.wrapping_add(u32::from(scheduled.is_some()));
            self.failed_share = None;
        } else if is_damage {
            self.failed_share = scheduled;
        }
    }
}

/// Returns whether a key is that of a repository's record.
#[must_use]
pub fn is_repository_key(key: &Key) -> bool {
    CLUSTERS.matches_key(key) && key.name().starts_with(NAME)
}

fn record_name(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| NAME.to_owned(), |namespace| format!("{NAME}.{namespace}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup_target::verification::Fault;

    #[test]
    fn shares_cover_the_repository_and_a_damaged_one_is_repeated() {
        let mut repository = BackupRepository::default();
        assert_eq!(repository.next_share(0, 100), Share::ALL);
        assert_eq!(repository.next_share(u64::MAX, 100).of, 256);
        let mut check = |total_bytes, is_damaged: bool| {
            let share = repository.next_share(total_bytes, 100);
            let fault = is_damaged.then(|| Fault { is_damage: true, error: "rotten".to_owned() });
            repository.record(Verdict { is_partial: true, fault }, Some(share), BTreeSet::new(), 1);
            (share.number, share.of)
        };
        assert_eq!([false; 5].map(|is_damaged| check(301, is_damaged)), [(1, 4), (2, 4), (3, 4), (4, 4), (1, 4)]);
        assert_eq!([check(301, true), check(900, false), check(900, false)], [(2, 4), (2, 4), (7, 16)]);
    }
}
