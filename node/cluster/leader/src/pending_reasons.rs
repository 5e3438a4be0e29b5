//! Reasons why objects are pending, from the leader's latest decisions.
//!
//! Each decision covers all of its objects, so its reasons replace the previous ones. Reasons are
//! derived and never stored. A new leader has its own after its first decision.
//!
//! Invariant: a node that is not the leader has no reasons.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_control::Reasons;
use quorate_proto::kv::key::Key;

/// Maximum length of a reason in bytes.
const MAX_REASON_LEN: usize = 1024;

/// The component that made a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DecisionSource {
    /// All controllers together.
    Controllers,
    /// The scheduler.
    Scheduler,
    /// The controller of certificates from ACME.
    AcmeCertificates,
    /// The controller of certificates from the cluster's Ingress CA.
    CaCertificates,
    /// The controller of token Secrets.
    TokenSecrets,
}

/// The pending reasons from the latest decisions.
#[derive(Debug, Default)]
pub struct PendingReasons {
    last: Mutex<BTreeMap<DecisionSource, Reasons>>,
}

impl PendingReasons {
    /// Replaces the reasons of `source` with those of a newer decision.
    pub(crate) fn record(&self, source: DecisionSource, reasons: Reasons) {
        self.last.lock().insert(source, reasons);
    }

    /// Clears all reasons when this node loses leadership.
    pub(crate) fn clear(&self) {
        self.last.lock().clear();
    }

    /// Returns the reasons why `object` is pending, which are empty if it is not. Returns `None` if
    /// this node has made no decision.
    pub fn get(&self, object: &Key) -> Option<Vec<String>> {
        let last = self.last.lock();
        let shortened = |reason: &String| reason[..reason.floor_char_boundary(MAX_REASON_LEN)].to_owned();
        (!last.is_empty()).then(|| last.values().filter_map(|reasons| reasons.get(object)).map(shortened).collect())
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
        reasons.record(DecisionSource::Scheduler, Reasons::unit(pod(1), "0/3 nodes are available".to_owned()));
        reasons.record(DecisionSource::Controllers, Reasons::new());
        assert_eq!(reasons.get(&pod(1)).unwrap(), ["0/3 nodes are available"]);
        assert_eq!(reasons.get(&pod(2)).unwrap(), [""; 0]);
        reasons.record(DecisionSource::Scheduler, Reasons::new());
        assert_eq!(reasons.get(&pod(1)).unwrap(), [""; 0]);
        reasons.clear();
        assert_eq!(reasons.get(&pod(1)), None);
    }

    #[test]
    fn long_reason_is_truncated() {
        let reasons = PendingReasons::default();
        reasons.record(DecisionSource::Scheduler, Reasons::unit(pod(0), "é".repeat(MAX_REASON_LEN)));
        assert_eq!(reasons.get(&pod(0)).unwrap()[0].len(), MAX_REASON_LEN);
    }
}
