//! `quorate backup setup`: set the backup target and the cluster's schedule, and say what they leave out.
//!
//! Invariant: an existing schedule changes only in the settings that the flags name.

use std::{io::Read, path::Path};

use quorate_args::{BackupSetup, volume::ScheduleFlags};
use quorate_client::{error::CliError, session::Session};
use quorate_objects::{kinds::NODES, node_fault::NodeFault, object::Object};
use quorate_proto::rpc::volume::{Schedule, TargetCredentials, TargetStatus, VolumeList};
use quorate_storage::backup_target::location::Location;

use super::{
    claims, credentials,
    recovery_file::{Recovery, RecoveryFiles},
    schedule, sftp_login, target,
};
use crate::compose_state::observed_storage::list_if_allowed;

/// The schedule of a cluster that has none, unless the user changes it.
const NEW_SCHEDULE: Schedule = Schedule { keep_weekly: 4, keep_monthly: 6, ..schedule::DEFAULT };

pub(crate) async fn run(
    session: &mut Session<'_>,
    arguments: &BackupSetup,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    schedule::check_limits(&arguments.schedule)?;
    let (status, recovery_note) = Box::pin(set_target(session, arguments, stdin)).await?;
    writeln!(session.console.out, "{recovery_note}\n")?;
    set_schedule(session, status, &arguments.schedule).await
}

/// Sets up backups from the text of a recovery file. It reads no file and no variable, and so suits the dashboard.
pub async fn run_with_recovery(session: &mut Session<'_>, text: &str) -> Result<(), CliError> {
    let recovery = Recovery::parse(text)
        .map_err(|because| CliError::usage("invalid recovery file", because, "reload the page"))?;
    let status = target::set(session, &credentials::check(&recovery)?, false).await?;
    set_schedule(session, status, &ScheduleFlags::default()).await
}

async fn set_schedule(session: &mut Session<'_>, status: TargetStatus, flags: &ScheduleFlags) -> Result<(), CliError> {
    let status = schedule::set(session, status.schedule, NEW_SCHEDULE, flags).await?;
    target::print(session, &status)?;

    let list = claims::list(session, true).await?;
    let nodes = list_if_allowed(session, &NODES).await?;
    let start =
        if status.last_site_backup.is_none() { "The first backups start now" } else { "Backups follow this schedule" };
    let verification = match status.schedule.map(|schedule| schedule.verify_bytes) {
        Some(1..) => "are verified",
        Some(0) | None => "are not verified",
    };
    writeln!(session.console.out, "\n{start}, and {verification}. `quorate volume list -A` shows their state.")?;
    Ok(session.warn(&[left_out(&list), without_room(&nodes)].concat())?)
}

/// Sets the target and writes its recovery file. Also returns what the user must know about that file.
async fn set_target(
    session: &mut Session<'_>,
    arguments: &BackupSetup,
    stdin: &mut dyn Read,
) -> Result<(TargetStatus, String), CliError> {
    let files = RecoveryFiles::new(arguments.recovery_file.as_deref());
    let given = &arguments.target;
    let lacks_ssh_files = given.location.starts_with("sftp:")
        && (given.credentials.ssh_key_file.is_none() || given.credentials.ssh_known_hosts_file.is_none());
    let has_password = given.credentials.password_file.is_some();
    let has_all_credentials = has_password && !lacks_ssh_files;
    if has_all_credentials || credentials::named_file(given)?.is_some() {
        let recovery = credentials::read(given, true)?;
        let status = target::set(session, &recovery, arguments.allow_same_file_system).await?;
        return match files.finish(&recovery) {
            Ok(path) => Ok((status, describe_file(&path))),
            // A script that brings its own password may run where nothing can be written.
            Err(error) if arguments.recovery_file.is_none() => {
                session.warn(&[format!("{}: {}", error.what, error.because)])?;
                Ok((status, "Keep the location and its credentials outside this site.".to_owned()))
            }
            Err(error) => Err(error.into()),
        };
    }

    let location = Location::parse(&given.location).ok();
    let current = target::current(session).await?;
    let current = current.zip(location.as_ref()).filter(|(current, given)| current.location == given.as_str());
    let current = current.map(|(current, _)| current);
    let pending = files.pending()?;
    // Another site may have a directory of the same name, and a recovery file here.
    let is_remote = location.is_some_and(|location| location.directory().is_none());
    let saved = files.find(&given.location).filter(|_| is_remote);
    let is_saved = saved.is_some();
    let known = saved.or_else(|| pending.clone().filter(|pending| pending.is_at(&given.location)));
    let keeps_password = current.is_some() && known.is_none() && !has_password;
    let note = "The password stays the same. Keep the recovery file that was written with it.";
    // Another user has set it up. The cluster has a key, which this machine lacks.
    let keeps_key = keeps_password && lacks_ssh_files && given.credentials.ssh_key_file.is_none();
    if let Some(current) = current.filter(|_| keeps_key) {
        if given.credentials.ssh_known_hosts_file.is_some() {
            let hint = "add --ssh-key-file, or name the recovery file in place of the location";
            return Err(CliError::usage(
                "failed to replace the host keys",
                "the target's private key is unknown here",
                hint,
            ));
        }
        return Ok((current, note.to_owned()));
    }
    let pending_password = pending.map(|pending| pending.credentials.password);
    let password = pending_password.clone().unwrap_or_else(|| new_password(session));
    let is_generated = !has_password && known.as_ref().is_none_or(|known| known.credentials.password == password);
    let mut defaults = known.map_or_else(|| TargetCredentials { password, ..Default::default() }, |it| it.credentials);
    let has_new_key = Box::pin(sftp_login::complete(session, arguments, &mut defaults, !is_saved, stdin)).await?;
    let mut recovery = credentials::with_defaults(given, &defaults, true)?;
    if keeps_password {
        recovery.credentials.password.clear();
        return Ok((target::set(session, &recovery, arguments.allow_same_file_system).await?, note.to_owned()));
    }
    // A pending password may be in use, so no other replaces it.
    let keeps_pending_password = pending_password.is_none_or(|pending| pending == recovery.credentials.password);
    let saves_new_key = has_new_key && keeps_pending_password;
    if is_generated || saves_new_key {
        files.begin(&recovery)?;
    }
    let status =
        target::set(session, &recovery, arguments.allow_same_file_system).await.map_err(|error| match error.hint {
            None if has_new_key => {
                error.hint("check that the nodes reach the server and that it allows the key, and repeat the command")
            }
            _ => error,
        })?;
    Ok((status, describe_file(&files.finish(&recovery)?)))
}

fn describe_file(path: &Path) -> String {
    format!(
        "The recovery file is {}. Copy it to a safe place outside this site: `quorate restore site FILE` rebuilds \
         everything from it, and nobody can read the backups without its password.",
        path.display()
    )
}

/// Returns 128 bits from the system's generator, from which the client also draws its IDs.
fn new_password(session: &Session<'_>) -> String {
    format!("{:032x}", session.client.request_id().0)
}

/// Returns a warning for each claim that its node could not restore beside its data.
fn without_room(nodes: &[Object]) -> Vec<String> {
    let fault = NodeFault::RestoreSpaceLacking;
    let mut warnings = Vec::new();
    for node in nodes {
        warnings.extend(fault.listed_objects(node).map(|(namespace, claim)| {
            let (node, hint) = (node.name(), fault.hint());
            format!("node/{node} has no room to restore pvc/{claim} in namespace {namespace} beside its data; {hint}")
        }));
    }
    warnings
}

/// Returns a warning for all data that scheduled backups do not include.
fn left_out(list: &VolumeList) -> Vec<String> {
    let never_included = list.unprotected.iter().flatten().filter(|data| claims::summary_of(list, data).is_none());
    let mut warnings: Vec<String> = never_included.map(|data| format!("backups cannot include {data}")).collect();
    for summary in list.items.iter().filter(|summary| summary.schedule.is_none()) {
        warnings.push(format!("the schedule of pvc/{} in namespace {} is off", summary.claim, summary.namespace));
    }
    warnings
}
