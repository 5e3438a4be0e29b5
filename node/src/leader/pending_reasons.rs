//! Reasons why objects are pending, from the leader's latest decisions.
//!
//! Each decision covers all of its objects, so its reasons replace the previous ones. Reasons are
//! derived and never stored. A new leader has its own after its first decision.
//!
//! Invariant: reasons are bounded in number and length, and a node that is not the leader has none.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_proto::kv::key::Key;

/// Maximum number of reasons retained per source.
const MAX_REASONS: usize = 4096;

/// Maximum length of a reason in bytes.
const MAX_REASON_LEN: usize = 1024;

/// The component that made a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DecisionSource {
    /// All controllers together.
    Controllers,
    /// The scheduler.
    Scheduler,
}

/// The pending reasons from the latest decisions.
#[derive(Debug, Default)]
pub(crate) struct PendingReasons {
    last: Mutex<BTreeMap<DecisionSource, BTreeMap<Key, String>>>,
}

impl PendingReasons {
    /// Replaces the reasons of `source` with those of a newer decision.
    pub(crate) fn record(&self, source: DecisionSource, reasons: BTreeMap<Key, String>) {
        let short = |(key, mut reason): (Key, String)| {
            reason.truncate(reason.floor_char_boundary(MAX_REASON_LEN));
            (key, reason)
        };
        self.last().insert(source, reasons.into_iter().take(MAX_REASONS).map(short).collect());
    }

    /// Clears all reasons when this node loses leadership.
    pub(crate) fn clear(&self) {
        self.last().clear();
    }

    /// Returns the reasons why `object` is pending, which are empty if it is not. Returns `None` if
    /// this node has made no decision.
    pub(crate) fn get(&self, object: &Key) -> Option<Vec<String>> {
        let last = self.last();
        (!last.is_empty()).then(|| last.values().filter_map(|reasons| reasons.get(object).cloned()).collect())
    }

    fn last(&self) -> MutexGuard<'_, BTreeMap<DecisionSource, BTreeMap<Key, String>>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;

    use super::*;

    fn pod(number: usize) -> Key {
        PODS.key(None, &format!("web-{number:05}")).unwrap()
    }

    #[test]
    fn latest_decision_replaces_earlier_reasons() {
        let reasons = PendingReasons::default();
        assert_eq!(reasons.get(&pod(1)), None, "no decision yet");
        reasons.record(DecisionSource::Scheduler, [(pod(1), "0/3 nodes are available".to_owned())].into());
        reasons.record(DecisionSource::Controllers, BTreeMap::new());
        assert_eq!(reasons.get(&pod(1)).unwrap(), ["0/3 nodes are available"]);
        assert_eq!(reasons.get(&pod(2)).unwrap(), [""; 0]);
        reasons.record(DecisionSource::Scheduler, BTreeMap::new());
        assert_eq!(reasons.get(&pod(1)).unwrap(), [""; 0]);
        reasons.clear();
        assert_eq!(reasons.get(&pod(1)), None);
    }

    #[test]
    fn reasons_are_bounded_in_number_and_length() {
        let reasons = PendingReasons::default();
        reasons.record(
            DecisionSource::Scheduler,
            (0..=MAX_REASONS).map(|number| (pod(number), "é".repeat(MAX_REASON_LEN))).collect(),
        );
        assert_eq!(reasons.get(&pod(0)).unwrap()[0].len(), MAX_REASON_LEN);
        assert_eq!(reasons.get(&pod(MAX_REASONS)).unwrap(), [""; 0]);
    }
}
