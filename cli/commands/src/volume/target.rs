//! `quorate volume target`: show, set and remove the place to which backups are written.

use quorate_args::{
    StatusOutput,
    volume::{TargetArgs, TargetCommand},
};
use quorate_client::{
    error::CliError,
    output::{self, TableWriter, progress::Progress},
    session::Session,
    volumes,
};
use quorate_proto::{
    error::ApiError,
    rpc::volume::{TargetStatus, VolumeRequest},
};

use super::{credentials, format};

const PASSWORD_NOTE: &str =
    "keep the password outside the cluster: it cannot be recovered, and nobody can read the backups without it";

/// Returns the backup target, if one is set.
pub(super) async fn current(session: &Session<'_>) -> Result<Option<TargetStatus>, ApiError> {
    volumes::request(&session.client, VolumeRequest::Target, "failed to read the backup target").await
}

pub(super) async fn run(session: &mut Session<'_>, arguments: TargetArgs) -> Result<(), CliError> {
    let client = session.client.clone();
    let target: Option<TargetStatus> = match &arguments.command {
        None => current(session).await?,
        Some(TargetCommand::Set(set)) => {
            let secrets = credentials::read(&set.location, &set.credentials, true)?;
            let settings = credentials::settings(&set.location, &secrets)?;
            let request = VolumeRequest::SetTarget { request: client.request_id(), target: Some(settings) };
            let _progress = Progress::spinner("Opening the backup target");
            let stored = volumes::request(&client, request, "failed to set the backup target").await?;
            writeln!(session.console.err, "note: {PASSWORD_NOTE}")?;
            stored
        }
        Some(TargetCommand::Remove) => {
            let request = VolumeRequest::SetTarget { request: client.request_id(), target: None };
            let stored = volumes::request(&client, request, "failed to remove the backup target").await?;
            writeln!(session.console.err, "note: existing backups remain where they are")?;
            stored
        }
    };
    if arguments.output == StatusOutput::Json {
        return output::json(&target, session.console.out);
    }
    let Some(target) = target else {
        return Ok(writeln!(session.console.out, "No backup target is set. `quorate volume target set` sets one.")?);
    };
    let mut rows = vec![
        vec!["Location:".to_owned(), target.location],
        vec!["Schedule:".to_owned(), format::schedule(target.schedule)],
        vec!["Last site backup:".to_owned(), format::ago(target.last_site_backup, session.clock.wall())],
    ];
    rows.extend(target.site_backup_error.map(|error| vec!["Site backup error:".to_owned(), error]));
    Ok(TableWriter::default().print(&rows, session.console.out)?)
}
