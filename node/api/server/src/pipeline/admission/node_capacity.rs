//! Node capacity admission for in-place pod resizes and for new pods that set `nodeName`.
//!
//! A new pod is rejected if its node has no room. A started pod that only grows is rejected if it
//! would not fit on the empty node, and otherwise waits for room (`PodResizePending`).
//!
//! Invariant: a pod whose requests do not grow is never rejected for capacity. A pod whose requests
//! grow writes and compares the Node, so a concurrent resize or binding that relied on the old
//! capacity conflicts.

use quorate_objects::{
    kinds::{Kind, NODES, PODS},
    meta::resource_list::ResourceList,
    object::Object,
    pod::node_capacity::{NodeCapacity, is_increase},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Txn,
};

use crate::errors::ErrorSubject;

/// Reserves on the pod's node the resources that `after` requests beyond `before`, if the pod
/// existed.
pub(crate) fn reserve(
    kind: &Kind,
    subject: &ErrorSubject,
    (before, after): (Option<&Object>, &Object),
    snapshot: &Snapshot,
    txn: Txn,
) -> Result<Txn, ApiError> {
    let Some(name) = after.as_pod().node_name().filter(|_| kind == &PODS) else { return Ok(txn) };
    let Some(node) = snapshot.find(&NODES, None, name) else { return Ok(txn) };
    let had = before.map(|pod| ResourceList::from_pod(pod, "requests")).unwrap_or_default();
    let requested = ResourceList::from_pod(after, "requests");
    if !is_increase(&had, &requested) {
        return Ok(txn);
    }
    let mut capacity = NodeCapacity::from_node(&node.object);
    // Only a pod that has started can keep its resources. The scheduler would miss those that it is about to return.
    let has_started = before.is_some_and(|pod| pod.as_pod().status().container_statuses().next().is_some());
    if has_started && !is_increase(&requested, &had) {
        capacity.allocate(&had);
    } else {
        let pods = snapshot.pods_on_node(name).map(|pod| &pod.object);
        let bound = pods.filter(|pod| !pod.as_pod().is_finished());
        bound.for_each(|pod| capacity.allocate(&ResourceList::from_pod(pod, "requests")));
    }
    match capacity.resize(&had, &requested) {
        // Write the unchanged Node, so that its revision acts as an optimistic lock.
        Ok(()) => Ok(txn.update(node.key.clone(), node.modified, node.object.to_document())),
        Err(lack) => Err(subject.error(Reason::Forbidden, lack.to_string()).hint(match before {
            Some(_) => "request less, or recreate the pod so that it is scheduled to a node with enough capacity",
            None => "omit `nodeName` so that the pod is scheduled to a node with enough capacity, or waits for one",
        })),
    }
}
