//! The order of a pod's app containers that the container option `startsAfter` sets (pure).

use std::time::Duration;

use quorate_objects::{k8s::api::core::v1 as core, pod::container_options::StartCondition};
use quorate_runtime::{Container, Role};

use super::{ContainerAction, PodPlan};
use crate::{
    pod::{BoundPod, Stage, observed::current},
    probe::ContainerHealth,
    status::inputs::{Waiting, WaitingReason},
    sync::pod_state::PodState,
};

type Decision<'a> = (&'a core::Container, Stage, ContainerAction);

/// Removes the starts that must wait for another container, and records the reason in the plan.
pub(super) fn defer_starts<'a>(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    mut decisions: Vec<Decision<'a>>,
    plan: &mut PodPlan,
) -> Vec<Decision<'a>> {
    // No container starts with invalid options.
    let Ok(options) = &bound.options else { return decisions };
    let is_healthy = |name: &str| {
        let health = current(observed, name).and_then(|container| memory.health(container));
        health.is_some_and(ContainerHealth::ready)
    };
    let is_met = |name: &str, condition: StartCondition| {
        let decision = decisions.iter().find(|(container, ..)| container.name == name);
        match (condition, decision.map(|(.., action)| action)) {
            (StartCondition::Started, Some(ContainerAction::Keep { .. } | ContainerAction::Done { .. })) => true,
            (StartCondition::Healthy, Some(ContainerAction::Keep { .. })) => is_healthy(name),
            (StartCondition::Completed, Some(ContainerAction::Done { succeeded })) => *succeeded,
            _ => false,
        }
    };
    let mut deferred = Vec::new();
    for (container, ..) in decisions.iter().filter(|(.., action)| matches!(action, ContainerAction::Start { .. })) {
        let unmet = options.starts_after(&container.name).find(|(name, condition)| !is_met(name, *condition));
        let Some((dependency, condition)) = unmet else { continue };
        let event = match condition {
            StartCondition::Started => "start",
            StartCondition::Healthy => "become healthy",
            StartCondition::Completed => "complete",
        };
        let message = format!("waiting for container {dependency} to {event}");
        plan.waiting.insert(container.name.clone(), Waiting::new(WaitingReason::ContainerCreating, message));
        deferred.push(container.name.clone());
    }
    decisions.retain(|(container, ..)| !deferred.contains(&container.name));
    decisions
}

/// Sets the waiting reason of the containers that will start once the pod is set up.
pub(super) fn mark_waiting(decisions: &[Decision<'_>], error: Option<&Waiting>, plan: &mut PodPlan) {
    let initial = decisions
        .iter()
        .any(|(_, stage, decision)| *stage == Stage::Init && !matches!(decision, ContainerAction::Done { .. }));
    for (container, stage, decision) in decisions {
        if matches!(decision, ContainerAction::Start { .. }) {
            let reason = if initial && *stage == Stage::Main {
                WaitingReason::PodInitializing
            } else {
                WaitingReason::ContainerCreating
            };
            let waiting = error.cloned().unwrap_or_else(|| Waiting::new(reason, ""));
            plan.waiting.entry(container.name.clone()).or_insert(waiting);
        }
    }
}

/// Returns the containers after which `container` starts.
fn dependencies<'a>(bound: &'a BoundPod, container: &Container) -> Vec<&'a str> {
    match (&bound.options, &container.role) {
        (Ok(options), Role::Container { name, .. }) => options.starts_after(name).map(|(name, _)| name).collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a container must keep running, because one that starts after it still runs.
pub(super) fn is_needed(bound: &BoundPod, observed: &[&Container], container: &Container) -> bool {
    let Role::Container { name, .. } = &container.role else { return false };
    observed.iter().any(|other| other.is_running() && dependencies(bound, other).contains(&name.as_str()))
}

/// Returns the part of the pod's grace period that a container may use. Its dependencies need the rest.
pub(super) fn share_of_grace(bound: &BoundPod, container: &Container, grace: Duration) -> Duration {
    if dependencies(bound, container).is_empty() { grace } else { grace / 2 }
}
