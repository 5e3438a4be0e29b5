//! Follows the restore of a site's volumes and images, which the cluster runs.

use std::time::Duration;

use quorate_args::volume::OperationWaitArgs;
use quorate_client::{
    administration,
    client::{Client, is_retryable},
    error::CliError,
    follower::{self, FAILURE_TOLERANCE, FollowError, Follower, Step},
    output::progress::Progress,
    session::Session,
    volumes,
};
use quorate_commands::{image, volume::follow::follow};
use quorate_operations::site::{image_import::TASK_NAME, plan::SitePlan};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{OperationStatus, VolumeList, VolumeRequest},
};
use tokio::time::Instant;

use super::RESTORE_FAILED;

/// Interval between two listings of the images.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const REPEAT_HINT: &str = "the cluster keeps trying; run the same command again to wait for it";

/// Waits until the volumes and images of the plan are restored. It removes the undecided claims from the plan that
/// the user has since restored or deleted.
pub(super) async fn run(
    session: &mut Session<'_>,
    plan: &mut SitePlan,
    wait: OperationWaitArgs,
) -> Result<(), CliError> {
    let deadline = follower::deadline(wait.timeout);
    let request = VolumeRequest::Operations { namespace: None, id: None };
    let mut operations: Vec<OperationStatus> = volumes::request(&session.client, request, RESTORE_FAILED).await?;
    operations.retain(|operation| plan.restores.iter().any(|restore| restore.operation == operation.id));
    if plan.minimum_nodes > 1 && operations.iter().any(|operation| !operation.phase.is_final()) {
        writeln!(session.console.out, "The volumes are restored when {} nodes are Ready.", plan.minimum_nodes)?;
    }
    let followed = follow(session, operations, wait).await;
    if wait.no_wait {
        return followed;
    }
    let mut errors = match followed {
        // The record of a restore that failed before this command may have expired.
        Ok(()) => {
            let request = VolumeRequest::List { namespace: None };
            let list: VolumeList = volumes::request(&session.client, request, RESTORE_FAILED).await?;
            plan.undecided_claims.retain(|name, _| awaits_choice(&list, name));
            unrestored_claims(list, plan)
        }
        // Some restores have failed, and all have ended.
        Err(CliError::Api(errors)) if errors.iter().all(|error| error.reason == Reason::Conflict) => {
            errors.into_iter().map(|error| error.hint("repeat it with `quorate restore claim`")).collect()
        }
        Err(error) => return Err(error),
    };
    match wait_for_images(&session.client, plan, deadline).await {
        Ok(()) => {}
        Err(FollowError::Unknown(error)) => errors.push(error.hint(REPEAT_HINT)),
        Err(FollowError::TimedOut(_)) => {
            let error = ApiError::new(Reason::Timeout, "timed out waiting for the images", "some are on no node yet");
            errors.push(error.hint(REPEAT_HINT));
        }
    }
    if !plan.undecided_claims.is_empty() {
        let names: Vec<&str> = plan.undecided_claims.keys().map(String::as_str).collect();
        let because = format!("these claims have no data until you choose their backups: {}", names.join(", "));
        let hint = "run the `quorate restore claim` command that the warning gives for each";
        errors.push(ApiError::new(Reason::Conflict, RESTORE_FAILED, because).hint(hint));
    }
    CliError::if_any(errors)?;
    let claims: usize = plan.restores.iter().map(|restore| restore.claims.len()).sum();
    let is_complete = plan.lost_claims.is_empty() && plan.lost_images.is_empty() && plan.unprotected.is_empty();
    let result =
        if is_complete { "The site is restored." } else { "The restore has ended, without what the warnings name." };
    writeln!(session.console.out, "{result} Volumes: {claims}. Images: {}.", plan.images.len())?;
    Ok(())
}

/// Returns whether the claim `NAMESPACE/NAME` exists and has no data.
fn awaits_choice(list: &VolumeList, name: &str) -> bool {
    let claim = list.items.iter().find(|claim| format!("{}/{}", claim.namespace, claim.claim) == name);
    claim.is_some_and(|claim| claim.copies == 0)
}

/// Returns an error for each claim of the plan that exists and still has no data.
fn unrestored_claims(mut claims: VolumeList, plan: &SitePlan) -> Vec<ApiError> {
    claims.items.retain(|claim| claim.phase != "Bound" || claim.operation.as_deref() == Some("Restore"));
    let mut errors = Vec::new();
    for claim in claims.items {
        let mut in_namespace = plan.restores.iter().filter(|restore| restore.namespace == claim.namespace);
        if in_namespace.any(|restore| restore.claims.contains(&claim.claim)) {
            let because = format!("claim {}/{} is not restored", claim.namespace, claim.claim);
            let hint = format!("run `quorate restore claim {} -n {}`", claim.claim, claim.namespace);
            errors.push(ApiError::new(Reason::Conflict, RESTORE_FAILED, because).hint(hint));
        }
    }
    errors
}

async fn wait_for_images(client: &Client, plan: &SitePlan, deadline: Option<Instant>) -> Result<(), FollowError<!>> {
    let progress = Progress::items("Restoring images", plan.images.len());
    let poll = async || {
        Ok(match count_absent_images(client, plan).await {
            Ok(0) => Step::Done(()),
            Ok(absent) => {
                progress.set_remaining(absent);
                Step::Pending(format!("{absent} images are on no node"))
            }
            Err(error) => Step::Unknown(error),
        })
    };
    // A node that joins can cause an election.
    Follower { deadline, interval: |_| POLL_INTERVAL, is_transient: is_retryable, progress: None }.follow(poll).await
}

/// Counts the images of the plan that are still loaded and on no node. Fails if their import keeps failing.
async fn count_absent_images(client: &Client, plan: &SitePlan) -> Result<usize, ApiError> {
    let loaded = image::loaded(client).await?;
    let is_absent = |id: &&String| loaded.iter().any(|image| image.id == **id && image.nodes.is_empty());
    let absent = plan.images.keys().filter(is_absent).count();
    if absent == 0 {
        return Ok(0);
    }
    let mut tasks = administration::health(client).await?.tasks.into_iter();
    match tasks.find(|task| task.name == TASK_NAME && task.failing_seconds >= Some(FAILURE_TOLERANCE.as_secs())) {
        Some(task) => Err(ApiError::new(Reason::Conflict, RESTORE_FAILED, task.last_error.unwrap_or_default())),
        None => Ok(absent),
    }
}
