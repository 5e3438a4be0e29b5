//! `quorate site snapshots`: list the backups of a site without a cluster.

use quorate_args::{StatusOutput, site::SiteSnapshotsArgs};
use quorate_client::{
    error::CliError,
    output::{self, Console, progress::Progress, short_backup_id},
};
use quorate_operations::site::catalog::SiteBackup;
use serde_json::json;

use super::target::{self, time_text};

pub(crate) async fn run(arguments: &SiteSnapshotsArgs, console: &mut Console<'_>) -> Result<(), CliError> {
    let target = target::read(&arguments.target, "failed to list the site's backups")?;
    let progress = Progress::spinner("Reading the backup target");
    let backups = target.backups().await?;
    drop(progress);
    match arguments.output {
        StatusOutput::Json => output::json(&json!(backups), console.out)?,
        StatusOutput::Table if backups.is_empty() => writeln!(console.err, "No site backups found")?,
        StatusOutput::Table => {
            output::table(&["ID", "TIME", "TYPE", "IMAGES", "CLUSTER"], backups.iter().map(row), console.out)?;
        }
    }
    Ok(())
}

fn row(backup: &SiteBackup) -> Vec<String> {
    let kind = if backup.is_scheduled { "scheduled" } else { "manual" };
    let saved = backup.images.len();
    let images = format!("{saved}/{}", saved + backup.missing_images.len());
    vec![
        short_backup_id(&backup.id).to_owned(),
        time_text(backup.time),
        kind.to_owned(),
        images,
        backup.cluster.clone(),
    ]
}
