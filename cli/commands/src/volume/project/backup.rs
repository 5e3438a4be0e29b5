//! `quorate compose backup`.
//!
//! Invariant: the command succeeds only if it knows of nothing that is left out.

use std::time::Duration;

use quorate_args::compose::ComposeBackup;
use quorate_client::{error::CliError, session::Session};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Intent, MAX_VOLUMES, UnprotectedData},
};
use quorate_storage::volume_backup::coverage;

use super::{Project, by_node};
use crate::volume::{
    claims,
    follow::{Goal, OperationFollower, Wait},
    site_backup::{api_errors, back_up_objects},
    start::{self, ClaimGroup},
};

/// The wait for another backup of the site, which ends after ten minutes.
const SITE_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_SITE_RETRIES: u32 = 300;

const LEFT_OUT_HINT: &str = "if such data needs no backup, set its path to `host` under `x-quorate.paths`, or run \
    `quorate backup schedule CLAIM --off` for its claim";

/// Backs up the claims of a project in the session's namespace, and the cluster's objects if the user may.
///
/// # Errors
/// Fails if the project does not exist, if a backup fails, or if the project has data that no backup covers.
pub async fn back_up(session: &mut Session<'_>, name: &str, arguments: &ComposeBackup) -> Result<(), CliError> {
    if let Some(command) = &arguments.command {
        return Box::pin(super::backup_files::run(session, name, command)).await;
    }
    let what = format!("failed to back up project {name}");
    let project = Box::pin(Project::load_existing(session, name, &what)).await?;
    let namespace = session.namespace().to_owned();
    let mut groups = Vec::new();
    let (separate, own): (Vec<_>, Vec<_>) =
        project.volumes.iter().partition(|volume| project.separate_path(&volume.claim).is_some());
    for names in by_node(own).into_values() {
        // Beyond the limit, the cluster adds to each claim those that share a pod with it.
        let size = if names.len() > MAX_VOLUMES { 1 } else { MAX_VOLUMES };
        groups
            .extend(names.chunks(size).map(|part| ClaimGroup { namespace: namespace.clone(), claims: part.to_vec() }));
    }
    if groups.len() > 1 {
        let reason = format!("the volumes are on several nodes, or more than {MAX_VOLUMES}");
        writeln!(session.console.err, "note: {reason}, so they are not backed up at one point in time")?;
    }
    let follower = OperationFollower::new(Goal::CleanSuccess, Wait::start(arguments.wait));
    Box::pin(start::start_all(session, groups, &Intent::Backup, follower)).await?;

    let mut errors = api_errors(Box::pin(back_up_objects(session, arguments.wait, &mut [])).await)?;
    // A backup of the site that is running may predate the project's last change, so it is no substitute.
    for _ in 0..MAX_SITE_RETRIES {
        if arguments.wait.no_wait || errors.iter().all(|error| error.reason != Reason::AlreadyExists) {
            break;
        }
        tokio::time::sleep(SITE_RETRY_DELAY).await;
        errors = api_errors(Box::pin(back_up_objects(session, arguments.wait, &mut [])).await)?;
    }
    let has_objects = errors.is_empty();
    errors.retain(|error| error.reason != Reason::Forbidden);
    // These come last, because they can take long.
    let mut groups = Vec::new();
    for claim in by_node(separate).into_values().flatten() {
        let path = project.separate_path(&claim).unwrap_or_default();
        writeln!(session.console.err, "note: {path} gets a backup of its own, as volume {claim}")?;
        groups.push(ClaimGroup { namespace: namespace.clone(), claims: vec![claim] });
    }
    if !groups.is_empty() {
        let follower = OperationFollower::new(Goal::CleanSuccess, Wait::start(arguments.wait));
        errors.extend(api_errors(Box::pin(start::start_all(session, groups, &Intent::Backup, follower)).await)?);
    }
    CliError::if_any(errors)?;
    if !has_objects {
        let remedy = "if they are lost, `quorate compose up` creates them again after a restore";
        writeln!(session.console.err, "note: only an administrator can back up the project's objects; {remedy}")?;
    }
    let mut missing = Box::pin(left_out(session, &project)).await?;
    // The backups that have just started may cover these.
    missing.retain(|data| {
        !arguments.wait.no_wait || data.object.strip_prefix("pvc/").is_none_or(|it| project.volume(it).is_none())
    });
    if !missing.is_empty() {
        let because: Vec<String> = missing.iter().map(|data| format!("{}: {}", data.object, data.reason)).collect();
        let error = ApiError::new(Reason::Conflict, format!("{what} completely"), because.join("\n"));
        return Err(error.hint(LEFT_OUT_HINT).into());
    }
    if arguments.wait.no_wait {
        return Ok(());
    }

    let result = if has_objects {
        format!("Project {name} is backed up.")
    } else {
        format!("The data of project {name} is backed up.")
    };
    writeln!(session.console.out, "{result}")?;
    for workload in &project.workloads {
        for path in coverage::excluded_paths(workload) {
            writeln!(session.console.err, "note: {path} of service {} is excluded from backups", workload.name())?;
        }
    }
    if project.directory_volume().is_none() {
        writeln!(session.console.err, "note: the Compose files are in no volume, so keep a copy of them yourself")?;
    }
    Ok(())
}

/// Returns the claims and host paths of the project that no backup has.
async fn left_out(session: &Session<'_>, project: &Project) -> Result<Vec<UnprotectedData>, ApiError> {
    let mut unprotected = claims::list(session, false).await?.unprotected.unwrap_or_default();
    let of_claims = project.claims.iter().map(|claim| format!("pvc/{}", claim.name()));
    let of_workloads = project.workloads.iter().map(|it| format!("{}/{}", it.kind().to_lowercase(), it.name()));
    let objects: Vec<String> = of_claims.chain(of_workloads).collect();
    unprotected.retain(|data| objects.contains(&data.object));
    Ok(unprotected)
}
