//! `quorate site backup`: back up all volumes, and the objects and loaded images.
//!
//! The volumes are requested first, so that a restore as of the site's backup finds those of the same run. The
//! objects do not wait for them, because tenants decide how long their backup commands take.
//!
//! Invariant: the command says that the site is backed up only if the cluster knows of no data without a backup.

use std::time::Duration;

use quorate_args::{
    BackupNow,
    site::SiteBackupArgs,
    volume::{BackupArgs, OperationWaitArgs},
};
use quorate_client::{error::CliError, session::Session, volumes};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Intent, OperationStatus, VolumeRequest},
};

use super::{
    claims,
    follow::{Goal, OperationFollower, Wait},
    format,
    start::{self, ClaimGroup},
    target,
};

const BACKUP_FAILED: &str = "failed to back up the site";

/// Time for which an upgrade waits for the backup target. The backup continues in the cluster.
const UPGRADE_WAIT: Duration = Duration::from_secs(60);

/// The backups of the volumes, before they are followed.
#[derive(Default)]
struct VolumeBackups {
    recorded: Vec<OperationStatus>,
    refusals: Vec<ApiError>,
    /// The claims that have yet to be requested.
    remaining: Vec<ClaimGroup>,
}

/// Runs `quorate backup now`, which backs up the site unless the user selects a part of it.
pub(crate) async fn now(session: &mut Session<'_>, arguments: BackupNow) -> Result<(), CliError> {
    let BackupNow { claims, all, all_namespaces, wait } = arguments;
    if all || all_namespaces || !claims.is_empty() || session.named_namespace.is_some() {
        return Box::pin(start::back_up(session, BackupArgs { all: claims.is_empty(), claims, all_namespaces, wait }))
            .await;
    }
    if wait.no_wait {
        let hint = "omit --no-wait, or back up only the claims with -A";
        return Err(CliError::usage(BACKUP_FAILED, "the command starts its parts one after another", hint));
    }
    Box::pin(run(session, &SiteBackupArgs { timeout: wait.timeout })).await
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: &SiteBackupArgs) -> Result<(), CliError> {
    let Some(target) = target::current(session).await? else {
        let error = ApiError::new(Reason::NotFound, BACKUP_FAILED, "the cluster has no backup target");
        return Err(error.hint("set one with `quorate backup setup`").into());
    };
    let wait = OperationWaitArgs { no_wait: false, timeout: arguments.timeout };
    // One part's failure must not leave the rest of the site without a backup.
    let mut volumes = match start::bound_claims(session, true).await {
        Ok(remaining) => VolumeBackups { remaining, ..VolumeBackups::default() },
        Err(error) => VolumeBackups { refusals: vec![error], ..VolumeBackups::default() },
    };
    volumes.record(session).await;
    let object_errors = api_errors(Box::pin(back_up_objects(session, wait, &mut volumes.recorded)).await)?;
    let volume_errors = api_errors(Box::pin(volumes.finish(session, wait)).await)?;

    let state = |errors: &[ApiError]| if errors.is_empty() { "complete" } else { "incomplete" };
    let (volume_state, object_state) = (state(&volume_errors), state(&object_errors));
    let mut errors = [volume_errors, object_errors].concat();
    let warnings: Vec<String> = match claims::list(session, true).await {
        Ok(list) => list.unprotected.iter().flatten().map(format::unprotected).collect(),
        Err(error) => {
            errors.push(error);
            Vec::new()
        }
    };
    if errors.is_empty() && warnings.is_empty() {
        return Ok(writeln!(session.console.out, "The site is backed up in {}.", target.location)?);
    }
    if errors.is_empty() {
        let written = "the objects, the loaded images and the volumes of the built-in classes";
        writeln!(session.console.out, "Wrote {written} to {}. The warnings name what is left out.", target.location)?;
    } else {
        writeln!(session.console.out, "Volumes:             {volume_state}")?;
        writeln!(session.console.out, "Objects and images:  {object_state}")?;
    }
    session.warn(&warnings)?;
    CliError::if_any(errors)
}

/// Backs up the objects and images, if the cluster has a target. One that is down must not hold up an upgrade.
pub async fn before_upgrade(session: &mut Session<'_>) -> Result<(), CliError> {
    let Some(target) = target::current(session).await? else { return Ok(()) };
    let wait = OperationWaitArgs { no_wait: false, timeout: UPGRADE_WAIT };
    match api_errors(Box::pin(back_up_objects(session, wait, &mut [])).await)?.first() {
        None => writeln!(session.console.out, "Saved a backup to {}.", target.location)?,
        Some(error) => session.warn(&[format!("{} has no backup from now: {}", target.location, error.because)])?,
    }
    Ok(())
}

impl VolumeBackups {
    /// Requests the backups without waiting. Those beyond a namespace's limit of unfinished operations remain.
    async fn record(&mut self, session: &Session<'_>) {
        let mut refused = Vec::new();
        for group in std::mem::take(&mut self.remaining) {
            if self.includes(&group) {
                continue;
            }
            let started = Box::pin(start::start(session, &group, &Intent::Backup)).await;
            match started {
                Ok(operation) => self.recorded.push(operation),
                Err(error) if error.reason == Reason::TooManyRequests => refused.push(group),
                Err(error) => self.refusals.push(error),
            }
        }
        refused.retain(|group| !self.includes(group));
        self.remaining = refused;
    }

    /// Returns whether a recorded backup has these claims. It also takes those that share a pod with its own.
    fn includes(&self, group: &ClaimGroup) -> bool {
        self.recorded.iter().any(|operation| {
            let has_claims = group.claims.iter().all(|claim| operation.claims.contains(claim));
            operation.namespace.as_ref() == Some(&group.namespace) && has_claims
        })
    }

    /// Requests the remaining backups, and follows all.
    async fn finish(self, session: &mut Session<'_>, wait: OperationWaitArgs) -> Result<(), CliError> {
        let mut follower = OperationFollower::new(Goal::CleanSuccess, Wait::start(wait));
        for operation in self.recorded {
            follower.add(operation);
        }
        for error in self.refusals {
            follower.add_error(error);
        }
        start::start_all(session, self.remaining, &Intent::Backup, follower).await
    }
}

/// Backs up the objects and images. `later` are the backups of volumes that run meanwhile.
pub(super) async fn back_up_objects(
    session: &mut Session<'_>,
    wait: OperationWaitArgs,
    later: &mut [OperationStatus],
) -> Result<(), CliError> {
    let request = VolumeRequest::BackUpSite { request: session.client.request_id() };
    let started: OperationStatus = volumes::request(&session.client, request, BACKUP_FAILED).await?;
    let mut follower = OperationFollower::new(Goal::CleanSuccess, Wait::start(wait));
    follower.add(started);
    follower.finish_before(session, later).await
}

/// Returns the failures of a part, unless they end the whole command.
pub(super) fn api_errors(outcome: Result<(), CliError>) -> Result<Vec<ApiError>, CliError> {
    match outcome {
        Ok(()) => Ok(Vec::new()),
        Err(CliError::Api(errors)) => Ok(errors),
        Err(error) => Err(error),
    }
}
