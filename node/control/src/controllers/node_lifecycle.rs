//! Node lifecycle controller.
//!
//! Sets `Ready=Unknown` on a node whose heartbeats have stopped, or that no longer applies the log
//! and so cannot report valid status. Otherwise only the node itself sets `Ready`. The controller
//! also derives taints and labels from the node's status. Heartbeats are held in the leader's
//! memory and are not stored.
//!
//! Invariant: during a mass outage, no taint is added that would evict a pod.

pub(crate) mod lost_pod_status;
pub(crate) mod mass_outage;

use std::time::Duration;

use quorate_objects::{node_role::RUNTIME_LABEL, object::Object};
use quorate_proto::{
    clock::{Instant, Timestamp, time_between},
    kv::txn::Txn,
};
use serde_json::json;

use self::mass_outage::NodeLiveness;
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{Condition, set_condition, update},
        taint::{self, DISK_PRESSURE, MEMORY_PRESSURE, NO_EXECUTE, NO_SCHEDULE, NOT_READY, UNREACHABLE},
    },
    state::ClusterState,
};

/// The pressure conditions and their `NoSchedule` taints. Only the node's agent evicts for pressure.
const PRESSURES: [(&str, &str); 2] = {
    let [disk, memory] = quorate_objects::object::PRESSURE_CONDITIONS;
    [(disk, DISK_PRESSURE), (memory, MEMORY_PRESSURE)]
};

/// Reconciles nodes: taints those that are unreachable or not ready, and removes the taints when
/// they recover.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let unknown_after = state.settings.unknown_after;
    let outage = NodeLiveness::evaluate(state, context);
    for stored in state.objects.nodes() {
        let (name, mut node) = (stored.object.name(), stored.object.clone());
        taint::set_time_added(&mut node, context.wall);
        mark_pressures(&mut node, context.wall);
        label_platform(&mut node);
        label_runtime(&mut node);
        if outage.has_timed_out(name) {
            let description = outage.timeout_message(name);
            let suspended = outage.mass_outage.as_ref().filter(|_| !taint::has_failure_eviction_taint(&node));
            let message = suspended.map_or_else(|| description.clone(), |reason| format!("{description}; {reason}"));
            let unknown =
                Condition { kind: "Ready", status: "Unknown", reason: "NodeStatusUnknown", message: &message };
            set_condition(&mut node, unknown, context.wall);
            if suspended.is_none() {
                mark_unreachable(&mut node, context.wall);
            }
            decision.explain(&stored.key, message);
        } else {
            decision.wake_at(context.now + outage.times_out_in(name));
            if let Some(left) = outage.healthy_in(name) {
                decision.wake_at(context.now + left);
            }
            if state.stuck.contains(name) {
                decision.explain(&stored.key, mark_stuck(&mut node, context.wall));
            } else if node.as_node().ready_status() == Some("False") {
                let wait = mark_not_ready(&mut node, unknown_after, outage.mass_outage.is_some(), context.wall);
                if let Some(reason) = outage.mass_outage.as_ref().filter(|_| !taint::has_failure_eviction_taint(&node))
                {
                    decision.explain(&stored.key, reason);
                }
                if let Some(wait) = wait {
                    decision.wake_at(deadline_after(context.now, wait));
                }
            } else if node.as_node().ready_status() == Some("True") {
                // Remove the taints only when the node reports `Ready`. A new leader has no
                // heartbeat history, so the absence of a timeout proves nothing.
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

/// Returns a deadline at least 100 ms ahead. Stored timestamps have whole seconds, so rounding
/// could otherwise yield the current time.
fn deadline_after(now: Instant, wait: Duration) -> Instant {
    now + wait.max(Duration::from_millis(100))
}

/// Adds or removes the pressure taints. If a node does not report a condition, its existing taint
/// is left unchanged.
fn mark_pressures(node: &mut Object, wall: Timestamp) {
    if !node.as_node().has_pressure() && node.as_node().taints().next().is_none() {
        return;
    }
    for (condition, key) in PRESSURES {
        match node.as_node().status().condition(condition).and_then(|condition| condition.status()) {
            Some("True") => taint::add(node, key, NO_SCHEDULE, wall),
            Some("False") => taint::remove(node, key, NO_SCHEDULE),
            _ => {}
        }
    }
}

/// Sets the kubelet's operating system and architecture labels once the node has reported its
/// status. As in the kubelet, other values are overwritten.
fn label_platform(node: &mut Object) {
    let Some(architecture) = node.as_node().architecture().map(str::to_owned) else { return };
    for (label, value) in [
        ("kubernetes.io/arch", architecture.as_str()),
        ("beta.kubernetes.io/arch", architecture.as_str()),
        ("kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/os", "linux"),
    ] {
        if node.label(label) != Some(value) {
            node.merge(&json!({"metadata": {"labels": {label: value}}}));
        }
    }
}

/// Labels a node with its container runtime, so that a pod can select the nodes that have a Docker Engine.
fn label_runtime(node: &mut Object) {
    if let Some(runtime) = node.as_node().runtime()
        && node.label(RUNTIME_LABEL) != Some(runtime)
    {
        node.set(&["metadata", "labels", RUNTIME_LABEL], runtime);
    }
}

/// Replaces the `not-ready` taints with the `unreachable` taints.
fn mark_unreachable(node: &mut Object, wall: Timestamp) {
    for effect in [NO_SCHEDULE, NO_EXECUTE] {
        taint::remove(node, NOT_READY, effect);
        taint::add(node, UNREACHABLE, effect, wall);
    }
}

/// Marks a node that no longer applies the log, and returns the message. The node gets no new pods,
/// because it would not see them. Its existing pods keep running.
fn mark_stuck(node: &mut Object, wall: Timestamp) -> String {
    let name = node.name();
    let message = format!(
        "{name} is not applying committed log entries and gets no new pods until it does: check the node's log for \
         the cause"
    );
    let unknown = Condition { kind: "Ready", status: "Unknown", reason: "NodeStuck", message: &message };
    set_condition(node, unknown, wall);
    taint::add(node, NOT_READY, NO_SCHEDULE, wall);
    message
}

/// Adds the `not-ready` taints: `NoSchedule` immediately and `NoExecute` after `unknown_after`, so
/// that a runtime restart does not evict pods. Returns the time until `NoExecute` is due.
fn mark_not_ready(node: &mut Object, unknown_after: Duration, mass_outage: bool, wall: Timestamp) -> Option<Duration> {
    for effect in [NO_SCHEDULE, NO_EXECUTE] {
        taint::remove(node, UNREACHABLE, effect);
    }
    taint::add(node, NOT_READY, NO_SCHEDULE, wall);
    let since =
        taint::find(node, NOT_READY, NO_SCHEDULE).and_then(|taint| taint.time_added()?.parse::<Timestamp>().ok());
    let elapsed = since.map_or(unknown_after, |since| time_between(since, wall));
    let evicting = taint::find(node, NOT_READY, NO_EXECUTE).is_some();
    match unknown_after.checked_sub(elapsed) {
        _ if evicting || mass_outage => None,
        Some(wait) if !wait.is_zero() => Some(wait),
        _ => {
            taint::add(node, NOT_READY, NO_EXECUTE, wall);
            None
        }
    }
}

#[cfg(test)]
mod tests;
