//! The state of a Compose service, derived from its workload, pods and Services (pure).

use quorate_commands::compose_state::inventory::service_of;
use quorate_compose::{Condition, ONE_OFF_LABEL};
use quorate_objects::{
    accessors::{self, ContainerStatus},
    compose::{UNHEALTHY_AFTER, unhealthy_containers},
    kinds::{DAEMONSETS, JOBS, PODS},
    object::Object,
    pod::{
        container_options::{ANNOTATION, PodOptions, StartCondition, has_completed, has_container_completed},
        run_state::is_container_stopped,
        task,
    },
};
use quorate_policy::workload::{rollout::ROLLED_BACK, scheduled_service::ScheduledService};
use quorate_problems::pod::describe_exit;
use quorate_proto::clock::Timestamp;

/// The progress of a service towards its desired state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Some containers of the current version have not started, or old ones remain.
    Starting,
    /// All containers run, but some have not passed their health check.
    Started,
    /// All containers are healthy.
    Ready,
    /// The service has a schedule, and so nothing to start.
    Scheduled,
    /// The Job has succeeded, or the containers have exited with code 0 and stay stopped.
    Completed,
    /// The Job or the rollout has failed, or a container cannot run.
    Failed,
}

impl Phase {
    /// Returns whether a condition holds. For `service_healthy`, [`with_health`] must have seen the state first.
    pub(crate) const fn satisfies(self, condition: Condition) -> bool {
        match condition {
            Condition::Started => matches!(self, Self::Started | Self::Ready | Self::Scheduled | Self::Completed),
            Condition::Healthy => matches!(self, Self::Ready | Self::Scheduled | Self::Completed),
            Condition::Completed => matches!(self, Self::Completed),
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Started => "started",
            Self::Ready => "ready",
            Self::Scheduled => "scheduled",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }
}

/// A phase, and the problem that keeps the service from the next phase, if there is any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    pub(crate) problem: Option<String>,
}

/// Returns the pods of a service that are not terminating. The pods of `compose run` do not count.
pub(crate) fn pods<'a>(objects: &'a [Object], service: Option<&'a str>) -> impl Iterator<Item = &'a Object> + Clone {
    let own = objects.iter().filter(move |pod| pod.kind() == PODS.kind && service_of(pod) == service);
    own.filter(|pod| !pod.is_terminating() && pod.label(ONE_OFF_LABEL).is_none())
}

/// Returns the state of the service that `workload` runs. `objects` are those of its project.
pub(crate) fn state(workload: &Object, objects: &[Object]) -> State {
    if ScheduledService::of(workload).is_some() {
        return State { phase: Phase::Scheduled, problem: None };
    }
    let pods = pods(objects, service_of(workload));
    let problem = pods.clone().find_map(pod_problem).or_else(|| condition_message(workload, "ReplicaFailure", "True"));
    let problem = problem.or_else(|| pods.clone().find_map(lost_node));
    let completed = pods.clone().filter(|pod| has_completed(pod)).count() as u64;
    let has_failed_task = pods.clone().any(|pod| task::failed_container(pod).is_some());
    let running = pods.filter(|pod| is_running(pod) && !pod.as_pod().is_lost()).count() as u64;
    let (job, set) = (workload.as_job(), workload.as_workload());
    let status = |count: Option<i64>| count.and_then(|count| u64::try_from(count).ok()).unwrap_or_default();
    let spec = |count: Option<i64>| count.and_then(|count| u64::try_from(count).ok()).unwrap_or(1);
    let (desired, updated, total, available) = if workload.kind() == JOBS.kind {
        if workload.is_true("Complete") {
            return State { phase: Phase::Completed, problem: None };
        }
        if let Some(message) = condition_message(workload, "Failed", "True") {
            return State { phase: Phase::Failed, problem: problem.or(Some(message)) };
        }
        (spec(job.parallelism()), status(job.active()), status(job.active()), status(job.ready()))
    } else if status(set.observed_generation()).cast_signed() < workload.generation() {
        return State { phase: Phase::Starting, problem: None };
    } else if let Some(message) =
        condition_message(workload, ROLLED_BACK, "True").or_else(|| condition_message(workload, "Progressing", "False"))
    {
        return State { phase: Phase::Failed, problem: problem.or(Some(message)) };
    } else if workload.kind() == DAEMONSETS.kind {
        let updated = status(set.updated_number_scheduled());
        (status(set.desired_number_scheduled()), updated, updated, status(set.number_available()))
    } else {
        let updated = status(set.updated_replicas());
        (spec(set.replicas()), updated, status(set.status_replicas()), status(set.available_replicas()))
    };
    // Until the rollout is complete, a failed task may be a pod of the earlier version.
    let is_rolled_out = updated >= desired && total <= updated;
    if is_rolled_out && has_failed_task {
        return State { phase: Phase::Failed, problem };
    }
    if !is_rolled_out || running + completed < desired {
        return State { phase: Phase::Starting, problem };
    }
    if completed > 0 && completed >= desired {
        return State { phase: Phase::Completed, problem: None };
    }
    if let Some(pending) = objects.iter().find(|it| service_of(it) == service_of(workload) && lacks_address(it)) {
        let problem = format!("service/{} has no address yet; another Service may have its port", pending.name());
        return State { phase: Phase::Starting, problem: Some(problem) };
    }
    if available + completed < desired {
        State { phase: Phase::Started, problem }
    } else {
        State { phase: Phase::Ready, problem: None }
    }
}

/// Who waits for a service to become healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthWaiter {
    Nobody,
    /// The command, which accepts a service that completes or is restarted.
    Command,
    /// Another service, with `service_healthy`.
    Dependent,
}

/// Fails a service at the point where Docker Compose stops waiting for its health. `pods` are the pods that this
/// command has started.
pub(crate) fn with_health<'a>(
    state: State,
    mut pods: impl Iterator<Item = &'a Object>,
    waiter: HealthWaiter,
    now: Timestamp,
) -> State {
    let problem = match state.phase {
        Phase::Failed => None,
        Phase::Completed if waiter == HealthWaiter::Dependent => {
            Some("it exited with code 0, but another service needs it to be healthy".to_owned())
        }
        _ => pods.find_map(|pod| health_failure(pod, waiter, now)),
    };
    problem.map_or(state, |problem| State { phase: Phase::Failed, problem: Some(problem) })
}

fn health_failure(pod: &Object, waiter: HealthWaiter, now: Timestamp) -> Option<String> {
    // Without the annotation, a container seems unhealthy between its startup probe and its first readiness probe.
    let unhealthy = pod.annotation(UNHEALTHY_AFTER).map_or_else(Vec::new, |_| unhealthy_containers(pod, now));
    let awaited = awaited_within(pod);
    for container in pod.as_pod().spec().containers().filter(|container| container.readiness_probe().is_some()) {
        let name = container.name().unwrap_or_default();
        let has_dependent = waiter == HealthWaiter::Dependent || awaited.iter().any(|other| other == name);
        if unhealthy.contains(&name) && (has_dependent || waiter == HealthWaiter::Command) {
            return Some(format!("container {name} is unhealthy"));
        }
        let Some(status) = pod.as_pod().status().container_statuses().find(|it| it.name() == Some(name)) else {
            continue;
        };
        // The first restart is immediate, so only a second exit is certain to be seen.
        let is_backing_off = status.state().waiting().is_some_and(|it| it.reason() == Some("CrashLoopBackOff"));
        let has_exited = is_backing_off || has_container_completed(pod, name);
        let exit = status.state().terminated().or_else(|| status.last_state().terminated());
        if let Some(exit) = exit.filter(|_| has_dependent && has_exited) {
            return Some(format!("container {name} is not healthy: it {}", describe_exit(exit)));
        }
    }
    None
}

/// Returns the containers for whose health another container of the same pod is waiting.
fn awaited_within(pod: &Object) -> Vec<String> {
    // The pod's status reports invalid options.
    let Ok(options) = PodOptions::parse(pod.annotation(ANNOTATION)) else { return Vec::new() };
    let waiting = pod.as_pod().status().container_statuses().filter(|status| status.state().waiting().is_some());
    let dependencies = waiting.flat_map(|status| options.starts_after(status.name().unwrap_or_default()));
    dependencies.filter(|(_, until)| *until == StartCondition::Healthy).map(|(name, _)| name.to_owned()).collect()
}

/// Returns the statuses of a pod's containers, without those that stay completed.
fn unfinished_containers(pod: &Object) -> impl Iterator<Item = ContainerStatus<'_>> {
    let statuses = pod.as_pod().status().container_statuses();
    statuses.filter(move |status| !has_container_completed(pod, status.name().unwrap_or_default()))
}

fn is_running(pod: &Object) -> bool {
    let mut statuses = unfinished_containers(pod).peekable();
    statuses.peek().is_some() && statuses.all(|status| status.state().running().is_some())
}

/// Names the node of a pod that is lost. The statuses of its containers are then out of date.
fn lost_node(pod: &Object) -> Option<String> {
    let node = pod.as_pod().node_name().filter(|_| pod.as_pod().is_lost())?;
    Some(format!("node {node} is unreachable"))
}

pub(crate) fn lacks_address(service: &Object) -> bool {
    service.as_service().is_load_balancer() && service.as_service().load_balancer_ingress().is_empty()
}

fn condition_message(object: &Object, condition: &str, status: &str) -> Option<String> {
    let condition = accessors::Condition::new(object.condition(condition)?);
    (condition.status() == Some(status)).then(|| condition.message().unwrap_or_default().to_owned())
}

/// What keeps a container from running, from the mildest to the most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ContainerFault {
    /// The container waits in its first back-off. The first restart is immediate, so an application
    /// gets here within a second if its database is still starting.
    FirstBackOff,
    /// A container or its sandbox could not be created or started. The status does not tell how often.
    StartError,
    /// A pull has failed repeatedly, the container has exited again after a back-off, or a retry
    /// cannot succeed.
    BackOff,
}

pub(crate) fn fails_to_pull(pod: &Object) -> bool {
    let mut reasons = pod.as_pod().status().container_statuses().filter_map(|it| it.state().waiting()?.reason());
    reasons.any(|reason| matches!(reason, "ErrImagePull" | "ImagePullBackOff"))
}

/// Returns the most serious fault of a pod's containers.
pub(crate) fn container_fault(pod: &Object) -> Option<ContainerFault> {
    let of_container = |status: ContainerStatus<'_>| match status.state().waiting()?.reason()? {
        "CrashLoopBackOff" if status.restart_count().unwrap_or_default() < 2 => Some(ContainerFault::FirstBackOff),
        "CrashLoopBackOff" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
            Some(ContainerFault::BackOff)
        }
        "CreateContainerConfigError" | "CreateContainerError" | "CreatePodSandboxError" | "RunContainerError" => {
            Some(ContainerFault::StartError)
        }
        _ => None,
    };
    pod.as_pod().status().container_statuses().filter_map(of_container).max()
}

/// Returns whether one of a pod's containers has exited and been restarted.
pub(crate) fn has_restarted(pod: &Object) -> bool {
    pod.as_pod().status().container_statuses().any(|status| status.restart_count().unwrap_or_default() > 0)
}

/// Returns the name of a container that is not ready, and what it printed before its last exit.
pub(crate) fn failing_container(pod: &Object) -> Option<(&str, Option<&str>)> {
    let status = unfinished_containers(pod).find(|status| !status.ready())?;
    let exit = status.state().terminated().or_else(|| status.last_state().terminated());
    Some((status.name()?, exit.and_then(|exit| exit.message())))
}

/// Returns the reason why a pod is not running normally, if there is one.
pub(crate) fn pod_problem(pod: &Object) -> Option<String> {
    condition_message(pod, "PodScheduled", "False")
        .or_else(|| unfinished_containers(pod).find_map(|it| container_problem(pod, it)))
}

fn container_problem(pod: &Object, status: ContainerStatus<'_>) -> Option<String> {
    let can_restart = pod.as_pod().spec().restart_policy() == Some("Always");
    let limit = pod.annotation(task::MAX_RESTARTS).filter(|_| can_restart);
    let name = status.name().unwrap_or_default();
    if is_container_stopped(status) {
        return None;
    }
    let waiting = status.state().waiting().filter(|waiting| {
        !matches!(waiting.reason(), Some("ContainerCreating" | "PodInitializing" | "CrashLoopBackOff"))
    });
    if let Some(waiting) = waiting {
        return waiting.message().or(waiting.reason()).map(str::to_owned);
    }
    let ended = status.state().terminated().or_else(|| status.last_state().terminated().filter(|_| !status.ready()))?;
    match ended.exit_code().unwrap_or_default() {
        0 if can_restart => {
            Some(format!("container {name} exited with code 0; a one-off task needs `restart: \"no\"`"))
        }
        0 => None,
        _ if task::is_final_failure(limit, status) => {
            Some(format!("container {name} {}; its `restart` policy allows no further run", describe_exit(ended)))
        }
        _ => Some(format!("container {name} {}", describe_exit(ended))),
    }
}

#[cfg(test)]
mod tests {
    use quorate_compose::{PROJECT_LABEL, SERVICE_LABEL};
    use serde_json::{Value, json};

    use super::*;

    fn object(kind: &str, spec: &Value, status: &Value) -> Object {
        let metadata = json!({"name": "web", "generation": 2, "labels": {SERVICE_LABEL: "web"}});
        let value = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status});
        Object::from_value(value).unwrap()
    }

    fn pod(container: &Value) -> Object {
        object("Pod", &json!({"restartPolicy": "Always"}), &json!({"containerStatuses": [container]}))
    }

    fn deployment([observed, total, updated, available]: [u8; 4]) -> Object {
        let status = json!({
            "observedGeneration": observed, "replicas": total, "updatedReplicas": updated,
            "availableReplicas": available,
        });
        object("Deployment", &json!({"replicas": 1}), &status)
    }

    #[test]
    fn deployment_is_ready_only_when_its_rollout_is_complete() {
        let running = [pod(&json!({"name": "web", "state": {"running": {}}}))];
        let phases = [[1, 1, 1, 1], [2, 2, 1, 1], [2, 1, 1, 0], [2, 1, 1, 1]];
        let phases = phases.map(|counts| state(&deployment(counts), &running).phase);
        assert_eq!(phases, [Phase::Starting, Phase::Starting, Phase::Started, Phase::Ready]);
    }

    #[test]
    fn pod_on_an_unreachable_node_has_not_started() {
        let container = json!({"name": "web", "state": {"running": {}}});
        let status = json!({"reason": "NodeLost", "containerStatuses": [container]});
        let lost = object("Pod", &json!({"nodeName": "n3"}), &status);
        let expected = State { phase: Phase::Starting, problem: Some("node n3 is unreachable".to_owned()) };
        assert_eq!(state(&deployment([2, 1, 1, 0]), std::slice::from_ref(&lost)), expected);
        assert_eq!(state(&deployment([2, 1, 1, 1]), &[lost, pod(&container)]).phase, Phase::Ready);
    }

    #[test]
    fn only_a_repeated_failure_is_a_back_off() {
        for (reason, restarts, expected) in [
            ("ContainerCreating", 0, None),
            ("ErrImagePull", 0, None),
            ("ImagePullBackOff", 0, Some(ContainerFault::BackOff)),
            ("CrashLoopBackOff", 1, Some(ContainerFault::FirstBackOff)),
            ("CrashLoopBackOff", 2, Some(ContainerFault::BackOff)),
            ("RunContainerError", 0, Some(ContainerFault::StartError)),
            ("CreatePodSandboxError", 0, Some(ContainerFault::StartError)),
        ] {
            let status = json!({"name": "web", "restartCount": restarts, "state": {"waiting": {"reason": reason}}});
            let waiting = pod(&status);
            assert_eq!(container_fault(&waiting), expected, "{reason}");
        }
    }

    #[test]
    fn service_fails_only_for_those_who_wait_for_its_health() {
        use HealthWaiter::{Command, Dependent, Nobody};

        let checked = |status: Value| {
            let statuses = json!([status, {"name": "app", "state": {"waiting": {}}}]);
            let spec = json!({"containers": [{"name": "web", "readinessProbe": {}}, {"name": "app"}]});
            let mut pod = object("Pod", &spec, &json!({"containerStatuses": statuses}));
            pod.set(&["metadata", "labels", PROJECT_LABEL], "shop");
            pod.set(&["metadata", "annotations", UNHEALTHY_AFTER], "web=10");
            pod
        };
        let fails = |phase: Phase, pod: &Object, second: i64| {
            let now = Timestamp::from_second(second).unwrap();
            [Nobody, Command, Dependent].map(|waiter| {
                with_health(State { phase, problem: None }, std::iter::once(pod), waiter, now).phase == Phase::Failed
            })
        };
        let mut failing = checked(json!({"name": "web", "state": {"running": {"startedAt": "1970-01-01T00:00:00Z"}}}));
        assert_eq!(fails(Phase::Started, &failing, 9), [false; 3]);
        assert_eq!(fails(Phase::Started, &failing, 10), [false, true, true]);
        assert_eq!(fails(Phase::Completed, &failing, 0), [false, false, true]);
        let options = r#"{"containers": {"app": {"startsAfter": {"web": "healthy"}}}}"#;
        failing.set(&["metadata", "annotations", ANNOTATION], options);
        assert_eq!(fails(Phase::Starting, &failing, 10), [true; 3]);

        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let crashed = checked(json!({"name": "web", "state": waiting, "lastState": {"terminated": {"exitCode": 1}}}));
        assert_eq!(fails(Phase::Starting, &crashed, 0), [false, false, true]);
    }

    #[test]
    fn one_off_pod_does_not_count_as_a_replica() {
        let mut one_off = pod(&json!({"name": "web", "state": {"running": {}}}));
        one_off.set(&["metadata", "labels", ONE_OFF_LABEL], "true");
        assert_eq!(state(&deployment([2, 1, 1, 1]), &[one_off]).phase, Phase::Starting);
    }

    #[test]
    fn pending_load_balancer_is_reported() {
        let running = pod(&json!({"name": "web", "state": {"running": {}}}));
        let service = object("Service", &json!({"type": "LoadBalancer"}), &json!({}));
        let State { phase, problem } = state(&deployment([2, 1, 1, 1]), &[running, service]);
        assert_eq!(phase, Phase::Starting);
        assert!(problem.unwrap().starts_with("service/web has no address"));
    }

    #[test]
    fn restarted_one_off_task_gets_a_hint() {
        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let exited = pod(&json!({"name": "web", "state": waiting, "lastState": {"terminated": {"exitCode": 0}}}));
        let problem = state(&deployment([2, 1, 1, 0]), &[exited]).problem.unwrap();
        assert_eq!(problem, "container web exited with code 0; a one-off task needs `restart: \"no\"`");
    }

    #[test]
    fn failed_job_reports_the_exit_code() {
        let job = object("Job", &json!({}), &json!({"conditions": [{"type": "Failed", "status": "True"}]}));
        let exited = pod(&json!({"name": "web", "state": {"terminated": {"exitCode": 3, "message": "a\nno table\n"}}}));
        let problem = Some("container web exited with code 3: no table".to_owned());
        assert_eq!(state(&job, &[exited]), State { phase: Phase::Failed, problem });
    }

    #[test]
    fn completed_container_does_not_hold_up_its_shared_pod() {
        let statuses = json!([
            {"name": "web", "state": {"running": {}}},
            {"name": "setup", "state": {"terminated": {"exitCode": 0}}},
        ]);
        let spec = json!({"restartPolicy": "Always", "containers": [{"name": "web"}, {"name": "setup"}]});
        let mut shared = object("Pod", &spec, &json!({"phase": "Running", "containerStatuses": statuses}));
        shared.set(&["metadata", "annotations", ANNOTATION], r#"{"containers":{"setup":{"staysCompleted":true}}}"#);
        assert_eq!(pod_problem(&shared), None);
        assert_eq!(state(&deployment([2, 1, 1, 1]), &[shared]).phase, Phase::Ready);
    }
}
