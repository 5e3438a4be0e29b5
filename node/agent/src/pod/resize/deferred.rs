//! Deferral of in-place pod resizes that do not fit on the node (pure).
//!
//! The running pod keeps its current resources and, as in the kubelet, reports `PodResizePending`
//! with reason `Deferred` until capacity is free.
//!
//! Invariant: a resize that increases no request is never deferred. Concurrent resizes are granted
//! only as far as they fit together, in the order of [`Precedence`].

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_objects::{
    kinds::NODES,
    pod::{RESIZE_PENDING, node_capacity::NodeCapacity},
    snapshot::Snapshot,
};

use crate::pod::BoundPod;

/// The kubelet's order of competing resizes. The least value is granted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Precedence<'a> {
    priority: Reverse<i32>,
    is_guaranteed: Reverse<bool>,
    is_waiting: Reverse<bool>,
    /// An RFC 3339 time in UTC, so the order of the texts is that of the times.
    waiting_since: Option<&'a str>,
}

impl<'a> Precedence<'a> {
    fn of(pod: &'a BoundPod) -> Self {
        let mut conditions = pod.status["conditions"].as_array().into_iter().flatten();
        let pending = conditions.find(|condition| condition["type"] == RESIZE_PENDING);
        Self {
            priority: Reverse(pod.spec.priority.unwrap_or(0)),
            is_guaranteed: Reverse(pod.status["qosClass"] == "Guaranteed"),
            is_waiting: Reverse(pending.is_some()),
            waiting_since: pending.and_then(|condition| condition["lastTransitionTime"].as_str()),
        }
    }
}

/// Returns the pods whose resize is deferred, by UID, each with the reason.
pub(crate) fn deferred_resizes<'a>(
    node: &str,
    snapshot: &Snapshot,
    pods: impl Iterator<Item = &'a BoundPod> + Clone,
) -> BTreeMap<String, String> {
    if pods.clone().all(|pod| pod.pre_resize.is_none()) {
        return BTreeMap::new();
    }
    let pods = pods.filter(|pod| !pod.is_finished());
    let resizing = pods.clone().filter_map(|pod| Some((pod, &pod.pre_resize.as_ref()?.requests)));
    let mut resizing: Vec<_> = resizing.collect();
    resizing.sort_by_key(|(pod, _)| Precedence::of(pod));
    let Some(node) = snapshot.find(&NODES, None, node) else {
        return BTreeMap::new();
    };
    let mut capacity = NodeCapacity::from_node(&node.object);
    pods.for_each(|pod| capacity.allocate(pod.pre_resize.as_ref().map_or(&pod.requests, |before| &before.requests)));
    let deferred = resizing.into_iter().filter_map(|(pod, current)| {
        let shortfall = capacity.resize(current, &pod.requests).err()?;
        Some((pod.reference.uid.clone(), shortfall.to_string()))
    });
    deferred.collect()
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;
    use crate::pod::tests::with_metadata;

    /// Returns a pod whose spec requests `requested` memory and whose status reports `allocated`.
    fn pod(name: &str, requested: &str, allocated: Option<&str>) -> BoundPod {
        let resources = |memory: &str| json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
        let spec = json!({"containers": [{"name": "a", "image": "i", "resources": resources(requested)}]});
        let status = allocated.map_or(
            json!({}),
            |allocated| json!({"containerStatuses": [{"name": "a", "resources": resources(allocated)}]}),
        );
        BoundPod::from_stored(&with_metadata(name, spec, &json!({}), &status), "n1").unwrap()
    }

    fn node(memory: &str) -> Snapshot {
        let node: Value = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"allocatable": {"memory": memory}}});
        let mut snapshot = Snapshot::default();
        let document = Object::from_value(node).unwrap().to_document();
        snapshot.commit(&Txn::new().put(NODES.key(None, "n1").unwrap(), document)).unwrap();
        snapshot
    }

    #[test]
    fn resize_is_deferred_while_new_pod_holds_capacity() {
        let grown = pod("grown", "3Gi", Some("1Gi"));
        let bound = pod("bound", "2Gi", None);
        let waits = deferred_resizes("n1", &node("4Gi"), [&grown, &bound].into_iter());
        let why = "the pod requests 2Gi more memory, but node n1 has only 1Gi available".to_owned();
        assert_eq!(waits, BTreeMap::from([("uid-grown".to_owned(), why)]));
        let current = grown.with_deferred_resize("");
        let limits = current.spec.containers[0].resources.as_ref().unwrap().limits.as_ref().unwrap();
        assert_eq!(limits["memory"].0, "1Gi", "the pod should keep its current limit");
        assert_eq!(
            deferred_resizes("n1", &node("4Gi"), [&grown].into_iter()),
            BTreeMap::new(),
            "the resize should fit once the other pod is deleted"
        );
    }

    #[test]
    fn only_one_of_two_competing_resizes_is_granted() {
        let pods = ["a", "b"].map(|name| pod(name, "2Gi", Some("1Gi")));
        let waits = deferred_resizes("n1", &node("3Gi"), pods.iter());
        assert_eq!(waits.into_keys().collect::<Vec<_>>(), ["uid-b"]);
    }

    #[test]
    fn resizes_are_granted_by_priority_then_qos_class_then_waiting_time() {
        let mut pods = ["new", "later", "earlier", "guaranteed", "urgent"].map(|name| pod(name, "2Gi", Some("1Gi")));
        let pending = |since: &str| json!([{"type": RESIZE_PENDING, "status": "True", "lastTransitionTime": since}]);
        pods[1].status["conditions"] = pending("2026-01-01T00:00:02Z");
        pods[2].status["conditions"] = pending("2026-01-01T00:00:01Z");
        pods[3].status["qosClass"] = json!("Guaranteed");
        pods[4].spec.priority = Some(1000);
        for granted in 1..pods.len() {
            let waits = deferred_resizes("n1", &node(&format!("{}Gi", pods.len() + granted)), pods.iter());
            let last = &pods[..pods.len() - granted];
            assert_eq!(waits.len(), last.len());
            assert!(last.iter().all(|pod| waits.contains_key(&pod.reference.uid)), "{granted} fit: {waits:?}");
        }
    }

    #[test]
    fn shrinking_is_never_deferred() {
        let pods = [pod("a", "1Gi", Some("2Gi")), pod("b", "4Gi", None)];
        assert_eq!(deferred_resizes("n1", &node("2Gi"), pods.iter()), BTreeMap::new());
    }
}
