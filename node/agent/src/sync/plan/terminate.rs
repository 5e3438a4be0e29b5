//! Planning for pods that are deleted, finished or no longer bound to this node, and for a node
//! shutdown (pure).
//!
//! Invariant: containers are stopped before anything is removed. The sandbox is removed with the
//! last container, and the volumes after that. The pod terminates within its grace period plus a
//! small margin, however many containers stop in sequence.

use std::time::Duration;

use quorate_objects::accessors::PodStatus;
use quorate_proto::clock::Instant;
use quorate_runtime::{Container, Role};

use super::{Action, Context, POD_SLOT, PodPlan, start_order};
use crate::{
    pod::{BoundPod, MIN_GRACE, Stage},
    sync::{lifecycle_hook, pod_state::PodState},
};

/// Maximum time that an evicted pod keeps its data while its status is not stored. A node with a
/// full disk cannot apply that write until the data is gone.
const EVICTED_STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Plans the cleanup of containers whose pod is no longer bound to this node.
pub(crate) fn plan_orphan(observed: &[&Container], memory: &PodState, context: Context<'_>) -> PodPlan {
    let mut plan = PodPlan { terminating: true, ..PodPlan::default() };
    for container in running(observed) {
        let grace = if memory.was_removed { container.grace.min(MIN_GRACE) } else { container.grace };
        plan.push_action(context, stop_without_hook(container, grace, Some("The pod is no longer bound to this node")));
    }
    remove_all(observed, memory, context, &mut plan);
    plan
}

/// Plans a deleted pod: drains its endpoint, stops its containers and then removes everything.
pub(super) fn plan_deletion(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
) -> PodPlan {
    let since = memory.deleting.unwrap_or(context.now);
    let mut plan = drain_and_stop(bound, observed, memory, since, None, context);
    if plan.stopping.is_some() {
        remove_all(observed, memory, context, &mut plan);
    }
    plan
}

/// Plans a pod on a node that has been shutting down `since`. Nothing is removed, because the pod
/// resumes after the next boot.
pub(super) fn plan_node_shutdown(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    since: Instant,
    context: Context<'_>,
) -> PodPlan {
    let mut plan = drain_and_stop(bound, observed, memory, since, Some("The node is shutting down"), context);
    plan.mark_interruptions(|name| {
        bound.containers().any(|(of, stage)| of.name == name && !bound.restarts(&of.name, stage, 0))
    });
    plan
}

/// Waits for the endpoint drain that began at `since`, then stops the pod's containers.
fn drain_and_stop(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    since: Instant,
    why: Option<&str>,
    context: Context<'_>,
) -> PodPlan {
    let mut plan = PodPlan { terminating: true, ..PodPlan::default() };
    let had_traffic = memory.was_receiving_traffic(bound);
    let drain = if had_traffic { context.config.drain.min(bound.grace() / 2) } else { Duration::ZERO };
    let drained = memory.drained || context.now >= since + drain;
    if !drained && observed.iter().any(|container| container.is_running()) {
        plan.wake(since + drain);
        return plan;
    }
    // Time that passed before the grace period was shortened does not count against it.
    let waited = memory.stopping.unwrap_or(context.now).since(memory.grace_shortened_at.unwrap_or(since));
    let grace = bound.grace().saturating_sub(waited.min(drain));
    let grace = memory.termination.as_ref().and_then(|ending| ending.grace).map_or(grace, |limit| grace.min(limit));
    stop_in_order(bound, observed, memory, grace, why, context, &mut plan);
    plan
}

/// Plans a pod that has finished or is being terminated by the agent.
///
/// Running containers are stopped. Once the terminal phase is stored, the sandbox is removed and
/// then the volumes. The containers are kept for their logs until garbage collection
/// ([`crate::image::gc`]) needs the space, unless the pod was evicted.
pub(super) fn plan_termination(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
) -> PodPlan {
    let mut plan = PodPlan { terminating: true, ..PodPlan::default() };
    let grace = memory.termination.as_ref().and_then(|ending| ending.grace).unwrap_or_else(|| bound.grace());
    stop_in_order(bound, observed, memory, grace, None, context, &mut plan);
    // The status omits the termination reason while an action is in flight, so start none until
    // that reason is stored.
    if running(observed).next().is_some() || !context.busy.is_empty() {
        return plan;
    }
    let reason = memory.termination.as_ref().map(|ending| ending.reason);
    let evicted = reason.or(PodStatus::new(&bound.status).reason()) == Some("Evicted");
    if !bound.is_finished() {
        if !evicted {
            return plan;
        }
        let deadline = plan.stopping.unwrap_or(context.now) + EVICTED_STATUS_TIMEOUT;
        if context.now < deadline || !memory.has_failed() {
            // The status is computed after this plan, so a later pass finds it.
            plan.wake(deadline.max(context.now + Duration::from_secs(1)));
            return plan;
        }
    }
    for container in observed.iter().filter(|container| evicted || container.role == Role::Sandbox) {
        plan.push_action(context, Action::Remove { id: container.id.clone() });
    }
    if plan.actions.is_empty() && !memory.unmounted {
        plan.push_action(context, Action::Unmount);
    }
    plan
}

/// Stops the app containers, then the sidecars one at a time in reverse order. All share one grace
/// period. When it expires, the remaining containers are stopped concurrently.
pub(super) fn stop_in_order(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    grace: Duration,
    why: Option<&str>,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    let since = memory.stopping.unwrap_or(context.now);
    plan.stopping = Some(since);
    let until = since + grace;
    let left = until.since(context.now);
    let sidecars = bound.containers().filter(|(_, stage)| *stage == Stage::Sidecar);
    let sidecars: Vec<&str> = sidecars.map(|(container, _)| container.name.as_str()).collect();
    let stop_order = |container: &Container| match &container.role {
        Role::Container { name, .. } => sidecars.iter().rev().position(|of| of == name).map_or(0, |before| before + 1),
        Role::Sandbox => 0,
    };
    let next = running(observed).map(stop_order).min();
    for container in running(observed) {
        let is_next = Some(stop_order(container)) == next && !start_order::is_needed(bound, observed, container);
        if left.is_zero() || is_next {
            let left = left.min(start_order::share_of_grace(bound, container, grace)).max(MIN_GRACE.min(grace));
            plan.push_action(context, stop_with_hook(bound, observed, container, left, why, context));
        } else {
            plan.wake(until);
        }
    }
}

fn running<'a>(observed: &[&'a Container]) -> impl Iterator<Item = &'a Container> {
    observed.iter().copied().filter(|container| container.is_running_workload())
}

fn remove_all(observed: &[&Container], memory: &PodState, context: Context<'_>, plan: &mut PodPlan) {
    if running(observed).next().is_some() || !context.busy.is_empty() {
        return;
    }
    plan.has_stopped = true;
    for container in observed {
        plan.push_action(context, Action::Remove { id: container.id.clone() });
    }
    if observed.is_empty() {
        if memory.unmounted {
            plan.cleaned_up = true;
        } else {
            plan.push_action(context, Action::Unmount);
        }
    }
}

/// Returns the action that stops a container of a known pod, including its `preStop` hook.
pub(super) fn stop_with_hook(
    bound: &BoundPod,
    observed: &[&Container],
    container: &Container,
    grace: Duration,
    why: Option<&str>,
    context: Context<'_>,
) -> Action {
    let mut action = stop_without_hook(container, grace, why);
    if let Action::Stop { name, call, .. } = &mut action {
        let declared = bound.containers().find(|(of, _)| of.name == *name);
        let hook = declared.and_then(|(container, _)| lifecycle_hook::pre_stop(container));
        *call = hook.and_then(|hook| super::hook_call(bound, name, observed, hook, context));
    }
    action
}

/// Returns the action that stops a container without consulting the pod spec. `why` replaces the
/// default message of the `Killing` event.
fn stop_without_hook(container: &Container, grace: Duration, why: Option<&str>) -> Action {
    let name = match &container.role {
        Role::Container { name, .. } => name.clone(),
        Role::Sandbox => POD_SLOT.to_owned(),
    };
    let why = why.map_or_else(|| format!("Stopping container {name}"), str::to_owned);
    Action::Stop { name, id: container.id.clone(), grace, why, call: None, interrupts: false }
}
