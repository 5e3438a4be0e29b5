//! When this node last heard each node: the leader's memory of who lives.
//!
//! Heartbeats are not state: they are never stored, and a new leader counts from its own first moment, since it cannot know what the
//! last one heard.
//!
//! Invariant: instants are of this process' own clock.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_proto::clock::Instant;

use crate::reconcile_loop::Nudge;

/// Who was heard when.
pub(crate) struct Heard {
    nodes: Mutex<BTreeMap<String, Spoke>>,
    unknown_after: Box<dyn Fn() -> Duration + Send + Sync>,
    returned: Nudge,
}

#[derive(Debug, Clone, Copy)]
struct Spoke {
    last: Instant,
    /// When it was heard again after it had been silent.
    returned: Option<Instant>,
}

impl Heard {
    /// Nobody was heard yet; `returned` is nudged when a node is heard after a silence of half the time in which it becomes unknown.
    #[must_use]
    pub(crate) fn new(unknown_after: impl Fn() -> Duration + Send + Sync + 'static, returned: Nudge) -> Self {
        Self { nodes: Mutex::new(BTreeMap::new()), unknown_after: Box::new(unknown_after), returned }
    }

    /// After how long a silence a node is unknown, at present.
    #[must_use]
    pub(crate) fn unknown_after(&self) -> Duration {
        (self.unknown_after)()
    }

    /// A node was heard.
    pub(crate) fn hear(&self, node: &str, now: Instant) {
        let mut nodes = self.nodes();
        let before = nodes.get(node).copied();
        let silent = before.is_some_and(|before| now.since(before.last) >= self.unknown_after() / 2);
        let returned = if silent { Some(now) } else { before.and_then(|before| before.returned) };
        nodes.insert(node.to_owned(), Spoke { last: now, returned });
        if silent || before.is_none() {
            self.returned.nudge();
        }
    }

    /// When each node was last heard.
    #[must_use]
    pub(crate) fn last(&self) -> BTreeMap<String, Instant> {
        self.nodes().iter().map(|(node, spoke)| (node.clone(), spoke.last)).collect()
    }

    /// When each node that had been silent was heard again.
    #[must_use]
    pub(crate) fn returned(&self) -> BTreeMap<String, Instant> {
        self.nodes().iter().filter_map(|(node, spoke)| Some((node.clone(), spoke.returned?))).collect()
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, Spoke>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_heard_again_after_a_silence_wakes_who_decides() {
        let nudge = Nudge::new();
        let heard = Heard::new(|| Duration::from_secs(6), nudge.clone());
        let mut listener = nudge.listen();
        let mut woken = |second| {
            heard.hear("n1", Instant(Duration::from_secs(second)));
            let woken = listener.has_changed().unwrap();
            listener.mark_unchanged();
            woken
        };
        assert_eq!([1, 2, 3, 9, 10].map(&mut woken), [true, false, false, true, false]);
        assert_eq!(heard.last()["n1"], Instant(Duration::from_secs(10)));
        assert_eq!(heard.returned()["n1"], Instant(Duration::from_secs(9)));
    }
}
