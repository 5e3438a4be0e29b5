//! `quorate backup setup`: set the backup target and the cluster's schedule, and say what they leave out.
//!
//! Invariant: an existing schedule changes only in the settings that the flags name.

use quorate_args::BackupSetup;
use quorate_client::{error::CliError, session::Session};
use quorate_proto::{
    error::Reason,
    rpc::volume::{Schedule, VolumeList},
};

use super::{backups, claims, format, schedule, target};

/// The schedule of a cluster that has none, unless the user changes it.
const NEW_SCHEDULE: Schedule = Schedule { keep_weekly: 4, keep_monthly: 6, ..schedule::DEFAULT };

pub(crate) async fn run(session: &mut Session<'_>, arguments: &BackupSetup) -> Result<(), CliError> {
    schedule::check_limits(&arguments.schedule)?;
    let current = target::set(session, &arguments.target).await?.schedule;
    let wanted = schedule::with_flags(current.unwrap_or(NEW_SCHEDULE), &arguments.schedule);
    let basic = schedule::basic_part(wanted);
    let needs_upgrade = basic.merge(current) != wanted;
    let stored = schedule::set(session, current, wanted).await;
    let status = match stored {
        // The limits are checked, so either the node cannot decode the request, or another member could not.
        Err(error) if needs_upgrade && matches!(error.reason, Reason::BadRequest | Reason::Invalid) => {
            let status = schedule::set_basic(session, Some(basic)).await?;
            session.warn(&[format!(
                "only the interval and --keep are set, because {}; after the upgrade, set the rest, as in \
                 `quorate volume schedule --cluster --keep-weekly 4 --keep-monthly 6`",
                error.because
            )])?;
            status
        }
        stored => stored?,
    };
    target::print(session, &status)?;

    let list = claims::list(session, true).await?;
    let are_nodes_upgraded = backups::are_nodes_upgraded(session).await? == Some(true);
    let start =
        if status.last_site_backup.is_none() { "The first backups start now" } else { "Backups follow this schedule" };
    let verification = match status.schedule.map(|schedule| schedule.verify_bytes) {
        _ if !are_nodes_upgraded => "are verified once all nodes run release 0.4",
        Some(1..) => "are verified",
        Some(0) | None => "are not verified",
    };
    writeln!(session.console.out, "\n{start}, and {verification}. `quorate volume list -A` shows their state.")?;
    Ok(session.warn(&left_out(&list))?)
}

/// Returns a warning for all data that scheduled backups do not include.
fn left_out(list: &VolumeList) -> Vec<String> {
    let Some(unprotected) = &list.unprotected else { return vec![format::UNKNOWN_COVERAGE.to_owned()] };
    let never_included = unprotected.iter().filter(|data| claims::summary_of(list, data).is_none());
    let mut warnings: Vec<String> = never_included.map(|data| format!("backups cannot include {data}")).collect();
    for summary in list.items.iter().filter(|summary| summary.schedule.is_none()) {
        warnings.push(format!("the schedule of pvc/{} in namespace {} is off", summary.claim, summary.namespace));
    }
    warnings
}
