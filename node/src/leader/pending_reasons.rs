//! Why what waits is waiting, as this node decided last while it led.
//!
//! Every decision looks at everything that is its business, so its reasons replace those before it. They are derived, like all that is decided: nothing of
//! them is stored, and a new leader has its own after its first decision.
//!
//! Invariant: what is kept is bounded in number and in length; a node that does not lead knows no reasons, rather than old ones.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_proto::kv::key::Key;

/// The most reasons that are kept.
const MOST: usize = 4096;

/// The longest reason, in bytes.
const LONGEST: usize = 1024;

/// Who decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Decider {
    /// All controllers together.
    Controllers,
    /// The scheduler.
    Scheduler,
}

/// The reasons of the last decisions.
#[derive(Debug, Default)]
pub(crate) struct Reasons {
    last: Mutex<BTreeMap<Decider, BTreeMap<Key, String>>>,
}

impl Reasons {
    /// Keeps the reasons of a newer decision.
    pub(crate) fn keep(&self, decider: Decider, reasons: BTreeMap<Key, String>) {
        let short = |(key, mut reason): (Key, String)| {
            reason.truncate(reason.floor_char_boundary(LONGEST));
            (key, reason)
        };
        self.last().insert(decider, reasons.into_iter().take(MOST).map(short).collect());
    }

    /// Forgets them: this node no longer leads.
    pub(crate) fn forget(&self) {
        self.last().clear();
    }

    /// Why an object waits; empty if it does not. `None` if this node has not decided.
    pub(crate) fn of(&self, object: &Key) -> Option<Vec<String>> {
        let last = self.last();
        (!last.is_empty()).then(|| last.values().filter_map(|reasons| reasons.get(object).cloned()).collect())
    }

    fn last(&self) -> MutexGuard<'_, BTreeMap<Decider, BTreeMap<Key, String>>> {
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
    fn the_last_decision_counts_and_no_other() {
        let reasons = Reasons::default();
        assert_eq!(reasons.of(&pod(1)), None, "nothing was decided yet");
        reasons.keep(Decider::Scheduler, [(pod(1), "0 of 3 nodes fit".to_owned())].into());
        reasons.keep(Decider::Controllers, BTreeMap::new());
        assert_eq!(reasons.of(&pod(1)).unwrap(), ["0 of 3 nodes fit"]);
        assert_eq!(reasons.of(&pod(2)).unwrap(), [""; 0]);
        reasons.keep(Decider::Scheduler, BTreeMap::new());
        assert_eq!(reasons.of(&pod(1)).unwrap(), [""; 0]);
        reasons.forget();
        assert_eq!(reasons.of(&pod(1)), None);
    }

    #[test]
    fn however_much_waits_only_so_much_is_kept() {
        let reasons = Reasons::default();
        reasons.keep(Decider::Scheduler, (0..=MOST).map(|number| (pod(number), "é".repeat(LONGEST))).collect());
        assert_eq!(reasons.of(&pod(0)).unwrap()[0].len(), LONGEST);
        assert_eq!(reasons.of(&pod(MOST)).unwrap(), [""; 0]);
    }
}
