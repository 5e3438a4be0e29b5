//! Finds the pods that have lost their default route (pure).
//!
//! Such a pod sends no packet that the kernel could count, so the ports of pods do not show it if it is only a client.
//!
//! Invariant: a pod that has never had the route is meant to be so.

use std::collections::BTreeMap;

use quorate_objects::unserved::{FailingPort, Symptom};
use quorate_proto::clock::Timestamp;

/// A program such as a VPN client may remove the route for less than this many seconds, while it sets its own.
const GRACE_SECONDS: i64 = 30;

/// One pod in one period.
pub(super) struct RouteSample {
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) has_default_route: bool,
}

/// The pods that have had the route, by namespace and name, each with the time since which it lacks it.
#[derive(Default)]
pub(super) struct RouteHistory(BTreeMap<(String, String), Option<i64>>);

impl RouteHistory {
    /// Continues a loss that the previous daemon has reported.
    pub(super) fn resume(&mut self, lost: FailingPort) {
        self.0.insert((lost.namespace, lost.pod), lost.since);
    }

    /// Records one period, and returns the pods whose loss has lasted.
    pub(super) fn record(&mut self, samples: Vec<RouteSample>, now: Timestamp) -> Vec<FailingPort> {
        let before = std::mem::take(&mut self.0);
        for RouteSample { namespace, pod, has_default_route } in samples {
            let key = (namespace, pod);
            if has_default_route {
                self.0.insert(key, None);
            } else if let Some(since) = before.get(&key) {
                self.0.insert(key, since.or(Some(now.as_second())));
            }
        }
        let lasting =
            self.0.iter().filter(|(_, since)| since.is_some_and(|since| now.as_second() - since >= GRACE_SECONDS));
        let describe = |((namespace, pod), since): (&(String, String), &Option<i64>)| FailingPort {
            namespace: namespace.clone(),
            pod: pod.clone(),
            port: 0,
            symptom: Symptom::RouteLost,
            since: *since,
        };
        lasting.map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_loss_counts() {
        for (periods, expected) in [("r---r", "   ! "), ("-----", "     "), ("r-r--", "     ")] {
            let mut history = RouteHistory::default();
            let record = |(period, route): (usize, char)| {
                let sample =
                    RouteSample { namespace: "shop".into(), pod: "web".into(), has_default_route: route == 'r' };
                let now = Timestamp::from_second(20 * period as i64).unwrap();
                if history.record(vec![sample], now).is_empty() { ' ' } else { '!' }
            };
            assert_eq!(periods.chars().enumerate().map(record).collect::<String>(), expected, "{periods}");
        }
    }
}
