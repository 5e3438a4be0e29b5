//! The status of one container: an entry of `containerStatuses` or of its init and ephemeral
//! counterparts (pure).

use std::ops::RangeInclusive;

use quorate_objects::{k8s::api::core::v1 as core, pod::task::INTERRUPTED_REASON};
use quorate_proto::clock::rfc3339;
use quorate_runtime::{Container, RunState};
use serde_json::{Value, json};

use super::{
    StatusInputs,
    inputs::{ContainerReadiness, Waiting, WaitingReason},
    phase::ContainerProgress,
    previous::{container_status, has_legacy_status, next_attempt, previous_statuses, terminated_status},
};
use crate::pod::{
    BoundPod, Stage, cgroup_limits, interrupted_exit, observed,
    resize::{self, Resize},
    run_as,
};

/// A process that a signal kills exits with this code plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// The signal numbers of Linux.
const SIGNALS: RangeInclusive<i32> = 1..=64;

/// The containers of a pod share this size for their termination messages, as in the kubelet.
const MAX_POD_MESSAGE_BYTES: usize = 12 << 10;

/// The result of evaluating one container.
pub(super) struct ContainerReport {
    /// The container's entry in the pod status.
    pub(super) status: Value,
    /// The container's contribution to the pod's phase and conditions.
    pub(super) progress: ContainerProgress,
}

/// Evaluates one container of a pod. `before` is the last status that this agent computed.
pub(super) fn report(
    inputs: StatusInputs<'_>,
    container: &core::Container,
    stage: Stage,
    readiness: ContainerReadiness,
    before: Option<&Value>,
) -> ContainerReport {
    let name = container.name.as_str();
    let current = observed::current(inputs.observed, name);
    let is_waiting = inputs.waiting.contains_key(name);

    // A container that has exited for good keeps its status, even if it is removed externally.
    let is_absent = current.is_none() && !is_waiting;
    let removed = if is_absent { terminated_status(inputs.bound, before, name) } else { None };
    let exit_code = match current {
        Some(current) => interrupted_exit::exit_code(inputs.bound, current, inputs.observed),
        None => removed.as_ref().map(|removed| removed.exit_code),
    };
    let is_ready = match stage {
        // As in the kubelet, an init container is ready once it has succeeded.
        Stage::Init => exit_code == Some(0) && !is_waiting,
        Stage::Ephemeral => false,
        Stage::Sidecar | Stage::Main => readiness.ready,
    };
    // A container counts as running only after its `postStart` hook.
    let is_running = current.is_some_and(Container::is_running) && !readiness.starting;
    let progress = ContainerProgress { is_running, is_waiting, exit_code, has_started: readiness.started, is_ready };

    let status = match removed {
        Some(removed) => removed.status.clone(),
        None => build(inputs, container, current, ContainerReadiness { ready: is_ready, ..readiness }, before),
    };
    ContainerReport { status, progress }
}

/// Builds the status of a container from its instances. `current` is the newest one.
fn build(
    inputs: StatusInputs<'_>,
    container: &core::Container,
    current: Option<&Container>,
    readiness: ContainerReadiness,
    before: Option<&Value>,
) -> Value {
    let name = container.name.as_str();
    let waiting = inputs.waiting.get(name);
    let has_exited = current.is_some_and(|current| matches!(current.state, RunState::Exited { .. }));
    // While an exited container waits for its restart, `state` shows the wait and `lastState` the exit.
    let awaits_restart = has_exited && waiting.is_some_and(|waiting| waiting.reason != WaitingReason::Resuming);
    let last = if awaits_restart { current } else { observed::previous(inputs.observed, name) };
    let last_state = last.and_then(|last| terminated(inputs, last));

    let restart_count = match current {
        None => next_attempt(&inputs.bound.status, name),
        // A restart counts once the new container has started, together with its readiness.
        Some(current) if current.state == RunState::Created => last.unwrap_or(current).attempt,
        Some(current) => current.attempt,
    };
    // After an edit of the image, the status shows the old one until the container is replaced.
    let image = match current {
        Some(current) => current.image.as_str(),
        None => container.image.as_deref().unwrap_or_default(),
    };
    // The container is shown as waiting until its `postStart` hook completes.
    let shown = if readiness.starting { None } else { current };
    let mut status = json!({
        "name": name,
        "image": image,
        "imageID": current.map_or("", |current| current.image_id.as_str()),
        "ready": readiness.ready,
        "started": readiness.started,
        "restartCount": restart_count,
        "state": state(inputs, shown, waiting),
        "lastState": last_state.unwrap_or_else(|| json!({})),
    });
    // `next_attempt` reads an ID as proof that the container has started.
    if let Some(current) = current.filter(|current| current.state != RunState::Created) {
        status["containerID"] = json!(id(current, inputs.scheme));
    }
    if let Some(resources) = actual_resources(inputs, container, current, before) {
        status["allocatedResources"] = resources.get("requests").cloned().unwrap_or_else(|| json!({}));
        status["resources"] = resources;
    } else if current.is_some_and(|current| !is_reported_without_resources(inputs.bound, name, current)) {
        // Go clients read the field without checking it.
        status["resources"] = json!({});
    }
    if !has_legacy_status(inputs.bound, before) {
        if let Some(mounts) = container.volume_mounts.as_ref().filter(|mounts| !mounts.is_empty()) {
            status["volumeMounts"] = mounts.iter().map(mount_status).collect();
        }
        if let Some(user) = current.and_then(|_| user(inputs.bound, container)) {
            status["user"] = user;
        }
    }
    status
}

/// Returns whether a release before 0.5 has reported this instance. An upgrade does not rewrite its status.
fn is_reported_without_resources(bound: &BoundPod, name: &str, instance: &Container) -> bool {
    let Some(stored) = container_status(&bound.status, name) else { return false };
    stored.container_id().is_some_and(|id| id.ends_with(&instance.id)) && stored.resources().is_none()
}

/// Ends the wait of a deleted pod's container. Clients know the kubelet's reason and exit code for this.
pub(super) fn end_waiting(status: &mut Value) {
    if status["state"].get("waiting").is_some() {
        let message = "the pod was deleted while the container was not running";
        status["state"] =
            json!({"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown", "message": message}});
    }
}

/// Returns an entry of `volumeMounts`.
fn mount_status(mount: &core::VolumeMount) -> Value {
    let mut status = json!({"name": mount.name, "mountPath": mount.mount_path});
    if mount.read_only == Some(true) {
        // The engine does not tell whether `IfPossible` took effect, so that promises nothing.
        let is_recursive = mount.recursive_read_only.as_deref() == Some("Enabled");
        status["readOnly"] = json!(true);
        status["recursiveReadOnly"] = json!(if is_recursive { "Enabled" } else { "Disabled" });
    }
    status
}

/// Returns the identity of a container's first process, if the pod's spec determines it. The engine does
/// not report what it has looked up in the image.
fn user(bound: &BoundPod, container: &core::Container) -> Option<Value> {
    let options = bound.options.as_ref().ok()?.containers.get(&container.name);
    if options.is_some_and(|options| !options.groups.is_empty()) {
        return None;
    }
    let pod = bound.spec.security_context.clone().unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    let configured = run_as::resolve(&pod, &own, options.and_then(|options| options.user.as_deref())).ok()?.user?;
    let (uid, gid) = configured.split_once(':')?;
    let uid: i64 = uid.parse().ok()?;
    let gid: i64 = gid.parse().ok()?;
    let mut groups = vec![gid];
    for group in pod.supplemental_groups.unwrap_or_default().into_iter().chain(pod.fs_group) {
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    Some(json!({"linux": {"uid": uid, "gid": gid, "supplementalGroups": groups}}))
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
    let is_resizing = current.is_some_and(|current| resize::decide(container, current.limits, desired) != Resize::Done);
    if is_resizing {
        return previous_statuses(bound, before)
            .find_map(|status| container_status(status, &container.name)?.resources().cloned())
            .filter(|resources| *resources != json!({}));
    }
    let resources = serde_json::to_value(container.resources.as_ref()?).ok()?;
    let is_empty = resources.as_object().is_none_or(|fields| fields.is_empty());
    if is_empty { None } else { Some(resources) }
}

fn id(container: &Container, scheme: &str) -> String {
    format!("{scheme}://{}", container.id)
}

/// Returns a container's `state`: running, terminated or waiting.
fn state(inputs: StatusInputs<'_>, current: Option<&Container>, waiting: Option<&Waiting>) -> Value {
    if let Some(container) = current {
        if let RunState::Running { started } = &container.state {
            return json!({"running": {"startedAt": rfc3339(*started)}});
        }
        if waiting.is_none()
            && let Some(terminated) = terminated(inputs, container)
        {
            return terminated;
        }
    }
    let fallback = Waiting::new(WaitingReason::ContainerCreating, "");
    let waiting = waiting.unwrap_or(&fallback);
    let has_init_containers = inputs.bound.spec.init_containers.as_ref().is_some_and(|list| !list.is_empty());
    let reason = match &waiting.reason {
        // As in the kubelet, all containers of a pod with init containers have this reason.
        WaitingReason::ContainerCreating | WaitingReason::ClaimPending if has_init_containers => {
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

/// Returns the `terminated` state of a container, or `None` if it has not exited.
fn terminated(inputs: StatusInputs<'_>, container: &Container) -> Option<Value> {
    let RunState::Exited { started, finished, code: own_code, out_of_memory, message, termination_message } =
        &container.state
    else {
        return None;
    };
    let code = interrupted_exit::exit_code(inputs.bound, container, inputs.observed).unwrap_or(*own_code);
    let was_interrupted = code != *own_code;
    let share = MAX_POD_MESSAGE_BYTES / inputs.bound.containers().count().max(1);
    let termination_message = &termination_message[..termination_message.floor_char_boundary(share)];
    let reason = match code {
        _ if *out_of_memory => "OOMKilled",
        0 => "Completed",
        // The engine uses these codes when it cannot start the container.
        126..=128 if !message.is_empty() => "ContainerCannotRun",
        _ if interrupted_exit::is_interrupted_task(inputs.bound, container, inputs.observed) => INTERRUPTED_REASON,
        _ => "Error",
    };
    let mut terminated = json!({
        "exitCode": code,
        "reason": reason,
        "startedAt": rfc3339(*started),
        "finishedAt": rfc3339(*finished),
        "containerID": id(container, inputs.scheme),
    });
    let signal = code.saturating_sub(SIGNAL_EXIT_BASE);
    if SIGNALS.contains(&signal) {
        terminated["signal"] = json!(signal);
    }
    if was_interrupted {
        // The reported code is not the container's own, which the message explains.
        let explained = format!("{}\n{}", termination_message.trim_end(), interrupted_exit::INTERRUPTED_MESSAGE);
        terminated["message"] = json!(explained.trim_start());
    } else if !termination_message.is_empty() {
        terminated["message"] = json!(termination_message);
    } else if !message.is_empty() {
        terminated["message"] = json!(message);
    }
    Some(json!({ "terminated": terminated }))
}
