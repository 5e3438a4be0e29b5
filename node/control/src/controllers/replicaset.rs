//! Keeps as many pods as each replicaset asks for.
//!
//! Pods that end, fail or finish do not count and are replaced. Pods that match the selector and belong to nobody are adopted; pods that
//! no longer match are let go, as in Kubernetes.
//!
//! Invariant: a replicaset never has more active pods than it asks for because of a decision: making pods writes the set too, so that the
//! compare on the set keeps a second decision on the same snapshot from making them again.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    kinds::{PODS, REPLICASETS},
    meta::selector::Selector,
    object::Object,
    snapshot::{self, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::json;

use self::scale_down_order::{Usefulness, usefulness};
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::{Condition, number, set_condition, unset_condition, update_as_lock},
        event,
        pod::{available_in, end, is_active, is_ready, is_terminating},
    },
    workload::{
        adoption::{Managed, selector},
        owner_index::may_create_beside,
        pod_template::{self, Room},
    },
};

mod scale_down_order;

/// The most pods that one decision makes or ends for one set: a mistake shows before it is large, and the transaction stays small.
pub(crate) const STEP: usize = 25;

/// The condition of a set that cannot make its pods.
pub(crate) const FAILURE: &str = "ReplicaFailure";

/// Makes and ends pods, and says in each set's status how it stands.
pub(crate) fn keep_replicas(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut pods = Managed::of(snapshot, &PODS);
    for set in snapshot.objects.list(&REPLICASETS) {
        match selector(&set.object) {
            Ok(selector) => keep(snapshot, moment, set, &selector, &mut pods, &mut decision),
            Err(reason) => decision.explain(&set.key, reason),
        }
    }
    decision
}

fn keep<'a>(
    snapshot: &Snapshot<'a>,
    moment: &Moment<'_>,
    set: &Stored,
    selector: &Selector,
    pods: &mut Managed<'a>,
    decision: &mut Decision,
) {
    let ends = is_terminating(&set.object);
    let mut active = pods.claim(set, selector, decision);
    active.retain(|pod| is_active(&pod.object));

    let desired = usize::try_from(number(&set.object, &["spec", "replicas"]).unwrap_or(1)).unwrap_or_default();
    let mut txn = Txn::new();
    let mut ended: Vec<&str> = Vec::new();
    let (mut made, mut refused) = (0, None);
    if !ends && active.len() > desired {
        least_useful_first(&mut active);
        let mut room = Room::beside(&set.object, snapshot.objects);
        for pod in active.iter().take((active.len() - desired).min(STEP)) {
            if !room.write(&mut txn, end(Txn::new(), pod, moment.wall)) {
                break;
            }
            ended.push(pod.object.name());
        }
    } else if !ends && active.len() < desired && may_create_beside(snapshot.objects, &set.object) {
        let missing = (desired - active.len()).min(STEP);
        (txn, made, refused) = make(set, missing, snapshot.objects, moment);
    }
    active.retain(|pod| !ended.contains(&pod.object.name()));
    let mut changed = with_status(&set.object, &active, made, snapshot, moment, decision);
    match refused.filter(|_| made == 0) {
        Some(message) => {
            let failed = Condition { kind: FAILURE, status: "True", reason: "FailedCreate", message: &message };
            set_condition(&mut changed, failed, moment.wall);
            event::tell_refused(decision, snapshot, set, &message, moment);
            decision.explain(&set.key, message);
        }
        None => unset_condition(&mut changed, FAILURE),
    }
    decision.propose(update_as_lock(txn, set, &changed));
}

/// As many of the missing pods as there is room for, and why there are not more.
fn make(
    set: &Stored,
    missing: usize,
    objects: &snapshot::Snapshot,
    moment: &Moment<'_>,
) -> (Txn, usize, Option<String>) {
    let mut room = Room::beside(&set.object, objects);
    let (mut txn, mut made) = (Txn::new(), 0);
    while made < missing {
        if let Err(reason) = room.make(&mut txn, pod_template::pod(&set.object, "", moment)) {
            return (room.count(txn), made, Some(reason));
        }
        made += 1;
    }
    (room.count(txn), made, None)
}

fn least_useful_first(pods: &mut [&Stored]) {
    let mut per_node: BTreeMap<String, usize> = BTreeMap::new();
    for node in pods.iter().filter_map(|pod| crate::object::pod::node_name(&pod.object)) {
        *per_node.entry(node.to_owned()).or_default() += 1;
    }
    pods.sort_by_cached_key(|pod| -> Usefulness { usefulness(pod, &per_node) });
}

/// The set with the status that its active pods, and those being made, add up to.
fn with_status(
    set: &Object,
    active: &[&Stored],
    made: usize,
    snapshot: &Snapshot<'_>,
    moment: &Moment<'_>,
    decision: &mut Decision,
) -> Object {
    let min_ready = number(set, &["spec", "minReadySeconds"]).unwrap_or_default().max(0);
    let min_ready = Duration::from_secs(min_ready.unsigned_abs());
    let template = set.strings(&["spec", "template", "metadata", "labels"]);
    let labelled = |pod: &Object| template.iter().all(|(label, value)| pod.label(label) == Some(value));
    let (mut ready, mut available) = (0, 0);
    for pod in active {
        ready += u32::from(is_ready(&pod.object));
        match available_in(pod, min_ready, snapshot, moment) {
            Some(wait) if wait.is_zero() => available += 1,
            Some(wait) => decision.wake_at(moment.now + wait),
            None => {}
        }
    }
    let fully_labelled = made + active.iter().filter(|pod| labelled(&pod.object)).count();
    let mut changed = set.clone();
    changed.merge(&json!({"status": {
        "replicas": active.len() + made,
        "fullyLabeledReplicas": fully_labelled,
        "readyReplicas": ready,
        "availableReplicas": available,
        "observedGeneration": set.generation(),
    }}));
    changed
}

#[cfg(test)]
mod tests;
