//! Tracking of pod readiness on the leader's clock, for `minReadySeconds`.
//!
//! A node reports when a pod became ready, but clock skew would make a rollout wait too long or
//! proceed too early. The leader therefore measures from the moment at which it observed the
//! transition.
//!
//! A new leader has to trust the nodes' timestamps for pods that are already ready. The resulting
//! error is at most the clock skew, and at most `minReadySeconds`.
//!
//! Invariant: a node's timestamp is compared with the leader's clock only once, at the start of its
//! leadership.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    kinds::PODS,
    snapshot::{Difference, Snapshot},
};
use quorate_proto::{
    clock::{Instant, Timestamp, time_between},
    kv::key::Key,
};

/// The leader's record of when pods became ready. Empty on a new leader.
#[derive(Debug, Default)]
pub struct ReadinessTracker {
    /// The last observed snapshot, or `None` before the first.
    last: Option<Snapshot>,
    pods: BTreeMap<Key, ReadyTransition>,
}

/// A pod's latest transition to ready.
#[derive(Debug, Clone, Copy)]
struct ReadyTransition {
    /// The transition time on the node's clock.
    reported_at: Timestamp,
    /// Time at which the leader observed the transition.
    seen: Instant,
    /// How long the pod had already been ready at that time.
    prior_duration: Duration,
}

impl ReadinessTracker {
    /// Applies the changes since the last observed snapshot.
    pub fn observe(&mut self, objects: &Snapshot, now: Instant, wall: Timestamp) {
        let last = self.last.replace(objects.clone());
        let is_first = last.is_none();
        let last = last.unwrap_or_default();
        for Difference { before, after, .. } in objects.changes_since(&last) {
            let Some(pod) = after.or(before).filter(|stored| PODS.matches_key(&stored.key)) else { continue };
            if after.is_none() {
                self.pods.remove(&pod.key);
                continue;
            }
            let Some(reported_at) = pod.object.as_pod().ready_since() else { continue };
            // A node that reconnects reports the same transition time as before, which means that
            // the pod stayed ready.
            if self.pods.get(&pod.key).is_none_or(|known| known.reported_at != reported_at) {
                let reported_duration = time_between(reported_at, wall);
                let prior_duration = if is_first { reported_duration } else { Duration::ZERO };
                self.pods.insert(pod.key.clone(), ReadyTransition { reported_at, seen: now, prior_duration });
            }
        }
    }

    /// Returns whether [`Self::observe`] would take long.
    #[must_use]
    pub fn is_far_behind(&self, objects: &Snapshot) -> bool {
        self.last.as_ref().is_none_or(|last| objects.differs_widely_from(last))
    }

    /// Returns how long a ready pod has been ready, or `None` if no transition was observed.
    pub(crate) fn ready_for(&self, pod: &Key, now: Instant) -> Option<Duration> {
        let ready = self.pods.get(pod)?;
        Some(ready.prior_duration.saturating_add(now.since(ready.seen)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{Cluster, replicaset};

    /// Creates a set with `minReadySeconds: 10` whose pod has just become ready. The node's clock
    /// is `ahead` seconds ahead.
    fn started(ahead: i64) -> (Cluster, Key) {
        let mut cluster = Cluster::with_nodes(1);
        cluster.node_clock_offset = ahead;
        let mut set = replicaset("web", 1);
        set["spec"]["minReadySeconds"] = 10.into();
        let set = cluster.apply(set);
        cluster.run();
        (cluster, set)
    }

    fn is_available(cluster: &Cluster, set: &Key) -> bool {
        cluster.get(set).object.at(&["status", "availableReplicas"]) == Some(&1.into())
    }

    #[test]
    fn availability_ignores_node_clock_skew() {
        let seconds = [-3600, -5, 0, 5, 3600].map(|ahead| {
            let (mut cluster, set) = started(ahead);
            (1..60).find(|_| {
                cluster.advance(1);
                is_available(&cluster, &set)
            })
        });
        assert_eq!(seconds, [Some(10); 5]);
    }

    #[test]
    fn new_leader_error_is_bounded_by_skew_and_min_ready() {
        let seconds = [-3600, -2, 0, 2, 3600].map(|ahead| {
            let (mut cluster, set) = started(ahead);
            cluster.advance(4);
            cluster.change_leader();
            (5..60).find(|_| {
                cluster.advance(1);
                is_available(&cluster, &set)
            })
        });
        assert_eq!(seconds, [5, 8, 10, 12, 14].map(Some));
    }

    #[test]
    fn pod_is_available_immediately_after_node_reconnects() {
        let (mut cluster, set) = started(3600);
        cluster.advance(10);
        let pod = cluster.active("web")[0].key.clone();
        let status = cluster.get(&pod).object.at(&["status"]).cloned();
        cluster.partitioned.push("n1".to_owned());
        cluster.patch(&pod, &json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}));
        cluster.run();
        assert!(!is_available(&cluster, &set));
        cluster.partitioned.clear();
        cluster.patch(&pod, &json!({ "status": status }));
        cluster.run();
        assert!(is_available(&cluster, &set));
    }
}
