//! Retention: the scheduled backups that may be deleted.
//!
//! It counts the periods that have a backup and ignores their age, so neither a clock that jumps nor a long
//! series of failures can expire the last good ones. Each period keeps its first backup, so further runs within
//! it displace nothing.
//!
//! Invariant: the newest scheduled backup of each volume, every manual backup, every backup of another cluster,
//! every backup of a volume that its claim no longer has, and the last one before a volume lost most of its data,
//! remain.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::{Timestamp, tz::TimeZone};
use quorate_objects::{compose::release::KEPT_COPY, kinds::PERSISTENTVOLUMECLAIMS, snapshot::Snapshot};
use quorate_proto::{
    clock::MAX_CLOCK_SKEW,
    rpc::volume::{BackedUpVolume, BackupSnapshot, Schedule},
};

use super::schedule::schedule_of;

/// A smaller volume has only lock files and the like, which come and go.
const MIN_LOSS_BYTES: u64 = 4096;

const DAY_SECONDS: i64 = 24 * 3600;

/// The number of copies from before a release that a volume keeps, in the target and on its node.
pub const RELEASE_COPIES: usize = 10;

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

/// Bounds what a volume keeps whose size swings all the time.
const MAX_LATEST_LOSSES: usize = 8;

/// A volume's sizes in two successive backups.
struct Loss<'a> {
    before: u64,
    after: u64,
    backups: [&'a str; 2],
}

/// Returns the backups before and after the losses of most of a volume's data. `backups` is oldest
/// first. The one after a loss stays as its evidence, since the volume may grow again without its old data.
fn around_losses<'a>(backups: &'a [BackupSnapshot], directory: &str) -> Vec<&'a str> {
    let with_volume = |backup: &'a BackupSnapshot| {
        let volume = backup.volumes.iter().find(|volume| volume.directory == directory)?;
        (!backup.is_foreign).then_some((backup, volume.used_bytes))
    };
    let series: Vec<(&BackupSnapshot, Option<u64>)> = backups.iter().filter_map(with_volume).collect();
    let mut losses = Vec::new();
    for ((earlier, used_before), (later, used_after)) in series.iter().zip(series.iter().skip(1)) {
        let Some((before, after)) = used_before.zip(*used_after).or(earlier.bytes.zip(later.bytes)) else { continue };
        if before >= MIN_LOSS_BYTES && after < before / 2 {
            losses.push(Loss { before, after, backups: [earlier.id.as_str(), later.id.as_str()] });
        }
    }
    let largest = losses.iter().max_by_key(|loss| loss.before);
    let most_complete = losses.iter().max_by_key(|loss| loss.before / loss.after.max(1));
    let latest = losses.iter().rev().take(MAX_LATEST_LOSSES);
    let kept: BTreeSet<&str> = latest.chain(largest).chain(most_complete).flat_map(|loss| loss.backups).collect();
    kept.into_iter().collect()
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
        kept.extend(around_losses(backups, directory));
        kept.extend(series.iter().map(|backup| backup.id).filter(|id| !released.contains(id)));
    }
    expired.extend(beyond_release_copies(backups));
    kept.extend(snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).filter_map(|it| it.object.annotation(KEPT_COPY)));
    expired.difference(&kept).map(|id| (*id).to_owned()).collect()
}

/// Returns the backups from before a release whose volumes all have [`RELEASE_COPIES`] newer ones. `backups` is oldest
/// first.
fn beyond_release_copies(backups: &[BackupSnapshot]) -> Vec<&str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut expired = Vec::new();
    for backup in backups.iter().rev().filter(|backup| backup.is_before_release && !backup.is_foreign) {
        let mut is_needed = false;
        for volume in &backup.volumes {
            let count = counts.entry(&volume.directory).or_default();
            *count += 1;
            is_needed |= *count <= RELEASE_COPIES;
        }
        if !is_needed {
            expired.push(backup.id.as_str());
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_before_a_loss_stays_although_the_volume_grows_again() {
        let backup = |(index, kibibytes): (usize, &u64)| {
            let volume = BackedUpVolume {
                directory: "pvc-1".to_owned(),
                used_bytes: Some(kibibytes << 10),
                ..Default::default()
            };
            BackupSnapshot { id: index.to_string(), volumes: vec![volume], ..Default::default() }
        };
        let kept =
            |sizes: &[u64]| around_losses(&sizes.iter().enumerate().map(backup).collect::<Vec<_>>(), "pvc-1").join(" ");
        assert_eq!(kept(&[900, 1000, 600, 700]), "");
        assert_eq!(kept(&[900, 1000, 0, 30, 2000]), "1 2");
        assert_eq!(kept(&[1000, 0, 2000, 900]), "0 1 2 3");
        let swinging = kept(&[&[1000, 0][..], &[2000, 900].repeat(20)].concat());
        assert!(swinging.starts_with("0 1 ") && swinging.split(' ').count() == 2 + 2 * MAX_LATEST_LOSSES, "{swinging}");
    }

    #[test]
    fn each_volume_keeps_its_ten_newest_copies_from_before_a_release() {
        let backup = |index: usize| {
            let directories = if index == 1 { &["db", "media"][..] } else { &["db"] };
            let volume = |name: &&str| BackedUpVolume { directory: (*name).to_owned(), ..Default::default() };
            let volumes = directories.iter().map(volume).collect();
            BackupSnapshot { id: index.to_string(), volumes, is_before_release: index != 0, ..Default::default() }
        };
        assert_eq!(beyond_release_copies(&(0..14).map(backup).collect::<Vec<_>>()), ["3", "2"]);
    }
}
