//! Decides when a node's readiness becomes unknown, and which taints and labels follow from what it says of itself.
//!
//! The leader remembers when it last heard each node, in memory only: heartbeats are not state. `Ready` is the node's own to say; the
//! leader only says `Unknown` when it stops hearing it, or when the node takes in nothing any more, and so cannot say what counts.
//!
//! Invariant: while most nodes fail at once (see `silence`), nothing is written that would end a pod.

pub(crate) mod lost_pod_status;
pub(crate) mod mass_outage;

use std::time::Duration;

use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::txn::Txn,
};
use serde_json::{Value, json};

use self::mass_outage::Silence;
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::{Condition, of_condition, set_condition, update},
        taint::{self, DISK_PRESSURE, MEMORY_PRESSURE, NO_EXECUTE, NO_SCHEDULE, NOT_READY, UNREACHABLE},
    },
};

/// What nodes say that keeps new pods away, and by which taint. Pods that are there stay.
const PRESSURES: [(&str, &str); 2] = [("DiskPressure", DISK_PRESSURE), ("MemoryPressure", MEMORY_PRESSURE)];

/// The label by which pods ask for the architecture that their images are for.
const ARCHITECTURE: &str = "kubernetes.io/arch";

/// Marks nodes that are silent or not ready, and unmarks them when they are well again.
pub(crate) fn watch_nodes(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let unknown_after = snapshot.settings.unknown_after;
    let silence = Silence::listen(snapshot, moment);
    for stored in snapshot.objects.list(&NODES) {
        let (name, mut node) = (stored.object.name(), stored.object.clone());
        taint::stamp(&mut node, moment.wall);
        mark_pressures(&mut node, moment.wall);
        label_architecture(&mut node);
        if silence.is_silent(name) {
            let silent = silence.say(name);
            let held = silence.cut_off.as_ref().filter(|_| !taint::ends_pods_of_failed_node(&node));
            let message = held.map_or_else(|| silent.clone(), |reason| format!("{silent}; {reason}"));
            let unknown =
                Condition { kind: "Ready", status: "Unknown", reason: "NodeStatusUnknown", message: &message };
            set_condition(&mut node, unknown, moment.wall);
            if held.is_none() {
                mark_unreachable(&mut node, moment.wall);
            }
            decision.explain(&stored.key, message);
        } else {
            decision.wake_at(moment.now + unknown_after.saturating_sub(silence.of(name)));
            if let Some(left) = silence.returns_in(name) {
                decision.wake_at(moment.now + left);
            }
            if snapshot.stuck.contains(name) {
                decision.explain(&stored.key, mark_stuck(&mut node, moment.wall));
            } else if of_condition(&node, "Ready", "status") == Some("False") {
                let wait = mark_not_ready(&mut node, unknown_after, silence.cut_off.is_some(), moment.wall);
                if let Some(reason) = silence.cut_off.as_ref().filter(|_| !taint::ends_pods_of_failed_node(&node)) {
                    decision.explain(&stored.key, reason);
                }
                if let Some(wait) = wait {
                    decision.wake_at(later(moment.now, wait));
                }
            } else if of_condition(&node, "Ready", "status") == Some("True") {
                // Not before it says so itself: a new leader has heard nobody yet, and knows only that it was lost before.
                for (key, effect) in [
                    (UNREACHABLE, NO_SCHEDULE),
                    (UNREACHABLE, NO_EXECUTE),
                    (NOT_READY, NO_SCHEDULE),
                    (NOT_READY, NO_EXECUTE),
                ] {
                    taint::remove(&mut node, key, effect);
                }
            }
        }
        decision.propose(update(Txn::new(), stored, &node));
    }
    decision
}

/// A deadline that lies a moment ahead even if rounding says it is now: wall times are written in whole seconds.
fn later(now: Instant, wait: Duration) -> Instant {
    now + wait.max(Duration::from_millis(100))
}

/// No new pods while a node says that it is short of something. One that says nothing of it keeps what others marked it with.
fn mark_pressures(node: &mut Object, wall: Timestamp) {
    for (condition, key) in PRESSURES {
        match of_condition(node, condition, "status") {
            Some("True") => taint::add(node, key, NO_SCHEDULE, wall),
            Some("False") => taint::remove(node, key, NO_SCHEDULE),
            _ => {}
        }
    }
}

/// As the kubelet does, whoever else wrote that label.
fn label_architecture(node: &mut Object) {
    let told = node.text(&["status", "nodeInfo", "architecture"]).filter(|told| !told.is_empty()).map(str::to_owned);
    if let Some(told) = told.filter(|told| node.label(ARCHITECTURE) != Some(told)) {
        node.merge(&json!({"metadata": {"labels": {ARCHITECTURE: told}}}));
    }
}

/// No new pods, and none that do not tolerate it.
fn mark_unreachable(node: &mut Object, wall: Timestamp) {
    for effect in [NO_SCHEDULE, NO_EXECUTE] {
        taint::remove(node, NOT_READY, effect);
        taint::add(node, UNREACHABLE, effect, wall);
    }
}

/// No new pods, since it would not learn of them. Those it has run on, as on a node that is cut off. Says why.
fn mark_stuck(node: &mut Object, wall: Timestamp) -> String {
    let name = node.name();
    let message =
        format!("{name} takes in nothing of what is agreed on, and gets no new pods before it does: its log says why");
    let unknown = Condition { kind: "Ready", status: "Unknown", reason: "NodeStuck", message: &message };
    set_condition(node, unknown, wall);
    taint::add(node, NOT_READY, NO_SCHEDULE, wall);
    message
}

/// No new pods at once, and once it has lasted only those that tolerate it: a runtime that restarts is no reason to move everything. Says how long
/// to wait.
fn mark_not_ready(node: &mut Object, unknown_after: Duration, cut_off: bool, wall: Timestamp) -> Option<Duration> {
    for effect in [NO_SCHEDULE, NO_EXECUTE] {
        taint::remove(node, UNREACHABLE, effect);
    }
    taint::add(node, NOT_READY, NO_SCHEDULE, wall);
    let since = taint::find(node, NOT_READY, NO_SCHEDULE)
        .and_then(|taint| taint.get("timeAdded"))
        .and_then(Value::as_str)
        .and_then(|text| text.parse::<Timestamp>().ok());
    let lasted =
        since.map_or(unknown_after, |since| Duration::try_from(wall.duration_since(since)).unwrap_or_default());
    let ended = taint::find(node, NOT_READY, NO_EXECUTE).is_some();
    match unknown_after.checked_sub(lasted) {
        _ if ended || cut_off => None,
        Some(wait) if !wait.is_zero() => Some(wait),
        _ => {
            taint::add(node, NOT_READY, NO_EXECUTE, wall);
            None
        }
    }
}

#[cfg(test)]
mod tests;
