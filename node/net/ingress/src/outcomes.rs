//! Finds the Ingresses whose backends fail many of their real requests (pure).
//!
//! Only 502 and 504 count. Any other status, such as a maintenance page's 503, is the application's decision.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use hyper::StatusCode;
use quorate_proto::clock::Instant;

use crate::metrics::Counts;

/// Requests are judged in periods of at least this length.
const PERIOD: Duration = Duration::from_secs(20);

/// An Ingress is failing after this many bad periods in a row. A restart of its pods is shorter.
const BAD_PERIODS: u32 = 3;

/// A period is bad if at least one request in this many fails, as with one broken pod of three.
const BAD_SHARE: u64 = 4;

/// Time without a request after which nothing is known about an Ingress.
const FORGET_AFTER: Duration = Duration::from_mins(5);

/// The recent requests of the Ingresses that have had a failure.
#[derive(Default)]
pub struct Outcomes(BTreeMap<Arc<str>, History>);

#[derive(Default)]
struct History {
    period_start: Option<Instant>,
    requests: u64,
    failures: u64,
    bad_periods: u32,
}

impl Outcomes {
    pub(crate) fn add(&mut self, counts: &Counts) {
        for (ingress, code, count) in counts.by_ingress() {
            self.record(ingress, code, count);
        }
    }

    fn record(&mut self, ingress: &Arc<str>, code: u16, count: u64) {
        let has_failed = code == StatusCode::BAD_GATEWAY || code == StatusCode::GATEWAY_TIMEOUT;
        if has_failed {
            self.0.entry(Arc::clone(ingress)).or_default().failures += count;
        }
        if let Some(history) = self.0.get_mut(ingress) {
            history.requests += count;
        }
    }

    /// Returns the failing Ingresses as `NAMESPACE/NAME`. Call it after each report of the proxy.
    pub fn failing(&mut self, now: Instant) -> impl Iterator<Item = &str> {
        self.0.retain(|_, history| history.advance(now));
        self.0.iter().filter(|(_, history)| history.bad_periods >= BAD_PERIODS).map(|(ingress, _)| &**ingress)
    }
}

impl History {
    /// Ends the period if it is due. Returns whether the Ingress is still suspect.
    fn advance(&mut self, now: Instant) -> bool {
        let elapsed = now.since(*self.period_start.get_or_insert(now));
        if elapsed < PERIOD || self.requests == 0 {
            return elapsed < FORGET_AFTER;
        }
        let is_bad = self.failures * BAD_SHARE >= self.requests;
        *self =
            Self { period_start: Some(now), requests: 0, failures: 0, bad_periods: self.bad_periods.saturating_add(1) };
        is_bad
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first and the last second at which an Ingress with these status codes is failing.
    fn failing_period(code_at: impl Fn(u64) -> Option<u16>) -> Option<(u64, u64)> {
        let (mut outcomes, ingress) = (Outcomes::default(), Arc::from("default/web"));
        let mut seconds = Vec::new();
        for second in 0..1000 {
            let now = Instant(Duration::from_secs(second));
            if let Some(code) = code_at(second) {
                outcomes.record(&ingress, code, 1);
            }
            seconds.extend(outcomes.failing(now).map(|_| second));
        }
        seconds.first().copied().zip(seconds.last().copied())
    }

    #[test]
    fn ingress_fails_while_its_gateway_errors_last() {
        assert_eq!(failing_period(|second| Some(if second < 100 { 502 } else { 200 })), Some((60, 119)));
        assert_eq!(failing_period(|second| (second <= 100).then_some(504)), Some((60, 399)));
        assert_eq!(failing_period(|second| Some(if second % 3 == 0 { 502 } else { 200 })), Some((60, 999)));
    }

    #[test]
    fn restart_and_the_applications_own_errors_do_not_count() {
        assert_eq!(failing_period(|second| Some(if second < 30 { 502 } else { 200 })), None);
        assert_eq!(failing_period(|second| Some(if second % 10 == 0 { 504 } else { 200 })), None);
        assert_eq!(failing_period(|second| Some(if second % 2 == 0 { 500 } else { 503 })), None);
    }
}
