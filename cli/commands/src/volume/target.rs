//! `quorate volume target`: show, set, reset and remove the place to which backups are written.

use std::io::{self, Read};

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

use super::{backups, credentials, format, recovery_file::Recovery};

const PASSWORD_NOTE: &str =
    "keep the password outside the cluster: it cannot be recovered, and nobody can read the backups without it";

const RESET_FAILED: &str = "failed to reset the backup target";
const RESET_QUESTION: &str = "Whoever has created the repositories that are in the target now can read all later \
    backups, and no volume counts as backed up until its next backup. Accept them in place of the recorded ones?";

/// Returns the backup target, if one is set.
pub async fn current(session: &Session<'_>) -> Result<Option<TargetStatus>, ApiError> {
    volumes::request(&session.client, VolumeRequest::Target, "failed to read the backup target").await
}

pub(super) async fn run(
    session: &mut Session<'_>,
    arguments: &TargetArgs,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let client = session.client.clone();
    let target: Option<TargetStatus> = match &arguments.command {
        None => current(session).await?,
        Some(TargetCommand::Set(given)) => {
            let stored = set(session, &credentials::read(&given.target, true)?, given.allow_same_file_system).await?;
            writeln!(session.console.err, "note: {PASSWORD_NOTE}")?;
            Some(stored)
        }
        Some(TargetCommand::Reset { yes }) => {
            if !*yes {
                backups::confirm(session, RESET_QUESTION, RESET_FAILED, stdin)?;
            }
            let progress = Progress::spinner("Opening the backup target");
            let request = VolumeRequest::ResetTarget { request: client.request_id() };
            let stored = volumes::request(&client, request, RESET_FAILED).await?;
            drop(progress);
            writeln!(session.console.err, "note: `quorate backup now` writes new backups of everything")?;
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
    match target {
        Some(target) => print(session, &target)?,
        None => writeln!(session.console.out, "No backup target is set. `quorate backup setup` sets one.")?,
    }
    Ok(())
}

/// Makes a location the cluster's backup target.
pub(super) async fn set(
    session: &Session<'_>,
    target: &Recovery,
    allows_same_file_system: bool,
) -> Result<TargetStatus, ApiError> {
    let settings = credentials::settings(target, allows_same_file_system);
    let request = VolumeRequest::SetTarget { request: session.client.request_id(), target: Some(settings) };
    let _progress = Progress::spinner("Opening the backup target");
    volumes::request(&session.client, request, "failed to set the backup target").await
}

pub(super) fn print(session: &mut Session<'_>, target: &TargetStatus) -> io::Result<()> {
    let now = session.clock.wall();
    let row = |label: &str, value: &str| vec![label.to_owned(), value.to_owned()];
    let mut rows = vec![
        row("Location:", &target.location),
        row("Schedule:", &format::cluster_schedule(target)),
        row("Last site backup:", &format::ago(target.last_site_backup, now)),
    ];
    rows.extend(target.site_backup_error.as_deref().map(|error| row("Site backup error:", error)));
    rows.push(row("Site verified:", &format::ago(target.last_site_verified, now)));
    rows.extend(target.site_verification_error.as_deref().map(|error| row("Verification error:", error)));
    TableWriter::default().print(&rows, session.console.out)
}
