//! Pod status computation: phase, conditions and container states as `kubectl` shows them (pure).
//!
//! Invariant: the result is a merge patch of `status` that covers every field that the agent owns.
//! Equal inputs give equal patches, so an unchanged status is neither recomputed nor reported. A
//! finished pod keeps its status permanently.

pub(crate) mod event;
pub(crate) mod inputs;
pub(crate) mod local_endpoints;
pub(crate) mod reporter;
pub(crate) mod runtime_health;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::Ipv4Addr,
    sync::Arc,
};

use quorate_objects::{
    accessors::{ContainerStatus, PodStatus},
    k8s::api::core::v1 as core,
    pod::resources::QosClass,
    workload::disruption_budget::DISRUPTION_TARGET,
};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Map, Value, json};

use crate::{
    Ipv6Config,
    pod::{
        BoundPod, Stage,
        cgroup_limits::{self, MachineCapacity},
        interrupted_exit,
        observed::{current, current_sandbox, pod_ip, previous},
        resize::{self, Resize},
    },
    runtime::{Container, RunState},
    status::inputs::{ContainerReadiness, Termination, Waiting, WaitingReason},
};

/// The inputs of a pod's status. The previous status and the wall clock are excluded, because they
/// only date transitions.
#[derive(Clone, Copy)]
pub(crate) struct StatusInputs<'a> {
    pub(crate) bound: &'a BoundPod,
    /// The pod's observed containers.
    pub(crate) observed: &'a [&'a Container],
    /// The containers' readiness, in start order.
    pub(crate) readiness: &'a [ContainerReadiness],
    /// Waiting reasons of the containers that are not running.
    pub(crate) waiting: &'a BTreeMap<String, Waiting>,
    /// The reason for which the agent terminated the pod, if it did.
    pub(crate) termination: Option<&'a Termination>,
    /// The node's address.
    pub(crate) host: Ipv4Addr,
    pub(crate) ipv6: Ipv6Config,
    pub(crate) machine: MachineCapacity,
    /// Scheme of the runtime's container IDs, such as `docker`.
    pub(crate) scheme: &'a str,
}

impl StatusInputs<'_> {
    /// Hashes the inputs, to detect whether the status must be recomputed.
    fn fingerprint(self) -> u64 {
        // Destructured without `..` so that a new field cannot be forgotten.
        let Self { bound, observed, readiness, waiting, termination, host, ipv6, machine, scheme } = self;
        let mut hasher = DefaultHasher::new();
        (bound.version(), observed, readiness, waiting, termination, host, ipv6, machine, scheme).hash(&mut hasher);
        hasher.finish()
    }
}

/// A computed pod status.
#[derive(Debug, Clone)]
pub(crate) struct ReportedStatus {
    pub(crate) patch: Arc<Value>,
    /// The patch's pod IP and readiness, which every pass reads for every pod.
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) ready: bool,
    /// Fingerprint of the inputs.
    inputs_fingerprint: u64,
}

/// Returns a pod's status, reusing `last` if the inputs are unchanged.
pub(crate) fn compute(inputs: StatusInputs<'_>, last: Option<&ReportedStatus>, wall: Timestamp) -> ReportedStatus {
    let inputs_fingerprint = inputs.fingerprint();
    match last {
        Some(last) if last.inputs_fingerprint == inputs_fingerprint => last.clone(),
        _ => {
            let patch = Arc::new(build(inputs, last.map(|last| &*last.patch), wall));
            let address = PodStatus::new(&patch).pod_ip().and_then(|address| address.parse().ok());
            ReportedStatus { address, ready: local_endpoints::is_ready(&patch), patch, inputs_fingerprint }
        }
    }
}

/// Returns the entry for a container name in a pod status.
fn container_status<'a>(status: &'a Value, name: &str) -> Option<ContainerStatus<'a>> {
    let status = PodStatus::new(status);
    status
        .all_container_statuses()
        .chain(status.ephemeral_container_statuses())
        .find(|status| status.name() == Some(name))
}

/// Returns the ID of a container that the status shows as running.
pub(crate) fn running_id<'a>(status: &'a Value, name: &str) -> Option<&'a str> {
    let known = container_status(status, name)?.as_json();
    known["state"].get("running")?;
    Some(known["containerID"].as_str()?.split_once("://")?.1)
}

/// Returns the next attempt number according to the stored status, for a container that no longer
/// exists locally.
pub(crate) fn next_attempt(status: &Value, name: &str) -> u32 {
    let Some(known) = container_status(status, name) else { return 0 };
    let count = known.restart_count().and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
    let started = known.container_id().is_some_and(|id| !id.is_empty());
    count.saturating_add(u32::from(started))
}

/// Returns the ID of the previous container instance, from `lastState`.
pub(crate) fn last_terminated_id<'a>(status: &'a Value, name: &str) -> Option<&'a str> {
    let id = container_status(status, name)?.last_state().terminated()?.container_id()?;
    Some(id.split_once("://")?.1)
}

/// Returns the image ID that a container last used, unless the pod now specifies a different image.
pub(crate) fn last_image<'a>(status: &'a Value, name: &str, image: &str) -> Option<&'a str> {
    let known = container_status(status, name)?;
    known.image_id().filter(|id| !id.is_empty() && known.image() == Some(image))
}

/// Returns the pod's earlier statuses: the `last` one computed here, then the stored one.
fn previous_statuses<'a>(bound: &'a BoundPod, last: Option<&'a Value>) -> impl Iterator<Item = &'a Value> {
    last.into_iter().chain([&bound.status])
}

/// Returns when the pod was first seen on this node (RFC 3339).
pub(crate) fn start_time<'a>(bound: &'a BoundPod, last: Option<&'a Value>) -> Option<&'a str> {
    previous_statuses(bound, last).find_map(|status| PodStatus::new(status).start_time())
}

/// Returns the last status and exit code of a terminated container. The container itself may be
/// gone after `docker container prune`.
pub(crate) fn terminated_status<'a>(
    bound: &'a BoundPod,
    last: Option<&'a Value>,
    name: &str,
) -> Option<(&'a Value, i32)> {
    let known = previous_statuses(bound, last).find_map(|status| container_status(status, name))?;
    let code = known.state().terminated()?.exit_code()?;
    Some((known.as_json(), i32::try_from(code).ok()?))
}

/// Builds a status, taking timestamps from the previous one.
fn build(inputs: StatusInputs<'_>, before: Option<&Value>, wall: Timestamp) -> Value {
    let StatusInputs { bound, observed, scheme, .. } = inputs;
    let (mut init, mut main, mut ephemeral) = (Vec::new(), Vec::new(), Vec::new());
    let mut summary = ContainerTally::default();
    for ((container, stage), readiness) in bound.containers().zip(inputs.readiness) {
        let list = match stage {
            Stage::Init | Stage::Sidecar => &mut init,
            Stage::Main => &mut main,
            Stage::Ephemeral => &mut ephemeral,
        };
        let name = container.name.as_str();
        let current = current(observed, name);
        let waiting = inputs.waiting.get(name);
        let running = current.is_some_and(Container::is_running);
        let ContainerReadiness { starting, started, ready } = *readiness;
        let removed =
            if current.is_none() && waiting.is_none() { terminated_status(bound, before, name) } else { None };
        let code = current.and_then(|current| interrupted_exit::exit_code(bound, current, observed));
        let code = code.or_else(|| removed.map(|(_, code)| code));
        let ready = match stage {
            Stage::Init => code == Some(0) && waiting.is_none(),
            Stage::Ephemeral => false,
            _ => ready,
        };
        // A container counts as running only after its `postStart` hook.
        summary.add(bound, name, stage, (running && !starting, code), (started, ready));
        if let Some((known, _)) = removed {
            list.push(known.clone());
            continue;
        }
        let last = previous(observed, name).filter(|_| {
            !matches!((current.map(|current| &current.state), waiting), (Some(RunState::Exited { .. }), Some(_)))
        });
        let last = last.or_else(|| {
            current.filter(|current| matches!(current.state, RunState::Exited { .. }) && waiting.is_some())
        });
        // A restart counts once the new container has started, together with its readiness.
        let counted = current.map(|current| last.filter(|_| current.state == RunState::Created).unwrap_or(current));
        let mut status = json!({
            "name": name,
            "image": current.map_or_else(|| container.image.clone().unwrap_or_default(), |current| current.image.clone()),
            "imageID": current.map_or("", |current| current.image_id.as_str()),
            "ready": ready,
            "started": started,
            "restartCount": counted.map_or_else(|| next_attempt(&bound.status, name), |counted| counted.attempt),
            "state": state(inputs, current.filter(|_| !starting), waiting),
            "lastState": last.and_then(|last| terminated(inputs, last)).unwrap_or_else(|| json!({})),
        });
        if let Some(current) = current.filter(|current| current.state != RunState::Created) {
            status["containerID"] = json!(id(current, scheme));
        }
        if let Some(resources) = actual_resources(inputs, container, current, before) {
            status["allocatedResources"] = resources.get("requests").cloned().unwrap_or_else(|| json!({}));
            status["resources"] = resources;
        }
        list.push(status);
    }
    let termination = inputs.termination;
    let phase = if termination.is_some() { "Failed" } else { summary.phase() };
    let host = inputs.host.to_string();
    let address = pod_ip(bound, current_sandbox(observed), &host);
    let mut status = Map::new();
    status.insert("phase".to_owned(), json!(phase));
    // Clear the reason and message that the leader set while this node was unreachable.
    status.insert("reason".to_owned(), json!(termination.map(|termination| termination.reason)));
    status.insert("message".to_owned(), json!(termination.map(|termination| &termination.message)));
    status.insert("conditions".to_owned(), conditions(inputs, &summary, phase, before, wall));
    for (field, address) in [("hostIP", &host), ("podIP", &address)] {
        let addresses = inputs.ipv6.addresses(address, &host);
        // A finished pod has released its address and keeps showing the last one.
        if let Some(primary) = addresses.first() {
            status.insert(field.to_owned(), json!(primary));
            status.insert(format!("{field}s"), addresses.iter().map(|ip| json!({ "ip": ip })).collect());
        }
    }
    let start = start_time(bound, before).map_or_else(|| rfc3339(wall), str::to_owned);
    status.insert("startTime".to_owned(), json!(start));
    // A pod that an earlier release started keeps its status, so that an upgrade writes nothing.
    let is_tracked = bound.status.get("startTime").is_none() || bound.status.get("observedGeneration").is_some();
    if let Some(generation) = bound.metadata.generation.filter(|_| is_tracked) {
        status.insert("observedGeneration".to_owned(), json!(generation));
    }
    status.insert("qosClass".to_owned(), json!(QosClass::from_pod_spec(&bound.spec).name()));
    if !init.is_empty() {
        status.insert("initContainerStatuses".to_owned(), Value::Array(init));
    }
    if !ephemeral.is_empty() {
        status.insert("ephemeralContainerStatuses".to_owned(), Value::Array(ephemeral));
    }
    status.insert("containerStatuses".to_owned(), Value::Array(main));
    Value::Object(status)
}

/// Returns a container's actual resources: those in the spec, or the last reported ones while a
/// resize is not applied.
fn actual_resources(
    StatusInputs { bound, machine, .. }: StatusInputs<'_>,
    container: &core::Container,
    current: Option<&Container>,
    before: Option<&Value>,
) -> Option<Value> {
    let desired = cgroup_limits::limits(&bound.spec, container, machine.memory);
    if current.is_some_and(|current| resize::decide(container, current.limits, desired) != Resize::Done) {
        return previous_statuses(bound, before)
            .find_map(|status| container_status(status, &container.name)?.resources().cloned());
    }
    let resources = serde_json::to_value(container.resources.as_ref()?).ok()?;
    Some(resources).filter(|resources| resources.as_object().is_some_and(|resources| !resources.is_empty()))
}

fn id(container: &Container, scheme: &str) -> String {
    format!("{scheme}://{}", container.id)
}

fn state(inputs: StatusInputs<'_>, current: Option<&Container>, waiting: Option<&Waiting>) -> Value {
    if let Some(container) = current {
        if let RunState::Running { started } = &container.state {
            return json!({"running": {"startedAt": rfc3339(*started)}});
        }
        if let (None, Some(terminated)) = (waiting, terminated(inputs, container)) {
            return terminated;
        }
    }
    let fallback = Waiting::new(WaitingReason::ContainerCreating, "");
    let waiting = waiting.unwrap_or(&fallback);
    let reason = match &waiting.reason {
        // As in the kubelet, all containers of a pod with init containers have this reason.
        WaitingReason::ContainerCreating if inputs.bound.spec.init_containers.iter().flatten().next().is_some() => {
            &WaitingReason::PodInitializing
        }
        reason => reason,
    };
    if waiting.message.is_empty() {
        json!({"waiting": {"reason": reason.as_str()}})
    } else {
        json!({"waiting": {"reason": reason.as_str(), "message": waiting.status_message()}})
    }
}

/// Exit codes above this value encode a signal.
const SIGNAL_EXIT_BASE: i32 = 128;

fn terminated(StatusInputs { bound, observed, scheme, .. }: StatusInputs<'_>, container: &Container) -> Option<Value> {
    let RunState::Exited { started, finished, code: own, out_of_memory, message, termination_message } =
        &container.state
    else {
        return None;
    };
    let code = interrupted_exit::exit_code(bound, container, observed).unwrap_or(*own);
    let reason = match (out_of_memory, code) {
        (true, _) => "OOMKilled",
        (false, 0) => "Completed",
        // The engine uses these codes when it cannot start the container.
        (false, 126..=128) if !message.is_empty() => "ContainerCannotRun",
        (false, _) => "Error",
    };
    let mut terminated = json!({
        "exitCode": code,
        "reason": reason,
        "startedAt": rfc3339(*started),
        "finishedAt": rfc3339(*finished),
        "containerID": id(container, scheme),
    });
    if code > SIGNAL_EXIT_BASE && code < SIGNAL_EXIT_BASE + 65 {
        terminated["signal"] = json!(code - SIGNAL_EXIT_BASE);
    }
    if code != *own {
        let why = format!("{}\n{}", termination_message.trim_end(), interrupted_exit::INTERRUPTED_MESSAGE);
        terminated["message"] = json!(why.trim_start());
    } else if let Some(detail) = [termination_message, message].into_iter().find(|detail| !detail.is_empty()) {
        terminated["message"] = json!(detail);
    }
    Some(json!({ "terminated": terminated }))
}

/// Aggregated container states of a pod.
#[derive(Default)]
struct ContainerTally {
    /// Init containers that have not succeeded, and sidecars that have not started.
    incomplete: Vec<String>,
    /// Whether an init container failed permanently.
    init_failed: bool,
    /// Containers that are not ready.
    unready: Vec<String>,
    /// Number of running sidecars.
    running_sidecars: usize,
    mains: usize,
    running: usize,
    /// Number of exited containers that will be restarted.
    restarting: usize,
    succeeded: usize,
    failed: usize,
}

impl ContainerTally {
    fn add(
        &mut self,
        bound: &BoundPod,
        name: &str,
        stage: Stage,
        (runs, code): (bool, Option<i32>),
        (started, ready): (bool, bool),
    ) {
        if stage == Stage::Ephemeral {
            return;
        }
        let complete = if stage == Stage::Sidecar { started } else { ready };
        if stage != Stage::Main && !complete {
            self.incomplete.push(name.to_owned());
        }
        if stage != Stage::Init && !ready {
            self.unready.push(name.to_owned());
        }
        let ended = code.map(|code| (code, bound.restarts(stage, code)));
        if stage != Stage::Main {
            self.running_sidecars += usize::from(stage == Stage::Sidecar && runs);
            self.init_failed |= stage == Stage::Init && matches!(ended, Some((code, false)) if code != 0);
            return;
        }
        self.mains += 1;
        match ended {
            Some((_, true)) => self.restarting += 1,
            Some((0, false)) => self.succeeded += 1,
            Some((_, false)) => self.failed += 1,
            None => self.running += usize::from(runs),
        }
    }

    /// Returns whether an app container has started. Initialisation is then complete, even if a
    /// sidecar exits later.
    const fn app_has_started(&self) -> bool {
        self.running + self.restarting + self.succeeded + self.failed > 0
    }

    /// Returns the phase by the kubelet's rules (`getPhase` in `pkg/kubelet/kubelet_pods.go`).
    const fn phase(&self) -> &'static str {
        let stopped = self.restarting + self.succeeded + self.failed;
        if self.init_failed {
            "Failed"
        } else if !self.incomplete.is_empty() && self.running + stopped == 0 || self.running + stopped < self.mains {
            "Pending"
        } else if self.running + self.restarting + self.running_sidecars > 0 {
            "Running"
        } else if self.failed > 0 {
            "Failed"
        } else {
            "Succeeded"
        }
    }
}

/// The condition type of a deferred resize.
const RESIZE_PENDING: &str = "PodResizePending";

/// A condition's status, reason and message.
type ConditionValue = (bool, &'static str, String);

fn conditions(
    StatusInputs { bound, termination, .. }: StatusInputs<'_>,
    summary: &ContainerTally,
    phase: &str,
    before: Option<&Value>,
    wall: Timestamp,
) -> Value {
    let completed = phase == "Succeeded";
    let yes = || (true, "", String::new());
    let initialized: ConditionValue = match (completed, summary.incomplete.is_empty() || summary.app_has_started()) {
        (true, _) => (true, "PodCompleted", String::new()),
        (false, true) => yes(),
        (false, false) => (
            false,
            "ContainersNotInitialized",
            format!("containers with incomplete status: [{}]", summary.incomplete.join(" ")),
        ),
    };
    let ready: ConditionValue = match (completed, summary.unready.is_empty()) {
        (true, _) => (false, "PodCompleted", String::new()),
        (false, true) if summary.init_failed => (false, "PodFailed", String::new()),
        (false, true) => yes(),
        (false, false) => {
            (false, "ContainersNotReady", format!("containers with unready status: [{}]", summary.unready.join(" ")))
        }
    };
    let own =
        [("Initialized", initialized), ("Ready", ready.clone()), ("ContainersReady", ready), ("PodScheduled", yes())];
    // Preserve the conditions that other components set.
    let others = PodStatus::new(&bound.status).conditions().filter(|condition| {
        let kind = condition.type_();
        kind != Some(RESIZE_PENDING) && !own.iter().any(|(own, _)| kind == Some(own))
    });
    let others: Vec<Value> = others.map(|condition| condition.as_json().clone()).collect();
    let deferred = bound.deferred.as_ref().map(|why| (RESIZE_PENDING, (true, "Deferred", why.clone())));
    let is_marked = PodStatus::new(&bound.status).condition(DISRUPTION_TARGET).is_some();
    let disruption = termination.filter(|termination| termination.is_disruption && !is_marked);
    let disruption = disruption.map(|cause| (DISRUPTION_TARGET, (true, "TerminationByKubelet", cause.message.clone())));
    let own = own.iter().chain(&deferred).chain(&disruption);
    own.map(|(kind, value)| condition(bound, kind, value, before, wall)).chain(others).collect()
}

fn condition(
    bound: &BoundPod,
    kind: &str,
    (holds, reason, message): &ConditionValue,
    before: Option<&Value>,
    wall: Timestamp,
) -> Value {
    let status = if *holds { "True" } else { "False" };
    let known = previous_statuses(bound, before).find_map(|status| PodStatus::new(status).condition(kind));
    let since = known
        .filter(|known| known.status() == Some(status))
        .and_then(|known| known.last_transition_time())
        .map_or_else(|| rfc3339(wall), str::to_owned);
    let mut condition = json!({"type": kind, "status": status, "lastTransitionTime": since});
    if !reason.is_empty() {
        condition["reason"] = json!(reason);
    }
    if !message.is_empty() {
        condition["message"] = json!(message);
    }
    condition
}

#[cfg(test)]
mod tests;
