//! The times at which a source runs: the window of a repository, and the schedule of an image update.

use std::{str::FromStr, time::Duration};

use jiff::{Timestamp, tz::TimeZone};
use quorate_objects::source::{CHECK_PREFIX, ImageStatus, Retry, Settings, State, UpdatePolicy};
use thiserror::Error;

use crate::workload::cron_schedule::{self, Schedule, ScheduleError};

/// The shortest time between two polls of a repository.
pub const MIN_INTERVAL: Duration = Duration::from_secs(5);

/// The time between two runs for images, which repeats a run that has failed.
const IMAGES_INTERVAL: Duration = Duration::from_secs(60);

/// Seconds between the checks of an image that is only announced.
const NOTIFY_INTERVAL: i64 = 24 * 3600;

/// Minimum seconds between the checks of an image, for the sake of its registry. An hourly schedule fits.
const MIN_CHECK_INTERVAL: i64 = 50 * 60;

/// Seconds by which an update may be late. A site that was off at night must not update when it opens.
const MAX_DELAY: i64 = 3600;

/// Seconds before the first retry of a commit, and between two retries at most. The delay doubles with each failure.
const FIRST_RETRY_DELAY: i64 = 15;
const MAX_RETRY_DELAY: i64 = 3600;

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// Recurring hours, such as `Mon-Fri 22:00-06:00 Europe/Berlin`.
#[derive(Debug, Clone)]
pub struct Window {
    /// Whether it opens on each day, from Monday.
    days: [bool; 7],
    /// The minute of the day at which it opens.
    start: u16,
    /// The minute at which it closes. One that is not after `start` is on the next day.
    end: u16,
    zone: TimeZone,
}

/// The reason why a text is no [`Window`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WindowError {
    /// It has another form.
    #[error("expected `[DAYS] HH:MM-HH:MM [ZONE]`, such as `Mon-Fri 22:00-06:00 Europe/Berlin`")]
    Syntax,
    /// Its time zone does not exist.
    #[error("the time zone is unknown; use a name such as Europe/Berlin")]
    Zone,
}

impl FromStr for Window {
    type Err = WindowError;

    fn from_str(text: &str) -> Result<Self, WindowError> {
        let (days, hours, zone) = match Vec::from_iter(text.split_whitespace())[..] {
            [hours] => (None, hours, None),
            [hours, zone] if hours.contains(':') => (None, hours, Some(zone)),
            [days, hours] => (Some(days), hours, None),
            [days, hours, zone] => (Some(days), hours, Some(zone)),
            _ => return Err(WindowError::Syntax),
        };
        let (start, end) = hours.split_once('-').ok_or(WindowError::Syntax)?;
        Ok(Self {
            days: days.map_or(Some([true; 7]), parse_days).ok_or(WindowError::Syntax)?,
            start: parse_minute(start).ok_or(WindowError::Syntax)?,
            end: parse_minute(end).ok_or(WindowError::Syntax)?,
            zone: zone.map_or(Ok(TimeZone::UTC), cron_schedule::zone).map_err(|_| WindowError::Zone)?,
        })
    }
}

impl Window {
    /// Returns whether it is open at a time.
    #[must_use]
    pub fn contains(&self, time: Timestamp) -> bool {
        let local = self.zone.to_datetime(time);
        let minute = u16::from(local.hour().unsigned_abs()) * 60 + u16::from(local.minute().unsigned_abs());
        let today = usize::from(local.weekday().to_monday_zero_offset().unsigned_abs());
        let has_opened_today = self.days[today] && minute >= self.start;
        if self.start < self.end {
            return has_opened_today && minute < self.end;
        }
        let yesterday = (today + 6) % 7;
        has_opened_today || self.days[yesterday] && minute < self.end
    }
}

/// Parses a list of days and ranges, such as `Mon-Wed,Sat`.
fn parse_days(text: &str) -> Option<[bool; 7]> {
    let position = |name: &str| DAYS.iter().position(|day| day.eq_ignore_ascii_case(name));
    let mut days = [false; 7];
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (position(first)?, position(last)?);
        for offset in 0..=(last + 7 - first) % 7 {
            days[(first + offset) % 7] = true;
        }
    }
    Some(days)
}

fn parse_minute(text: &str) -> Option<u16> {
    let (hour, minute) = text.split_once(':')?;
    let (hour, minute) = (u16::from(hour.parse::<u8>().ok()?), u16::from(minute.parse::<u8>().ok()?));
    let total = hour * 60 + minute;
    (minute < 60 && total <= 24 * 60).then_some(total)
}

/// Parses the schedule of an image update: `hourly`, `daily`, `weekly` or five cron fields, and then an optional
/// time zone.
///
/// # Errors
/// Fails if the text is none of these.
pub fn parse_update_schedule(text: &str) -> Result<Schedule, ScheduleError> {
    let mut words = Vec::from_iter(text.split_whitespace());
    let zone = if matches!(words.len(), 2 | 6) { words.pop() } else { None };
    match words[..] {
        [name] => Schedule::parse(&format!("@{}", name.trim_start_matches('@')), zone),
        _ => Schedule::parse(&words.join(" "), zone),
    }
}

/// Returns whether the registry is asked for a container's image now.
#[must_use]
pub fn is_check_due(policy: &UpdatePolicy, status: Option<&ImageStatus>, now: Timestamp) -> bool {
    // A check in the future comes from a wrong clock, and must not hold back all others.
    let checked = status.map(|status| status.checked).filter(|checked| *checked <= now.as_second()).unwrap_or(0);
    let elapsed = now.as_second().saturating_sub(checked);
    let UpdatePolicy::Schedule(text) = policy else { return elapsed >= NOTIFY_INTERVAL };
    // `up` has refused an invalid schedule.
    let Some(scheduled) = parse_update_schedule(text).ok().and_then(|schedule| schedule.last_at_or_before(now)) else {
        return false;
    };
    let delay = now.as_second() - scheduled.as_second();
    scheduled.as_second() > checked && delay < MAX_DELAY && elapsed >= MIN_CHECK_INTERVAL
}

/// Returns whether a commit that has failed is tried again now.
#[must_use]
pub fn is_retry_due(retry: &Retry, now: Timestamp) -> bool {
    let factor = 2_i64.saturating_pow(retry.failures.saturating_sub(1));
    let delay = FIRST_RETRY_DELAY.saturating_mul(factor).min(MAX_RETRY_DELAY);
    // A failure in the future comes from a wrong clock.
    !(0..delay).contains(&now.as_second().saturating_sub(retry.failed_at))
}

/// Returns the time between two runs of a source.
#[must_use]
pub fn interval(settings: &Settings) -> Duration {
    match settings {
        Settings::Repository(repository) => Duration::from_secs(repository.interval_seconds).max(MIN_INTERVAL),
        Settings::Images(_) => IMAGES_INTERVAL,
    }
}

/// Returns whether a source may look for something new now, and deploy it.
#[must_use]
pub fn may_deploy(settings: &Settings, state: &State, now: Timestamp) -> bool {
    if state.has_new_request() && !state.request.starts_with(CHECK_PREFIX) {
        return true;
    }
    if state.is_paused {
        return false;
    }
    match settings {
        // `quorate follow` has refused an invalid window.
        Settings::Repository(repository) => repository
            .window
            .as_ref()
            .is_none_or(|text| text.parse::<Window>().is_ok_and(|window| window.contains(now))),
        Settings::Images(watch) => watch
            .policies
            .iter()
            .any(|(container, policy)| is_check_due(policy, state.status.images.get(container), now)),
    }
}

/// The last run of a source that this leader has started.
#[derive(Debug, Clone, Copy)]
pub struct LastRun<'a> {
    /// The time since its start.
    pub age: Duration,
    /// The source's request at that time.
    pub request: &'a str,
    /// The number of its other paths at that time.
    pub path_count: usize,
}

/// Returns whether a source runs now.
#[must_use]
pub fn is_run_due(settings: &Settings, state: &State, last: Option<LastRun<'_>>, now: Timestamp) -> bool {
    if state.is_requested() && last.is_none_or(|last| last.request != state.request) {
        return true;
    }
    let is_unfinished = state.status.is_unfinished();
    // A run that finds a path which it has not fetched leaves the commit to the next one.
    let has_more_paths = |last: LastRun<'_>| is_unfinished && last.path_count != state.status.other_paths.len();
    if last.is_some_and(|last| last.age < interval(settings) && !has_more_paths(last)) {
        return false;
    }
    let has_work = state.is_requested() || state.status.operation().is_some() || is_unfinished && !state.is_paused;
    has_work || may_deploy(settings, state, now)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_objects::source::{Attempt, Repository};

    use super::*;

    /// The 15th is a Friday.
    fn at(day_and_time: &str) -> Timestamp {
        format!("2027-01-{day_and_time}:00Z").parse().unwrap()
    }

    #[test]
    fn window_runs_past_midnight_from_the_day_on_which_it_opens() {
        let window: Window = "Mon-Fri 22:00-06:00 Europe/Berlin".parse().unwrap();
        for (time, is_open) in [
            ("15T20:59", false),
            ("15T21:00", true),
            ("16T04:59", true),
            ("16T05:00", false),
            ("16T21:30", false),
            ("18T02:00", false),
        ] {
            assert_eq!(window.contains(at(time)), is_open, "{time}");
        }
        let weekend: Window = "sat-mon,Wed 00:00-24:00".parse().unwrap();
        assert_eq!(weekend.days, [true, false, true, false, false, true, true]);
        assert!(weekend.contains(at("17T23:59")) && !weekend.contains(at("19T00:00")));
        for text in ["", "22-06", "25:00-06:00", "Mo 1:00-2:00", "1:00-2:60", "1:00-2:00 Mars"] {
            assert!(text.parse::<Window>().is_err(), "{text}");
        }
    }

    #[test]
    fn update_is_neither_late_nor_frequent() {
        let is_due = |schedule: &str, checked: &str, now: &str| {
            let status = ImageStatus { checked: at(checked).as_second(), ..ImageStatus::default() };
            is_check_due(&UpdatePolicy::Schedule(schedule.to_owned()), Some(&status), at(now))
        };
        assert!(is_due("0 4 * * * Europe/Berlin", "14T03:00", "15T03:20"));
        assert!(!is_due("0 4 * * * Europe/Berlin", "15T03:00", "15T03:55"));
        assert!(!is_due("daily", "14T00:00", "15T08:00"), "the site was off at midnight");
        assert!(!is_due("* * * * *", "15T03:00", "15T03:30"));
        assert!(is_due("hourly", "15T03:01", "15T04:00"));
        assert!(is_due("daily", "30T00:00", "15T00:00"), "the clock was wrong");
    }

    #[test]
    fn only_a_request_or_unfinished_work_runs_outside_the_window() {
        let window = Some("22:00-06:00".to_owned());
        let settings =
            Settings::Repository(Box::new(Repository { window, interval_seconds: 60, ..Default::default() }));
        let last = |seconds| Some(LastRun { age: Duration::from_secs(seconds), request: "", path_count: 0 });
        let (night, day) = (at("15T23:00"), at("15T12:00"));
        let mut state = State::default();
        assert!(is_run_due(&settings, &state, last(60), night) && !is_run_due(&settings, &state, last(59), night));
        assert!(!is_run_due(&settings, &state, None, day));

        state.status.attempt = Some(Attempt::default());
        assert!(is_run_due(&settings, &state, None, day));
        state.is_paused = true;
        assert!(!is_run_due(&settings, &state, None, night));
        state.request = format!("{CHECK_PREFIX}a");
        assert!(!may_deploy(&settings, &state, night), "new settings do not end a pause");
        state.request = "a".to_owned();
        assert!(is_run_due(&settings, &state, last(0), day));
        let repeated = Some(LastRun { age: Duration::ZERO, request: "a", path_count: 0 });
        assert!(!is_run_due(&settings, &state, repeated, day), "a run that cannot answer must not spin");
    }

    #[test]
    fn delay_of_a_retry_doubles_up_to_an_hour() {
        let failed_at = at("15T12:00").as_second();
        let is_due = |failures, now| is_retry_due(&Retry { failures, failed_at, ..Retry::default() }, at(now));
        assert!(!is_due(1, "15T12:00") && is_due(3, "15T12:01") && !is_due(4, "15T12:01"));
        assert!(!is_due(u32::MAX, "15T12:59") && is_due(u32::MAX, "15T13:00"));
        assert!(is_due(9, "14T12:00"), "the clock was wrong");
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn window_and_its_complement_cover_each_minute_once(start in 0..1440, length in 1..1440, minute in 0..20_000_i64) {
            let clock = |minute: i32| format!("{}:{:02}", minute % 1440 / 60, minute % 60);
            let (start, end) = (clock(start), clock(start + length));
            let time = Timestamp::from_second(1_800_000_000 + minute * 60).unwrap();
            let contains = |text: String| text.parse::<Window>().unwrap().contains(time);
            prop_assert_ne!(contains(format!("{start}-{end}")), contains(format!("{end}-{start}")));
        }
    }
}
