//! Limits how often changes of plain data wake the readers of snapshots (pure).
//!
//! A snapshot wakes dozens of tasks on every member, which costs more than the write that caused it.
//! Most writes of a busy cluster are Leases, Events and operators' objects, on which no pod's start or
//! route depends directly. A burst of them therefore shares its wake-ups. The snapshots themselves are
//! never delayed, so requests and watches see every change at once.
//!
//! Invariant: every change is followed by a wake-up within [`INTERVAL`].

use std::time::Duration;

use quorate_objects::kinds::{CONFIGMAPS, EVENTS, LEASES, SECRETS, is_reserved_group};
use quorate_proto::kv::key::Key;
use tokio::time::Instant;

/// The shortest time between two wake-ups for plain data.
const INTERVAL: Duration = Duration::from_millis(50);

/// The state of the limit.
#[derive(Debug, Default)]
pub(crate) struct WakeLimiter {
    /// The time before which a change of plain data is not announced.
    quiet_until: Option<Instant>,
    has_unannounced_change: bool,
}

impl WakeLimiter {
    /// Returns whether a change of these keys must wake the readers now. If it must not, and there
    /// are any, [`Self::deadline`] says when.
    pub(crate) fn admit<'a>(&mut self, keys: impl IntoIterator<Item = &'a Key>, now: Instant) -> bool {
        let mut keys = keys.into_iter().peekable();
        if keys.peek().is_none() {
            return false;
        }
        if !keys.all(is_plain_data) {
            self.has_unannounced_change = false;
            return true;
        }
        if self.quiet_until.is_some_and(|end| now < end) {
            self.has_unannounced_change = true;
            return false;
        }
        self.record_wake_up(now);
        true
    }

    /// Returns the time at which the readers must be woken for earlier changes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.quiet_until.filter(|_| self.has_unannounced_change)
    }

    /// Starts another interval.
    pub(crate) fn record_wake_up(&mut self, now: Instant) {
        self.quiet_until = Some(now + INTERVAL);
        self.has_unannounced_change = false;
    }
}

fn is_plain_data(key: &Key) -> bool {
    let is_builtin_data = [&CONFIGMAPS, &SECRETS, &LEASES, &EVENTS].iter().any(|kind| kind.matches_key(key));
    is_builtin_data || !is_reserved_group(key.group())
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;

    use super::*;

    #[test]
    fn burst_of_plain_data_wakes_readers_at_its_start_and_after_the_interval() {
        let custom = Key::new("example.com", "widgets", Some("lab"), "a").unwrap();
        for key in [CONFIGMAPS.key(None, "a").unwrap(), LEASES.key(None, "a").unwrap(), custom] {
            let (mut limiter, start) = (WakeLimiter::default(), Instant::now());
            assert!(limiter.admit([&key], start));
            assert_eq!(limiter.deadline(), None);

            assert!(!limiter.admit([&key], start + INTERVAL / 2));
            assert_eq!(limiter.deadline(), Some(start + INTERVAL));

            limiter.record_wake_up(start + INTERVAL);
            assert_eq!(limiter.deadline(), None);
            assert!(limiter.admit([&key], start + 2 * INTERVAL));
        }
    }

    #[test]
    fn other_kinds_are_never_delayed() {
        let (mut limiter, now) = (WakeLimiter::default(), Instant::now());
        let (event, pod) = (EVENTS.key(None, "a").unwrap(), PODS.key(None, "a").unwrap());
        assert!(limiter.admit([&event], now));
        assert!(!limiter.admit([&event], now));
        assert!(limiter.admit([&event, &pod], now));
        assert_eq!(limiter.deadline(), None);
    }

    #[test]
    fn revision_without_objects_wakes_nobody() {
        let mut limiter = WakeLimiter::default();
        assert!(!limiter.admit([], Instant::now()));
        assert_eq!(limiter.deadline(), None);
    }
}
