//! How often the log warns of what anybody can cause as often as they like.
//!
//! Invariant: the first time is always told, and never two within a minute.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use crate::clock::Instant;

/// How long nothing is told again.
const QUIET: Duration = Duration::from_secs(60);

/// Lets one warning through, and then none for a minute.
#[derive(Debug, Default)]
pub struct Throttle {
    told: Mutex<Option<Instant>>,
}

impl Throttle {
    /// Whether to warn now; if so, that counts as told.
    #[must_use]
    pub fn allows(&self, now: Instant) -> bool {
        // No time is left half written by a panic.
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let allowed = told.is_none_or(|at| now.since(at) >= QUIET);
        if allowed {
            *told = Some(now);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happens_every_second_is_told_once_a_minute() {
        let throttle = Throttle::default();
        let told = (5..180).filter(|second| throttle.allows(Instant(Duration::from_secs(*second))));
        assert_eq!(told.collect::<Vec<_>>(), [5, 65, 125]);
    }
}
