//! The output of `quorate site restore`.

use std::io;

use quorate_client::output::{self, Console, short_backup_id};
use quorate_commands::volume::format;
use quorate_operations::site::{
    catalog::SiteBackup,
    plan::{NewerBackup, SitePlan},
};
use quorate_proto::clock::Timestamp;
use quorate_recovery::backup::RestoreTarget;

/// Names the selected backup.
pub(super) fn print_choice(selected: &SiteBackup, now: Timestamp, console: &mut Console<'_>) -> io::Result<()> {
    let id = short_backup_id(&selected.id);
    let time = format::timestamp(selected.time);
    let size_and_age = format::size_and_age(selected.bytes, selected.time, now);
    writeln!(console.out, "Selected site backup {id} of {time} ({size_and_age}, of cluster {:.8}).", selected.cluster)
}

/// Prints the volumes and images that are restored.
pub(super) fn print_plan(plan: &SitePlan, console: &mut Console<'_>) -> io::Result<()> {
    let mut rows = Vec::new();
    for restore in &plan.restores {
        for claim in &restore.claims {
            rows.push(vec![
                restore.namespace.clone(),
                claim.clone(),
                short_backup_id(&restore.snapshot).to_owned(),
                format::timestamp(restore.time),
                format::backup_size(restore.bytes),
            ]);
        }
    }
    writeln!(console.out, "\nImages to restore:   {}", plan.images.len())?;
    writeln!(console.out, "Volumes to restore:  {}\n", rows.len())?;
    if !plan.restores.is_empty() {
        output::table(&["NAMESPACE", "CLAIM", "BACKUP", "TIME", "SIZE"], rows, console.out)?;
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
    for (claim, reason) in &plan.undecided_claims {
        let arguments = match claim.split_once('/') {
            Some((namespace, name)) => format!("{name} -n {namespace}"),
            None => claim.clone(),
        };
        writeln!(
            console.err,
            "warning: claim {claim} is not restored, because {reason}; choose a backup from `quorate backup list \
             {arguments}`, and run `quorate restore claim {arguments} --snapshot ID`"
        )?;
    }
    for claim in &plan.lost_claims {
        writeln!(console.err, "warning: claim {claim} has no backup, so it stays Lost and its pods wait")?;
    }
    for NewerBackup { namespace, snapshot, claims, project } in &plan.newer_backups {
        let id = short_backup_id(snapshot);
        let (subject, command) = if let Some(project) = project {
            let command = format!("`quorate compose -p {project} restore --snapshot {id} -n {namespace}`");
            (format!("the data of project {project}"), command)
        } else {
            let names = claims.join(" ");
            let command = format!("`quorate restore claim {names} --snapshot {id} -n {namespace}`");
            (format!("claim {}", claims.join(", ")), command)
        };
        writeln!(
            console.err,
            "warning: {subject} in namespace {namespace} is newer than the site backup, and is not restored; \
             {command} brings it back"
        )?;
    }
    for (namespace, reason) in &plan.unread_namespaces {
        writeln!(console.err, "warning: namespace {namespace} may have newer backups, which are unreadable: {reason}")?;
    }
    for image in &plan.lost_images {
        writeln!(console.err, "warning: image {image} is not in the backup; load it again with `quorate image load`")?;
    }
    for data in &plan.unprotected {
        writeln!(console.err, "warning: the backup does not include {data}")?;
    }
    if !plan.resumes_schedules {
        writeln!(
            console.err,
            "note: scheduled backups are suspended until the old site has missed one; if it is gone, resume them now \
             with `quorate backup schedule --cluster --every DURATION`"
        )?;
    }
    Ok(())
}
