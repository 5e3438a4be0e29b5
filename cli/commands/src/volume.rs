//! `quorate volume`: list, move, migrate, back up, verify, restore, import and export persistent volumes. The
//! subcommands of `backup`, `restore` and `site` that reach the backup target through a cluster are here too.
//!
//! A move, a backup and a restore run in the cluster, and the command only records and follows them.
//! An import and an export pass through this machine, and end with the command.

mod access;
mod backups;
pub(crate) mod bind_mounts;
pub(crate) mod claims;
pub mod credentials;
pub(crate) mod delete_backup;
pub(crate) mod evacuate;
mod export;
#[cfg(target_os = "linux")]
mod extract;
pub mod follow;
pub mod format;
mod import;
pub(crate) mod list;
pub(crate) mod namespace_restore;
pub mod project;
mod promote;
pub mod recovery_file;
pub(crate) mod restore;
mod schedule;
pub mod setup;
mod sftp_login;
pub mod site_backup;
pub mod standby;
mod start;
pub mod target;
mod verify;

use std::io::Read;

use quorate_args::volume::VolumeCommand;
use quorate_client::{error::CliError, session::Session};

pub(crate) async fn run(
    session: &mut Session<'_>,
    command: VolumeCommand,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    match command {
        VolumeCommand::List(arguments) => Box::pin(list::volumes(session, &arguments)).await,
        VolumeCommand::Move(arguments) => Box::pin(start::move_claim(session, arguments)).await,
        VolumeCommand::Failover(arguments) => Box::pin(standby::fail_over(session, arguments, stdin)).await,
        VolumeCommand::Migrate(arguments) => Box::pin(start::migrate(session, arguments)).await,
        VolumeCommand::Promote(arguments) => Box::pin(promote::run(session, arguments)).await,
        VolumeCommand::Backup(arguments) => Box::pin(start::back_up(session, arguments)).await,
        VolumeCommand::Snapshots(arguments) => Box::pin(list::snapshots(session, &arguments)).await,
        VolumeCommand::Restore(arguments) => Box::pin(restore::run(session, arguments, stdin)).await,
        VolumeCommand::Verify(arguments) => Box::pin(verify::run(session, &arguments)).await,
        VolumeCommand::Operations(arguments) => Box::pin(list::operations(session, &arguments)).await,
        VolumeCommand::Cancel(arguments) => Box::pin(start::cancel(session, &arguments)).await,
        VolumeCommand::Target(arguments) => Box::pin(target::run(session, &arguments, stdin)).await,
        VolumeCommand::Schedule(arguments) => Box::pin(schedule::run(session, &arguments)).await,
        VolumeCommand::Import(arguments) => Box::pin(import::run(session, &arguments)).await,
        VolumeCommand::Export(arguments) => Box::pin(export::run(session, &arguments)).await,
    }
}

#[cfg(test)]
mod tests;
