//! The stop and start of containers whose pods stay, through the annotations of [`run_state`].

use std::time::Duration;

use quorate_client::{output::object_name, session::Session};
use quorate_commands::compose_state::inventory::{self, POLL_INTERVAL};
use quorate_objects::{
    kinds::PODS,
    object::Object,
    pod::{
        run_state::{self, PAUSED, STOPPED},
        task,
    },
};
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// Time within which a node must confirm a request that needs no grace period.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets annotations of a pod, and removes those that are null. A pod that is gone needs none.
pub(super) async fn annotate(session: &Session<'_>, pod: &Object, annotations: &Value) -> Result<(), ApiError> {
    match session.patch(&PODS, pod.name(), &json!({"metadata": {"annotations": annotations}}), false).await {
        Err(error) if error.reason == Reason::NotFound => Ok(()),
        patched => patched.map(drop),
    }
}

/// Waits until a pod satisfies `is_confirmed`, and returns it. Returns `None` if it has ended meanwhile.
/// `what` is the summary of the error.
pub(super) async fn wait_for_node(
    session: &Session<'_>,
    pod: &Object,
    what: &str,
    is_confirmed: impl Fn(&Object) -> bool,
) -> Result<Option<Object>, ApiError> {
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    loop {
        let found = inventory::find(session, pod).await?.filter(|found| found.as_pod().is_active());
        if found.as_ref().is_none_or(&is_confirmed) {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            let because = format!("the node of {} has not confirmed it", object_name(pod));
            return Err(ApiError::new(Reason::Timeout, what, because).hint(inventory::explain(session, pod)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks a pod's node to stop its containers within `seconds`, unless an earlier request allows at most that time.
pub(super) async fn request_stop(session: &Session<'_>, pod: &Object, seconds: u32) -> Result<(), ApiError> {
    let requested = pod.annotation(STOPPED).and_then(|value| value.parse::<u32>().ok());
    if requested.is_some_and(|requested| requested <= seconds) {
        return Ok(());
    }
    annotate(session, pod, &json!({STOPPED: seconds.to_string(), PAUSED: null})).await
}

/// Returns whether none of a pod's containers runs, or will until it is started.
pub(super) fn has_stopped(pod: &Object) -> bool {
    let view = pod.as_pod();
    let mut statuses = view.status().container_statuses().peekable();
    let is_confirmed = statuses.peek().is_some() && statuses.all(run_state::is_container_stopped);
    // The controller removes an inherited exit from a pod that has no node.
    let needs_no_node = view.node_name().is_none() && !task::has_inherited_exit(pod);
    run_state::is_stopped(pod) && !pod.is_terminating() && (is_confirmed || needs_no_node)
}

/// Lets stopped pods run again. Waits until their status shows the start, because the callers would take the old status
/// for a failure.
pub(super) async fn start(session: &Session<'_>, pods: &[Object]) -> Result<(), ApiError> {
    for pod in pods {
        annotate(session, pod, &json!({STOPPED: null})).await?;
    }
    let is_starting = |pod: &Object| {
        let mut statuses = pod.as_pod().status().container_statuses();
        pod.as_pod().is_lost() || !statuses.any(run_state::is_container_stopped)
    };
    for pod in pods {
        match wait_for_node(session, pod, "timed out starting a container", is_starting).await {
            // The callers wait for the service, with the user's limit. A node may still be booting.
            Err(error) if error.reason == Reason::Timeout => break,
            waited => drop(waited?),
        }
    }
    Ok(())
}

/// Runs a pod that has finished again. It keeps its files.
pub(crate) async fn run_again(session: &Session<'_>, pod: &Object) -> Result<(), ApiError> {
    request_stop(session, pod, 0).await?;
    let stopped = wait_for_node(session, pod, "timed out starting a completed container", has_stopped).await;
    start(session, std::slice::from_ref(pod)).await?;
    stopped.map(drop)
}
