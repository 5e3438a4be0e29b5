//! The conditions in a pod's status (pure).
//!
//! A merge patch replaces a list as a whole, so the result also repeats the conditions that other
//! components have set.

use quorate_objects::{
    accessors::PodStatus,
    pod::{NODE_CONDITIONS, READY_TO_START_CONTAINERS, RESIZE_IN_PROGRESS, RESIZE_PENDING, SANDBOX_CHANGED, run_state},
};
use quorate_policy::workload::disruption_budget::DISRUPTION_TARGET;
use quorate_proto::clock::{Timestamp, rfc3339};
use quorate_runtime::RunState;
use serde_json::{Value, json};

use super::{
    StatusInputs,
    phase::{ContainerTally, Phase},
    previous::{has_legacy_status, previous_statuses},
};
use crate::pod::{
    BoundPod, cgroup_limits,
    observed::{current, current_sandbox},
    resize::{self, Resize},
};

/// A condition that the agent sets. An empty reason or message is omitted.
struct Condition {
    kind: &'static str,
    holds: bool,
    reason: &'static str,
    message: String,
    /// The time of the last transition, if the runtime has recorded it.
    changed: Option<Timestamp>,
}

/// Returns a pod's `status.conditions`. `before` is the last status that this agent computed.
pub(super) fn build(
    inputs: StatusInputs<'_>,
    tally: &ContainerTally,
    phase: Phase,
    before: Option<&Value>,
    wall: Timestamp,
) -> Value {
    let bound = inputs.bound;
    let stored = PodStatus::new(&bound.status);
    let is_legacy = has_legacy_status(bound, before);
    let mut own = Vec::new();
    if !is_legacy {
        own.push(ready_to_start_containers(inputs, phase, before));
    }
    own.push(initialized(tally, phase));
    own.push(ready(bound, tally, phase));
    own.push(containers_ready("ContainersReady", tally, phase));
    own.push(Condition::met("PodScheduled"));
    if !is_legacy && is_resizing(inputs) {
        own.push(Condition::met(RESIZE_IN_PROGRESS));
    }
    if let Some(message) = &bound.deferred {
        own.push(Condition { reason: "Deferred", message: message.clone(), ..Condition::met(RESIZE_PENDING) });
    }
    if is_paused(inputs) {
        own.push(Condition::met(run_state::PAUSED_CONDITION));
    }
    if let Some(sent) = inputs.signal.filter(|sent| bound.annotation(run_state::SIGNAL) == Some(sent.request.as_str()))
    {
        let message = match &sent.failure {
            Some(failure) => format!("{}: {failure}", sent.request),
            None => sent.request.clone(),
        };
        own.push(Condition { holds: sent.failure.is_none(), message, ..Condition::met(run_state::SIGNAL_CONDITION) });
    }
    // An earlier cause, such as an eviction or a preemption, keeps its condition.
    if let Some(termination) = inputs.termination
        && termination.is_disruption
        && stored.condition(DISRUPTION_TARGET).is_none()
    {
        let message = termination.message.clone();
        own.push(Condition { reason: "TerminationByKubelet", message, ..Condition::met(DISRUPTION_TARGET) });
    }

    let mut conditions: Vec<Value> = own.iter().map(|condition| condition.to_json(bound, before, wall)).collect();
    if let Some(generation) = bound.metadata.generation.filter(|_| !is_legacy) {
        for condition in &mut conditions {
            condition["observedGeneration"] = json!(generation);
        }
    }
    // A condition of the agent that no longer applies, such as that of a resize, disappears.
    let others = stored.conditions().filter(|other| other.type_().is_none_or(|kind| !NODE_CONDITIONS.contains(&kind)));
    conditions.extend(others.map(|other| other.as_json().clone()));
    Value::Array(conditions)
}

fn ready_to_start_containers(inputs: StatusInputs<'_>, phase: Phase, before: Option<&Value>) -> Condition {
    let earlier = previous_statuses(inputs.bound, before)
        .find_map(|status| PodStatus::new(status).condition(READY_TO_START_CONTAINERS));
    // The end of a deleted pod's sandbox is not worth a write, because the pod disappears next.
    let stays_true = inputs.bound.is_deleting() && earlier.is_some_and(|earlier| earlier.is_true());
    // The final status is written before the sandbox is removed.
    let is_finished = matches!(phase, Phase::Succeeded | Phase::Failed);
    let sandbox = current_sandbox(inputs.observed).filter(|_| !is_finished);
    let holds = !is_finished && (stays_true || sandbox.is_some());
    // After a reboot, a new sandbox may run before the loss of the old one was reported.
    let changed = match sandbox.map(|sandbox| &sandbox.state) {
        Some(RunState::Running { started }) => Some(*started),
        _ => None,
    };
    let is_replacement = sandbox.zip(inputs.first_sandbox).is_some_and(|(sandbox, first)| sandbox.id != first);
    let reason = if is_replacement { SANDBOX_CHANGED } else { "" };
    Condition { holds, changed, reason, ..Condition::met(READY_TO_START_CONTAINERS) }
}

/// Returns whether the pod has running containers, and all are frozen on request.
fn is_paused(inputs: StatusInputs<'_>) -> bool {
    let running = inputs.observed.iter().filter(|container| container.is_running_workload()).count();
    running > 0 && inputs.readiness.iter().filter(|readiness| readiness.paused).count() == running
}

/// Returns whether a running container does not have the limits in the pod's spec yet.
fn is_resizing(inputs: StatusInputs<'_>) -> bool {
    inputs.bound.containers().any(|(container, _)| {
        let running = current(inputs.observed, &container.name).filter(|instance| instance.is_running());
        running.is_some_and(|running| {
            let desired = cgroup_limits::limits(&inputs.bound.spec, container, inputs.machine.memory);
            resize::decide(container, running.limits, desired) != Resize::Done
        })
    })
}

fn initialized(tally: &ContainerTally, phase: Phase) -> Condition {
    const KIND: &str = "Initialized";
    if phase == Phase::Succeeded {
        return Condition { reason: "PodCompleted", ..Condition::met(KIND) };
    }
    if tally.is_initialized() {
        return Condition::met(KIND);
    }
    let message = format!("containers with incomplete status: [{}]", tally.incomplete.join(" "));
    Condition { message, ..Condition::unmet(KIND, "ContainersNotInitialized") }
}

/// Returns `Ready`, which requires ready containers and a true condition for each readiness gate.
fn ready(bound: &BoundPod, tally: &ContainerTally, phase: Phase) -> Condition {
    const KIND: &str = "Ready";
    let containers = containers_ready(KIND, tally, phase);
    if !containers.holds {
        return containers;
    }
    let mut closed = Vec::new();
    for gate in bound.spec.readiness_gates.iter().flatten() {
        let name = &gate.condition_type;
        // The messages are the kubelet's, because controllers and runbooks match on them.
        match PodStatus::new(&bound.status).condition(name).map(|found| found.status().unwrap_or_default()) {
            Some("True") => {}
            Some(status) => {
                closed.push(format!("the status of pod readiness gate {name:?} is not \"True\", but {status}"));
            }
            None => closed.push(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
        }
    }
    if closed.is_empty() {
        return containers;
    }
    Condition { message: closed.join(", "), ..Condition::unmet(KIND, "ReadinessGatesNotReady") }
}

/// Returns a condition that holds while all containers are ready.
fn containers_ready(kind: &'static str, tally: &ContainerTally, phase: Phase) -> Condition {
    if phase == Phase::Failed {
        return Condition::unmet(kind, "PodFailed");
    }
    if phase == Phase::Succeeded || tally.stays_completed() {
        return Condition::unmet(kind, "PodCompleted");
    }
    if !tally.unready.is_empty() {
        let message = format!("containers with unready status: [{}]", tally.unready.join(" "));
        return Condition { message, ..Condition::unmet(kind, "ContainersNotReady") };
    }
    Condition::met(kind)
}

impl Condition {
    const fn met(kind: &'static str) -> Self {
        Self { kind, holds: true, reason: "", message: String::new(), changed: None }
    }

    const fn unmet(kind: &'static str, reason: &'static str) -> Self {
        Self { kind, holds: false, reason, message: String::new(), changed: None }
    }

    /// Returns whether a reported time can be that of the last transition. Earlier releases reported
    /// when they saw it, which is slightly later than it happened.
    fn is_last_transition(&self, reported: &str, wall: Timestamp) -> bool {
        let Some(changed) = self.changed else { return true };
        let plausible = changed.as_second()..=wall.as_second();
        reported.parse::<Timestamp>().is_ok_and(|reported| plausible.contains(&reported.as_second()))
    }

    fn to_json(&self, bound: &BoundPod, before: Option<&Value>, wall: Timestamp) -> Value {
        let status = if self.holds { "True" } else { "False" };
        let earlier = previous_statuses(bound, before).find_map(|earlier| PodStatus::new(earlier).condition(self.kind));
        // Only a change of the status is a transition. A new reason or message is not.
        let unchanged = earlier.filter(|earlier| earlier.status() == Some(status));
        let reported = unchanged.and_then(|unchanged| unchanged.last_transition_time());
        let since = match reported.filter(|reported| self.is_last_transition(reported, wall)) {
            Some(since) => since.to_owned(),
            None => rfc3339(self.changed.unwrap_or(wall)),
        };
        let mut condition = json!({"type": self.kind, "status": status, "lastTransitionTime": since});
        if !self.reason.is_empty() {
            condition["reason"] = json!(self.reason);
        }
        if !self.message.is_empty() {
            condition["message"] = json!(self.message);
        }
        condition
    }
}
