//! Population of new volumes from the image, which Docker does and Kubernetes does not.
//!
//! A temporary pod of the service's image copies the files. Unlike an init container, it can fail
//! without blocking the service, which it does for an image without a shell.

use std::collections::BTreeSet;

use quorate_compose::VolumeCopy;
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS, Registry},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::Propagation,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    inventory::{self, POLL_INTERVAL},
    readiness,
};
use crate::{
    commands::apply::{self, WriteMode},
    error::CliError,
    output::{escape_control_chars, progress::Progress},
    resource::compose,
    session::Session,
};

/// Marks a claim whose copy has been attempted, so that an interrupted `up` resumes.
const POPULATED: &str = "quorate.dev/compose-populated";

/// Runs the copies into the claims that are new.
pub(super) async fn run(
    session: &mut Session<'_>,
    project: &str,
    copies: &[&VolumeCopy],
    deadline: Instant,
) -> Result<(), CliError> {
    let claims = inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await?;
    let is_new = |name: &&String| claims.iter().any(|it| it.name() == *name && it.annotation(POPULATED).is_none());
    let mut populated = BTreeSet::new();
    for copy in copies.iter().filter(|copy| copy.claims.iter().any(|name| is_new(&name))) {
        run_pod(session, copy, deadline).await?;
        populated.extend(copy.claims.iter().filter(is_new));
    }
    let patch = json!({"metadata": {"annotations": {POPULATED: "true"}}});
    for name in populated {
        session.patch(&PERSISTENTVOLUMECLAIMS, name, &patch, false).await?;
    }
    Ok(())
}

async fn run_pod(session: &mut Session<'_>, copy: &VolumeCopy, deadline: Instant) -> Result<(), CliError> {
    let manifest = compose::to_manifest(&copy.pod, "create")?;
    let volumes = copy.claims.join(", ");
    if let Some(leftover) = inventory::find(session, &manifest.object).await? {
        remove(session, &leftover, deadline).await?;
    }
    apply::write(session, Registry::builtin(), WriteMode::Create, &manifest, false).await?;
    let progress = Progress::spinner(&format!("Preparing volume {volumes}"));
    let mut reported = None;
    let pod = loop {
        let pod = session.get(&PODS, manifest.object.name(), ReadConsistency::Linearizable).await?;
        if matches!(pod.as_pod().status().phase(), Some("Succeeded" | "Failed")) {
            break pod;
        }
        let problem = readiness::pod_problem(&pod);
        if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
            writeln!(session.console.err, "volume {volumes}: {}", escape_control_chars(problem))?;
        }
        if Instant::now() >= deadline {
            let because = problem.unwrap_or_else(|| "the copy from the image has not finished".to_owned());
            let what = format!("timed out preparing volume {volumes}");
            let error = ApiError::new(Reason::Timeout, what, escape_control_chars(&because));
            return Err(error.hint(inventory::explain(session, &pod)).into());
        }
        reported = problem.or(reported);
        sleep(POLL_INTERVAL).await;
    };
    drop(progress);
    if pod.as_pod().status().phase() == Some("Failed") {
        let cause = readiness::pod_problem(&pod).unwrap_or_default();
        let message = format!("the image's files were not copied to volume {volumes}, which needs `sh` and `cp`");
        writeln!(session.console.err, "warning: {}: {message}: {}", manifest.origin, escape_control_chars(&cause))?;
    }
    Ok(remove(session, &pod, deadline).await?)
}

async fn remove(session: &Session<'_>, pod: &Object, deadline: Instant) -> Result<(), ApiError> {
    inventory::delete(session, pod, Propagation::Background).await?;
    inventory::wait_until_gone(session, pod, deadline).await
}
