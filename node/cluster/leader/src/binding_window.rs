//! Backpressure for the scheduler: limits the bindings that no agent has acknowledged yet (pure).
//!
//! Each binding causes a token request and several status reports. A scheduler that ran ahead of them
//! would queue work until requests time out and nodes look lost, which creates more work.

use std::time::Duration;

use quorate_objects::{kinds::PODS, snapshot::Snapshot};
use quorate_proto::{
    clock::Instant,
    kv::{
        key::Key,
        txn::{Revision, Txn},
    },
};

/// Number of unacknowledged bindings at which the scheduler pauses.
const SIZE: usize = 256;

/// Time after which a binding no longer counts. Silent agents therefore slow the scheduler to about 50
/// pods a second, and never stop it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The recent bindings, oldest first. Any later write of the pod acknowledges one.
#[derive(Default)]
pub(super) struct BindingWindow(Vec<Binding>);

struct Binding {
    pod: Key,
    /// The revision at which the pod was first seen bound.
    revision: Option<Revision>,
    expires_at: Instant,
}

impl BindingWindow {
    /// Records the pods that a decision of the scheduler writes.
    pub(super) fn record(&mut self, operations: &[Txn], now: Instant) {
        let keys = operations.iter().flat_map(|txn| &txn.writes).map(|write| write.key());
        let pods = keys.filter(|key| PODS.matches_key(key)).cloned();
        self.0.extend(pods.map(|pod| Binding { pod, revision: None, expires_at: now + TIMEOUT }));
    }

    /// Returns the latest time at which the window has room again, if it is full. The snapshot must
    /// contain the outcome of the recorded decisions.
    pub(super) fn full_until(&mut self, snapshot: &Snapshot, now: Instant) -> Option<Instant> {
        let may_be_full = self.0.len() >= SIZE;
        self.0.retain_mut(|Binding { pod, revision, expires_at }| {
            // Once its revision is known, a binding needs another lookup only if the window may be full.
            let can_skip = revision.is_some() && !may_be_full;
            let mut is_unacknowledged = || {
                let bound = snapshot.get(pod).filter(|pod| pod.object.as_pod().node_name().is_some());
                // The agent may have reported before the first lookup, which the pod IP reveals.
                bound.is_some_and(|pod| {
                    pod.object.as_pod().ip().is_none() && *revision.get_or_insert(pod.modified) == pod.modified
                })
            };
            now < *expires_at && (can_skip || is_unacknowledged())
        });
        self.0.iter().nth_back(SIZE - 1).map(|binding| binding.expires_at)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Document;
    use serde_json::json;

    use super::*;

    fn write(snapshot: &mut Snapshot, number: usize, node: &str) -> Txn {
        let name = number.to_string();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"nodeName": node}});
        let txn = Txn::new().put(PODS.key(None, &name).unwrap(), Document(pod.to_string().into()));
        snapshot.commit(&txn).unwrap();
        txn
    }

    #[test]
    fn full_window_opens_on_a_report_or_a_timeout() {
        let (mut snapshot, mut window, now) = (Snapshot::default(), BindingWindow::default(), Instant::default());
        for (node, expected) in [("", None), ("n1", Some(now + TIMEOUT))] {
            window.record(&Vec::from_iter((0..SIZE).map(|number| write(&mut snapshot, number, node))), now);
            assert_eq!(window.full_until(&snapshot, now), expected, "only bound pods count");
        }
        _ = write(&mut snapshot, 0, "n1");
        assert_eq!(window.full_until(&snapshot, now), None);
        window.record(&[write(&mut snapshot, SIZE, "n1")], now);
        assert_eq!([now, now + TIMEOUT].map(|at| window.full_until(&snapshot, at)), [Some(now + TIMEOUT), None]);
    }
}
