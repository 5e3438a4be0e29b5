//! Which changes of the agreed state matter to the pods of a node (pure).
//!
//! In a cluster that starts many pods, most changes are events, pods of other nodes, and how many replicas are ready. To look at all pods of
//! this node after each of them would be most of what an agent does.
//!
//! Invariant: nothing that a pod is made from, or told by, is left out.

use std::sync::Arc;

use quorate_objects::{
    kinds::{DAEMONSETS, DEPLOYMENTS, EVENTS, JOBS, Kind, PODS, REPLICASETS, STATEFULSETS},
    pod::node_name,
    snapshot::{Difference, Snapshot, Stored},
};
use serde_json::Value;

/// What makes pods. Its status tells how these are, not what they are to be.
const OWNERS: [&Kind; 5] = [&DAEMONSETS, &DEPLOYMENTS, &JOBS, &REPLICASETS, &STATEFULSETS];

/// Whether anything differs from an older state that matters here.
pub(crate) fn differs(snapshot: &Snapshot, older: &Snapshot, node: &str) -> bool {
    snapshot.changes_since(older).any(|change| matters(change, node))
}

fn matters(Difference { before, after }: Difference<'_>, node: &str) -> bool {
    let Some(Stored { key, .. }) = after.or(before).map(AsRef::as_ref) else { return false };
    let is = |kind: &Kind| kind.is_at(key);
    if is(&PODS) {
        let is_here = |pod: &Arc<Stored>| node_name(&pod.object) == Some(node);
        return before.is_some_and(is_here) || after.is_some_and(is_here);
    }
    if OWNERS.into_iter().any(is) {
        return before.map(wanted) != after.map(wanted);
    }
    !is(&EVENTS)
}

/// What an object says beside its status.
fn wanted(stored: &Arc<Stored>) -> [Option<&Value>; 2] {
    ["metadata", "spec"].map(|part| stored.object.at(&[part]))
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    /// Whether it matters on node `n1` that a second object takes the place of the first, or of none.
    fn matters_here(before: Option<Value>, after: Value) -> bool {
        let put = |snapshot: &Snapshot, object: Value| {
            let object = Object::from_value(object).unwrap();
            let kind = Kind::of(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            let mut next = snapshot.clone();
            next.commit(&Txn::new().put(key, object.to_document())).unwrap();
            next
        };
        let older = before.map_or_else(Snapshot::default, |before| put(&Snapshot::default(), before));
        let newer = put(&older, after);
        assert!(!differs(&newer, &newer, "n1"));
        differs(&newer, &older, "n1")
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
    fn pods_that_are_bound_here_matter_and_no_others() {
        let [here, there, nowhere] = &[json!("n1"), json!("n2"), json!(null)];
        assert!(matters_here(Some(pod(nowhere, "Pending")), pod(here, "Pending")));
        assert!(matters_here(Some(pod(here, "Pending")), pod(here, "Running")));
        assert!(!matters_here(Some(pod(nowhere, "Pending")), pod(there, "Pending")));
        assert!(!matters_here(Some(pod(there, "Pending")), pod(there, "Running")));
    }

    #[test]
    fn which_image_the_pods_of_a_template_take_matters_and_how_many_are_ready_does_not() {
        assert!(matters_here(Some(set(1, "web:1 sha256:1")), set(1, "web:1 sha256:2")));
        assert!(!matters_here(Some(set(1, "web:1 sha256:1")), set(2, "web:1 sha256:1")));
    }

    #[test]
    fn what_pods_are_made_from_matters_and_events_do_not() {
        let object =
            |kind: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a", "namespace": "shop"}});
        for (kind, expected) in [("ConfigMap", true), ("Secret", true), ("Service", true), ("Event", false)] {
            assert_eq!(matters_here(None, object(kind)), expected, "{kind}");
        }
    }
}
