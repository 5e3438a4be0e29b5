//! When a cron job is due: five fields or a name such as `@hourly`, in a time zone.
//!
//! The grammar is that of Kubernetes (`robfig/cron`, standard): numbers, names, ranges, lists and steps; where both the day of the month
//! and the day of the week are given, either will do. What the library behind it knows beyond that is refused, so that a manifest means
//! the same elsewhere. Time zones are those compiled in: every node of a release knows the same.
//!
//! `@every 90m` is due whenever so much time has passed since the last time that was run, or since the cron job was made: whoever asks says which
//! ([`Schedule::counted_from`]). It is counted from when a run was due, so that one that is late moves none after it.
//!
//! A time that a change of clocks leaves out is due as soon as the clock goes on; one that it repeats is due once, unless the schedule
//! says every hour or every minute.
//!
//! Invariant: what is due is a function of schedule, zone and times alone.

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

/// The longest schedule, in bytes.
pub const MAX_SCHEDULE: usize = 256;

const NICKNAMES: [&str; 7] = ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];

/// What stands before the time between two runs.
const EVERY: &str = "@every ";

/// The least time between two runs, in seconds: jobs are named after their minute.
const LEAST: i64 = 60;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// When something is due, again and again.
#[derive(Debug, Clone)]
pub struct Schedule {
    times: Times,
    zone: TimeZone,
}

#[derive(Debug, Clone)]
enum Times {
    /// By the clock and the calendar.
    Fields(Box<Cron>),
    /// So many seconds apart, one of them being `from`, in seconds since 1970.
    Every { apart: i64, from: i64 },
}

/// Why a text is no schedule.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ScheduleError {
    /// Too long.
    #[error("has {0} bytes, at most {MAX_SCHEDULE} are allowed")]
    Length(usize),
    /// It names its zone, which has a field of its own.
    #[error("must not name a time zone: write it into `timeZone`")]
    ZoneInside,
    /// A name that means no schedule.
    #[error("has the name `{0}`: the names are @yearly, @monthly, @weekly, @daily, @hourly, and @every with a time")]
    Nickname(String),
    /// No time that runs can be apart.
    #[error("has `{0}`: it takes whole hours, minutes and seconds, at least a minute, as in `@every 1h30m`")]
    Interval(String),
    /// Not five fields.
    #[error("has {0} fields: it takes minute, hour, day of the month, month and day of the week")]
    Fields(usize),
    /// A field is none.
    #[error(
        "has `{field}` for the {which}: it takes `*`, numbers from {first} to {last}, and `,`, `-` and `/` between them"
    )]
    Field {
        /// What the field is.
        which: &'static str,
        /// What it says.
        field: String,
        /// The least number it may say.
        first: u8,
        /// The greatest.
        last: u8,
    },
    /// The library behind it takes it for none.
    #[error("cannot be read: {0}")]
    Unreadable(String),
    /// No day fits.
    #[error("never comes: no day is the one it asks for")]
    Never,
    /// There is no such time zone.
    #[error("is no time zone this release knows")]
    Zone,
}

impl Schedule {
    /// Reads a schedule. Without a zone it is in UTC.
    ///
    /// # Errors
    /// If it is none.
    pub fn parse(text: &str, zone: Option<&str>) -> Result<Self, ScheduleError> {
        let zone = zone.map_or(Ok(TimeZone::UTC), self::zone)?;
        if text.len() > MAX_SCHEDULE {
            return Err(ScheduleError::Length(text.len()));
        }
        let text = text.trim();
        let times = if let Some(interval) = text.strip_prefix(EVERY) {
            let apart = seconds(interval.trim()).ok_or_else(|| ScheduleError::Interval(text.to_owned()))?;
            Times::Every { apart, from: 0 }
        } else if text.starts_with('@') {
            Times::Fields(Box::new(nickname(text)?))
        } else {
            let text = in_full(text)?;
            let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
            let cron = parser.parse(&text).map_err(|error| ScheduleError::Unreadable(error.to_string()))?;
            Times::Fields(Box::new(cron))
        };
        let schedule = Self { times, zone };
        match schedule.after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(ScheduleError::Never),
        }
    }

    /// The same schedule. If it only says how far runs are apart, they are counted from this moment, and no longer from the beginning of 1970.
    #[must_use]
    pub fn counted_from(mut self, moment: Timestamp) -> Self {
        if let Times::Every { from, .. } = &mut self.times {
            *from = moment.as_second();
        }
        self
    }

    /// The first time after a moment.
    #[must_use]
    pub fn after(&self, moment: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Times::Fields(cron) => {
                let from = moment.to_zoned(self.zone.clone());
                cron.find_next_occurrence(&from, false).ok().map(|due| due.timestamp())
            }
            Times::Every { apart, from } => {
                Timestamp::from_second(last(*apart, *from, moment).checked_add(*apart)?).ok()
            }
        }
    }

    /// The last time up to a moment, and at it.
    #[must_use]
    pub fn until(&self, moment: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Times::Fields(cron) => {
                let from = Timestamp::from_second(moment.as_second()).ok()?.to_zoned(self.zone.clone());
                cron.find_previous_occurrence(&from, true).ok().map(|due| due.timestamp())
            }
            Times::Every { apart, from } => Timestamp::from_second(last(*apart, *from, moment)).ok(),
        }
    }

    /// A time as its zone writes it: RFC 3339 with its offset.
    #[must_use]
    pub fn written(&self, moment: Timestamp) -> String {
        if self.zone == TimeZone::UTC {
            return moment.to_string();
        }
        moment.display_with_offset(self.zone.to_offset(moment)).to_string()
    }
}

/// The last of the times up to a moment, in seconds since 1970.
fn last(apart: i64, from: i64, moment: Timestamp) -> i64 {
    from.saturating_add((moment.as_second() - from).div_euclid(apart) * apart)
}

/// Finds a time zone by its name: `Europe/Berlin`.
///
/// # Errors
/// If this release knows none of this name.
pub fn zone(name: &str) -> Result<TimeZone, ScheduleError> {
    if name.eq_ignore_ascii_case("local") || name.is_empty() {
        return Err(ScheduleError::Zone);
    }
    TimeZoneDatabase::bundled().get(name).map_err(|_| ScheduleError::Zone)
}

/// The seconds of a duration in whole hours, minutes and seconds, as Go writes it; `None` if it is none, or too short.
fn seconds(text: &str) -> Option<i64> {
    let (mut seconds, mut rest) = (0_i64, text);
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = rest.split_at(digits);
        let (length, after) = [("h", 3600), ("m", 60), ("s", 1)]
            .into_iter()
            .find_map(|(name, length)| Some((length, unit.strip_prefix(name)?)))?;
        seconds = number.parse::<i64>().ok()?.checked_mul(length)?.checked_add(seconds)?;
        rest = after;
    }
    (seconds >= LEAST).then_some(seconds)
}

fn nickname(text: &str) -> Result<Cron, ScheduleError> {
    let known = NICKNAMES.into_iter().find(|name| text.eq_ignore_ascii_case(name));
    let name = match known.ok_or_else(|| ScheduleError::Nickname(text.to_owned()))? {
        "@midnight" => "@daily",
        name => name,
    };
    Cron::from_str(name).map_err(|error| ScheduleError::Unreadable(error.to_string()))
}

/// A schedule as the library behind it takes it. What Kubernetes would refuse is refused.
fn in_full(text: &str) -> Result<String, ScheduleError> {
    if text.starts_with("TZ=") || text.starts_with("CRON_TZ=") {
        return Err(ScheduleError::ZoneInside);
    }
    let fields: Vec<&str> = text.split_ascii_whitespace().collect();
    let [minute, hour, day, month, weekday] = fields[..] else { return Err(ScheduleError::Fields(fields.len())) };
    let mut written = Vec::new();
    for (which, field, bounds, names) in [
        ("minute", minute, 0..=59, &[][..]),
        ("hour", hour, 0..=23, &[]),
        ("day of the month", day, 1..=31, &[]),
        ("month", month, 1..=12, &MONTHS),
        ("day of the week", weekday, 0..=7, &DAYS),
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
        // By its name where it has one: 7 is Sunday again, and the last day is Saturday.
        let last = names.last().map_or_else(|| bounds.end().to_string(), ToString::to_string);
        written.push(field_in_full(field, &last));
    }
    Ok(written.join(" "))
}

/// A field in which `5/10` says up to where it goes, and all that lets every number pass is `*`: of the day of the month and the day of the
/// week, the library takes only that for one that does not matter.
fn field_in_full(field: &str, last: &str) -> String {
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

    /// The next times after one.
    fn times(schedule: &str, zone: Option<&str>, after: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::parse(schedule, zone).unwrap();
        let next = |time: &Timestamp| schedule.after(*time);
        std::iter::successors(schedule.after(at(after)), next).take(count).map(|time| time.to_string()).collect()
    }

    #[test]
    fn schedules_mean_what_they_mean_in_kubernetes() {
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
    fn the_last_time_is_found_from_any_moment_after_it() {
        let schedule = Schedule::parse("30 8 * * *", None).unwrap();
        for (moment, last) in [
            ("2027-01-15T08:30:00Z", "2027-01-15T08:30:00Z"),
            ("2027-01-15T08:30:00.9Z", "2027-01-15T08:30:00Z"),
            ("2027-01-15T08:29:59.9Z", "2027-01-14T08:30:00Z"),
            ("2027-01-16T00:00:00Z", "2027-01-15T08:30:00Z"),
        ] {
            assert_eq!(schedule.until(at(moment)), Some(at(last)), "{moment}");
        }
    }

    #[test]
    fn runs_that_are_so_far_apart_are_counted_from_a_moment() {
        let schedule = Schedule::parse("@every 1h30m", None).unwrap().counted_from(at("2027-01-15T08:10:20Z"));
        for (moment, last, next) in [
            ("2027-01-15T08:10:20Z", "2027-01-15T08:10:20Z", "2027-01-15T09:40:20Z"),
            ("2027-01-15T09:40:19.9Z", "2027-01-15T08:10:20Z", "2027-01-15T09:40:20Z"),
            ("2027-01-15T12:00:00Z", "2027-01-15T11:10:20Z", "2027-01-15T12:40:20Z"),
            ("2027-01-15T08:10:19Z", "2027-01-15T06:40:20Z", "2027-01-15T08:10:20Z"),
        ] {
            let moment = at(moment);
            assert_eq!((schedule.until(moment), schedule.after(moment)), (Some(at(last)), Some(at(next))), "{moment}");
        }
    }

    #[test]
    fn a_zone_moves_the_times_and_its_clock_changes_neither_lose_nor_repeat_one() {
        let berlin = Some("Europe/Berlin");
        assert_eq!(times("0 8 * * *", berlin, "2027-01-15T08:00:00Z", 1), ["2027-01-16T07:00:00Z"]);
        let written = Schedule::parse("0 8 * * *", berlin).unwrap().written(at("2027-01-16T07:00:00Z"));
        assert_eq!(written, "2027-01-16T08:00:00+01:00");
        let spring = times("30 2 * * *", berlin, "2027-03-27T12:00:00Z", 2);
        assert_eq!(spring, ["2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"], "half past two does not come on that day");
        let autumn = times("30 2 * * *", berlin, "2027-10-30T12:00:00Z", 2);
        assert_eq!(autumn, ["2027-10-31T00:30:00Z", "2027-11-01T01:30:00Z"], "half past two comes twice on that day");
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// What is due is found by looking ahead and by looking back, also where clocks change.
        #[test]
        fn looking_back_finds_what_looking_ahead_found(
            schedule in prop::sample::select(vec!["30 2 * * *", "0 * * * *", "*/7 1-3 * * *", "15 3 * 3,10 0", "@monthly", "@every 100s"]),
            zone in prop::sample::select(vec!["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"]),
            moment in 1_800_000_000_i64..1_900_000_000,
            near in prop::sample::select(vec![None, Some("2027-03-28T01:00:00Z"), Some("2027-10-31T00:00:00Z"), Some("2027-03-14T06:00:00Z")]),
        ) {
            let schedule = Schedule::parse(schedule, Some(zone)).unwrap();
            let moment = near.map_or(moment, |near| at(near).as_second() + moment % 10_000 - 5_000);
            let moment = Timestamp::from_second(moment).unwrap();
            let due = schedule.after(moment).unwrap();
            prop_assert!(due > moment);
            prop_assert_eq!(schedule.until(due), Some(due));
            let before = Timestamp::from_second(due.as_second() - 1).unwrap();
            prop_assert!(schedule.until(before).unwrap() <= moment, "nothing is due in between");
        }
    }

    #[test]
    fn what_is_no_schedule_is_told_why() {
        let why = |schedule: &str| Schedule::parse(schedule, None).unwrap_err().to_string();
        for (schedule, because) in [
            ("* * * *", "has 4 fields: it takes minute, hour, day of the month, month and day of the week"),
            ("0 * * * * *", "has 6 fields: it takes minute, hour, day of the month, month and day of the week"),
            ("", "has 0 fields: it takes minute, hour, day of the month, month and day of the week"),
            ("TZ=UTC 0 0 * * *", "must not name a time zone: write it into `timeZone`"),
            (
                "@noon",
                "has the name `@noon`: the names are @yearly, @monthly, @weekly, @daily, @hourly, and @every with a time",
            ),
            (
                "@every 59s",
                "has `@every 59s`: it takes whole hours, minutes and seconds, at least a minute, as in `@every 1h30m`",
            ),
            (
                "0 25 * * *",
                "has `25` for the hour: it takes `*`, numbers from 0 to 23, and `,`, `-` and `/` between them",
            ),
            (
                "0 0 L * *",
                "has `L` for the day of the month: it takes `*`, numbers from 1 to 31, and `,`, `-` and `/` between them",
            ),
            (
                "0 0 * JANUARY *",
                "has `JANUARY` for the month: it takes `*`, numbers from 1 to 12, and `,`, `-` and `/` between them",
            ),
            ("0 0 30 2 *", "never comes: no day is the one it asks for"),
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
        assert_eq!(why(&"1,".repeat(200)), "has 400 bytes, at most 256 are allowed");
        for zone in ["Europe/Atlantis", "Local", ""] {
            assert_eq!(Schedule::parse("@daily", Some(zone)).unwrap_err(), ScheduleError::Zone, "{zone}");
        }
    }
}
