//! Filter for the store changes that affect this node's pods (pure).
//!
//! While a cluster starts many pods, most changes are events, pods on other nodes and ready replica
//! counts. Syncing every local pod after each of them would dominate the agent's work.
//!
//! Invariant: no change to an object that a local pod is built from or reads is filtered out.

use std::sync::Arc;

use quorate_objects::{
    kinds::{DAEMONSETS, DEPLOYMENTS, EVENTS, JOBS, Kind, PODS, REPLICASETS, STATEFULSETS},
    snapshot::{Difference, Snapshot, Stored},
};
use serde_json::Value;

/// Kinds that own pods. Their status is only an observation and does not affect the pods.
const OWNERS: [&Kind; 5] = [&DAEMONSETS, &DEPLOYMENTS, &JOBS, &REPLICASETS, &STATEFULSETS];

/// Returns whether any change since `older` affects the pods of `node`.
pub(crate) fn has_relevant_changes(snapshot: &Snapshot, older: &Snapshot, node: &str) -> bool {
    snapshot.changes_since(older).any(|change| is_relevant(change, node))
}

fn is_relevant(Difference { before, after }: Difference<'_>, node: &str) -> bool {
    let Some(Stored { key, .. }) = after.or(before).map(AsRef::as_ref) else { return false };
    let is = |kind: &Kind| kind.matches_key(key);
    if is(&PODS) {
        let is_here = |pod: &Arc<Stored>| pod.object.as_pod().node_name() == Some(node);
        return before.is_some_and(is_here) || after.is_some_and(is_here);
    }
    if OWNERS.into_iter().any(is) {
        return before.map(metadata_and_spec) != after.map(metadata_and_spec);
    }
    !is(&EVENTS)
}

/// Returns an object's `metadata` and `spec`.
fn metadata_and_spec(stored: &Arc<Stored>) -> [Option<&Value>; 2] {
    ["metadata", "spec"].map(|part| stored.object.at(&[part]))
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    /// Returns whether replacing `before` with `after`, or creating `after`, is relevant to node
    /// `n1`.
    fn is_relevant_to_n1(before: Option<Value>, after: Value) -> bool {
        let put = |snapshot: &Snapshot, object: Value| {
            let object = Object::from_value(object).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            let mut next = snapshot.clone();
            next.commit(&Txn::new().put(key, object.to_document())).unwrap();
            next
        };
        let older = before.map_or_else(Snapshot::default, |before| put(&Snapshot::default(), before));
        let newer = put(&older, after);
        assert!(!has_relevant_changes(&newer, &newer, "n1"));
        has_relevant_changes(&newer, &older, "n1")
    }

    fn pod(node: &Value, phase: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"nodeName": node}, "status": {"phase": phase}})
    }

    fn set(ready: u32, image: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "status": {"readyReplicas": ready},
            "metadata": {"name": "web", "namespace": "shop", "annotations": {"images.quorate.dev/web": image}}})
    }

    #[test]
    fn only_pods_bound_to_this_node_are_relevant() {
        let [here, there, nowhere] = &[json!("n1"), json!("n2"), json!(null)];
        assert!(is_relevant_to_n1(Some(pod(nowhere, "Pending")), pod(here, "Pending")));
        assert!(is_relevant_to_n1(Some(pod(here, "Pending")), pod(here, "Running")));
        assert!(!is_relevant_to_n1(Some(pod(nowhere, "Pending")), pod(there, "Pending")));
        assert!(!is_relevant_to_n1(Some(pod(there, "Pending")), pod(there, "Running")));
    }

    #[test]
    fn pinned_image_is_relevant_but_ready_count_is_not() {
        assert!(is_relevant_to_n1(Some(set(1, "web:1 sha256:1")), set(1, "web:1 sha256:2")));
        assert!(!is_relevant_to_n1(Some(set(1, "web:1 sha256:1")), set(2, "web:1 sha256:1")));
    }

    #[test]
    fn referenced_objects_are_relevant_but_events_are_not() {
        let object =
            |kind: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a", "namespace": "shop"}});
        for (kind, expected) in [("ConfigMap", true), ("Secret", true), ("Service", true), ("Event", false)] {
            assert_eq!(is_relevant_to_n1(None, object(kind)), expected, "{kind}");
        }
    }
}
