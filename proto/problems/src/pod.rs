//! Pod checks: scheduling, images, crash loops, readiness and lack of memory.
//!
//! Invariant: a fault keeps its reason through the states that it cycles through. A container in a
//! crash loop is reported while it waits, and also while it briefly runs.

use quorate_objects::{
    accessors::{Container, ContainerStateTerminated, ContainerStatus},
    compose::{PROJECT_LABEL, unhealthy_containers},
    diagnosis::{Finding, Inspector, Lookup, enumerate},
    kinds::{CONFIGMAPS, Kind, NODES, PERSISTENTVOLUMECLAIMS, SECRETS},
    object::Object,
    pod::{READY_TO_START_CONTAINERS, SANDBOX_CHANGED, container_options::has_completed, run_state, task},
};
use quorate_proto::clock::{Timestamp, is_from_the_future};
use quorate_storage::{persistent_volume, replicated_volume::Slot, standby::Standby};
use serde_json::Value;

use crate::{
    Warnings, claim,
    report::{SHORT_GRACE, START_GRACE, changed, message, parse_time, seconds_between},
    resource_claim, volume,
};

/// A pod's node is down and the pod has not been replaced, or a pod waits for its data on such a node.
/// Manual: problems/workloads; grace: {SCHEDULING_GRACE:seconds}
pub(crate) const NODE_UNAVAILABLE: &str = "NodeUnavailable";

/// The reason of a container's termination, and of the event about a process, if memory ran out.
const OOM_KILLED: &str = "OOMKilled";

/// Seconds for which a pod may wait for a node, for example until its predecessor frees a port.
const SCHEDULING_GRACE: i64 = 30;

/// Seconds for which a pod may pull its images and run its init containers.
const CREATION_GRACE: i64 = 600;

/// A container that ran for this many seconds before it ended is not in a crash loop.
const STABLE_RUN: i64 = 600;

/// Seconds for which a kill for lack of memory stays a problem.
const OOM_WINDOW: i64 = 900;

/// Returns whether a pod has done its work, so that it is meant not to be ready.
#[must_use]
pub fn is_done(pod: &Object) -> bool {
    pod.as_pod().status().phase() == Some("Succeeded") || has_completed(pod) || run_state::is_stopped(pod)
}

/// Returns whether [`check`] and [`check_memory`] would find nothing, without parsing the pod.
pub(crate) fn is_settled(pod: &Object, warnings: &Warnings, now: Timestamp) -> bool {
    let ready_for = pod.as_pod().ready_since().map_or(0, |since| seconds_between(since, now));
    pod.as_pod().is_ready() && ready_for > recovery_time(STABLE_RUN) && warnings.latest(pod, &[OOM_KILLED]).is_none()
}

/// Returns the first reason why a pod does not work.
#[must_use]
pub fn check(inspector: Inspector<'_>, warnings: &Warnings, pod: &Object) -> Option<Finding> {
    if is_done(pod) {
        return None;
    }
    let status = pod.as_pod().status();
    if status.phase() == Some("Failed") {
        // A pod that has no controller has failed.
        // Manual: problems/workloads
        return Some(Finding::warning("PodFailed", failure(pod)).hint("delete the pod once you have read its logs"));
    }
    if let Some(finding) = check_task(pod) {
        return Some(finding);
    }
    let Some(node) = pod.as_pod().node_name() else {
        return resource_claim::check_pod(inspector, pod).or_else(|| check_scheduling(inspector, pod));
    };
    if let Lookup::Found(node) = inspector.lookup(&NODES, None, node)
        && !node.as_node().is_ready()
    {
        return Some(node_unavailable(inspector, pod, node));
    }
    if pod.is_terminating() {
        return None;
    }
    if let Some(finding) = volume::check_pod(inspector, pod).or_else(|| resource_claim::check_pod(inspector, pod)) {
        return Some(finding);
    }
    // An init container that fails keeps the others waiting.
    for container in status.init_container_statuses().chain(status.container_statuses()) {
        let finding = check_start(inspector, pod, container).or_else(|| check_restarts(pod, container, inspector.now));
        if let Some(finding) = finding {
            return Some(finding.tolerated(pod.creation_time(), SHORT_GRACE));
        }
    }
    check_health(warnings, pod, inspector.now).or_else(|| check_readiness(warnings, pod))
}

/// Describes a pod that is on a node which is not ready, or that waits for the data there.
fn node_unavailable(inspector: Inspector<'_>, pod: &Object, node: &Object) -> Finding {
    let since = node.as_node().status().condition("Ready").and_then(changed);
    let finding = Finding::error(NODE_UNAVAILABLE, format!("its node {} is not ready", node.name()));
    let finding = finding.since(since, SCHEDULING_GRACE);
    let Some(claim) = claim_on(inspector, pod, node) else { return finding };
    let namespace = pod.namespace().unwrap_or_default();
    let standby = Standby::of_claim(inspector.snapshot, claim).filter(|standby| standby.report.has_copy);
    let remedy = match (standby, pod.label(PROJECT_LABEL)) {
        (Some(standby), _) => format!("`{}` starts it on its standby", standby.failover_command()),
        (None, Some(project)) => format!(
            "`quorate compose -p {project} -n {namespace} restore --node NODE` brings the project back if it has a backup"
        ),
        (None, None) => format!(
            "`quorate delete node {}` and `quorate restore claim {} -n {namespace}` bring the data back if it has a backup",
            node.name(),
            claim.name()
        ),
    };
    finding.hint(format!("it waits for its data there; if that machine is gone, {remedy}"))
}

/// Returns a claim of a pod whose only copy is on a node. One with a standby is preferred, for its remedy.
fn claim_on<'a>(inspector: Inspector<'a>, pod: &Object, node: &Object) -> Option<&'a Object> {
    let snapshot = inspector.snapshot;
    let claims = pod.as_pod().named_claims();
    let claims = claims.filter_map(|name| Some(&snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name)?.object));
    let is_there = |claim: &&Object| {
        let volume = snapshot.named_volume(claim).map(|stored| &stored.object);
        volume.is_some_and(|volume| persistent_volume::is_on(volume, node) && Slot::of(volume).is_none())
    };
    claims.filter(is_there).min_by_key(|claim| Standby::of_claim(snapshot, claim).is_none())
}

/// Describes why a pod has failed.
pub(crate) fn failure(pod: &Object) -> String {
    let status = pod.as_pod().status();
    if let Some(message) = status.message() {
        return message.to_owned();
    }
    for container in status.all_container_statuses() {
        if let Some(ended) = container.state().terminated().filter(|ended| ended.exit_code() != Some(0)) {
            return format!("container {} {}", container.name().unwrap_or_default(), describe_exit(ended));
        }
    }
    "it has failed".to_owned()
}

/// Finds a container that has failed and is not restarted.
fn check_task(pod: &Object) -> Option<Finding> {
    let container = task::failed_container(pod)?;
    let name = container.name().unwrap_or_default();
    let cause = format!("container {name} {}; it is not restarted", describe_exit(container.state().terminated()?));
    let logs = format!("`quorate logs {} -n {}`", pod.name(), pod.namespace().unwrap_or("default"));
    let hint = match pod.label(PROJECT_LABEL) {
        Some(_) => failed_task_hint(&logs, name),
        None => format!("{logs} shows its output; correct the cause, and replace the pod"),
    };
    // A [task](compose.md#tasks) of a Compose project, or a pod with `quorate.dev/max-restarts`, has failed and is not
    // restarted.
    // Manual: problems/workloads
    Some(Finding::error("TaskFailed", cause).hint(hint))
}

/// Returns the ways forward for a Compose service that has failed and stays stopped. `logs` is a quoted command.
pub(crate) fn failed_task_hint(logs: &str, service: &str) -> String {
    format!(
        "read {logs}, and run it again with `quorate compose start {service}`; to have it restarted after every \
         failure, set `restart: on-failure`"
    )
}

fn check_scheduling(inspector: Inspector<'_>, pod: &Object) -> Option<Finding> {
    // Whoever has set a gate holds the pod on purpose.
    if pod.is_terminating() || !pod.as_pod().spec().scheduling_gates().is_empty() {
        return None;
    }
    // The scheduler would blame the volume's node affinity, which nobody has chosen.
    let mut down = inspector.snapshot.nodes().map(|node| &node.object).filter(|node| !node.as_node().is_ready());
    if let Some(node) = down.find(|node| claim_on(inspector, pod, node).is_some()) {
        return Some(node_unavailable(inspector, pod, node));
    }
    let scheduled = pod.as_pod().status().condition("PodScheduled");
    let why = scheduled.map_or("no scheduler has processed it", message);
    // The scheduler finds no node on which a pod can run.
    // Manual: problems/workloads; grace: {SCHEDULING_GRACE:seconds} for a new pod
    let mut finding = Finding::error("Unschedulable", format!("it is waiting for a node: {why}"));
    let claims = pod.as_pod().named_claims();
    let claims = claims.filter_map(|name| inspector.snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name));
    let mut of_claims = claims.filter_map(|stored| claim::check(inspector, &stored.object.unparsed()));
    let restore = of_claims.find(|finding| finding.reason == "DataLost").and_then(|lost| lost.hint);
    finding.hint = restore.or_else(|| misspelt_reference(inspector, pod));
    Some(finding.since(pod.creation_time(), SCHEDULING_GRACE))
}

/// Finds an error that keeps a container from being started.
fn check_start(inspector: Inspector<'_>, pod: &Object, container: ContainerStatus<'_>) -> Option<Finding> {
    let waiting = container.state().waiting()?;
    let state = waiting.reason()?;
    let reason = match state {
        "ContainerCreating" | "PodInitializing" | "CrashLoopBackOff" => return None,
        // A container cannot start because its image is missing or cannot be pulled.
        // Manual: problems/workloads; name: `ImageUnavailable`; grace: {SHORT_GRACE:seconds} for a new pod
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => "ImageUnavailable",
        // A container cannot start because one of its volumes or one of its settings is missing or wrong.
        // Manual: problems/workloads; grace: {SHORT_GRACE:seconds} for a new pod
        _ => "ContainerCannotStart",
    };
    let name = container.name().unwrap_or_default();
    let detail = waiting.message().filter(|text| !text.is_empty()).map(|text| format!(": {text}"));
    let mut finding =
        Finding::error(reason, format!("container {name} cannot start: {state}{}", detail.unwrap_or_default()));
    finding.hint = misspelt_reference(inspector, pod);
    Some(finding)
}

/// Returns the seconds for which a container must run to have left a crash loop, given the length of
/// its previous run.
const fn recovery_time(previous_run: i64) -> i64 {
    2 * previous_run + START_GRACE
}

fn check_restarts(pod: &Object, container: ContainerStatus<'_>, now: Timestamp) -> Option<Finding> {
    let state = container.state();
    let previous = container.last_state().terminated()?;
    let restarts = container.restart_count().unwrap_or_default();
    // One restart is no loop, unless that run has ended too.
    let is_in_second_run = restarts == 1 && state.running().is_some();
    let seconds_since = |time: Option<&str>| parse_time(time).map_or(0, |time| seconds_between(time, now));
    let previous_run = (seconds_since(previous.started_at()) - seconds_since(previous.finished_at())).max(0);
    if restarts == 0 || previous_run >= STABLE_RUN || is_in_second_run {
        return None;
    }
    let current_start = state.running().and_then(|running| parse_time(running["startedAt"].as_str()));
    // The node's clock may have been ahead when it started the pod.
    if ended_with_node(pod, previous, current_start.map_or(now, |start| start.max(now))) {
        return None;
    }
    if let Some(start) = current_start
        && (seconds_between(start, now) > recovery_time(previous_run) || is_from_the_future(start, now))
    {
        return None;
    }
    // An init container that has succeeded stays in this state, and counts as ready.
    if let Some(ended) = state.terminated().filter(|ended| ended.exit_code() == Some(0))
        && (container.ready() || previous.exit_code() != Some(0) || seconds_since(ended.finished_at()) > START_GRACE)
    {
        return None;
    }
    let name = container.name().unwrap_or_default();
    let times = if restarts == 1 { "once".to_owned() } else { format!("{restarts} times") };
    let cause = format!("container {name} was restarted {times}, and last {}", describe_exit(previous));
    let hint = if previous.reason() == Some(OOM_KILLED) {
        memory_hint(pod)
    } else {
        format!("run `quorate logs {} -n {} -c {name} --previous`", pod.name(), pod.namespace().unwrap_or("default"))
    };
    // A container keeps exiting. The problem ends when the container has run for {START_GRACE:seconds} longer than
    // twice its previous run. A restart that a reboot of the node caused does not count as a crash. A restart after a
    // crash of the pod's sandbox does count, and the pod's condition `PodReadyToStartContainers` then has the reason
    // `SandboxChanged`.
    // Manual: problems/workloads; grace: {SHORT_GRACE:seconds} for a new pod
    Some(Finding::error("CrashLoop", cause).hint(hint))
}

/// Returns whether a run was ended by a reboot, and not by a crash: the pod got a new sandbox after the start
/// of the run, by `latest` or soon after the run's end, and the daemon did not see the old one end.
fn ended_with_node(pod: &Object, run: ContainerStateTerminated<'_>, latest: Timestamp) -> bool {
    let sandbox = pod.as_pod().status().condition(READY_TO_START_CONTAINERS).filter(|sandbox| sandbox.is_true());
    if sandbox.is_some_and(|sandbox| sandbox.reason() == Some(SANDBOX_CHANGED)) {
        return false;
    }
    let (Some(sandbox_start), Some(run_start)) = (sandbox.and_then(changed), parse_time(run.started_at())) else {
        return false;
    };
    // After a boot, the daemon dates the run's end and the new sandbox with a clock that may be ahead of the kernel's.
    let follows_run =
        parse_time(run.finished_at()).is_some_and(|end| seconds_between(end, sandbox_start) <= START_GRACE);
    run_start < sandbox_start && (sandbox_start <= latest || follows_run)
}

/// Describes the end of a container, as the words that follow its name.
#[must_use]
pub fn describe_exit(ended: ContainerStateTerminated<'_>) -> String {
    if ended.reason() == Some(OOM_KILLED) {
        return "was killed for lack of memory (OOMKilled)".to_owned();
    }
    let code = ended.exit_code().unwrap_or_default();
    match ended.message().and_then(|message| message.trim_end().lines().last()) {
        Some(last_line) => format!("exited with code {code}: {last_line}"),
        None => format!("exited with code {code}"),
    }
}

/// Finds a container of a Compose service that Docker would call unhealthy. Its health check has set the grace period.
fn check_health(warnings: &Warnings, pod: &Object, now: Timestamp) -> Option<Finding> {
    let container = unhealthy_containers(pod, now).into_iter().next()?;
    let cause = match warnings.latest(pod, &["Unhealthy"]) {
        Some(warning) => format!("container {container} is unhealthy: {}", warning.message),
        None => format!("container {container} is unhealthy"),
    };
    let hint = "check the service's logs, and the `healthcheck` of the service or of its image";
    // A container of a Compose service fails its [health check](compose.md#health).
    // Manual: problems/workloads
    Some(Finding::error("Unhealthy", cause).hint(hint))
}

fn check_readiness(warnings: &Warnings, pod: &Object) -> Option<Finding> {
    if pod.as_pod().is_ready() {
        return None;
    }
    let (spec, status) = (pod.as_pod().spec(), pod.as_pod().status());
    let with_event = |cause: String, reasons: &[&str]| match warnings.latest(pod, reasons) {
        Some(warning) => format!("{cause}: {}", warning.message),
        None => cause,
    };
    if status.phase() != Some("Running") {
        let cause = with_event("it has not started".to_owned(), &["FailedMount", "FailedCreatePodSandBox", "Failed"]);
        // A pod is still being created, or is still running its init containers.
        // Manual: problems/workloads; grace: {CREATION_GRACE:seconds}
        return Some(Finding::error("NotStarted", cause).since(pod.creation_time(), CREATION_GRACE));
    }
    let unready_since = parse_time(status.ready_transition_time()).or_else(|| pod.creation_time());
    for container in status.container_statuses().filter(|container| !container.ready()) {
        let Some(running) = container.state().running() else { continue };
        let declared = spec.containers().find(|declared| declared.name() == container.name());
        let grace = START_GRACE + declared.map_or(0, |declared| probe_delay(declared, container.started()));
        // The time that the image took to arrive does not count.
        let first_start = parse_time(running["startedAt"].as_str()).filter(|_| container.restart_count() == Some(0));
        let cause = format!("container {} is running but not ready", container.name().unwrap_or_default());
        // A container runs but is not ready.
        // Manual: problems/workloads; grace: {START_GRACE:seconds}, plus the time that the container's probes allow for
        // its start
        let finding = Finding::error("NotReady", with_event(cause, &["Unhealthy"]));
        return Some(finding.since(unready_since.max(first_start), grace));
    }
    // The other containers of a Job's pod may run on after one has finished.
    if status.container_statuses().any(|container| container.state().terminated().is_some()) {
        return None;
    }
    let why = status.condition("Ready").map_or("no reason given", message);
    Some(Finding::error("NotReady", format!("it is not ready: {why}")).since(unready_since, START_GRACE))
}

/// Returns the seconds for which a container's own probes expect it not to be ready.
fn probe_delay(container: Container<'_>, has_started: bool) -> i64 {
    // The fields have 32 bits, so the results cannot overflow.
    let field = |probe: &Value, name: &str, default: i32| {
        i64::from(probe[name].as_i64().and_then(|number| i32::try_from(number).ok()).unwrap_or(default))
    };
    match container.startup_probe().filter(|_| !has_started) {
        Some(probe) => {
            let attempts = field(probe, "periodSeconds", 10) * field(probe, "failureThreshold", 3);
            field(probe, "initialDelaySeconds", 0) + attempts
        }
        None => container
            .readiness_probe()
            .map_or(0, |probe| field(probe, "initialDelaySeconds", 0) + field(probe, "periodSeconds", 10)),
    }
}

/// Finds a recent kill for lack of memory, of a container or of one of its processes.
#[must_use]
pub fn check_memory(inspector: Inspector<'_>, warnings: &Warnings, pod: &Object) -> Option<Finding> {
    let is_recent = |time: Timestamp| seconds_between(time, inspector.now).abs() <= OOM_WINDOW;
    let killed = pod.as_pod().status().all_container_statuses().find(|container| {
        let ended = container.state().terminated().or(container.last_state().terminated());
        ended.is_some_and(|ended| {
            ended.reason() == Some(OOM_KILLED) && parse_time(ended.finished_at()).is_some_and(is_recent)
        })
    });
    let cause = match killed {
        Some(container) => format!("container {} was killed for lack of memory", container.name().unwrap_or_default()),
        None => {
            let event = warnings.latest(pod, &[OOM_KILLED]).filter(|event| is_recent(event.last_seen))?;
            format!("{OOM_KILLED}: {}", event.message)
        }
    };
    // The kernel has killed a container, or one of its processes, for lack of memory in the last {OOM_WINDOW:seconds}.
    // Manual: problems/workloads
    Some(Finding::warning("OutOfMemory", cause).hint(memory_hint(pod)))
}

fn memory_hint(pod: &Object) -> String {
    let spec = pod.as_pod().spec();
    let of_pod = spec.limits().and_then(|limits| limits["memory"].as_str()).map(|limit| format!("{limit} for the pod"));
    let of_containers = spec.all_containers().filter_map(|container| {
        Some(format!("{} for container {}", container.limits()?["memory"].as_str()?, container.name()?))
    });
    let limits = enumerate(of_pod.into_iter().chain(of_containers));
    if limits.is_empty() {
        return "the pod has no memory limit, so its node ran out of memory: see `quorate top nodes`".to_owned();
    }
    format!("raise the memory limit, which is {limits}")
}

/// Suggests a name for a claim, ConfigMap or Secret that a pod needs and that does not exist.
#[must_use]
pub fn misspelt_reference(inspector: Inspector<'_>, pod: &Object) -> Option<String> {
    for (kind, name) in required_objects(pod) {
        if matches!(inspector.lookup(kind, pod.namespace(), name), Lookup::Missing)
            && let Some(similar) = inspector.similar_name(kind, pod.namespace(), name)
        {
            return Some(format!("{} `{name}` does not exist; did you mean `{similar}`?", kind.singular));
        }
    }
    None
}

/// Returns the kind and the name of each object that a pod's volumes and variables require.
fn required_objects(pod: &Object) -> Vec<(&'static Kind, &str)> {
    let spec = pod.as_pod().spec();
    // Each is a kind, a reference, and the reference's field with the name.
    let mut references: Vec<(&'static Kind, &Value, &str)> = Vec::new();
    for volume in spec.volumes().as_json() {
        references.push((&PERSISTENTVOLUMECLAIMS, &volume["persistentVolumeClaim"], "claimName"));
        // The scheduler waits for every claim, but the node sets up only the volumes that are used.
        if volume::is_used(pod, volume) {
            references.push((&CONFIGMAPS, &volume["configMap"], "name"));
            references.push((&SECRETS, &volume["secret"], "secretName"));
        }
    }
    for container in spec.all_containers() {
        for source in container.env_from() {
            references.push((&CONFIGMAPS, &source["configMapRef"], "name"));
            references.push((&SECRETS, &source["secretRef"], "name"));
        }
        for source in container.env().filter_map(|variable| variable.value_from()) {
            references.push((&CONFIGMAPS, &source["configMapKeyRef"], "name"));
            references.push((&SECRETS, &source["secretKeyRef"], "name"));
        }
    }
    references.retain(|(_, reference, _)| reference["optional"] != true);
    references.into_iter().filter_map(|(kind, reference, field)| Some((kind, reference[field].as_str()?))).collect()
}
