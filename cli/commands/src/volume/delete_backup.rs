//! `quorate backup delete`: delete one backup of volumes or of the site from the backup target.
//!
//! The cluster repeats the check for a last backup when it deletes.

use std::io::Read;

use quorate_args::DeleteBackup;
use quorate_client::{
    error::CliError,
    session::{Filter, Session},
    volumes,
};
use quorate_objects::kinds::PERSISTENTVOLUMECLAIMS;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{OperationStatus, VolumeRequest},
};
use quorate_storage::volume_backup::selection;

use super::{
    backups::{self, Origins},
    follow,
};

const DELETE_FAILED: &str = "failed to delete the backup";

/// The backup that the command deletes.
struct Selected {
    /// `None` for a backup of the site.
    namespace: Option<String>,
    id: String,
    description: String,
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    arguments: &DeleteBackup,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let Selected { namespace, id, description } = if arguments.site {
        // No request lists the site's backups.
        Selected { namespace: None, id: arguments.id.clone(), description: format!("site backup {}", arguments.id) }
    } else {
        select_volume_backup(session, arguments).await?
    };
    if arguments.yes {
        writeln!(session.console.err, "Deleting {description}.")?;
    } else {
        backups::confirm(session, &format!("Delete {description}? This cannot be undone."), DELETE_FAILED, stdin)?;
    }
    let request =
        VolumeRequest::DeleteBackup { request: session.client.request_id(), namespace, id, force: arguments.force };
    let operation: OperationStatus = volumes::request(&session.client, request, DELETE_FAILED).await?;
    follow::follow(session, vec![operation], arguments.wait).await
}

async fn select_volume_backup(session: &Session<'_>, arguments: &DeleteBackup) -> Result<Selected, ApiError> {
    let namespace = session.namespace();
    let listed = backups::list(session, None).await?;
    let backup = selection::find(&listed, &arguments.id).map_err(|error| {
        let hint = format!("see `quorate backup list -n {namespace}`, or add --site for a backup of the site");
        backups::selection_error(DELETE_FAILED, &error, namespace).hint(hint)
    })?;
    let remaining = selection::latest_without(&listed, backup);
    let mut all = Vec::new();
    let mut left_without = Vec::new();
    for volume in &backup.volumes {
        all.push(format!("pvc/{}", volume.claim));
        if remaining.get(&volume.directory) == Some(&None) {
            left_without.push(format!("pvc/{}", volume.claim));
        }
    }
    let last = format!("the last backup of a volume of {}", left_without.join(", "));
    if !left_without.is_empty() && !arguments.force {
        let error = ApiError::new(Reason::Conflict, DELETE_FAILED, format!("it is {last}"));
        return Err(error.hint("add --force to delete it all the same"));
    }

    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let described = Origins::new(&stored, &[]).describe(backup, session.clock.wall());
    let mut description = format!("{described} of {} in namespace {namespace}", all.join(", "));
    if !left_without.is_empty() {
        description = format!("{description}, which is {last}");
    }
    Ok(Selected { namespace: Some(namespace.to_owned()), id: backup.id.clone(), description })
}
