//! The backup schedule in the ConfigMap `kube-system/quorate-backup`, and its timing and retention
//! decisions (pure).
//!
//! The ConfigMap has no path or URL. A user who can write it can change the recipients, but cannot
//! make a member deliver a backup.

use std::{collections::BTreeMap, time::Duration};

use quorate_age::{InvalidRecipient, Recipient};
use quorate_objects::{meta::duration, object::Object, settings};
use thiserror::Error;

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// The name of the ConfigMap.
pub const NAME: &str = "quorate-backup";

/// The interval of a schedule that specifies none.
pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The number of retained backups of a schedule that specifies none.
pub const DEFAULT_KEEP: usize = 7;

const MAX_INTERVAL_SECONDS: u64 = 366 * 24 * 3600;
const MAX_KEEP: usize = 1000;
const MAX_RECIPIENTS: usize = 32;

/// A backup schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// The interval between backups.
    pub every: Duration,
    /// The number of backups that each member retains.
    pub keep: usize,
    /// The recipients to which the backups are encrypted.
    pub recipients: Vec<Recipient>,
}

/// An invalid schedule.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ScheduleError {
    /// The interval is malformed or out of range.
    #[error("`every` must be a whole number of seconds from 1s to 366d, such as `24h` or `1h30m`")]
    Interval,
    /// The number of retained backups is malformed or out of range.
    #[error("`keep` must be a number from 1 to {MAX_KEEP}")]
    Keep,
    /// There are no recipients, or too many.
    #[error("`recipients` must list 1 to {MAX_RECIPIENTS} age recipients")]
    RecipientCount,
    /// A recipient is malformed.
    #[error("`recipients` has an invalid entry")]
    Recipient(#[from] InvalidRecipient),
    /// A value is in another encoding, such as Latin-1 or UTF-16.
    #[error("`{0}` is not UTF-8 text; convert its file to UTF-8")]
    NotText(String),
    /// The ConfigMap has another key.
    #[error("`{0}` is not a setting; the settings are `every`, `keep` and `recipients`")]
    UnknownKey(String),
}

impl Default for Schedule {
    fn default() -> Self {
        Self { every: DEFAULT_INTERVAL, keep: DEFAULT_KEEP, recipients: Vec::new() }
    }
}

impl Schedule {
    /// Parses and validates the ConfigMap.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn parse(config_map: &Object) -> Result<Self, ScheduleError> {
        let mut schedule = Self::default();
        for (key, value) in settings::entries(config_map) {
            let value = value.map_err(|_| ScheduleError::NotText(key.to_owned()))?;
            match key {
                // The interval between two files.
                // Manual: settings/backup-files; flag: `--every`; default: {DEFAULT_INTERVAL}
                "every" => schedule.every = duration::parse(value).ok_or(ScheduleError::Interval)?,
                // The number of files that each member keeps. A shorter `--every` without `--keep` raises it, up to
                // {MAX_KEEP}, so that the files reach as far back.
                // Manual: settings/backup-files; flag: `--keep`; default: {DEFAULT_KEEP}
                "keep" => schedule.keep = value.parse().map_err(|_| ScheduleError::Keep)?,
                // Up to {MAX_RECIPIENTS} age public keys for which the files are encrypted, one per line. Anyone who
                // has one of the matching private keys can read all Secrets in any copy of the files.
                // Manual: settings/backup-files; flag: `--recipient`; default: Required
                "recipients" => {
                    let lines = value.lines().filter_map(|line| line.split('#').next());
                    let words = lines.flat_map(|line| line.split([',', ' ', '\t'])).filter(|word| !word.is_empty());
                    // One more than the limit is enough to fail the validation.
                    schedule.recipients = words.take(MAX_RECIPIENTS + 1).map(str::parse).collect::<Result<_, _>>()?;
                }
                _ => return Err(ScheduleError::UnknownKey(key.to_owned())),
            }
        }
        schedule.validate().map(|()| schedule)
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// Returns the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ScheduleError> {
        if !(1..=MAX_INTERVAL_SECONDS).contains(&self.every.as_secs()) || self.every.subsec_nanos() > 0 {
            Err(ScheduleError::Interval)
        } else if !(1..=MAX_KEEP).contains(&self.keep) {
            Err(ScheduleError::Keep)
        } else if !(1..=MAX_RECIPIENTS).contains(&self.recipients.len()) {
            Err(ScheduleError::RecipientCount)
        } else {
            Ok(())
        }
    }

    /// Returns the number of files with which another interval reaches at least as far back, within the limit.
    #[must_use]
    pub fn keep_for(&self, every: Duration) -> usize {
        let history = self.every.as_secs().saturating_mul(self.keep as u64);
        let needed = usize::try_from(history.div_ceil(every.as_secs().max(1))).unwrap_or(MAX_KEEP);
        needed.clamp(self.keep, MAX_KEEP)
    }

    /// Returns the `data` of the ConfigMap.
    #[must_use]
    pub fn to_data(&self) -> BTreeMap<&'static str, String> {
        let recipients: Vec<_> = self.recipients.iter().map(ToString::to_string).collect();
        [("every", self.interval_text()), ("keep", self.keep.to_string()), ("recipients", recipients.join("\n"))].into()
    }

    /// Formats the interval in the longest unit that divides it, but a single day as `24h`.
    #[must_use]
    pub fn interval_text(&self) -> String {
        duration::format(self.every.as_secs())
    }

    /// Returns the Unix time at which the next backup is due, or `None` if there is no backup yet.
    /// `taken` holds the times of the existing ones. Those after `now` are ignored, or a clock that
    /// was once wrong would suspend the schedule.
    pub fn next_due(&self, taken: &[i64], now: i64) -> Option<i64> {
        let newest = taken.iter().copied().filter(|time| *time <= now).max()?;
        Some(newest.saturating_add_unsigned(self.every.as_secs()))
    }

    /// Returns the backups to delete after one was written at `written`. That one always remains.
    /// Backups with a later time are deleted first, because they were written earlier.
    pub fn surplus(&self, taken: &[i64], written: i64) -> Vec<i64> {
        let mut taken = taken.to_vec();
        taken.sort_unstable_by_key(|time| (*time <= written, *time));
        taken.truncate(taken.len().saturating_sub(self.keep));
        taken
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::encryption::generate_identity;

    fn parse(data: &Value) -> Result<Schedule, ScheduleError> {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});
        Schedule::parse(&Object::from_value(object).unwrap())
    }

    #[test]
    fn config_map_round_trips_and_accepts_crlf() {
        let recipients = vec![generate_identity().unwrap().1, generate_identity().unwrap().1];
        let listed = format!("\u{feff}# offsite\r\n{}\r\n\r\n{} # safe\r\n", recipients[0], recipients[1]);
        let schedule = parse(&json!({"every": "1h30m\r\n", "recipients": listed})).unwrap();
        assert_eq!(schedule, Schedule { every: Duration::from_secs(5400), keep: DEFAULT_KEEP, recipients });
        assert_eq!([schedule.interval_text(), Schedule::default().interval_text()], ["90m", "24h"]);
        assert_eq!(parse(&json!(schedule.to_data())), Ok(schedule));
    }

    #[test]
    fn invalid_settings_are_rejected() {
        for every in ["", "0s", "24", "h", "500ms", "367d", "-1h", "99999999999999999999d", "1é"] {
            assert_eq!(parse(&json!({"every": every})), Err(ScheduleError::Interval), "{every}");
        }
        assert_eq!(parse(&json!({"keep": "0"})), Err(ScheduleError::Keep));
        assert_eq!(parse(&json!({})), Err(ScheduleError::RecipientCount));
        assert_eq!(parse(&json!({"recipients": "age1"})), Err(InvalidRecipient.into()));
        assert_eq!(parse(&json!({"path": "/tmp"})), Err(ScheduleError::UnknownKey("path".to_owned())));
    }

    #[test]
    fn shorter_interval_keeps_the_history() {
        let keep = |minutes| Schedule::default().keep_for(Duration::from_mins(minutes));
        assert_eq!([60, 1, 24 * 60, 48 * 60].map(keep), [168, MAX_KEEP, 7, 7]);
    }

    #[test]
    fn next_backup_follows_the_newest_past_one() {
        let schedule = Schedule { every: Duration::from_secs(100), ..Schedule::default() };
        assert_eq!(schedule.next_due(&[], 1000), None);
        assert_eq!(schedule.next_due(&[950, 300], 1000), Some(1050));
        assert_eq!(schedule.next_due(&[300, 9000], 1000), Some(400), "a missed run is due at once");
    }

    #[test]
    fn retention_keeps_the_backup_just_written() {
        let schedule = Schedule { keep: 2, ..Schedule::default() };
        assert!(schedule.surplus(&[30, 10], 30).is_empty());
        assert_eq!(schedule.surplus(&[30, 10, 40, 20], 40), [10, 20]);
        assert_eq!(schedule.surplus(&[900, 800, 5], 5), [800], "the clock was set back");
    }
}
