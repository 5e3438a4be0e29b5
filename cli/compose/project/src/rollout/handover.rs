//! The execution of a [`Handover`], which may outlast the operation that has planned it.

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS, service_of},
    resource::compose,
};
use quorate_compose::{Condition, Service};
use quorate_objects::{
    compose::PROJECT_LABEL,
    kinds::{DEPLOYMENTS, REPLICASETS},
    object::Object,
};
use quorate_policy::workload::rollout::{REVISION, ROLLED_OUT};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Propagation,
};
use tokio::time::Instant;

use super::step::{Action, Step};
use crate::{
    handover::{Handover, Moment, version_of},
    journal::Journal,
    readiness, write,
};

/// Stores the handover of a service before its workload is written, so that no interruption can lose it. The handover of
/// an earlier version stays until that write.
pub(super) async fn store_handover(
    journal: &Journal,
    service: &Service,
    handover: Option<Handover>,
) -> Result<(), ApiError> {
    let version = version_of(&service.workload.object);
    journal.notes.borrow_mut().handovers.retain(|other| other.service != service.name || other.version != version);
    let Some(handover) = handover else { return Ok(()) };
    journal.notes.borrow_mut().handovers.push(handover);
    journal.save().await
}

/// Deletes the pods of a version that a write of `service` has just replaced while it waited for its handover. They
/// could still become ready, but would get no routes. `objects` are from before that write.
pub(super) async fn end_replaced_version(
    session: &Session<'_>,
    journal: &Journal,
    service: &Service,
    objects: &[Object],
) -> Result<(), CliError> {
    let is_own = |it: &&Object| it.kind() == DEPLOYMENTS.kind && service_of(it) == Some(&service.name);
    let Some(deployment) = objects.iter().find(is_own) else { return Ok(()) };
    let Some(version) = write::last_manifest(deployment).as_ref().map(version_of) else { return Ok(()) };
    let was_waiting =
        journal.notes.borrow().handovers.iter().any(|it| it.service == service.name && it.version == version);
    // Otherwise the Deployment ends those pods itself, and needs their ReplicaSet to wait for that.
    let starts_first = service.update_order.stops_first_because.is_none();
    if !was_waiting || !starts_first || version == version_of(&service.workload.object) {
        return Ok(());
    }
    let mut sets =
        inventory::list(session, deployment.label(PROJECT_LABEL).unwrap_or_default(), &[&REPLICASETS]).await?;
    // After an automatic rollback, the revision is that of the version which serves.
    sets.retain(|set| {
        let is_latest = set.is_owned_by(deployment) && set.annotation(REVISION) == deployment.annotation(REVISION);
        let has_served = set.annotation(ROLLED_OUT).is_some() || set.as_workload().ready_replicas() > Some(0);
        is_latest && !has_served
    });
    for set in &sets {
        match inventory::delete(session, set, Propagation::Background).await {
            // The workload is written already. The Deployment ends those pods once the new version is ready.
            Err(error) if error.reason == Reason::Forbidden => break,
            deleted => deleted?,
        }
    }
    Ok(())
}

/// Completes the handovers of the versions that are ready among `objects`, and returns them.
pub(super) async fn hand_over_to_ready(
    session: &mut Session<'_>,
    journal: &Journal,
    objects: &[Object],
    deadline: Instant,
) -> Result<Vec<Handover>, CliError> {
    let workloads = objects.iter().filter(|it| WORKLOAD_KINDS.iter().any(|kind| kind.kind == it.kind()));
    let workload_of = |handover: &Handover| {
        let mut own = workloads.clone().filter(|it| service_of(it) == Some(&handover.service) && !it.is_terminating());
        own.find(|it| write::last_manifest(it).is_some_and(|manifest| version_of(&manifest) == handover.version))
    };
    // A version that has been removed or replaced, or was never written, will not become ready.
    journal.notes.borrow_mut().handovers.retain(|handover| workload_of(handover).is_some());
    let is_ready = |handover: &Handover| {
        workload_of(handover).is_some_and(|it| readiness::state(it, objects).phase.satisfies(Condition::Healthy))
    };
    let due: Vec<Handover> = journal.notes.borrow().handovers.iter().filter(|it| is_ready(it)).cloned().collect();
    for handover in &due {
        Box::pin(hand_over(session, handover, deadline)).await?;
        journal.notes.borrow_mut().handovers.retain(|other| other.service != handover.service);
    }
    Ok(due)
}

/// Interrupts the run if a `completed` handover has changed the routes from which one of the `unwritten` services was
/// planned. The next run plans again.
pub(super) async fn interrupt_outdated_plan<'a>(
    journal: &Journal,
    completed: &[Handover],
    mut unwritten: impl Iterator<Item = &'a Step<'a>>,
) -> Result<(), ApiError> {
    let is_outdated = |step: &&Step<'_>| {
        let planned = step.handover.as_ref().map(|handover| &handover.version);
        let mut own = completed.iter().filter(|handover| handover.service == step.service.name);
        matches!(step.action, Action::Write(_)) && own.any(|handover| Some(&handover.version) != planned)
    };
    let Some(step) = unwritten.find(is_outdated) else { return Ok(()) };
    journal.save().await?;
    let because = format!("an earlier version of service {} has got its routes meanwhile", step.service.name);
    Err(ApiError::new(Reason::Unavailable, "failed to follow the plan", because))
}

pub(super) async fn hand_over(
    session: &mut Session<'_>,
    handover: &Handover,
    deadline: Instant,
) -> Result<(), CliError> {
    for resource in &handover.writes {
        write::object(session, &compose::to_manifest(resource, "apply")?, deadline).await?;
    }
    let mut removals: Vec<Object> = handover.removals().collect();
    // Two processes must never open the same data.
    if handover.moment == Moment::Start {
        let is_workload = |object: &mut Object| WORKLOAD_KINDS.iter().any(|kind| kind.kind == object.kind());
        write::remove_workloads(session, &Vec::from_iter(removals.extract_if(.., is_workload)), deadline).await?;
    }
    inventory::delete_all(session, &removals).await
}
