//! Node heartbeat tracking on the leader.
//!
//! Heartbeats are held only in memory and never written to the log. A new leader does not know when
//! the previous one last received them, so it counts from the start of its own leadership.
//!
//! Invariant: all instants come from this process's own clock.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_objects::{node_role, snapshot::Snapshot};
use quorate_proto::{clock::Instant, ids::NodeId};

use crate::trigger::Trigger;

/// The time of each node's last heartbeat.
pub struct NodeHeartbeats {
    nodes: Mutex<HeartbeatTimes>,
    unknown_after: Box<dyn Fn() -> Duration + Send + Sync>,
    returned: Trigger,
}

/// Instants by node name. Copy-on-write, because every pass of the controllers reads them.
type Instants = Arc<BTreeMap<String, Instant>>;

#[derive(Default)]
struct HeartbeatTimes {
    last: Instants,
    /// The times at which heartbeats resumed after a gap.
    returned: Instants,
}

impl NodeHeartbeats {
    /// Creates an empty tracker. `returned` is triggered by a node's first heartbeat, and by one
    /// that follows a gap of half of `unknown_after`.
    #[must_use]
    pub fn new(unknown_after: impl Fn() -> Duration + Send + Sync + 'static, returned: Trigger) -> Self {
        Self { nodes: Mutex::default(), unknown_after: Box::new(unknown_after), returned }
    }

    /// Returns the current time without heartbeats after which a node becomes `Unknown`.
    #[must_use]
    pub(crate) fn unknown_after(&self) -> Duration {
        (self.unknown_after)()
    }

    /// Records a member's heartbeat.
    pub fn record_heartbeat(&self, node: &str, now: Instant) {
        self.record(node, self.unknown_after(), now);
    }

    /// Records the heartbeat of a node of any role. Returns whether the node is registered.
    pub fn record_by_id(&self, snapshot: &Snapshot, id: NodeId, now: Instant) -> bool {
        let Some(node) = snapshot.node_by_id(id) else { return false };
        let timeout = node_role::worker_lost_after(&node.object).unwrap_or_else(|| self.unknown_after());
        self.record(node.key.name(), timeout, now);
        true
    }

    fn record(&self, node: &str, timeout: Duration, now: Instant) {
        let mut nodes = self.nodes.lock();
        let before = Arc::make_mut(&mut nodes.last).insert(node.to_owned(), now);
        let silent = before.is_some_and(|before| now.since(before) >= timeout / 2);
        if silent {
            Arc::make_mut(&mut nodes.returned).insert(node.to_owned(), now);
        }
        if silent || before.is_none() {
            self.returned.fire();
        }
    }

    /// Returns the time of each node's last heartbeat.
    #[must_use]
    pub fn last(&self) -> Instants {
        Arc::clone(&self.nodes.lock().last)
    }

    /// Returns the time at which each node with a gap in its heartbeats resumed them.
    #[must_use]
    pub(crate) fn returned(&self) -> Instants {
        Arc::clone(&self.nodes.lock().returned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_after_gap_triggers_reconcile() {
        let trigger = Trigger::default();
        let heartbeats = NodeHeartbeats::new(|| Duration::from_secs(6), trigger.clone());
        let mut listener = trigger.subscribe();
        let mut woken = |second| {
            heartbeats.record_heartbeat("n1", Instant(Duration::from_secs(second)));
            let woken = listener.has_changed().unwrap();
            listener.mark_unchanged();
            woken
        };
        assert_eq!([1, 2, 3, 9, 10].map(&mut woken), [true, false, false, true, false]);
        assert_eq!(heartbeats.last()["n1"], Instant(Duration::from_secs(10)));
        assert_eq!(heartbeats.returned()["n1"], Instant(Duration::from_secs(9)));
    }
}
