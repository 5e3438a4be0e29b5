//! For how long pods have been ready, by the leader's own clock.
//!
//! A node says since when a pod is ready, but its clock may be wrong: a rollout would wait for too long where it is ahead, and go on too early
//! where it is behind. So the leader counts from the moment when it saw that a pod had become ready.
//!
//! A new leader did not see that of the pods that are ready already, and believes their nodes. It may take such a pod for available earlier or
//! later than the last leader would have: by as much as the node's clock is wrong, and by `minReadySeconds` at most.
//!
//! Invariant: a time that a node told is compared with the leader's own clock only once, when that begins to lead.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    kinds::PODS,
    object::Object,
    snapshot::{Difference, Snapshot},
};
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::key::Key,
};

use crate::object::{edit::of_condition, pod::is_ready};

/// The leader's memory of when pods became ready. A new leader has none.
#[derive(Debug, Default)]
pub struct Readiness {
    /// The last state that was taken in; `None` before the first.
    last: Option<Snapshot>,
    pods: BTreeMap<Key, Ready>,
}

/// How a pod became ready last.
#[derive(Debug, Clone, Copy)]
struct Ready {
    /// When, by the clock of its node.
    told: Timestamp,
    /// When the leader saw it.
    seen: Instant,
    /// For how long it had been ready then.
    lasted: Duration,
}

impl Readiness {
    /// Takes in what a newer state has that the last one had not.
    pub fn follow(&mut self, objects: &Snapshot, now: Instant, wall: Timestamp) {
        let last = self.last.replace(objects.clone());
        let begins = last.is_none();
        let last = last.unwrap_or_default();
        for Difference { before, after } in objects.changes_since(&last) {
            let Some(pod) = after.or(before).filter(|stored| PODS.is_at(&stored.key)) else { continue };
            if after.is_none() {
                self.pods.remove(&pod.key);
                continue;
            }
            let Some(told) = ready_since(&pod.object) else { continue };
            // Of a pod whose node was not heard for a while, the node says the same as before: it was ready all along.
            if self.pods.get(&pod.key).is_none_or(|known| known.told != told) {
                let told_for = Duration::try_from(wall.duration_since(told)).unwrap_or_default();
                let lasted = if begins { told_for } else { Duration::ZERO };
                self.pods.insert(pod.key.clone(), Ready { told, seen: now, lasted });
            }
        }
    }

    /// For how long a pod that is ready has been; `None` if that was never said.
    pub(crate) fn of(&self, pod: &Key, now: Instant) -> Option<Duration> {
        let ready = self.pods.get(pod)?;
        Some(ready.lasted.saturating_add(now.since(ready.seen)))
    }
}

/// Since when a pod is ready, as its node says; `None` if it is not.
fn ready_since(pod: &Object) -> Option<Timestamp> {
    of_condition(pod, "Ready", "lastTransitionTime").filter(|_| is_ready(pod))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{Cluster, replicaset};

    /// A set whose pod became ready just now, and is to be so for ten seconds. The clock of its node is ahead by as many seconds as given.
    fn started(ahead: i64) -> (Cluster, Key) {
        let mut cluster = Cluster::of_nodes(1);
        cluster.nodes_ahead = ahead;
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
    fn a_pod_is_available_after_as_long_whatever_the_clock_of_its_node_says() {
        let seconds = [-3600, -5, 0, 5, 3600].map(|ahead| {
            let (mut cluster, set) = started(ahead);
            (1..60).find(|_| {
                cluster.pass(1);
                is_available(&cluster, &set)
            })
        });
        assert_eq!(seconds, [Some(10); 5]);
    }

    #[test]
    fn a_new_leader_is_wrong_by_no_more_than_the_clock_of_the_node_nor_than_the_time_to_wait() {
        let seconds = [-3600, -2, 0, 2, 3600].map(|ahead| {
            let (mut cluster, set) = started(ahead);
            cluster.pass(4);
            cluster.change_leader();
            (5..60).find(|_| {
                cluster.pass(1);
                is_available(&cluster, &set)
            })
        });
        assert_eq!(seconds, [5, 8, 10, 12, 14].map(Some));
    }

    #[test]
    fn a_pod_whose_node_was_not_heard_for_a_while_is_available_as_soon_as_it_is() {
        let (mut cluster, set) = started(3600);
        cluster.pass(10);
        let pod = cluster.active("web")[0].key.clone();
        let status = cluster.get(&pod).object.at(&["status"]).cloned();
        cluster.cut.push("n1".to_owned());
        cluster.patch(&pod, &json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}));
        cluster.run();
        assert!(!is_available(&cluster, &set));
        cluster.cut.clear();
        cluster.patch(&pod, &json!({ "status": status }));
        cluster.run();
        assert!(is_available(&cluster, &set));
    }
}
