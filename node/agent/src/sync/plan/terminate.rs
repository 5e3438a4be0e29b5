//! What to do with a pod that is over here: deleted, ended, or not bound to this node any more (pure).
//!
//! Invariant: containers are asked to stop before anything of the pod is removed, its holder goes with the last of them, and its volumes
//! go after that. However many of them have to wait for others, the pod ends within its grace period and a little.

use std::time::Duration;

use serde_json::Value;

use super::{Action, Context, POD, PodPlan};
use crate::{
    pod::{BoundPod, LEAST_GRACE, Stage, lifecycle_hook},
    runtime::{Container, Role},
    sync::pod_state::PodMemory,
};

/// Why containers stop whose pod is over; the name of the container follows.
const WHY: &str = "Stopping container";

/// What to do with containers whose pod is not known here any more.
pub(crate) fn orphan(seen: &[&Container], memory: &PodMemory, context: Context<'_>) -> PodPlan {
    let mut plan = PodPlan { over: true, ..PodPlan::default() };
    for container in running(seen) {
        plan.act(context, kill(container, container.grace, "The pod is not bound to this node any more"));
    }
    remove_all(seen, memory, context, &mut plan);
    plan
}

/// A pod that is to be deleted: its containers are asked to stop, then everything of it is removed.
pub(super) fn delete(bound: &BoundPod, seen: &[&Container], memory: &PodMemory, context: Context<'_>) -> PodPlan {
    let mut plan = PodPlan { over: true, ..PodPlan::default() };
    let since = memory.deleting.unwrap_or(context.now);
    let open = memory.got_connections(bound);
    let drain = if open { context.config.drain.min(bound.grace() / 2) } else { Duration::ZERO };
    let drained = memory.withdrawn || context.now >= since + drain;
    if !drained && seen.iter().any(|container| container.is_running()) {
        plan.wake(since + drain);
        return plan;
    }
    // What passed before it was given less is no part of that.
    let waited = memory.stopping.unwrap_or(context.now).since(memory.hurried.unwrap_or(since));
    let grace = bound.grace().saturating_sub(waited.min(drain));
    stop_in_order(bound, seen, memory, grace, WHY, context, &mut plan);
    remove_all(seen, memory, context, &mut plan);
    plan
}

/// A pod that ended, or is to: what still runs is stopped. Once that it ended is known to all, its network is given up, and then the room its
/// volumes take; its containers stay, for their logs, unless it was evicted for the room they take, and as long as the disk has room
/// ([`crate::room`]).
pub(super) fn end(bound: &BoundPod, seen: &[&Container], memory: &PodMemory, context: Context<'_>) -> PodPlan {
    let mut plan = PodPlan { over: true, ..PodPlan::default() };
    let grace = memory.ending.as_ref().and_then(|ending| ending.grace).unwrap_or_else(|| bound.grace());
    stop_in_order(bound, seen, memory, grace, WHY, context, &mut plan);
    // While something is done for a pod, its status does not say why it ended: until that is stored, nothing is done.
    if running(seen).next().is_some() || !context.busy.is_empty() || !bound.ended() {
        return plan;
    }
    let evicted = bound.status.get("reason").and_then(Value::as_str) == Some("Evicted");
    for container in seen.iter().filter(|container| evicted || container.role == Role::Holder) {
        plan.act(context, Action::Remove { id: container.id.clone() });
    }
    if plan.actions.is_empty() && !memory.unmounted {
        plan.act(context, Action::Unmount);
    }
    plan
}

/// Stops what runs: the pod's own containers, then its sidecars one by one, the last one first. All share one grace period; when that is
/// over, none waits for its turn any more.
pub(super) fn stop_in_order(
    bound: &BoundPod,
    seen: &[&Container],
    memory: &PodMemory,
    grace: Duration,
    why: &str,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    let since = memory.stopping.unwrap_or(context.now);
    plan.stopping = Some(since);
    let until = since + grace;
    let left = until.since(context.now);
    let sidecars = bound.containers().filter(|(_, stage)| *stage == Stage::Sidecar);
    let sidecars: Vec<&str> = sidecars.map(|(container, _)| container.name.as_str()).collect();
    let turn = |container: &Container| match &container.role {
        Role::Container { name, .. } => sidecars.iter().rev().position(|of| of == name).map_or(0, |before| before + 1),
        Role::Holder => 0,
    };
    let next = running(seen).map(turn).min();
    for container in running(seen) {
        if left.is_zero() || Some(turn(container)) == next {
            let left = left.max(LEAST_GRACE.min(grace));
            plan.act(context, stop(bound, seen, container, left, why, context));
        } else {
            plan.wake(until);
        }
    }
}

fn running<'a>(seen: &[&'a Container]) -> impl Iterator<Item = &'a Container> {
    seen.iter().copied().filter(|container| container.is_at_work())
}

fn remove_all(seen: &[&Container], memory: &PodMemory, context: Context<'_>, plan: &mut PodPlan) {
    if running(seen).next().is_some() || !context.busy.is_empty() {
        return;
    }
    for container in seen {
        plan.act(context, Action::Remove { id: container.id.clone() });
    }
    if seen.is_empty() {
        if memory.unmounted {
            plan.gone = true;
        } else {
            plan.act(context, Action::Unmount);
        }
    }
}

/// Stops a container of a pod that is known, after its hook.
pub(super) fn stop(
    bound: &BoundPod,
    seen: &[&Container],
    container: &Container,
    grace: Duration,
    why: &str,
    context: Context<'_>,
) -> Action {
    let mut action = kill(container, grace, why);
    if let Action::Stop { name, call, .. } = &mut action {
        let written = bound.containers().find(|(of, _)| of.name == *name);
        let hook = written.and_then(|(container, _)| lifecycle_hook::pre_stop(container));
        *call = hook.and_then(|hook| super::call(bound, seen, hook, context));
    }
    action
}

/// Stops a container of which nothing is known but what its runtime says.
fn kill(container: &Container, grace: Duration, why: &str) -> Action {
    let name = match &container.role {
        Role::Container { name, .. } => name.clone(),
        Role::Holder => POD.to_owned(),
    };
    Action::Stop { name, id: container.id.clone(), grace, why: why.to_owned(), call: None }
}
