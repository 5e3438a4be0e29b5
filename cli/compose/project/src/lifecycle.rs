//! `quorate compose stop`, `start`, `restart` and `kill`.
//!
//! A stopped service keeps its pods, and with them its containers' files. Its workload has the same annotation as its
//! pods, so the state survives reboots and failovers. A service that is about to be deleted is stopped differently: its
//! workload runs no pods. Version 0.3 stopped all services in that way.
//!
//! Invariant: a running pod is never deleted while its controller would replace it, because the
//! replacement would open the same data before the old process has exited.

mod hold;
mod in_place;
mod processes;

use std::time::Duration;

use quorate_args::compose::{ComposeKill, ComposeRestart, ComposeStart, ComposeStop};
use quorate_client::{
    error::CliError,
    follower::Pace,
    output::{object_name, progress::Progress},
    session::Session,
};
use quorate_commands::compose_state::inventory::{self, POLL_INTERVAL, service_of};
use quorate_compose::{Condition, Options, PROJECT_LABEL};
use quorate_objects::{
    compose::STOPPED_WITHOUT_PODS as STOPPED,
    kinds::{DAEMONSETS, DEPLOYMENTS, JOBS, Kind, PODS, REPLICASETS, SERVICES},
    object::Object,
    pod::{
        run_state,
        task::{self, has_finished},
    },
};
use quorate_policy::workload::rollout::{is_same_template, template};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{Propagation, write::WriteOperation},
};
use quorate_schema::patch::LAST_APPLIED;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

pub(crate) use self::{
    hold::{await_end_of_runs, start_again, stop_all, stop_new_pods},
    in_place::run_again,
    processes::{pause, unpause},
};
use crate::{
    container_data,
    deployed::{DeployedProject, DeployedService, Selection},
    readiness::{self, ContainerFault, HealthWaiter, Phase},
    renew, replicas,
};

/// Time after the grace period within which a service's pods must be gone.
const STOP_MARGIN: Duration = Duration::from_secs(120);

/// What a stop does with a service's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopMode {
    KeepPods,
    /// Like [`Self::KeepPods`], for an operation.
    Hold,
    DeletePods,
}

pub(crate) async fn stop(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeStop,
) -> Result<(), CliError> {
    let deployed = DeployedProject::load(session, options, project).await?;
    let selection = deployed.select(session, &arguments.services, "failed to stop the services")?;
    let services = deployed.selected(&selection);
    container_data::ensure_none(session, project, &with_active_pods(&services), "stop").await?;
    stop_until_started(session, project, services, arguments.timeout).await
}

pub(crate) async fn kill(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeKill,
) -> Result<(), CliError> {
    let what = "failed to kill the services";
    // Docker does not restart a container that these signals end.
    let timeout = match arguments.signal.to_ascii_uppercase().as_str() {
        "SIGKILL" | "KILL" | "9" => Some(0),
        "SIGTERM" | "TERM" | "15" => None,
        _ => return Box::pin(processes::signal(session, options, project, arguments)).await,
    };
    let deployed = DeployedProject::load(session, options, project).await?;
    let selection = deployed.select(session, &arguments.services, what)?;
    let services = deployed.selected(&selection);
    container_data::ensure_none(session, project, &with_active_pods(&services), "kill").await?;
    stop_until_started(session, project, services, timeout).await
}

pub(crate) async fn start(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeStart,
) -> Result<(), CliError> {
    let what = "failed to start the services";
    let deployed = DeployedProject::load(session, options, project).await?;
    let requested = deployed.select(session, &arguments.services, what)?;
    let missing = arguments.services.iter().find(|name| deployed.find(name).is_none());
    if missing.is_some() || requested.is_empty() {
        let subject = missing.map_or_else(|| format!("project {project}"), |name| format!("service `{name}`"));
        let error = ApiError::new(Reason::NotFound, what, format!("{subject} has not been created"));
        return Err(error.hint("run `quorate compose up`").into());
    }
    let selection = deployed.with_dependencies(requested.clone());
    let services = deployed.selected(&selection);
    Box::pin(hold::check_belong_to_data(session, project, &services, what)).await?;
    // Running a Job again deletes its pod.
    let mut repeated = deployed.selected(&requested);
    repeated.retain(|service| is_finished_job(&service.workload));
    container_data::ensure_none(session, project, &repeated, "start").await?;
    // A container that keeps running would keep its old files.
    let stopped = services.iter().filter(|service| is_stopped(&service.workload));
    let stopped: Selection = stopped.map(|service| service.name.clone()).collect();
    Box::pin(renew::copies(session, options, project, &stopped)).await?;
    let goal = if arguments.wait { Condition::Healthy } else { Condition::Started };
    start_services(session, project, &services, &requested, goal, arguments.wait_timeout).await
}

pub(crate) async fn restart(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeRestart,
) -> Result<(), CliError> {
    let deployed = DeployedProject::load(session, options, project).await?;
    let what = "failed to restart the services";
    let mut selection = deployed.select(session, &arguments.services, what)?;
    if !arguments.no_deps {
        selection = deployed.with_restarting_dependents(selection);
    }
    let services = deployed.selected(&selection);
    Box::pin(hold::check_belong_to_data(session, project, &services, what)).await?;
    let mut replaced = services.clone();
    replaced.retain(|service| !is_stopped(&service.workload));
    container_data::ensure_none(session, project, &replaced, "restart").await?;
    stop_until_started(session, project, services.clone(), arguments.timeout).await?;
    // A file that cannot be read must not leave the services stopped.
    let renewed = Box::pin(renew::copies(session, options, project, &selection)).await;
    start_services(session, project, &services, &selection, Condition::Started, arguments.wait_timeout).await?;
    renewed
}

/// Returns the services whose containers a stop ends.
fn with_active_pods<'a>(services: &[&'a DeployedService]) -> Vec<&'a DeployedService> {
    let is_active = |workload: &Object| !is_stopped(workload) && !is_finished_job(workload);
    services.iter().copied().filter(|service| is_active(&service.workload)).collect()
}

/// Lets the new pods of a stopped workload run. The stopped pods that it has kept wait for [`start_pods`].
pub(crate) async fn clear_stop(session: &Session<'_>, workload: &Object) -> Result<(), ApiError> {
    let has_kept_pods = workload.annotation(run_state::STOPPED).is_some();
    let annotations = json!({(run_state::STOPPED): null, (task::FINISHED_EARLIER): null, (run_state::HELD): null});
    let of_kept_pods = has_kept_pods.then(|| json!({"metadata": {"annotations": annotations}}));
    for patch in [of_kept_pods, resume_patch(workload)].into_iter().flatten() {
        session.patch(kind_of(workload), workload.name(), &patch, false).await?;
    }
    Ok(())
}

/// Starts the stopped pods of a workload. Fails, as Docker does, if one is paused.
pub(crate) async fn start_pods(session: &Session<'_>, workload: &Object) -> Result<(), ApiError> {
    let (Some(project), Some(service)) = (workload.label(PROJECT_LABEL), service_of(workload)) else { return Ok(()) };
    let mut pods = replicas::of_workload(session, project, service).await?;
    pods.retain(|pod| !pod.is_terminating());
    if pods.iter().any(|pod| pod.annotation(run_state::PAUSED).is_some()) {
        let error = ApiError::new(Reason::Conflict, format!("failed to start service {service}"), "it is paused");
        return Err(error.hint("run `quorate compose unpause`"));
    }
    pods.retain(run_state::is_stopped);
    Box::pin(in_place::start(session, &pods)).await
}

/// Like [`start_pods`], for a workload that has just been written. `is_unchanged` means that the write has kept the template.
pub(crate) async fn start_written_pods(
    session: &Session<'_>,
    workload: &Object,
    pods: &[&Object],
    is_unchanged: bool,
) -> Result<(), ApiError> {
    match remove_earlier_pods(session, workload, pods).await? {
        Some(own) => Box::pin(in_place::start(session, &own)).await,
        None if is_unchanged => start_pods(session, workload).await,
        None => Ok(()),
    }
}

/// Removes the stopped pods of a Deployment's earlier templates, which must not open the data again. Returns the
/// stopped pods of its present template, or `None` if the workload is no Deployment or has no stopped pod.
pub(crate) async fn remove_earlier_pods(
    session: &Session<'_>,
    workload: &Object,
    pods: &[&Object],
) -> Result<Option<Vec<Object>>, ApiError> {
    let applies = workload.kind() == DEPLOYMENTS.kind && pods.iter().any(|pod| run_state::is_stopped(pod));
    let Some(project) = workload.label(PROJECT_LABEL).filter(|_| applies) else { return Ok(None) };
    let mut own = Vec::new();
    for set in inventory::list(session, project, &[&REPLICASETS]).await?.iter().filter(|set| set.is_owned_by(workload))
    {
        let of_set = pods.iter().filter(|pod| pod.is_owned_by(set) && run_state::is_stopped(pod));
        if is_same_template(template(set), template(workload)) {
            own.extend(of_set.map(|pod| (*pod).clone()));
        } else if of_set.count() > 0 {
            // While the ReplicaSet has replicas, it would replace a lost pod with a pod that runs.
            session.patch(&REPLICASETS, set.name(), &json!({"spec": {"replicas": 0}}), false).await?;
        }
    }
    Ok(Some(own))
}

fn kind_of(workload: &Object) -> &'static Kind {
    match workload.kind() {
        "DaemonSet" => &DAEMONSETS,
        "Job" => &JOBS,
        _ => &DEPLOYMENTS,
    }
}

fn replica_count(workload: &Object) -> u64 {
    workload.as_workload().replicas().and_then(|count| u64::try_from(count).ok()).unwrap_or(1)
}

/// Returns whether `stop` has stopped a workload, with or without its pods.
pub(crate) fn is_stopped(workload: &Object) -> bool {
    workload.annotation(run_state::STOPPED).is_some() || is_scaled_down(workload)
}

/// Returns whether `stop` has removed a workload's pods, and nobody has scaled it up since.
fn is_scaled_down(workload: &Object) -> bool {
    let is_scaled_up = workload.kind() == DEPLOYMENTS.kind && replica_count(workload) > 0;
    workload.annotation(STOPPED).is_some() && !is_scaled_up
}

/// Returns whether a workload is a Job that has succeeded or failed.
pub(crate) fn is_finished_job(workload: &Object) -> bool {
    workload.kind() == JOBS.kind && (workload.is_true("Complete") || workload.is_true("Failed"))
}

/// Returns the patch that makes a workload's controller remove its pods, if one is needed.
fn stop_patch(workload: &Object) -> Option<Value> {
    if is_scaled_down(workload) || is_finished_job(workload) {
        return None;
    }
    let spec = match workload.kind() {
        "DaemonSet" => json!({"template": {"spec": {"nodeSelector": {STOPPED: "true"}}}}),
        "Job" => json!({"suspend": true}),
        _ => json!({"replicas": 0}),
    };
    Some(json!({"metadata": {"annotations": {STOPPED: replica_count(workload).to_string()}}, "spec": spec}))
}

/// Returns the patch that undoes [`stop_patch`], if one is needed.
fn resume_patch(workload: &Object) -> Option<Value> {
    let replicas = workload.annotation(STOPPED)?.parse::<u32>().unwrap_or(1);
    let has_own_selector = workload.as_workload().pod_spec().node_selector().len() > 1;
    let spec = match workload.kind() {
        _ if !is_scaled_down(workload) => json!({}),
        "DaemonSet" if has_own_selector => json!({"template": {"spec": {"nodeSelector": {STOPPED: null}}}}),
        "DaemonSet" => json!({"template": {"spec": {"nodeSelector": null}}}),
        "Job" => json!({"suspend": false}),
        _ => json!({"replicas": replicas}),
    };
    Some(json!({"metadata": {"annotations": {STOPPED: null}}, "spec": spec}))
}

/// Returns the patch that makes the new pods of a workload stay stopped, if it can have any.
fn stop_in_place_patch(workload: &Object) -> Option<Value> {
    let annotations = json!({(run_state::STOPPED): grace_period(workload).to_string(), (run_state::HELD): null});
    (!is_stopped(workload) && !is_finished_job(workload)).then(|| json!({"metadata": {"annotations": annotations}}))
}

/// Returns the grace period of a workload's pods in seconds.
fn grace_period(workload: &Object) -> u32 {
    let grace = workload.as_workload().pod_spec().termination_grace_period_seconds();
    grace.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or_default()
}

/// Stops services that are about to be deleted, and removes their pods. `timeout` shortens their grace periods.
pub(crate) async fn stop_services(
    session: &mut Session<'_>,
    project: &str,
    services: Vec<&DeployedService>,
    timeout: Option<u32>,
) -> Result<(), CliError> {
    Box::pin(stop_in_order(session, project, services, timeout, StopMode::DeletePods)).await
}

/// Stops services, and keeps their containers.
async fn stop_until_started(
    session: &mut Session<'_>,
    project: &str,
    services: Vec<&DeployedService>,
    timeout: Option<u32>,
) -> Result<(), CliError> {
    Box::pin(stop_in_order(session, project, services, timeout, StopMode::KeepPods)).await
}

/// Stops each service after those that depend on it.
async fn stop_in_order(
    session: &mut Session<'_>,
    project: &str,
    mut pending: Vec<&DeployedService>,
    timeout: Option<u32>,
    mode: StopMode,
) -> Result<(), CliError> {
    let progress = Progress::items("Stopping services", pending.len());
    while !pending.is_empty() {
        let dependencies = pending.iter().flat_map(|service| &service.dependencies);
        let needed: Selection = dependencies.map(|dependency| dependency.service.clone()).collect();
        // Dependencies have no cycles, so some service is not needed.
        let (later, now): (Vec<&DeployedService>, Vec<&DeployedService>) =
            pending.into_iter().partition(|service| needed.contains(&service.name));
        for DeployedService { workload, .. } in &now {
            let patch = match mode {
                StopMode::KeepPods => stop_in_place_patch(workload).or_else(|| hold::adoption_patch(workload)),
                StopMode::Hold => hold::hold_patch(workload),
                StopMode::DeletePods => stop_patch(workload),
            };
            let Some(patch) = patch else { continue };
            match session.patch(kind_of(workload), workload.name(), &patch, false).await {
                // The right to patch pods is enough to stop the pods that exist.
                Err(error) if error.reason == Reason::Forbidden && mode != StopMode::DeletePods => {
                    let name = object_name(workload);
                    writeln!(
                        session.console.err,
                        "note: you may not patch {name}, so a pod that replaces a stopped one runs"
                    )?;
                }
                patched => drop(patched?),
            }
        }
        // All services of this group get their signal before the first one is awaited.
        for service in &now {
            pods_to_stop(session, project, service, timeout, mode).await?;
        }
        for service in &now {
            wait_until_stopped(session, project, service, timeout, mode).await?;
            writeln!(session.console.out, "{}: stopped", service.display_name)?;
        }
        pending = later;
        progress.set_remaining(pending.len());
    }
    Ok(())
}

/// Returns the pods of a service that may still run. Unless `mode` deletes them, asks each to stop.
async fn pods_to_stop(
    session: &Session<'_>,
    project: &str,
    service: &DeployedService,
    timeout: Option<u32>,
    mode: StopMode,
) -> Result<Vec<Object>, ApiError> {
    let mut pods = inventory::list(session, project, &[&PODS]).await?;
    pods.retain(|pod| {
        replicas::belongs_to_service(pod) && service_of(pod) == Some(&service.name) && !pod.as_pod().is_finished()
    });
    if mode != StopMode::DeletePods {
        pods.retain(|pod| !in_place::has_stopped(pod));
        let grace = grace_period(&service.workload);
        // The cluster deletes a scheduled run.
        for pod in pods.iter().filter(|pod| !pod.is_terminating() && replicas::is_replica(pod)) {
            in_place::request_stop(session, pod, timeout.map_or(grace, |seconds| seconds.min(grace))).await?;
        }
    }
    Ok(pods)
}

async fn wait_until_stopped(
    session: &mut Session<'_>,
    project: &str,
    service: &DeployedService,
    timeout: Option<u32>,
    mode: StopMode,
) -> Result<(), CliError> {
    let DeployedService { display_name, workload, .. } = service;
    let grace = grace_period(workload);
    if timeout.is_some_and(|seconds| seconds > grace) {
        let remedy = "raise its `stop_grace_period` to give it longer";
        writeln!(session.console.err, "warning: {display_name} is killed after at most {grace} s ({remedy})")?;
    }
    // A grace period of zero would also remove a pod whose node cannot confirm that the pod has stopped.
    let shorter_grace = timeout.filter(|seconds| *seconds < grace).map(|seconds| seconds.max(1));
    let deadline = Instant::now() + Duration::from_secs(grace.into()) + STOP_MARGIN;
    let pace = Pace::start();
    loop {
        let pods = pods_to_stop(session, project, service, timeout, mode).await?;
        let Some(remaining) = pods.iter().find(|pod| !pod.as_pod().is_lost()) else {
            for pod in &pods {
                let node = pod.as_pod().node_name().unwrap_or_default();
                writeln!(
                    session.console.err,
                    "warning: node {node} has not confirmed that {} stopped",
                    object_name(pod)
                )?;
            }
            return Ok(());
        };
        if Instant::now() >= deadline {
            let because = format!("{} is still running", object_name(remaining));
            let error = ApiError::new(Reason::Timeout, format!("timed out stopping service {display_name}"), because);
            return Err(error.hint(inventory::explain(session, remaining)).into());
        }
        if let Some(seconds) = shorter_grace {
            for pod in pods.iter().filter(|pod| pod.is_terminating()) {
                shorten_grace_period(session, pod, seconds).await?;
            }
        }
        pace.pause().await;
    }
}

/// Shortens the grace period of a terminating pod, unless it is short enough or the pod is gone.
pub(crate) async fn shorten_grace_period(session: &Session<'_>, pod: &Object, seconds: u32) -> Result<(), ApiError> {
    let current = pod.at(&["metadata", "deletionGracePeriodSeconds"]).and_then(Value::as_u64);
    if current.is_some_and(|current| current <= u64::from(seconds)) {
        return Ok(());
    }
    session.delete_if_exists(&PODS, pod.name(), Some(seconds), Propagation::Background).await
}

/// Starts services in their order, and waits until they satisfy `goal`. The services in `requested` also run again if
/// they have finished.
async fn start_services(
    session: &mut Session<'_>,
    project: &str,
    services: &[&DeployedService],
    requested: &Selection,
    goal: Condition,
    timeout: Duration,
) -> Result<(), CliError> {
    let deadline = Instant::now() + timeout;
    let progress = Progress::items("Starting services", services.len());
    // A service that fails must not leave unrelated ones stopped, least of all after a restart.
    let mut errors = Vec::new();
    let mut failed = Selection::new();
    for service in services {
        let mut blocker = None;
        for dependency in &service.dependencies {
            let Some(other) = services.iter().find(|other| other.name == dependency.service) else { continue };
            if !failed.contains(&other.name)
                && let Err(error) =
                    wait_for(session, project, other, dependency.condition, HealthWaiter::Dependent, deadline).await
            {
                errors.push(error);
                failed.insert(other.name.clone());
            }
            if dependency.is_required && failed.contains(&other.name) {
                blocker = Some(&other.display_name);
            }
        }
        if let Some(blocker) = blocker {
            writeln!(session.console.err, "{}: not started, because it depends on {blocker}", service.display_name)?;
            failed.insert(service.name.clone());
            continue;
        }
        resume(session, project, service, requested.contains(&service.name), deadline).await?;
    }
    for service in services.iter().filter(|service| !failed.contains(&service.name)) {
        match wait_for(session, project, service, goal, HealthWaiter::Command, deadline).await {
            Ok(phase) => writeln!(session.console.out, "{}: {}", service.display_name, phase.name())?,
            Err(error) => errors.push(error),
        }
        progress.advance(1);
    }
    CliError::if_any(errors)
}

/// Returns the present version of a service's workload.
async fn current_workload(session: &Session<'_>, service: &DeployedService) -> Result<Object, ApiError> {
    let found = inventory::find(session, &service.workload).await?;
    found.ok_or_else(|| start_error(service, Reason::NotFound, "its workload was deleted".to_owned()))
}

fn start_error(service: &DeployedService, reason: Reason, because: String) -> ApiError {
    ApiError::new(reason, format!("failed to start service {}", service.display_name), because)
}

async fn resume(
    session: &Session<'_>,
    project: &str,
    service: &DeployedService,
    runs_again: bool,
    deadline: Instant,
) -> Result<(), ApiError> {
    let workload = current_workload(session, service).await?;
    // Listed first, because a pod that is started now may complete at once, and must not run twice.
    let mut completed = replicas::of_workload(session, project, &service.name).await?;
    completed.retain(|pod| has_finished(pod) && !run_state::is_stopped(pod));
    clear_stop(session, &workload).await?;
    start_pods(session, &workload).await?;
    if !runs_again {
        return Ok(());
    }
    if !is_finished_job(&workload) {
        for pod in &completed {
            Box::pin(run_again(session, pod)).await?;
        }
        return Ok(());
    }
    // A Job runs only once. Its last manifest lacks the selector that the server has generated.
    let Some(manifest) = workload.annotation(LAST_APPLIED) else {
        let error = start_error(service, Reason::Conflict, "its Job has finished and lacks its manifest".to_owned());
        return Err(error.hint("run `quorate compose up`"));
    };
    inventory::delete(session, &workload, Propagation::Foreground).await?;
    inventory::wait_until_gone(session, &workload, deadline).await?;
    let written = session.write(WriteOperation::Apply(Document(manifest.to_owned().into())), false).await?;
    // `create` writes its manifests as stopped.
    clear_stop(session, &written.object).await?;
    start_pods(session, &written.object).await
}

/// Waits until a service satisfies a condition, and returns its phase.
async fn wait_for(
    session: &Session<'_>,
    project: &str,
    service: &DeployedService,
    condition: Condition,
    waiter: HealthWaiter,
    deadline: Instant,
) -> Result<Phase, ApiError> {
    loop {
        let workload = current_workload(session, service).await?;
        let objects = inventory::list(session, project, &[&PODS, &SERVICES]).await?;
        let mut state = readiness::state(&workload, &objects);
        if condition == Condition::Healthy {
            let pods = readiness::pods(&objects, Some(service.name.as_str()));
            state = readiness::with_health(state, pods, waiter, session.clock.wall());
        }
        if state.phase.satisfies(condition) {
            return Ok(state.phase);
        }
        let is_backing_off = readiness::pods(&objects, Some(service.name.as_str()))
            .any(|pod| readiness::container_fault(pod) == Some(ContainerFault::BackOff));
        let (reason, cause) = match state.phase {
            Phase::Failed => (Reason::Conflict, "it failed"),
            _ if is_backing_off => (Reason::Conflict, "it keeps failing"),
            _ if Instant::now() >= deadline => (Reason::Timeout, "timed out waiting for it"),
            _ => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let because = match &state.problem {
            Some(problem) => format!("{cause}: {problem}"),
            None => cause.to_owned(),
        };
        return Err(start_error(service, reason, because).hint(inventory::explain(session, &workload)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(kind: &str, spec: &Value) -> Object {
        let value = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"}, "spec": spec});
        Object::from_value(value).unwrap()
    }

    #[test]
    fn start_restores_what_stop_has_changed() {
        for (kind, spec) in [
            ("Deployment", json!({"replicas": 3})),
            ("Job", json!({"suspend": false})),
            ("DaemonSet", json!({"template": {"spec": {"hostname": "a"}}})),
            ("DaemonSet", json!({"template": {"spec": {"nodeSelector": {"zone": "a"}}}})),
        ] {
            let mut workload = workload(kind, &spec);
            assert_eq!(resume_patch(&workload), None);
            let patch = stop_patch(&workload).unwrap();
            workload.merge(&patch);
            assert!(is_stopped(&workload) && workload.at(&["spec"]) != Some(&spec), "{kind}");
            assert_eq!(stop_patch(&workload), None, "a second stop must not record zero replicas");
            let patch = resume_patch(&workload).unwrap();
            workload.merge(&patch);
            assert_eq!((workload.at(&["spec"]), workload.annotation(STOPPED)), (Some(&spec), None));
        }
    }

    #[test]
    fn service_that_is_stopped_in_place_can_still_lose_its_pods() {
        let mut workload = workload("Deployment", &json!({"replicas": 2}));
        let patch = stop_in_place_patch(&workload).unwrap();
        workload.merge(&patch);
        assert!(is_stopped(&workload) && replica_count(&workload) == 2);
        assert_eq!(stop_in_place_patch(&workload), None);
        assert_eq!(stop_patch(&workload).unwrap()["spec"], json!({"replicas": 0}));
    }

    #[test]
    fn scaling_a_stopped_service_starts_it() {
        let mut workload = workload("Deployment", &json!({"replicas": 5}));
        workload.set(&["metadata", "annotations", STOPPED], "3");
        assert!(!is_stopped(&workload));
        assert_eq!(resume_patch(&workload).unwrap()["spec"], json!({}));
        assert_eq!(stop_patch(&workload).unwrap()["metadata"]["annotations"][STOPPED], "5");
    }
}
