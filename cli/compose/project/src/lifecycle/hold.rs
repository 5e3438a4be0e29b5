//! The stops with which an operation keeps a project's services away from data that it replaces.
//!
//! Invariant: a later operation ends such a stop, but never the stop of a user.

use std::time::Duration;

use quorate_client::{error::CliError, follower::Pace, session::Session};
use quorate_commands::compose_state::inventory;
use quorate_compose::{Condition, ONE_OFF_LABEL, Options};
use quorate_objects::{
    compose::is_scheduled_run,
    kinds::PODS,
    object::Object,
    pod::{
        run_state::{self, HELD, is_held},
        task,
    },
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Propagation,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{STOP_MARGIN, StopMode, kind_of, start_services, stop_in_order, stop_in_place_patch};
use crate::{
    deployed::{DeployedProject, DeployedService, Selection},
    journal::Journal,
    readiness,
    release::{History, programs},
    write,
};

/// Stops all services of a project, and any pods that replace their pods, until the services are written or started
/// again. It deletes the pods of `run`, which could reach the next release's data over the network.
pub(crate) async fn stop_all(session: &mut Session<'_>, journal: &Journal, project: &str) -> Result<(), CliError> {
    // A user who may not keep new pods stopped must not get as far as replacing their data.
    stop_new_pods(session, journal, project).await?;
    let mut one_offs = inventory::list(session, project, &[&PODS]).await?;
    one_offs.retain(|pod| pod.label(ONE_OFF_LABEL).is_some() && pod.as_pod().is_active() && !pod.as_pod().is_lost());
    inventory::delete_all(session, &one_offs).await?;
    let services = unfinished_services(session, project).await?;
    Box::pin(stop_in_order(session, project, services.iter().collect(), None, StopMode::Hold)).await?;
    for pod in &one_offs {
        inventory::wait_until_gone(session, pod, Instant::now() + STOP_MARGIN).await?;
    }
    Ok(())
}

/// Waits for the scheduled runs of a project, which the cluster ends when an operation other than a release begins.
pub(crate) async fn await_end_of_runs(session: &Session<'_>, project: &str) -> Result<(), ApiError> {
    let is_active = |pod: &Object| is_scheduled_run(pod) && !pod.as_pod().is_finished() && !pod.as_pod().is_lost();
    let (pace, started) = (Pace::start(), Instant::now());
    while let Some(run) = inventory::list(session, project, &[&PODS]).await?.into_iter().find(is_active) {
        if started.elapsed() >= STOP_MARGIN {
            inventory::delete(session, &run, Propagation::Background).await?;
            inventory::wait_until_gone(session, &run, Instant::now() + STOP_MARGIN).await?;
        }
        pace.pause().await;
    }
    Ok(())
}

/// Lets the present pods of a project keep running, but keeps their replacements stopped. The services are recorded in
/// the project's status first, so that they are never mistaken for services that a user has stopped.
pub(crate) async fn stop_new_pods(session: &mut Session<'_>, journal: &Journal, project: &str) -> Result<(), CliError> {
    let mut running = unfinished_services(session, project).await?;
    running.retain(|service| hold_patch(&service.workload).is_some());
    journal.facts.borrow_mut().held_services.extend(running.iter().map(|service| service.name.clone()));
    journal.save().await?;
    for DeployedService { workload, .. } in &running {
        let patch = hold_patch(workload).unwrap_or_default();
        session.patch(kind_of(workload), workload.name(), &patch, false).await?;
    }
    Ok(())
}

/// Returns the services of a project except the finished tasks, because stopping such a task would make it run again.
async fn unfinished_services(session: &mut Session<'_>, project: &str) -> Result<Vec<DeployedService>, CliError> {
    let options = Options { ignores_files: true, ..Options::default() };
    let mut services = DeployedProject::load(session, &options, project).await?.services;
    let pods = inventory::list(session, project, &[&PODS]).await?;
    services.retain(|DeployedService { name, workload, .. }| {
        // A worker that has exited since `stop_new_pods` has lost its database to the restore, and must run again.
        let was_running = run_state::is_stopped(workload) && !task::has_finished_earlier(workload);
        was_running || !task::is_finished_workload(workload, readiness::pods(&pods, Some(name)))
    });
    Ok(services)
}

/// Starts the services that an operation has stopped, except for the services in `earlier`.
pub(crate) async fn start_again(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    earlier: &Selection,
    timeout: Duration,
) -> Result<(), CliError> {
    let options = Options { ignores_files: true, ..Options::default() };
    let deployed = DeployedProject::load(session, &options, project).await?;
    let stopped = &journal.facts.borrow().held_services - earlier;
    start_services(session, project, &deployed.selected(&stopped), &Selection::new(), Condition::Started, timeout)
        .await?;
    journal.facts.borrow_mut().held_services.clone_from(earlier);
    Ok(())
}

/// Fails if the project's data has gone back, and an unfinished rollback or restore has left one of `services` in the
/// version of another release. That version could damage the data again.
pub(super) async fn check_belong_to_data(
    session: &Session<'_>,
    project: &str,
    services: &[&DeployedService],
    what: &str,
) -> Result<(), ApiError> {
    let has_held_service = services.iter().any(|service| is_held(&service.workload));
    let history = match History::read(session, project).await {
        Err(error) if error.reason == Reason::Forbidden && has_held_service => {
            return Err(error.hint("an operation has stopped a service; ask a user with the role `edit` to start it"));
        }
        // A role for starting and stopping services need not include the history.
        Err(error) if error.reason == Reason::Forbidden => return Ok(()),
        read => read?,
    };
    let mut unfinished = history.releases.iter().rev().take_while(|release| !release.is_good());
    let Some(returned) = unfinished.find(|release| release.has_replaced_data()) else { return Ok(()) };
    let contents = history.contents(session, history.current().unwrap_or(returned)).await?;
    let is_other_version = |service: &&&DeployedService| {
        let written = write::last_manifest(&service.workload).unwrap_or_default();
        let released = contents.service(&service.name);
        released.is_none_or(|it| programs(it.pod_spec().as_json()) != programs(&written["spec"]["template"]["spec"]))
    };
    let Some(service) = services.iter().find(is_other_version) else { return Ok(()) };
    let because =
        format!("the data has gone back, and service {} still has a version that could damage it", service.name);
    let hint = "repeat the rollback or the restore; or correct the files, and deploy them with `quorate compose up`";
    Err(ApiError::new(Reason::Conflict, what, because).hint(hint))
}

/// Returns the patch with which an operation keeps the new pods of a workload stopped, if it can have any.
pub(super) fn hold_patch(workload: &Object) -> Option<Value> {
    let mut patch = stop_in_place_patch(workload)?;
    patch["metadata"]["annotations"][HELD] = json!("true");
    Some(patch)
}

/// Returns the patch that turns an operation's stop into a user's, if one is needed.
pub(super) fn adoption_patch(workload: &Object) -> Option<Value> {
    is_held(workload).then(|| json!({"metadata": {"annotations": {HELD: null}}}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::is_stopped;

    #[test]
    fn user_who_stops_a_held_service_owns_that_stop() {
        let workload = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}});
        let mut workload = Object::from_value(workload).unwrap();
        workload.merge(&hold_patch(&workload).unwrap());
        assert!(is_stopped(&workload) && is_held(&workload));
        workload.merge(&adoption_patch(&workload).unwrap());
        assert!(is_stopped(&workload) && !is_held(&workload));
        assert_eq!(hold_patch(&workload), None, "an operation does not take a user's stop");
    }
}
