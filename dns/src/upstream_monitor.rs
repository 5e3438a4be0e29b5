//! Detection of an outage of the host's upstream DNS servers.
//!
//! Only a client's failed query starts an outage, so a site that needs no external names has none
//! and sends no probes. The client chooses the name, so a probe must confirm that the servers are at
//! fault. Probes also end an outage after the clients have given up.

use std::time::Duration;

use tokio::time::Instant;

use crate::{forward::Activity, responder::Responder};

/// Time for which queries must keep failing if a server has answered before.
const GRACE: Duration = Duration::from_secs(60);

/// Time for which queries must keep failing if no server has answered since the daemon started.
/// After a power cut, the router may come up much later than the node.
const STARTUP_GRACE: Duration = Duration::from_secs(600);

/// Time without a failed query after which an unconfirmed outage is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(300);

/// Decides whether the upstream servers are down.
#[derive(Debug, Default)]
pub struct UpstreamMonitor {
    has_answered: bool,
    outage: Option<Outage>,
}

/// A period in which queries have failed and no server has answered.
#[derive(Debug, Clone, Copy)]
struct Outage {
    first_failure: Instant,
    last_failure: Instant,
}

impl UpstreamMonitor {
    /// Returns whether the upstream servers are down. Call it every few seconds. It takes up to two
    /// seconds for each server that is silent.
    pub async fn check(&mut self, responder: &Responder) -> bool {
        let Some(forwarder) = responder.upstream() else { return false };
        let mut activity = forwarder.take_activity();
        if !activity.has_answered && (activity.has_failed || self.outage.is_some()) {
            activity.has_answered = forwarder.probe().await;
        }
        self.record(activity, Instant::now())
    }

    /// Records the activity since the last check, and returns whether the servers are down.
    fn record(&mut self, activity: Activity, now: Instant) -> bool {
        if activity.has_answered {
            self.has_answered = true;
            self.outage = None;
        } else if activity.has_failed {
            let first_failure = self.outage.map_or(now, |outage| outage.first_failure);
            self.outage = Some(Outage { first_failure, last_failure: now });
        }
        let Some(outage) = self.outage else { return false };
        let grace = if self.has_answered { GRACE } else { STARTUP_GRACE };
        let is_down = outage.last_failure.duration_since(outage.first_failure) >= grace;
        if !is_down && now.duration_since(outage.last_failure) >= FORGET_AFTER {
            self.outage = None;
        }
        is_down
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Activity = Activity { has_answered: false, has_failed: false };
    const ANSWERED: Activity = Activity { has_answered: true, has_failed: false };
    const FAILED: Activity = Activity { has_answered: false, has_failed: true };

    /// Returns the seconds of the checks at which the servers count as down.
    fn down_at(checks: &[(u64, Activity)]) -> Vec<u64> {
        let (mut monitor, start) = (UpstreamMonitor::default(), Instant::now());
        let mut down = Vec::new();
        for (second, activity) in checks {
            if monitor.record(*activity, start + Duration::from_secs(*second)) {
                down.push(*second);
            }
        }
        down
    }

    #[test]
    fn outage_needs_lasting_failures_and_ends_only_with_an_answer() {
        let outage = [(0, ANSWERED), (5, FAILED), (60, FAILED), (65, FAILED), (9000, IDLE), (9005, ANSWERED)];
        assert_eq!(down_at(&outage), [65, 9000]);
        let isolated_failures = [(0, ANSWERED), (5, FAILED), (100, IDLE), (305, IDLE), (310, FAILED)];
        assert!(down_at(&isolated_failures).is_empty());
        let never_answered = [(0, FAILED), (200, FAILED), (400, FAILED), (600, FAILED)];
        assert_eq!(down_at(&never_answered), [600]);
    }
}
