//! What controllers need to know of a pod, and how they end one.
//!
//! Invariant: a pod on a node is never removed by a controller while its node exists: it is asked to end, and its agent says when it
//! has. Only where a user says that a node that is not heard is down, or deletes a pod by force, nobody is waited for (see `evict`).

use std::time::Duration;

pub(crate) use quorate_objects::pod::{has_ended, is_finished, is_ready, node_name};
use quorate_objects::{object::Object, snapshot::Stored, workload::disruption_budget};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use serde_json::{Value, json};

use crate::{
    decision::{Moment, Snapshot},
    object::edit::{delete, number, of_condition, time, update},
};

/// How long a pod may take to end, in seconds, if it does not say.
const GRACE: i64 = 30;

/// Whether a pod was asked to end.
pub(crate) fn is_terminating(pod: &Object) -> bool {
    pod.is_terminating()
}

/// When the last of a pod's containers ended; for want of that, when it was last known to be ready or not. By the clock of its node, which may
/// be ahead: then that seems to be still to come.
pub(crate) fn ended_at(pod: &Object) -> Option<Timestamp> {
    let ends = pod.items(&["status", "containerStatuses"]).iter().filter_map(|container| {
        let finished = container.pointer("/state/terminated/finishedAt").and_then(Value::as_str)?;
        finished.parse::<Timestamp>().ok()
    });
    ends.max().or_else(|| of_condition(pod, "Ready", "lastTransitionTime")?.parse().ok())
}

/// When a pod ended, to be compared with `wall`: when it was made, if its node's clock is ahead. If that lies ahead as well, our own clock went back
/// since, as when the power was off. Then it was long ago: to wait for the same time to come again could take days.
pub(crate) fn ended_before(pod: &Object, wall: Timestamp) -> Timestamp {
    let created = time(pod, &["metadata", "creationTimestamp"]);
    [ended_at(pod), created].into_iter().flatten().find(|told| *told <= wall).unwrap_or(Timestamp::MIN)
}

/// Whether a pod counts as a replica.
pub(crate) fn is_active(pod: &Object) -> bool {
    !is_terminating(pod) && !is_finished(pod)
}

/// How long it takes until a pod is available, which is ready for at least `min_ready`: nothing if it is, `None` if it is not ready.
pub(crate) fn available_in(
    pod: &Stored,
    min_ready: Duration,
    snapshot: &Snapshot<'_>,
    moment: &Moment<'_>,
) -> Option<Duration> {
    if !is_ready(&pod.object) {
        return None;
    }
    if min_ready.is_zero() {
        return Some(Duration::ZERO);
    }
    Some(min_ready.saturating_sub(snapshot.ready.of(&pod.key, moment.now)?))
}

/// Ends a pod: at once if no node has it, otherwise by asking its agent. Nothing if it was asked already.
pub(crate) fn end(txn: Txn, pod: &Stored, wall: Timestamp) -> Txn {
    if node_name(&pod.object).is_none() {
        return delete(txn, pod, wall);
    }
    let mut leaving = pod.object.clone();
    ask_to_end(&mut leaving, wall);
    update(txn, pod, &leaving)
}

/// Removes a pod of which no agent will say that it has ended, since its node is gone. One that waits for its finalizers says that it was
/// so: its job has yet to count it.
pub(crate) fn give_up(txn: Txn, pod: &Stored, wall: Timestamp) -> Txn {
    let mut pod = pod.clone();
    if node_name(&pod.object).is_some() && !is_finished(&pod.object) {
        disruption_budget::mark(&mut pod.object, disruption_budget::Reason::NodeGone, "its node is gone", wall);
    }
    delete(txn, &pod, wall)
}

/// Asks a pod that is on a node to end. Nothing if it was asked already. A grace of nothing would say that its containers are gone.
pub(crate) fn ask_to_end(pod: &mut Object, wall: Timestamp) {
    if is_terminating(pod) {
        return;
    }
    let grace = number(pod, &["spec", "terminationGracePeriodSeconds"]).unwrap_or(GRACE).max(1);
    let gone = wall.checked_add(Duration::from_secs(grace.unsigned_abs())).unwrap_or(wall);
    pod.merge(&json!({"metadata": {"deletionTimestamp": rfc3339(gone), "deletionGracePeriodSeconds": grace}}));
}
