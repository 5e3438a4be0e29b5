//! Node heartbeat tracking on the leader.
//!
//! Heartbeats are held only in memory and never written to the log. A new leader does not know when
//! the previous one last received them, so it counts from the start of its own leadership.
//!
//! Invariant: all instants come from this process's own clock.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_objects::{node_role, snapshot::Snapshot};
use quorate_proto::{clock::Instant, ids::NodeId};

use crate::reconcile_loop::Trigger;

/// The time of each node's last heartbeat.
pub(crate) struct NodeHeartbeats {
    nodes: Mutex<BTreeMap<String, HeartbeatTimes>>,
    unknown_after: Box<dyn Fn() -> Duration + Send + Sync>,
    returned: Trigger,
}

#[derive(Debug, Clone, Copy)]
struct HeartbeatTimes {
    last: Instant,
    /// The time at which heartbeats resumed after a gap.
    returned: Option<Instant>,
}

impl NodeHeartbeats {
    /// Creates an empty tracker. `returned` is triggered by a node's first heartbeat, and by one
    /// that follows a gap of half of `unknown_after`.
    #[must_use]
    pub(crate) fn new(unknown_after: impl Fn() -> Duration + Send + Sync + 'static, returned: Trigger) -> Self {
        Self { nodes: Mutex::new(BTreeMap::new()), unknown_after: Box::new(unknown_after), returned }
    }

    /// Returns the current time without heartbeats after which a node becomes `Unknown`.
    #[must_use]
    pub(crate) fn unknown_after(&self) -> Duration {
        (self.unknown_after)()
    }

    /// Records a member's heartbeat.
    pub(crate) fn record_heartbeat(&self, node: &str, now: Instant) {
        self.record(node, self.unknown_after(), now);
    }

    /// Records the heartbeat of a node of any role. Returns whether the node is registered.
    pub(crate) fn record_by_id(&self, snapshot: &Snapshot, id: NodeId, now: Instant) -> bool {
        let Some(node) = snapshot.node_by_id(id) else { return false };
        let timeout = node_role::worker_lost_after(&node.object).unwrap_or_else(|| self.unknown_after());
        self.record(node.key.name(), timeout, now);
        true
    }

    fn record(&self, node: &str, timeout: Duration, now: Instant) {
        let mut nodes = self.nodes();
        let before = nodes.get(node).copied();
        let silent = before.is_some_and(|before| now.since(before.last) >= timeout / 2);
        let returned = if silent { Some(now) } else { before.and_then(|before| before.returned) };
        nodes.insert(node.to_owned(), HeartbeatTimes { last: now, returned });
        if silent || before.is_none() {
            self.returned.fire();
        }
    }

    /// Returns the time of each node's last heartbeat.
    #[must_use]
    pub(crate) fn last(&self) -> BTreeMap<String, Instant> {
        self.nodes().iter().map(|(node, times)| (node.clone(), times.last)).collect()
    }

    /// Returns the time at which each node with a gap in its heartbeats resumed them.
    #[must_use]
    pub(crate) fn returned(&self) -> BTreeMap<String, Instant> {
        self.nodes().iter().filter_map(|(node, times)| Some((node.clone(), times.returned?))).collect()
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, HeartbeatTimes>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_after_gap_triggers_reconcile() {
        let trigger = Trigger::new();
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
