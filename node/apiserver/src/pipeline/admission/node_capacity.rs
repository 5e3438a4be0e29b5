//! Whether a pod that runs may ask for more, or a new one for the node that it names: there must be room for it.
//!
//! Kubernetes takes the change and lets it wait on the node; here whoever asks is told at once. Only where a pod was bound to the node in
//! the same moment, the node itself finds out, and the change waits there (`PodResizePending`).
//!
//! Invariant: a pod that asks for no more than before is never refused for want of room. Who gets more writes the node, and compares it
//! with what was seen: another pod that asks at the same time comes back stale, and so does a binding that counts on what was left before.

use quorate_objects::{
    admission::Amounts,
    kinds::{Kind, NODES, PODS},
    object::Object,
    pod::{
        is_finished,
        node_capacity::{Room, is_more},
        node_name,
    },
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::txn::Txn,
};

use crate::errors::Subject;

/// Takes from the node of a pod what that asks for beyond what it had `before`, if it was there.
pub(crate) fn take(
    kind: &Kind,
    subject: &Subject,
    (before, after): (Option<&Object>, &Object),
    snapshot: &Snapshot,
    txn: Txn,
) -> Result<Txn, Refusal> {
    let Some(name) = node_name(after).filter(|_| kind == &PODS) else { return Ok(txn) };
    let Some(node) = snapshot.find(&NODES, None, name) else { return Ok(txn) };
    let had = before.map(|pod| Amounts::of_pod(pod, "requests")).unwrap_or_default();
    let asks = Amounts::of_pod(after, "requests");
    if !is_more(&had, &asks) {
        return Ok(txn);
    }
    let mut room = Room::of(&node.object);
    let pods = snapshot.list(&PODS).map(|pod| &pod.object);
    let there = pods.filter(|pod| !is_finished(pod) && node_name(pod) == Some(name));
    there.for_each(|pod| room.take(&Amounts::of_pod(pod, "requests")));
    match room.give(&had, &asks) {
        // Written although it stays as it is: the compare on it is the lock.
        Ok(()) => Ok(txn.update(node.key.clone(), node.modified, node.object.to_document())),
        Err(lack) => Err(subject.refuse(Reason::Forbidden, lack.to_string()).hint(match before {
            Some(_) => "ask for less, or replace the pod: another one is bound to a node with room",
            None => "leave out `nodeName`: the pod then gets a node with room, or waits for one",
        })),
    }
}
