//! The output of `quorate site restore`.

use std::io;

use quorate_client::output::{self, Console, short_backup_id};
use quorate_node::recovery::backup::RestoreTarget;
use quorate_operations::site::{catalog::SiteBackup, plan::SitePlan};

use crate::commands::site::target::time_text;

/// Names the selected backup, and warns if the target also has those of another cluster.
pub(super) fn print_choice(selected: &SiteBackup, backups: &[SiteBackup], console: &mut Console<'_>) -> io::Result<()> {
    writeln!(console.out, "Selected site backup {} of {}.", short_backup_id(&selected.id), time_text(selected.time))?;
    if backups.iter().any(|backup| backup.cluster != selected.cluster) {
        writeln!(
            console.err,
            "warning: the target has backups of several clusters; `quorate site snapshots` lists them"
        )?;
    }
    Ok(())
}

/// Prints the volumes and images that are restored.
pub(super) fn print_plan(plan: &SitePlan, console: &mut Console<'_>) -> io::Result<()> {
    let mut rows = Vec::new();
    for restore in &plan.restores {
        let backup = short_backup_id(&restore.snapshot);
        for claim in &restore.claims {
            rows.push(vec![restore.namespace.clone(), claim.clone(), backup.to_owned(), time_text(restore.time)]);
        }
    }
    writeln!(console.out, "\nImages to restore:   {}", plan.images.len())?;
    writeln!(console.out, "Volumes to restore:  {}\n", rows.len())?;
    if !plan.restores.is_empty() {
        output::table(&["NAMESPACE", "CLAIM", "BACKUP", "TIME"], rows, console.out)?;
        writeln!(console.out)?;
    }
    Ok(())
}

/// Says how to continue if the command starts no node.
pub(super) fn print_next_steps(node: &RestoreTarget, dry_run: bool, console: &mut Console<'_>) -> io::Result<()> {
    let data = node.data.display();
    if dry_run {
        writeln!(console.err, "Nothing was written. Without --dry-run, {data} becomes node/{}", node.name)?;
    } else {
        writeln!(console.err, "Start node/{} with `quorate up --data-dir {data}` and any other node flags", node.name)?;
        writeln!(console.err, "`quorate token create` then lets other machines join")?;
        writeln!(console.err, "`quorate volume operations -A` shows the progress of the volumes")?;
    }
    writeln!(
        console.err,
        "All workloads in the backup start with the node. Stop the old cluster first, if it still runs"
    )
}

/// Prints what the restored site lacks.
pub(super) fn print_warnings(plan: &SitePlan, console: &mut Console<'_>) -> io::Result<()> {
    for claim in &plan.lost_claims {
        writeln!(console.err, "warning: claim {claim} has no backup, so it stays Lost and its pods wait")?;
    }
    for image in &plan.lost_images {
        writeln!(console.err, "warning: image {image} is not in the backup; load it again with `quorate image load`")?;
    }
    if !plan.resumes_schedules {
        writeln!(
            console.err,
            "warning: scheduled backups are suspended, in case the old site still uses the target; resume them with \
             `quorate volume schedule --cluster --every DURATION`"
        )?;
    }
    Ok(())
}
