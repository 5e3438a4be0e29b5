//! The time of day at which a schedule makes its backups.

use std::{fmt, str::FromStr};

use jiff::{
    Timestamp,
    civil::Time,
    tz::{TimeZone, TimeZoneDatabase},
};
use quorate_objects::{kinds::NAMESPACES, object::Object, snapshot::Snapshot};

use super::annotation::AnnotationError;
use crate::backup_target::BackupTarget;

/// The time of day of [scheduled backups](backups.md#schedules), such as `03:00 Europe/Berlin`.
/// Manual: annotations/quorate; on: Claim, Namespace
pub const AT: &str = "quorate.dev/backup-at";

const DAY_SECONDS: i64 = 24 * 3600;

/// A time such as `03:00 Europe/Berlin`. The zone defaults to UTC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeOfDay {
    time: Time,
    zone: TimeZone,
}

impl TimeOfDay {
    /// Returns the time that applies to a claim: its own, that of its namespace, or that of the site.
    #[must_use]
    pub fn of_claim(snapshot: &Snapshot, claim: &Object, target: &BackupTarget) -> Option<Self> {
        let namespace = claim.namespace().and_then(|name| snapshot.find(&NAMESPACES, None, name));
        // The API server refuses an invalid annotation.
        let annotated = claim.annotation(AT).or_else(|| namespace?.object.annotation(AT));
        annotated.or(target.time_of_day.as_deref())?.parse().ok()
    }

    /// Returns the time of the site's backups.
    #[must_use]
    pub fn of_site(target: &BackupTarget) -> Option<Self> {
        target.time_of_day.as_deref()?.parse().ok()
    }

    /// Returns the Unix time of the backup that follows one at `last`. An interval of less than a day counts from this
    /// time of each day.
    #[must_use]
    pub fn next_backup(&self, last: i64, every_seconds: u64) -> Option<i64> {
        let every = i64::try_from(every_seconds.max(1)).ok()?;
        if every >= DAY_SECONDS {
            return Some(self.around(last.checked_add(every - DAY_SECONDS)?)?.1);
        }
        let (start, end) = self.around(last)?;
        Some(end.min(start + ((last - start) / every + 1) * every))
    }

    /// Returns the last occurrence up to a Unix time, and the first one after it.
    fn around(&self, second: i64) -> Option<(i64, i64)> {
        let occurrence =
            |date: jiff::civil::Date| Some(self.zone.to_timestamp(date.to_datetime(self.time)).ok()?.as_second());
        let today = self.zone.to_datetime(Timestamp::from_second(second).ok()?).date();
        let first = if occurrence(today)? <= second { today } else { today.yesterday().ok()? };
        occurrence(first).zip(occurrence(first.tomorrow().ok()?))
    }
}

impl FromStr for TimeOfDay {
    type Err = AnnotationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (time, zone) = text.trim().split_once(' ').unwrap_or((text.trim(), "UTC"));
        let parsed = Time::strptime("%H:%M", time).ok().zip(TimeZoneDatabase::bundled().get(zone.trim()).ok());
        let invalid =
            || AnnotationError::new(AT, "must be a time such as `03:00`, which is in UTC, or `03:00 Europe/Berlin`");
        parsed.map(|(time, zone)| Self { time, zone }).ok_or_else(invalid)
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.time.strftime("%H:%M"), self.zone.iana_name().unwrap_or("UTC"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_return_to_their_time_of_day() {
        let at: TimeOfDay = "2:30 europe/berlin".parse().unwrap();
        assert_eq!(at.to_string(), "02:30 Europe/Berlin");
        for (last, hours, next) in [
            ("2027-01-08T01:31:00Z", 24, "2027-01-09T01:30:00Z"),
            ("2027-01-08T14:00:00Z", 24, "2027-01-09T01:30:00Z"),
            ("2027-01-08T01:31:00Z", 7 * 24, "2027-01-15T01:30:00Z"),
            ("2027-01-08T14:00:00Z", 6, "2027-01-08T19:30:00Z"),
            ("2027-01-08T22:31:00Z", 7, "2027-01-09T01:30:00Z"),
            // The clocks skip that time in spring, and repeat it in autumn.
            ("2027-03-27T01:30:00Z", 24, "2027-03-28T01:30:00Z"),
            ("2027-10-31T00:30:00Z", 24, "2027-11-01T01:30:00Z"),
        ] {
            let due = at.next_backup(last.parse::<Timestamp>().unwrap().as_second(), hours * 3600).unwrap();
            assert_eq!(Timestamp::from_second(due).unwrap().to_string(), next, "{last}, every {hours} h");
        }
        for invalid in ["", "3", "24:00", "03:00 Berlin", "3am"] {
            assert!(invalid.parse::<TimeOfDay>().is_err(), "{invalid}");
        }
    }
}
