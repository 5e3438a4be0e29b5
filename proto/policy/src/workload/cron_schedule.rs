//! CronJob schedules: five fields or a macro such as `@hourly`, in a time zone.
//!
//! The grammar is that of Kubernetes (the standard `robfig/cron` parser): numbers, names, ranges,
//! lists and steps. If both day of month and day of week are given, either may match. Extensions of
//! the underlying library are rejected so that manifests stay portable. The time zone database is
//! compiled in, so all nodes of a release agree on it.
//!
//! `@every 90m` counts from the last scheduled time or from the CronJob's creation, as the caller
//! chooses with [`Schedule::with_origin`]. Counting from the scheduled time means that a late run
//! does not shift later ones.
//!
//! A time skipped by a daylight saving change fires right after the change. A repeated time fires
//! once, unless the schedule matches every hour or every minute.
//!
//! Invariant: results depend only on the schedule, the zone and the times passed in.

use std::str::FromStr as _;

use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};
use jiff::{
    Timestamp,
    tz::{TimeZone, TimeZoneDatabase},
};
use thiserror::Error;

/// Maximum length of a schedule in bytes.
pub const MAX_SCHEDULE: usize = 256;

const MACROS: [&str; 7] = ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];

/// The prefix of interval schedules.
const EVERY: &str = "@every ";

/// Minimum interval in seconds. Job names are derived from the scheduled minute.
const MIN_INTERVAL_SECS: i64 = 60;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// A parsed cron schedule.
#[derive(Debug, Clone)]
pub struct Schedule {
    times: Recurrence,
    zone: TimeZone,
}

#[derive(Debug, Clone)]
enum Recurrence {
    /// A calendar schedule.
    Fields(Box<Cron>),
    /// A fixed interval in seconds, aligned to the Unix timestamp `from`.
    Every { interval: i64, from: i64 },
}

/// The reason a schedule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ScheduleError {
    /// Too long.
    #[error("must be at most {MAX_SCHEDULE} bytes, but has {0}")]
    Length(usize),
    /// The schedule contains a time zone, which belongs in `timeZone`.
    #[error("must not contain a time zone: use `timeZone` instead")]
    EmbeddedZone,
    /// An unknown `@` macro.
    #[error("has unknown macro `{0}`: expected @yearly, @monthly, @weekly, @daily, @hourly or @every with a duration")]
    UnknownMacro(String),
    /// An invalid `@every` duration.
    #[error(
        "has invalid interval `{0}`: expected whole hours, minutes and seconds, at least one minute, such as \
         `@every 1h30m`"
    )]
    Interval(String),
    /// Not five fields.
    #[error("has {0} fields, expected 5: minute, hour, day of month, month and day of week")]
    Fields(usize),
    /// A field has an invalid value.
    #[error(
        "has invalid {which} `{field}`: expected `*` or numbers from {first} to {last}, combined with `,`, `-` and `/`"
    )]
    Field {
        /// The name of the field.
        which: &'static str,
        /// The invalid value.
        field: String,
        /// The minimum allowed number.
        first: u8,
        /// The maximum allowed number.
        last: u8,
    },
    /// The cron library rejected the schedule.
    #[error("cannot be parsed: {0}")]
    Parse(String),
    /// No date matches the schedule.
    #[error("never fires: no date matches it")]
    Never,
    /// The time zone is unknown.
    #[error("is not a time zone known to this release")]
    Zone,
}

impl Schedule {
    /// Parses a schedule. The zone defaults to UTC.
    ///
    /// # Errors
    /// Fails if the schedule or the zone is invalid.
    pub fn parse(text: &str, zone: Option<&str>) -> Result<Self, ScheduleError> {
        let zone = zone.map_or(Ok(TimeZone::UTC), self::zone)?;
        if text.len() > MAX_SCHEDULE {
            return Err(ScheduleError::Length(text.len()));
        }
        let text = text.trim();
        let times = if let Some(interval) = text.strip_prefix(EVERY) {
            let apart = parse_interval(interval.trim()).ok_or_else(|| ScheduleError::Interval(text.to_owned()))?;
            Recurrence::Every { interval: apart, from: 0 }
        } else if text.starts_with('@') {
            Recurrence::Fields(Box::new(parse_macro(text)?))
        } else {
            let text = normalize(text)?;
            let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
            let cron = parser.parse(&text).map_err(|error| ScheduleError::Parse(error.to_string()))?;
            Recurrence::Fields(Box::new(cron))
        };
        let schedule = Self { times, zone };
        match schedule.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(ScheduleError::Never),
        }
    }

    /// Aligns an `@every` schedule to `instant` instead of the Unix epoch. Other schedules are
    /// unchanged.
    #[must_use]
    pub fn with_origin(mut self, instant: Timestamp) -> Self {
        if let Recurrence::Every { from, .. } = &mut self.times {
            *from = instant.as_second();
        }
        self
    }

    /// Returns the first scheduled time after `instant`.
    #[must_use]
    pub fn next_after(&self, instant: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Recurrence::Fields(cron) => {
                let from = instant.to_zoned_datetime(self.zone.clone());
                cron.find_next_occurrence(&from, false).ok().map(|due| due.timestamp())
            }
            Recurrence::Every { interval, from } => {
                Timestamp::from_second(last_boundary(*interval, *from, instant).checked_add(*interval)?).ok()
            }
        }
    }

    /// Returns the last scheduled time at or before `instant`.
    #[must_use]
    pub fn last_at_or_before(&self, instant: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Recurrence::Fields(cron) => {
                let from = Timestamp::from_second(instant.as_second()).ok()?.to_zoned_datetime(self.zone.clone());
                cron.find_previous_occurrence(&from, true).ok().map(|due| due.timestamp())
            }
            Recurrence::Every { interval, from } => {
                Timestamp::from_second(last_boundary(*interval, *from, instant)).ok()
            }
        }
    }

    /// Formats a time as RFC 3339 with the offset of the schedule's zone.
    #[must_use]
    pub fn format_time(&self, instant: Timestamp) -> String {
        if self.zone == TimeZone::UTC {
            return instant.to_string();
        }
        instant.display_with_offset(self.zone.to_offset(instant)).to_string()
    }
}

/// Returns the last interval boundary at or before `instant` as a Unix timestamp.
fn last_boundary(apart: i64, from: i64, instant: Timestamp) -> i64 {
    from.saturating_add((instant.as_second() - from).div_euclid(apart) * apart)
}

/// Looks up a time zone by name, such as `Europe/Berlin`.
///
/// # Errors
/// Fails if the bundled database has no such zone.
pub fn zone(name: &str) -> Result<TimeZone, ScheduleError> {
    if name.eq_ignore_ascii_case("local") || name.is_empty() {
        return Err(ScheduleError::Zone);
    }
    TimeZoneDatabase::bundled().get(name).map_err(|_| ScheduleError::Zone)
}

/// Parses a Go duration of whole hours, minutes and seconds. Returns `None` if it is invalid or too
/// short.
fn parse_interval(text: &str) -> Option<i64> {
    // Kubernetes knows neither days nor weeks.
    let duration = quorate_objects::meta::duration::parse(text).filter(|_| !text.contains(['d', 'w']))?;
    i64::try_from(duration.as_secs()).ok().filter(|seconds| *seconds >= MIN_INTERVAL_SECS)
}

fn parse_macro(text: &str) -> Result<Cron, ScheduleError> {
    let known = MACROS.into_iter().find(|name| text.eq_ignore_ascii_case(name));
    let name = match known.ok_or_else(|| ScheduleError::UnknownMacro(text.to_owned()))? {
        "@midnight" => "@daily",
        name => name,
    };
    Cron::from_str(name).map_err(|error| ScheduleError::Parse(error.to_string()))
}

/// Converts a schedule to the form that the cron library expects, and rejects syntax that
/// Kubernetes rejects.
fn normalize(text: &str) -> Result<String, ScheduleError> {
    if text.starts_with("TZ=") || text.starts_with("CRON_TZ=") {
        return Err(ScheduleError::EmbeddedZone);
    }
    let fields: Vec<&str> = text.split_ascii_whitespace().collect();
    let [minute, hour, day, month, weekday] = fields[..] else { return Err(ScheduleError::Fields(fields.len())) };
    let mut normalized = Vec::new();
    for (which, field, bounds, names) in [
        ("minute", minute, 0..=59, &[][..]),
        ("hour", hour, 0..=23, &[]),
        ("day of month", day, 1..=31, &[]),
        ("month", month, 1..=12, &MONTHS),
        ("day of week", weekday, 0..=7, &DAYS),
    ] {
        let known = |word: &str| {
            ["*", "?"].contains(&word)
                || number(word).is_some_and(|number| bounds.contains(&number))
                || names.contains(&word.to_ascii_lowercase().as_str())
        };
        let is_step = |step: &str| number(step).is_some_and(|step| step > 0);
        let fits = |part: &str| match part.split_once('/') {
            Some((range, step)) => range.split('-').all(known) && is_step(step),
            None => part.split('-').all(known),
        };
        if !field.split(',').all(fits) {
            let (first, last) = (*bounds.start(), *bounds.end());
            return Err(ScheduleError::Field { which, field: field.to_owned(), first, last });
        }
        // Use the name of the last value if it has one, because 7 is Sunday and the week ends on
        // Saturday.
        let last = names.last().map_or_else(|| bounds.end().to_string(), ToString::to_string);
        normalized.push(normalize_field(field, &last));
    }
    Ok(normalized.join(" "))
}

/// Expands `5/10` to an explicit range and collapses full wildcards to `*`. For day of month and
/// day of week, the library treats only a literal `*` as unrestricted.
fn normalize_field(field: &str, last: &str) -> String {
    let spell = |part: &str| {
        let part = part.replace('?', "*");
        match part.split_once('/') {
            Some(("*", step)) if number(step) == Some(1) => "*".to_owned(),
            Some((first, step)) if first != "*" && !first.contains('-') => format!("{first}-{last}/{step}"),
            _ => part,
        }
    };
    let parts: Vec<String> = field.split(',').map(spell).collect();
    if parts.iter().any(|part| part == "*") { "*".to_owned() } else { parts.join(",") }
}

fn number(text: &str) -> Option<u8> {
    text.parse().ok().filter(|_| text.bytes().all(|letter| letter.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// Returns the next `count` scheduled times.
    fn times(schedule: &str, zone: Option<&str>, after: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::parse(schedule, zone).unwrap();
        let next = |time: &Timestamp| schedule.next_after(*time);
        std::iter::successors(schedule.next_after(at(after)), next).take(count).map(|time| time.to_string()).collect()
    }

    #[test]
    fn schedules_match_kubernetes() {
        let next = |schedule: &str| times(schedule, None, "2027-01-15T08:00:00Z", 1).concat();
        for (schedule, due) in [
            ("* * * * *", "2027-01-15T08:01:00Z"),
            ("*/15 * * * *", "2027-01-15T08:15:00Z"),
            ("0 8 * * *", "2027-01-16T08:00:00Z"),
            ("5,10-12 8 * * *", "2027-01-15T08:05:00Z"),
            ("10-40/15 8 * * *", "2027-01-15T08:10:00Z"),
            ("0/15 * * * *", "2027-01-15T08:15:00Z"),
            ("5/10 * * * *", "2027-01-15T08:05:00Z"),
            ("?/20 ? * * *", "2027-01-15T08:20:00Z"),
            ("0 0 1 mar/3 *", "2027-03-01T00:00:00Z"),
            ("0 0 * * 1/2", "2027-01-18T00:00:00Z"),
            ("0 3 */1 * 1", "2027-01-18T03:00:00Z"),
            ("0 3 5,* * 1", "2027-01-18T03:00:00Z"),
            ("0 3 1 * ?/1", "2027-02-01T03:00:00Z"),
            ("0 3 */2 * 1", "2027-01-17T03:00:00Z"),
            ("0 0 1 * *", "2027-02-01T00:00:00Z"),
            ("0 0 * * MON", "2027-01-18T00:00:00Z"),
            ("0 0 * * mon-fri", "2027-01-18T00:00:00Z"),
            ("0 0 * * 0", "2027-01-17T00:00:00Z"),
            ("0 0 13 * 5", "2027-01-22T00:00:00Z"),
            ("0 0 ? 3 ?", "2027-03-01T00:00:00Z"),
            ("0 0 29 FEB *", "2028-02-29T00:00:00Z"),
            ("@hourly", "2027-01-15T09:00:00Z"),
            ("@daily", "2027-01-16T00:00:00Z"),
            ("@midnight", "2027-01-16T00:00:00Z"),
            ("@weekly", "2027-01-17T00:00:00Z"),
            ("@monthly", "2027-02-01T00:00:00Z"),
            ("@yearly", "2028-01-01T00:00:00Z"),
            ("@annually", "2028-01-01T00:00:00Z"),
            ("@every 5m", "2027-01-15T08:05:00Z"),
            ("@every 1h30m", "2027-01-15T09:00:00Z"),
        ] {
            assert_eq!(next(schedule), due, "{schedule}");
        }
    }

    #[test]
    fn finds_last_scheduled_time() {
        let schedule = Schedule::parse("30 8 * * *", None).unwrap();
        for (instant, last) in [
            ("2027-01-15T08:30:00Z", "2027-01-15T08:30:00Z"),
            ("2027-01-15T08:30:00.9Z", "2027-01-15T08:30:00Z"),
            ("2027-01-15T08:29:59.9Z", "2027-01-14T08:30:00Z"),
            ("2027-01-16T00:00:00Z", "2027-01-15T08:30:00Z"),
        ] {
            assert_eq!(schedule.last_at_or_before(at(instant)), Some(at(last)), "{instant}");
        }
    }

    #[test]
    fn interval_schedule_counts_from_origin() {
        let schedule = Schedule::parse("@every 1h30m", None).unwrap().with_origin(at("2027-01-15T08:10:20Z"));
        for (instant, last, next) in [
            ("2027-01-15T08:10:20Z", "2027-01-15T08:10:20Z", "2027-01-15T09:40:20Z"),
            ("2027-01-15T09:40:19.9Z", "2027-01-15T08:10:20Z", "2027-01-15T09:40:20Z"),
            ("2027-01-15T12:00:00Z", "2027-01-15T11:10:20Z", "2027-01-15T12:40:20Z"),
            ("2027-01-15T08:10:19Z", "2027-01-15T06:40:20Z", "2027-01-15T08:10:20Z"),
        ] {
            let instant = at(instant);
            assert_eq!(
                (schedule.last_at_or_before(instant), schedule.next_after(instant)),
                (Some(at(last)), Some(at(next))),
                "{instant}"
            );
        }
    }

    #[test]
    fn dst_changes_neither_skip_nor_repeat_runs() {
        let berlin = Some("Europe/Berlin");
        assert_eq!(times("0 8 * * *", berlin, "2027-01-15T08:00:00Z", 1), ["2027-01-16T07:00:00Z"]);
        let normalized = Schedule::parse("0 8 * * *", berlin).unwrap().format_time(at("2027-01-16T07:00:00Z"));
        assert_eq!(normalized, "2027-01-16T08:00:00+01:00");
        let spring = times("30 2 * * *", berlin, "2027-03-27T12:00:00Z", 2);
        assert_eq!(spring, ["2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"], "02:30 does not exist on that day");
        let autumn = times("30 2 * * *", berlin, "2027-10-30T12:00:00Z", 2);
        assert_eq!(autumn, ["2027-10-31T00:30:00Z", "2027-11-01T01:30:00Z"], "02:30 occurs twice on that day");
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// Forward and backward searches agree, including around daylight saving changes.
        #[test]
        fn backward_search_matches_forward_search(
            schedule in prop::sample::select(vec!["30 2 * * *", "0 * * * *", "*/7 1-3 * * *", "15 3 * 3,10 0", "@monthly", "@every 100s"]),
            zone in prop::sample::select(vec!["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"]),
            instant in 1_800_000_000_i64..1_900_000_000,
            near in prop::sample::select(vec![None, Some("2027-03-28T01:00:00Z"), Some("2027-10-31T00:00:00Z"), Some("2027-03-14T06:00:00Z")]),
        ) {
            let schedule = Schedule::parse(schedule, Some(zone)).unwrap();
            let instant = near.map_or(instant, |near| at(near).as_second() + instant % 10_000 - 5_000);
            let instant = Timestamp::from_second(instant).unwrap();
            let due = schedule.next_after(instant).unwrap();
            prop_assert!(due > instant);
            prop_assert_eq!(schedule.last_at_or_before(due), Some(due));
            let before = Timestamp::from_second(due.as_second() - 1).unwrap();
            prop_assert!(schedule.last_at_or_before(before).unwrap() <= instant, "nothing is due in between");
        }
    }

    #[test]
    fn invalid_schedule_reports_reason() {
        let why = |schedule: &str| Schedule::parse(schedule, None).unwrap_err().to_string();
        for (schedule, because) in [
            ("* * * *", "has 4 fields, expected 5: minute, hour, day of month, month and day of week"),
            ("0 * * * * *", "has 6 fields, expected 5: minute, hour, day of month, month and day of week"),
            ("", "has 0 fields, expected 5: minute, hour, day of month, month and day of week"),
            ("TZ=UTC 0 0 * * *", "must not contain a time zone: use `timeZone` instead"),
            (
                "@noon",
                "has unknown macro `@noon`: expected @yearly, @monthly, @weekly, @daily, @hourly or @every with a \
                 duration",
            ),
            (
                "@every 59s",
                "has invalid interval `@every 59s`: expected whole hours, minutes and seconds, at least one minute, \
                 such as `@every 1h30m`",
            ),
            (
                "0 25 * * *",
                "has invalid hour `25`: expected `*` or numbers from 0 to 23, combined with `,`, `-` and `/`",
            ),
            (
                "0 0 L * *",
                "has invalid day of month `L`: expected `*` or numbers from 1 to 31, combined with `,`, `-` and `/`",
            ),
            (
                "0 0 * JANUARY *",
                "has invalid month `JANUARY`: expected `*` or numbers from 1 to 12, combined with `,`, `-` and `/`",
            ),
            ("0 0 30 2 *", "never fires: no date matches it"),
        ] {
            assert_eq!(why(schedule), because, "{schedule}");
        }
        for schedule in [
            "60 * * * *",
            "* 24 * * *",
            "* * 0 * *",
            "* * * 13 *",
            "*/0 * * * *",
            "0/0 * * * *",
            "/10 * * * *",
            "0 0 * * 7/2",
            "5-1 * * * *",
            "a * * * *",
            "0 0 * * 5#2",
            "0 0 15W * *",
            "0 0 * * +1",
            "@every",
            "@every 90",
            "@every -5m",
            "@every 500ms",
            "@every 99999999999999999h",
        ] {
            assert!(Schedule::parse(schedule, None).is_err(), "{schedule}");
        }
        assert_eq!(why(&"1,".repeat(200)), "must be at most 256 bytes, but has 400");
        for zone in ["Europe/Atlantis", "Local", ""] {
            assert_eq!(Schedule::parse("@daily", Some(zone)).unwrap_err(), ScheduleError::Zone, "{zone}");
        }
    }
}
