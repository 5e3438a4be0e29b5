//! `quorate site snapshots`: list the backups of a site without a cluster.

use std::io::{self, Write};

use quorate_args::{StatusOutput, site::SiteSnapshotsArgs};
use quorate_client::{
    error::CliError,
    output::{self, Console, progress::Progress, short_backup_id},
};
use quorate_commands::volume::format;
use quorate_host::clock::SystemClock;
use quorate_operations::site::catalog::SiteBackup;
use quorate_proto::clock::{Clock as _, Timestamp};
use serde_json::json;

use super::target;

pub(crate) async fn run(arguments: &SiteSnapshotsArgs, console: &mut Console<'_>) -> Result<(), CliError> {
    let target = target::read(&arguments.target, "failed to list the site's backups")?;
    let progress = Progress::spinner("Reading the backup target");
    let backups = target.backups().await?;
    drop(progress);
    match arguments.output {
        StatusOutput::Json => output::json(&json!(backups), console.out)?,
        StatusOutput::Table if backups.is_empty() => writeln!(console.err, "No site backups found")?,
        StatusOutput::Table => print_table(&backups, SystemClock::start().wall(), console.out)?,
    }
    Ok(())
}

pub(super) fn print_table(backups: &[SiteBackup], now: Timestamp, out: &mut dyn Write) -> io::Result<()> {
    let rows = backups.iter().map(|backup| row(backup, now));
    output::table(&["ID", "TIME", "TYPE", "IMAGES", "CLUSTER", "AGE", "SIZE"], rows, out)
}

fn row(backup: &SiteBackup, now: Timestamp) -> Vec<String> {
    let kind = if backup.is_scheduled { "scheduled" } else { "manual" };
    let saved = backup.images.len();
    let images = format!("{saved}/{}", saved + backup.missing_images.len());
    vec![
        short_backup_id(&backup.id).to_owned(),
        format::timestamp(backup.time),
        kind.to_owned(),
        images,
        backup.cluster.clone(),
        format::age(backup.time, now),
        format::backup_size(backup.bytes),
    ]
}
