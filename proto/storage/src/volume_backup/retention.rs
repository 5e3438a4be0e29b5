//! Retention: the scheduled backups that may be deleted.
//!
//! It counts the periods that have a backup and ignores their age, so neither a clock that jumps nor a long
//! series of failures can expire the last good ones. Each period keeps its first backup, so further runs within
//! it displace nothing.
//!
//! Invariant: the newest scheduled backup of each volume, every manual backup, every backup of another cluster,
//! and every backup of a volume that its claim no longer has, remain.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::{Timestamp, tz::TimeZone};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, snapshot::Snapshot};
use quorate_proto::rpc::volume::{BackedUpVolume, BackupSnapshot, Schedule};

use super::{history::MAX_CLOCK_SKEW, schedule::schedule_of};

const DAY_SECONDS: i64 = 24 * 3600;

/// A backup in a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DatedBackup<'a> {
    /// Its ID.
    pub id: &'a str,
    /// Its time, as a Unix timestamp.
    pub time: i64,
    /// Its place in the order of its repository. Release 0.3 recorded none.
    pub sequence: Option<u64>,
}

impl<'a> From<&'a BackupSnapshot> for DatedBackup<'a> {
    fn from(backup: &'a BackupSnapshot) -> Self {
        Self { id: &backup.id, time: backup.time, sequence: backup.sequence }
    }
}

/// A division of time, in UTC.
#[derive(Clone, Copy)]
enum Period {
    Interval { seconds: u64 },
    Day,
    Week,
    Month,
}

impl Period {
    /// Returns the number of the period that contains a Unix time.
    fn number(self, time: i64) -> i64 {
        match self {
            Self::Interval { seconds } => time.div_euclid(i64::try_from(seconds.max(1)).unwrap_or(i64::MAX)),
            Self::Day => time.div_euclid(DAY_SECONDS),
            // The epoch was a Thursday, and a week starts on Monday.
            Self::Week => (time.div_euclid(DAY_SECONDS) + 3).div_euclid(7),
            Self::Month => {
                let date = TimeZone::UTC.to_datetime(Timestamp::from_second(time).unwrap_or(Timestamp::UNIX_EPOCH));
                i64::from(date.year()) * 12 + i64::from(date.month())
            }
        }
    }

    /// Returns the first backup of each of the `count` periods that have the newest backups.
    fn first_backups<'a>(
        self,
        newest_first: &[DatedBackup<'a>],
        count: u32,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut first = BTreeMap::new();
        for backup in newest_first {
            let period = self.number(backup.time);
            if first.contains_key(&period) || first.len() < count as usize {
                first.insert(period, backup.id);
            }
        }
        first.into_values()
    }
}

/// Returns the IDs in a series of backups that a schedule does not keep. The newest `keep` always remain.
///
/// `written` is the backup that has just been written. It is the newest, whatever its node's clock said. Other
/// backups without a sequence that are dated after `now` are neither counted nor deleted, because either clock
/// may be wrong.
#[must_use]
pub fn beyond_keep<'a>(
    series: &[DatedBackup<'a>],
    schedule: Schedule,
    written: Option<&str>,
    now: i64,
) -> Vec<&'a str> {
    let is_written = |backup: &DatedBackup<'_>| Some(backup.id) == written;
    let mut counted = series.to_vec();
    // A node of release 0.3 writes this series now, so the backups with a sequence are not the newest.
    if series.iter().any(|backup| is_written(backup) && backup.sequence.is_none()) {
        for backup in &mut counted {
            backup.sequence = None;
        }
    }
    let horizon = now.saturating_add(MAX_CLOCK_SKEW);
    counted.retain(|backup| backup.sequence.is_some() || backup.time <= horizon || is_written(backup));
    counted.sort_by_key(|backup| Reverse((is_written(backup), backup.sequence, backup.time, backup.id)));

    let newest = counted.iter().take(schedule.keep.max(1) as usize);
    let mut kept: BTreeSet<&str> = newest.map(|backup| backup.id).collect();
    kept.extend(Period::Interval { seconds: schedule.every_seconds }.first_backups(&counted, schedule.keep));
    kept.extend(Period::Day.first_backups(&counted, schedule.keep_daily));
    kept.extend(Period::Week.first_backups(&counted, schedule.keep_weekly));
    kept.extend(Period::Month.first_backups(&counted, schedule.keep_monthly));
    counted.into_iter().map(|backup| backup.id).filter(|id| !kept.contains(id)).collect()
}

/// Returns the IDs of the backups of a namespace that no claim keeps. `written` and `now` are as for
/// [`beyond_keep`].
#[must_use]
pub fn surplus(
    snapshot: &Snapshot,
    namespace: &str,
    backups: &[BackupSnapshot],
    written: Option<&str>,
    now: i64,
) -> Vec<String> {
    let mut by_volume: BTreeMap<(&str, &str), Vec<DatedBackup<'_>>> = BTreeMap::new();
    for backup in backups.iter().filter(|backup| backup.is_scheduled && !backup.is_foreign) {
        for BackedUpVolume { claim, directory, .. } in &backup.volumes {
            by_volume.entry((claim.as_str(), directory.as_str())).or_default().push(backup.into());
        }
    }
    let mut expired = BTreeSet::new();
    let mut kept = BTreeSet::new();
    for ((claim, directory), series) in by_volume {
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), claim).map(|stored| &stored.object);
        // A claim that was deleted and created again has another volume. The backups of its empty
        // directory must not displace those of the data.
        let claim = claim.filter(|claim| claim.as_claim().volume_name() == Some(directory));
        let released = match claim.map(|claim| schedule_of(snapshot, claim)) {
            None => Vec::new(),
            // It expires nothing itself, but must not make its pod's other claims keep everything.
            Some(None) => beyond_keep(&series, Schedule::new(1, 1), written, now),
            Some(Some(schedule)) => {
                let released = beyond_keep(&series, schedule, written, now);
                expired.extend(released.iter().copied());
                released
            }
        };
        let released: BTreeSet<&str> = released.into_iter().collect();
        kept.extend(series.iter().map(|backup| backup.id).filter(|id| !released.contains(id)));
    }
    expired.difference(&kept).map(|id| (*id).to_owned()).collect()
}
