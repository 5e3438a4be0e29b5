//! Selection of a service's pods. Each container has the name of its service, also in a shared pod.

use std::num::NonZeroUsize;

use quorate_client::session::Session;
use quorate_commands::{
    compose_state::inventory::{self, service_of},
    resource::pod_selection::container_spec,
};
use quorate_compose::{ONE_OFF_LABEL, dns_label};
use quorate_objects::{accessors::ContainerStatus, compose::is_scheduled_run, kinds::PODS, object::Object};
use quorate_proto::error::{ApiError, Reason};

/// The hint of an error about a service that is missing or in the wrong state.
pub(crate) const STATE_HINT: &str = "`quorate compose ps -a` lists the services and their state";

/// Returns whether an object is a pod that a service's workload runs.
pub(crate) fn is_replica(object: &Object) -> bool {
    let is_one_off = object.label(ONE_OFF_LABEL).is_some();
    object.kind() == PODS.kind && service_of(object).is_some() && object.is_owned() && !is_one_off
}

/// Returns whether an object is a replica or a scheduled run.
pub(crate) fn belongs_to_service(object: &Object) -> bool {
    is_replica(object) || is_scheduled_run(object)
}

/// Lists the pods of a workload, including those that are terminating or have finished.
pub(crate) async fn of_workload(session: &Session<'_>, project: &str, name: &str) -> Result<Vec<Object>, ApiError> {
    let mut pods = inventory::list(session, project, &[&PODS]).await?;
    pods.retain(|pod| is_replica(pod) && service_of(pod) == Some(name));
    Ok(pods)
}

pub(crate) fn container_status<'a>(pod: &'a Object, container: &str) -> Option<ContainerStatus<'a>> {
    pod.as_pod().status().container_statuses().find(|status| status.name() == Some(container))
}

/// Returns the pods of a service from the oldest to the newest, or only the one that `index` selects.
/// Fails if there is none, with `what` as the summary.
pub(crate) async fn select(
    session: &Session<'_>,
    project: &str,
    service: &str,
    index: Option<NonZeroUsize>,
    what: &str,
) -> Result<Vec<Object>, ApiError> {
    let container = dns_label(service);
    let mut pods = inventory::list(session, project, &[&PODS]).await?;
    pods.retain(|pod| {
        belongs_to_service(pod) && !pod.is_terminating() && container_spec(pod, Some(&container)).is_some()
    });
    pods.sort_by_key(|pod| (pod.creation_timestamp().map(str::to_owned), pod.name().to_owned()));
    let because = match index {
        _ if pods.is_empty() => format!("service `{service}` of project {project} is not running"),
        None => return Ok(pods),
        Some(index) if index.get() <= pods.len() => return Ok(vec![pods.swap_remove(index.get() - 1)]),
        Some(index) => format!("service `{service}` has no replica {index}, only {}", pods.len()),
    };
    Err(ApiError::new(Reason::NotFound, what, because).hint(STATE_HINT))
}

/// Returns the pod that `index` selects, or else the oldest in which the service is running.
pub(crate) async fn select_one(
    session: &Session<'_>,
    project: &str,
    service: &str,
    index: Option<NonZeroUsize>,
    what: &str,
) -> Result<Object, ApiError> {
    let container = dns_label(service);
    let mut pods = select(session, project, service, index, what).await?;
    let is_running = |pod: &Object| {
        let status = container_status(pod, &container);
        !pod.as_pod().is_lost() && status.is_some_and(|status| status.state().running().is_some())
    };
    // If the service runs in no pod, the oldest pod is returned, and its node explains its state.
    let position = pods.iter().position(is_running).unwrap_or_default();
    Ok(pods.swap_remove(position))
}
