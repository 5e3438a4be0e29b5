//! `quorate compose down`: delete the services that the files enable, each before its dependencies.
//!
//! The namespace is never deleted, because it can hold objects that the project does not own.
//!
//! Invariant: the data of a bind mount is never deleted, and neither is the record of its place.

mod plan;

use std::{io, slice, time::Duration};

use quorate_args::{
    Image, Verb,
    compose::{ComposeDown, RemovedImages},
};
use quorate_client::{
    error::CliError,
    output::{object_name, progress::Progress},
    session::Session,
};
use quorate_commands::{
    compose_state::{
        inventory::{self, POLL_INTERVAL},
        observed_storage::{self, MOUNTS_KEY},
        record,
    },
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{MountRecord, Options};
use quorate_objects::{kinds::PODS, object::Object};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use tokio::time::{Instant, sleep};

pub(crate) use self::plan::{Plan, suggest_name};
use crate::{
    definitions::DEFINITIONS_KEY,
    deployed::{self, DeployedService, Selection},
    image_watch, lifecycle,
    release::History,
    request,
};

/// Time after its grace period within which a reachable node confirms that a pod has stopped.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeDown,
) -> Result<(), CliError> {
    // The images are determined first, so that an unreadable file fails the command before it changes anything.
    let images = built_images(options, arguments)?;
    let mut status = request::await_idle(session, project, arguments.wait_timeout).await?;
    let plan = Box::pin(Plan::new(session, options, project, arguments)).await?;
    // A waiting operation would go on to create services, so it is cancelled. After one cancellation, it still observes
    // the services that stay.
    if status.active().is_some() || arguments.services.is_empty() {
        status = request::cancel(session, project, status).await?;
    }
    if arguments.services.is_empty() {
        // The second cancellation also ends the operation's observation of its release.
        request::cancel(session, project, status).await?;
    }
    let deadline = Instant::now() + arguments.wait_timeout;

    // The nodes of the claims in place are read now, because the deletions below lose that information.
    let mounts = match plan.reduces_record {
        true => observed_storage::storage(session, project).await?.record,
        false => None,
    };
    let unconfirmed = Box::pin(remove_services(session, project, &plan, arguments.timeout, deadline)).await?;
    for pod in &unconfirmed {
        let node = pod.as_pod().spec().node_name().unwrap_or_default();
        writeln!(session.console.err, "warning: node {node} has not confirmed that {} stopped", object_name(pod))?;
    }
    // A service needs the names of its dependencies until it has stopped.
    inventory::delete_all(session, &plan.support).await?;
    if plan.reduces_record {
        reduce_record(session, project, mounts, &plan).await?;
        // Data that stays still needs the release that has written it.
        if !plan.keeps_claims {
            Box::pin(History::read(session, project).await?.clear(session)).await?;
        }
    }
    Box::pin(image_watch::after_down(session, project)).await?;
    for claim in &plan.claims {
        inventory::delete_all(session, slice::from_ref(claim)).await?;
    }
    // A claim stays until its pods are gone.
    for claim in plan.claims.iter().filter(|_| unconfirmed.is_empty()) {
        inventory::wait_until_gone(session, claim, deadline).await?;
    }
    inventory::delete_all(session, &plan.volumes).await?;
    if plan.objects().next().is_none() && plan.notes.is_empty() {
        session.print_no_resources(true)?;
    }
    for note in &plan.notes {
        writeln!(session.console.err, "note: {note}")?;
    }
    Box::pin(remove_images(session, images, arguments)).await
}

/// Deletes the workloads, and waits for their pods. Returns the pods whose nodes have not confirmed their stop.
async fn remove_services(
    session: &mut Session<'_>,
    project: &str,
    plan: &Plan,
    timeout: Option<u32>,
    deadline: Instant,
) -> Result<Vec<Object>, CliError> {
    inventory::delete_all(session, &plan.one_off_pods).await?;
    let mut pending: Vec<&DeployedService> = plan.services.iter().collect();
    loop {
        let dependencies = pending.iter().flat_map(|service| &service.dependencies);
        let needed: Selection = dependencies.map(|dependency| dependency.service.clone()).collect();
        let (later, now): (Vec<&DeployedService>, Vec<_>) =
            pending.into_iter().partition(|it| needed.contains(&it.name));
        let workloads: Vec<Object> = now.iter().map(|service| service.workload.clone()).collect();
        inventory::delete_all(session, &workloads).await?;
        let is_due =
            |pod: &Object| plan.removes(pod) && later.iter().all(|it| inventory::service_of(pod) != Some(&it.name));
        let unconfirmed = wait_for_pods(session, project, &is_due, timeout, deadline).await?;
        if later.is_empty() {
            return Ok(unconfirmed);
        }
        pending = later;
    }
}

/// Waits until the pods that `is_due` selects are gone. Returns the pods whose nodes have not confirmed their stop.
/// `timeout` shortens the grace periods.
async fn wait_for_pods(
    session: &Session<'_>,
    project: &str,
    is_due: &dyn Fn(&Object) -> bool,
    timeout: Option<u32>,
    deadline: Instant,
) -> Result<Vec<Object>, ApiError> {
    let progress = Progress::items("Stopping pods", 0);
    loop {
        let mut pods = inventory::list(session, project, &[&PODS]).await?;
        pods.retain(is_due);
        if let Some(seconds) = timeout {
            for pod in pods.iter().filter(|pod| pod.is_terminating()) {
                // A grace period of zero would also remove a pod whose node cannot confirm that the pod has stopped.
                lifecycle::shorten_grace_period(session, pod, seconds.max(1)).await?;
            }
        }
        let now = session.clock.wall();
        let is_overdue = |pod: &Object| {
            let due = pod.deletion_timestamp().and_then(|due| due.parse::<Timestamp>().ok());
            due.is_some_and(|due| now.as_second() - due.as_second() > CONFIRMATION_TIMEOUT.as_secs().cast_signed())
        };
        let Some(pod) = pods.iter().find(|pod| !is_overdue(pod)) else { return Ok(pods) };
        if Instant::now() >= deadline {
            let because = format!("{} has not stopped", object_name(pod));
            let error = ApiError::new(Reason::Timeout, format!("timed out stopping project {project}"), because);
            return Err(error.hint(inventory::explain(session, pod)));
        }
        progress.set_remaining(pods.len());
        sleep(POLL_INTERVAL).await;
    }
}

/// Reduces the record to the places of bind mounts and the names of the claims that stay, or deletes it.
async fn reduce_record(
    session: &Session<'_>,
    project: &str,
    mounts: Option<MountRecord>,
    plan: &Plan,
) -> Result<(), ApiError> {
    let mounts = mounts.or_else(|| plan.keeps_pin_claim.then(MountRecord::of_pin_claim));
    let mut keys = Vec::new();
    if let Some(mounts) = mounts.and_then(MountRecord::release) {
        record::write(session, project, MOUNTS_KEY, &mounts).await?;
        keys.push(MOUNTS_KEY);
    }
    if plan.keeps_claims {
        keys.push(DEFINITIONS_KEY);
    }
    if keys.is_empty() {
        return record::delete(session, project).await;
    }
    match record::retain(session, project, &keys).await {
        // Version 0.2 and `quorate apply` write no record.
        Err(error) if error.reason == Reason::NotFound => Ok(()),
        retained => retained,
    }
}

/// Returns the images that `--rmi` removes, which are the built ones. Other images may be shared, and may exist in no
/// registry.
fn built_images(options: &Options, arguments: &ComposeDown) -> Result<Vec<String>, CliError> {
    let Some(scope) = arguments.rmi else { return Ok(Vec::new()) };
    let outline = match arguments.services.is_empty() {
        true => quorate_compose::outline(options, &LocalFiles),
        false => deployed::full_outline(options),
    };
    let mut images = Vec::new();
    for service in outline.map_err(compose::load_error)?.services {
        let is_selected = arguments.services.is_empty() || arguments.services.contains(&service.name);
        let is_in_scope = scope == RemovedImages::All || !service.has_image_key;
        if is_selected && service.is_built && is_in_scope {
            images.push(service.image);
        }
    }
    Ok(images)
}

async fn remove_images(session: &mut Session<'_>, names: Vec<String>, arguments: &ComposeDown) -> Result<(), CliError> {
    if arguments.rmi == Some(RemovedImages::All) {
        writeln!(session.console.err, "note: each node removes pulled images when it needs their space")?;
    }
    match quorate_commands::run(session, Verb::Image(Image::Remove { names }), &mut io::empty()).await {
        Err(CliError::Api(mut errors)) => {
            // A service that was never built has no image.
            errors.retain(|error| error.reason != Reason::NotFound);
            CliError::if_any(errors)
        }
        removed => removed,
    }
}
