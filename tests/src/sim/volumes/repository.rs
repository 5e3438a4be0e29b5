//! The model of a restic repository, and the checks of what is selected from it and deleted.
//!
//! The cluster sees only the tags and the times of the snapshots. The checks use the true origin and order instead.

use std::collections::BTreeSet;

use quorate_proto::{
    clock::Timestamp,
    rpc::volume::{BackedUpVolume, BackupSnapshot, Schedule},
};
use quorate_volume::repository::{
    BEFORE_RELEASE, COMPLETE, Provenance, Snapshot, SnapshotId, backup_tags, next_sequence, to_backups,
};

use super::{Contents, ledger::Ledger};

const DAY: i64 = 24 * 3600;

/// The repository of the namespace.
pub(super) struct Repository {
    /// The ID of the simulated cluster.
    cluster: String,
    /// Every backup that has been written, in the true order.
    pub(super) history: Vec<Backup>,
}

/// A backup, and the truth about it.
pub(super) struct Backup {
    snapshot: Snapshot,
    claim: String,
    pub(super) volume: String,
    pub(super) contents: Contents,
    is_scheduled: bool,
    is_foreign: bool,
    /// Whether a backup had been restored into its volume.
    follows_restore: bool,
    is_deleted: bool,
}

/// A backup that a node is about to write.
pub(super) struct NewBackup<'a> {
    pub(super) id: &'a str,
    pub(super) operation: &'a str,
    pub(super) cluster: String,
    pub(super) revision: Option<u64>,
    pub(super) is_scheduled: bool,
    pub(super) is_before_release: bool,
    pub(super) volume: BackedUpVolume,
    pub(super) contents: Contents,
    /// The time by the node's own clock, as a Unix timestamp.
    pub(super) time: i64,
    /// See [`Backup::follows_restore`].
    pub(super) follows_restore: bool,
}

impl Backup {
    pub(super) fn id(&self) -> &str {
        self.snapshot.id.as_str()
    }

    fn time(&self) -> i64 {
        self.snapshot.time.as_second()
    }
}

impl Repository {
    pub(super) const fn new(cluster: String) -> Self {
        Self { cluster, history: Vec::new() }
    }

    pub(super) fn existing(&self) -> impl Iterator<Item = &Backup> {
        self.history.iter().filter(|backup| !backup.is_deleted)
    }

    /// Finds a backup by its full ID, even if it has been deleted.
    pub(super) fn find(&self, id: &str) -> Option<&Backup> {
        self.history.iter().find(|backup| backup.id() == id)
    }

    /// Returns the backup that an earlier attempt of an operation has completed.
    pub(super) fn written_by(&self, operation: &str) -> Option<&Backup> {
        self.existing().find(|backup| backup.snapshot.operation() == Some(operation))
    }

    /// Returns the backups as the cluster reads them from their tags.
    pub(super) fn list(&self) -> Vec<BackupSnapshot> {
        to_backups(&self.snapshots(), &self.cluster)
    }

    /// Returns the snapshots by time, as restic lists them.
    fn snapshots(&self) -> Vec<Snapshot> {
        let mut snapshots: Vec<Snapshot> = self.existing().map(|backup| backup.snapshot.clone()).collect();
        snapshots.sort_by_key(|snapshot| snapshot.time);
        snapshots
    }

    pub(super) fn write(&mut self, new: NewBackup<'_>) {
        let is_foreign = new.cluster != self.cluster;
        let sequence = next_sequence(&self.snapshots());
        let provenance = Provenance { cluster: new.cluster, sequence, revision: new.revision };
        let mut tags = backup_tags(new.operation, new.is_scheduled, &provenance, std::slice::from_ref(&new.volume));
        tags.push(COMPLETE.to_owned());
        tags.extend(new.is_before_release.then(|| BEFORE_RELEASE.to_owned()));
        let snapshot = Snapshot {
            id: SnapshotId::parse(new.id).expect("valid ID"),
            time: Timestamp::from_second(new.time).expect("valid time"),
            tags,
            original: None,
        };
        self.history.push(Backup {
            snapshot,
            claim: new.volume.claim,
            volume: new.volume.directory,
            contents: new.contents,
            is_scheduled: new.is_scheduled,
            is_foreign,
            follows_restore: new.follows_restore,
            is_deleted: false,
        });
    }

    /// Writes a scheduled backup of another cluster's claim.
    pub(super) fn write_foreign(&mut self, id: &str, claim: &str, contents: Contents, time: i64) {
        let volume = BackedUpVolume {
            claim: claim.to_owned(),
            directory: format!("pvc-foreign-{claim}"),
            requested_bytes: 1 << 30,
            ..BackedUpVolume::default()
        };
        self.write(NewBackup {
            id,
            operation: id,
            cluster: "foreign".to_owned(),
            revision: None,
            is_scheduled: true,
            is_before_release: false,
            volume,
            contents,
            time,
            follows_restore: false,
        });
    }

    /// Deletes a backup on request. Only a forced request may take the last one of a volume.
    pub(super) fn delete(&mut self, id: &str, is_forced: bool, ledger: &mut Ledger) {
        let volume = self.mark_deleted(id);
        if !is_forced && !self.existing().any(|backup| backup.volume == volume) {
            ledger.violate(format!("the last backup of {volume} was deleted without force"));
        }
        ledger.reach("a backup was deleted on request");
    }

    /// Deletes the backups that retention has released. `schedule_of` returns the schedule of a volume's claim.
    pub(super) fn expire(
        &mut self,
        ids: &[String],
        schedule_of: impl Fn(&str) -> Option<Schedule>,
        ledger: &mut Ledger,
    ) {
        let mut expirable = BTreeSet::new();
        let volumes: BTreeSet<&str> = self.existing().map(|backup| backup.volume.as_str()).collect();
        for volume in volumes {
            if let Some(schedule) = schedule_of(volume) {
                expirable.extend(self.expirable(volume, schedule, ledger));
            }
        }
        for id in ids {
            let volume = self.mark_deleted(id);
            if !expirable.contains(id) {
                ledger.violate(format!("retention has deleted backup {id:.8} of {volume}, which had to stay"));
            }
            ledger.reach("retention has deleted a backup");
        }
    }

    /// Returns the IDs of a volume's scheduled backups that are neither among the newest nor the first of a kept period.
    fn expirable(&self, volume: &str, schedule: Schedule, ledger: &mut Ledger) -> Vec<String> {
        let is_in_series = |backup: &Backup| backup.volume == volume && backup.is_scheduled && !backup.is_foreign;
        let series: Vec<&Backup> = self.existing().filter(|backup| is_in_series(backup)).collect();
        let mut older = series[..series.len().saturating_sub(schedule.keep as usize)].to_vec();
        // The epoch was three days after a Monday.
        for (length, shift, count) in [
            (schedule.every_seconds.cast_signed(), 0, schedule.keep),
            (DAY, 0, schedule.keep_daily),
            (7 * DAY, 3 * DAY, schedule.keep_weekly),
        ] {
            let period_of = |backup: &Backup| (backup.time() + shift) / length;
            let mut periods: Vec<i64> = Vec::new();
            for period in series.iter().rev().map(|backup| period_of(backup)) {
                if !periods.contains(&period) {
                    periods.push(period);
                }
            }
            for period in periods.into_iter().take(count as usize) {
                let first = series.iter().find(|backup| period_of(backup) == period).expect("a period has a backup");
                if let Some(position) = older.iter().position(|backup| backup.id() == first.id()) {
                    older.remove(position);
                    ledger.reach("an older backup was kept for its period");
                }
            }
        }
        older.into_iter().map(|backup| backup.id().to_owned()).collect()
    }

    /// Returns the backup's volume.
    fn mark_deleted(&mut self, id: &str) -> String {
        let backup = self.history.iter_mut().find(|backup| backup.id() == id).expect("only listed backups are deleted");
        backup.is_deleted = true;
        backup.volume.clone()
    }

    /// Checks the backup that was selected as the latest of a claim that has `volume`. Of the first `written` backups,
    /// those that still exist were surely candidates.
    pub(super) fn check_latest(&self, id: &str, volume: Option<&str>, written: usize, ledger: &mut Ledger) {
        let position = self.history.iter().position(|backup| backup.id() == id).expect("the backup was written");
        let selected = &self.history[position];
        if selected.is_foreign {
            ledger.violate(format!("backup {id:.8} of another cluster was selected as the latest"));
        }
        // By restoring into the claim's volume, the user has chosen that origin.
        let is_chosen_origin = selected.follows_restore && volume == Some(selected.volume.as_str());
        for (order, other) in self.history[..written].iter().enumerate() {
            if other.is_deleted || other.claim != selected.claim {
                continue;
            }
            if other.volume != selected.volume {
                if !is_chosen_origin {
                    ledger.violate(format!("backup {id:.8} was selected, but {:.8} has another origin", other.id()));
                }
            } else if order > position {
                ledger.violate(format!("backup {id:.8} was selected, but {:.8} is newer", other.id()));
            } else if other.time() > selected.time() {
                ledger.reach("the latest backup was selected against the clocks");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [&str; 3] = ["00000000", "11111111", "22222222"];

    /// Returns a repository with three scheduled backups of one volume, an hour apart.
    fn repository() -> Repository {
        let mut repository = Repository::new("own".to_owned());
        for (id, hour) in IDS.into_iter().zip(0_i64..) {
            repository.write(NewBackup {
                id,
                operation: id,
                cluster: "own".to_owned(),
                revision: None,
                is_scheduled: true,
                is_before_release: false,
                volume: BackedUpVolume { claim: "data".to_owned(), directory: "v".to_owned(), ..Default::default() },
                contents: 1,
                time: hour * 3600,
                follows_restore: false,
            });
        }
        repository
    }

    #[test]
    fn only_the_backup_between_the_first_of_the_day_and_the_newest_may_expire() {
        let schedule = Schedule { keep_daily: 1, ..Schedule::new(3600, 1) };
        for (id, violations) in IDS.into_iter().zip([1, 0, 1]) {
            let mut ledger = Ledger::default();
            repository().expire(&[id.to_owned()], |_| Some(schedule), &mut ledger);
            assert_eq!(ledger.violations.len(), violations, "{id}");
        }
    }

    #[test]
    fn outdated_or_ambiguous_selection_is_found() {
        let mut repository = repository();
        repository.write_foreign("33333333", "data", 2, 0);
        for (id, written, violations) in [(IDS[2], 3, 0), (IDS[1], 3, 1), (IDS[2], 4, 1)] {
            let mut ledger = Ledger::default();
            repository.check_latest(id, Some("v"), written, &mut ledger);
            assert_eq!(ledger.violations.len(), violations, "{:?}", ledger.violations);
        }
    }
}
