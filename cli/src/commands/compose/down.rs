//! `quorate compose down`: delete the objects of a project.
//!
//! The namespace is never deleted, because it can hold objects that the project does not own.

use std::{slice, time::Duration};

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use tokio::time::{Instant, sleep};

use super::inventory::{self, POLL_INTERVAL, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS};
use crate::{
    args::compose::ComposeDown,
    error::CliError,
    output::{object_name, progress::Progress},
    session::Session,
};

/// Time after its grace period within which a reachable node confirms that a pod has stopped.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(session: &mut Session<'_>, project: &str, arguments: &ComposeDown) -> Result<(), CliError> {
    let deadline = Instant::now() + arguments.wait_timeout;
    let running = inventory::list(session, project, &[ROUTING_KINDS, WORKLOAD_KINDS, &[&PODS]].concat()).await?;
    let support = inventory::list(session, project, SUPPORT_KINDS).await?;
    let claims = inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await?;
    if running.is_empty() && support.is_empty() && claims.is_empty() {
        return Ok(session.print_no_resources(true)?);
    }
    inventory::delete_all(session, &running).await?;
    let unconfirmed = wait_for_pods(session, project, deadline).await?;
    for pod in &unconfirmed {
        let node = pod.as_pod().spec().node_name().unwrap_or_default();
        writeln!(session.console.err, "warning: node {node} has not confirmed that {} stopped", object_name(pod))?;
    }
    inventory::delete_all(session, &support).await?;
    if !arguments.volumes {
        if !claims.is_empty() {
            let names: Vec<_> = claims.iter().map(Object::name).collect();
            writeln!(session.console.err, "note: kept the volumes {}; -v deletes them", names.join(", "))?;
        }
        return Ok(());
    }
    inventory::delete_all(session, &claims).await?;
    // A claim stays until its pods are gone.
    for claim in claims.iter().filter(|_| unconfirmed.is_empty()) {
        inventory::wait_until_gone(session, claim, deadline).await?;
    }
    // Only the claim of an NFS volume has no storage class. Listing volumes needs cluster-wide rights.
    if claims.iter().any(|claim| claim.text(&["spec", "storageClassName"]) == Some("")) {
        for volume in inventory::list(session, project, &[&PERSISTENTVOLUMES]).await? {
            if volume.text(&["spec", "claimRef", "namespace"]) == Some(session.namespace()) {
                inventory::delete_all(session, slice::from_ref(&volume)).await?;
            }
        }
    }
    Ok(())
}

/// Waits until the project's pods are gone. Returns those whose nodes do not confirm it.
async fn wait_for_pods(session: &Session<'_>, project: &str, deadline: Instant) -> Result<Vec<Object>, ApiError> {
    let progress = Progress::items("Stopping pods", 0);
    loop {
        let pods = inventory::list(session, project, &[&PODS]).await?;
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
