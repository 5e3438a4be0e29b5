//! Planning of the requests in a pod's annotations: to stop, to pause and to signal its containers (pure).
//!
//! Invariant: a stopped pod keeps its volumes, its address and its containers, and never finishes. A
//! container that is started again keeps its attempt, so it counts as neither failed nor restarted.

use quorate_objects::pod::run_state::SIGNAL;
use quorate_runtime::{Container, FreezerState};

use super::{Action, ContainerAction, Context, MOUNT_SLOT, PodPlan, start_order};
use crate::{
    pod::{BoundPod, Stage, observed::current},
    status::inputs::{Waiting, WaitingReason},
    sync::pod_state::PodState,
};

/// Returns the decision for a container that is or was stopped on request, and `None` for any other.
pub(super) fn decide(
    bound: &BoundPod,
    name: &str,
    stage: Stage,
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
) -> Option<ContainerAction> {
    let current = current(observed, name);
    let is_running = current.is_some_and(Container::is_running);
    if !bound.is_stopped() {
        let stopped = current.filter(|_| !is_running && memory.was_stopped(name))?;
        return Some(ContainerAction::Start { attempt: stopped.attempt, not_before: context.now });
    }
    let is_due = |current: &&Container| is_running && !start_order::is_needed(bound, observed, current);
    let Some(running) = current.filter(is_due) else { return Some(ContainerAction::Keep { limits: None }) };
    let grace = start_order::share_of_grace(bound, running, bound.grace());
    // An init container that is interrupted has to run again, whatever its exit code.
    let replaced = stage == Stage::Init;
    Some(ContainerAction::Stop { why: format!("Stopping container {name} on request"), grace, replaced })
}

/// Gives the containers that are or were stopped a waiting reason, so that their exit does not end the pod.
pub(super) fn mark_stopped(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    for (container, _) in bound.containers().filter(|(container, _)| memory.was_stopped(&container.name)) {
        let name = &container.name;
        if current(observed, name).is_some_and(Container::is_running) {
            continue;
        }
        // A start that is in flight may still run the container.
        let is_busy = context.busy.contains(name);
        if bound.is_stopped() && !is_busy {
            plan.waiting.insert(name.clone(), Waiting::new(WaitingReason::Stopped, ""));
        } else {
            let waiting = plan.waiting.entry(name.clone()).or_insert_with(|| Waiting::new(WaitingReason::Resuming, ""));
            if waiting.reason == WaitingReason::ContainerCreating {
                waiting.reason = WaitingReason::Resuming;
            }
        }
        // This cancels the image pull of such a start.
        plan.terminating |= bound.is_stopped() && is_busy;
    }
}

/// Returns whether stopped containers wait for an update of the volumes. A `subPath` mount keeps the file
/// that it finds at the start, and a user who has changed that file expects the new one.
pub(super) fn awaits_new_files(memory: &PodState, context: Context<'_>, plan: &PodPlan) -> bool {
    let is_planned = plan.actions.iter().any(|action| action.slot() == MOUNT_SLOT);
    let is_updating = is_planned || context.busy.contains(MOUNT_SLOT);
    is_updating && memory.containers.values().any(|container| container.was_stopped)
}

/// Freezes the running containers of a paused pod, and thaws those of any other.
pub(super) fn plan_freezer(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    let state = if bound.is_paused() { FreezerState::Frozen } else { FreezerState::Thawed };
    for (container, _) in bound.containers() {
        let name = &container.name;
        let Some(running) = current(observed, name).filter(|current| current.is_running()) else { continue };
        if memory.is_paused(running) != bound.is_paused() {
            let slot = format!("{name}/freezer");
            plan.push_action(context, Action::SetFreezer { slot, name: name.clone(), id: running.id.clone(), state });
        }
    }
}

/// Plans the signal that the pod asks for, unless it has been sent.
pub(super) fn plan_signal(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    let is_new = |request: &&str| memory.signal.as_ref().is_none_or(|sent| sent.request != *request);
    let Some(request) = bound.annotation(SIGNAL).filter(is_new) else { return };
    let mut words = request.split(' ');
    let signal = words.next().unwrap_or_default().to_owned();
    // The word after the signal is the nonce.
    let names: Vec<&str> = words.skip(1).collect();
    let named = bound.containers().filter(|(container, _)| names.contains(&container.name.as_str()));
    let instances = named.filter_map(|(container, _)| current(observed, &container.name));
    let ids = instances.filter(|instance| instance.is_running()).map(|instance| instance.id.clone()).collect();
    plan.push_action(context, Action::Signal { request: request.to_owned(), signal, ids });
}
