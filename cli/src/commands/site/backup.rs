//! `quorate site backup`: back up all volumes, and then the objects and loaded images.
//!
//! The objects come last, so that a restore as of their time finds the volumes of the same run.

use quorate_args::{
    Verb,
    site::SiteBackupArgs,
    volume::{BackupArgs, OperationWaitArgs, VolumeCommand},
};
use quorate_client::{error::CliError, session::Session, volumes};
use quorate_commands::volume::follow::follow;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{OperationStatus, TargetStatus, VolumeList, VolumeRequest},
};

const BACKUP_FAILED: &str = "failed to back up the site";

pub(crate) async fn run(session: &mut Session<'_>, arguments: &SiteBackupArgs) -> Result<(), CliError> {
    let target: Option<TargetStatus> = volumes::request(&session.client, VolumeRequest::Target, BACKUP_FAILED).await?;
    let Some(target) = target else {
        let error = ApiError::new(Reason::NotFound, BACKUP_FAILED, "the cluster has no backup target");
        return Err(error.hint("set one with `quorate volume target set`").into());
    };
    let wait = OperationWaitArgs { no_wait: false, timeout: arguments.timeout };
    // One volume's failure must not leave the rest of the site without a backup.
    let volume_errors = api_errors(back_up_volumes(session, wait).await)?;
    let object_errors = api_errors(back_up_objects(session, wait).await)?;
    if volume_errors.is_empty() && object_errors.is_empty() {
        writeln!(session.console.out, "The site is backed up in {}.", target.location)?;
        return Ok(());
    }
    let state = |errors: &[ApiError]| if errors.is_empty() { "complete" } else { "incomplete" };
    writeln!(session.console.out, "Volumes:             {}", state(&volume_errors))?;
    writeln!(session.console.out, "Objects and images:  {}", state(&object_errors))?;
    Err(CliError::Api([volume_errors, object_errors].concat()))
}

/// Returns the failures of a part, unless they end the whole command.
fn api_errors(outcome: Result<(), CliError>) -> Result<Vec<ApiError>, CliError> {
    match outcome {
        Ok(()) => Ok(Vec::new()),
        Err(CliError::Api(errors)) => Ok(errors),
        Err(error) => Err(error),
    }
}

async fn back_up_volumes(session: &mut Session<'_>, wait: OperationWaitArgs) -> Result<(), CliError> {
    let request = VolumeRequest::List { namespace: None };
    let claims: VolumeList = volumes::request(&session.client, request, BACKUP_FAILED).await?;
    if claims.items.iter().all(|claim| claim.volume.is_none()) {
        return Ok(());
    }
    let all = BackupArgs { claims: Vec::new(), all: true, all_namespaces: true, wait };
    quorate_commands::run(session, Verb::Volume(VolumeCommand::Backup(all)), &mut std::io::empty()).await
}

async fn back_up_objects(session: &mut Session<'_>, wait: OperationWaitArgs) -> Result<(), CliError> {
    let request = VolumeRequest::BackUpSite { request: session.client.request_id() };
    let started: OperationStatus = volumes::request(&session.client, request, BACKUP_FAILED).await?;
    let request = VolumeRequest::Operations { namespace: None, id: Some(started.id.clone()) };
    Box::pin(follow(session, vec![started], wait)).await?;
    // A backup that lacks an image succeeds with an error.
    let mut ended: Vec<OperationStatus> = volumes::request(&session.client, request, BACKUP_FAILED).await?;
    match ended.pop().and_then(|operation| operation.error) {
        Some(error) => Err(ApiError::new(Reason::Conflict, "failed to finish the site backup", error).into()),
        None => Ok(()),
    }
}
