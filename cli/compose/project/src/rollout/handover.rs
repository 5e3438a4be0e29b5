//! The execution of a [`Handover`], which may outlast the operation that has planned it.

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS, service_of},
    resource::compose,
};
use quorate_compose::Condition;
use quorate_objects::object::Object;
use tokio::time::Instant;

use crate::{
    handover::{Handover, Moment},
    journal::Journal,
    readiness, write,
};

/// Drops the earlier handovers of the services that are `written` again. Any other service may still become ready, such
/// as the old one in a rename, and then needs its routes. What is obsolete follows from the present plan alone.
pub(super) fn drop_replaced(journal: &Journal, written: &[&str]) {
    let handovers = &mut journal.notes.borrow_mut().handovers;
    handovers.retain(|handover| !written.contains(&handover.service.as_str()));
    for handover in handovers {
        handover.removals.clear();
    }
}

/// Completes the handovers of the services that are ready among `objects`. Returns whether any handover was due.
pub(super) async fn hand_over_to_ready(
    session: &mut Session<'_>,
    journal: &Journal,
    objects: &[Object],
    deadline: Instant,
) -> Result<bool, CliError> {
    let workloads = objects.iter().filter(|it| WORKLOAD_KINDS.iter().any(|kind| kind.kind == it.kind()));
    let workload_of = |handover: &Handover| {
        workloads.clone().find(|workload| service_of(workload) == Some(&handover.service) && !workload.is_terminating())
    };
    // A service that has been removed will not become ready.
    journal.notes.borrow_mut().handovers.retain(|handover| workload_of(handover).is_some());
    let is_ready = |handover: &Handover| {
        workload_of(handover).is_some_and(|it| readiness::state(it, objects).phase.satisfies(Condition::Healthy))
    };
    let due: Vec<Handover> = journal.notes.borrow().handovers.iter().filter(|it| is_ready(it)).cloned().collect();
    for handover in &due {
        Box::pin(hand_over(session, handover, deadline)).await?;
        journal.notes.borrow_mut().handovers.retain(|other| other.service != handover.service);
    }
    Ok(!due.is_empty())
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
