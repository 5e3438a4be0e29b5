//! `quorate backup schedule`: show, change or remove the schedule of the backup target, or that of backup files.
//!
//! The files' schedule is a ConfigMap. A command line that has changed it in any release still does.

use std::{
    io::{self, Write},
    time::Duration,
};

use quorate_args::{
    BackupSchedule, Verb,
    volume::{ScheduleArgs, ScheduleFlags, VolumeCommand},
};
use quorate_backup::schedule::{NAME, NAMESPACE, Schedule, ScheduleError};
use quorate_client::{error::CliError, session::Session};
use quorate_commands::volume::target;
use quorate_objects::{kinds::CONFIGMAPS, meta::duration, object::Object};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::{Propagation, Reference},
};
use serde_json::json;

use super::NO_VOLUMES_NOTE;

const SET_FAILED: &str = "failed to set the backup schedule";

pub(crate) async fn run(session: &mut Session<'_>, arguments: BackupSchedule) -> Result<(), CliError> {
    if needs_target(&arguments.schedule) {
        let mut arguments = arguments.schedule;
        arguments.cluster |= arguments.claim.is_none() && !arguments.inherit && session.named_namespace.is_none();
        return of_target(session, arguments).await;
    }
    let stored = match session.find_by_reference(reference()).await {
        // The user of a namespace cannot mean the files.
        Err(error)
            if error.reason == Reason::Forbidden
                && arguments.recipient.is_empty()
                && session.named_namespace.is_some() =>
        {
            return of_target(session, arguments.schedule).await;
        }
        stored => stored?,
    };
    let BackupSchedule { schedule: mut arguments, recipient } = arguments;
    let has_target = stored.is_none() && recipient.is_empty() && has_target(session).await?;

    // A script that turns the files off must not end the backups of everything.
    if has_target && !arguments.off {
        arguments.cluster = session.named_namespace.is_none();
        return of_target(session, arguments).await;
    }
    let ScheduleArgs { flags: ScheduleFlags { every, keep, .. }, off, .. } = arguments;
    let keep = keep.map(|keep| keep as usize);
    if stored.is_some() && session.named_namespace.is_some() {
        let warning =
            "-n has no effect on the schedule of backup files; `quorate volume schedule` has that of a namespace";
        session.warn(&[warning.to_owned()])?;
    }
    let current = stored.as_ref().map(Schedule::parse);
    let schedule = if off {
        if stored.is_some() {
            session.delete(reference(), None, Propagation::Background).await?;
        }
        None
    } else if every.is_none() && keep.is_none() && recipient.is_empty() {
        current.transpose().map_err(|error| {
            ApiError::new(
                Reason::Invalid,
                "scheduled backups are suspended",
                format!("{NAMESPACE}/{NAME}: {}", chain(&error)),
            )
            .hint("replace the schedule with `quorate backup schedule --recipient RECIPIENT`")
        })?
    } else {
        // This is also the way to repair an invalid schedule, whose settings cannot be kept.
        let mut warnings = Vec::new();
        let previous = current.as_ref().and_then(|current| current.as_ref().ok());
        let keep = keep.or_else(|| Some(previous?.keep_for(every?)));
        let history = |every: Duration, keep: usize| every.as_secs().saturating_mul(keep as u64);
        if let (Some(previous), Some(every), Some(keep)) = (previous, every, keep)
            && history(every, keep) < history(previous.every, previous.keep)
        {
            warnings.push(format!("the files now reach back only {}", duration::format(history(every, keep))));
        }
        let current = match current {
            Some(Ok(current)) => current,
            Some(Err(error)) => {
                let cause = chain(&error);
                warnings.push(format!("replaced an invalid schedule, so unspecified settings were reset: {cause}"));
                Schedule::default()
            }
            None => Schedule::default(),
        };
        let schedule = Schedule {
            every: every.unwrap_or(current.every),
            keep: keep.unwrap_or(current.keep),
            recipients: if recipient.is_empty() { current.recipients } else { recipient },
        };
        store(session, stored, &schedule).await?;
        session.warn(&warnings)?;
        Some(schedule)
    };
    if has_target {
        let hint = match &session.named_namespace {
            Some(namespace) => format!("`quorate volume schedule -n {namespace} --off` stops those of the namespace"),
            None => "`quorate backup schedule --cluster --off` stops those".to_owned(),
        };
        return Ok(writeln!(session.console.out, "Scheduled files are off. Backups to the target continue: {hint}")?);
    }
    print(schedule.as_ref(), session.console.out)?;
    if schedule.is_some() {
        writeln!(session.console.err, "note: {NO_VOLUMES_NOTE}")?;
    }
    Ok(())
}

/// Returns whether the arguments have something that the schedule of the files lacks.
fn needs_target(arguments: &ScheduleArgs) -> bool {
    let ScheduleArgs { claim, cluster, flags, inherit, .. } = arguments;
    let basic = ScheduleFlags { every: flags.every, keep: flags.keep, ..ScheduleFlags::default() };
    claim.is_some() || *cluster || *inherit || *flags != basic
}

async fn has_target(session: &Session<'_>) -> Result<bool, ApiError> {
    match target::current(session).await {
        Err(error) if error.reason == Reason::Forbidden => Ok(false),
        target => Ok(target?.is_some()),
    }
}

async fn of_target(session: &mut Session<'_>, arguments: ScheduleArgs) -> Result<(), CliError> {
    quorate_commands::run(session, Verb::Volume(VolumeCommand::Schedule(arguments)), &mut io::empty()).await
}

fn reference() -> Reference {
    Reference { kind: CONFIGMAPS.request_name(), namespace: Some(NAMESPACE.to_owned()), name: NAME.to_owned() }
}

/// Creates the ConfigMap, or replaces the data of `stored` unless it has changed since it was read.
async fn store(session: &Session<'_>, stored: Option<Object>, schedule: &Schedule) -> Result<(), CliError> {
    schedule.validate().map_err(|error| match error {
        ScheduleError::RecipientCount if schedule.recipients.is_empty() => CliError::usage(
            SET_FAILED,
            "scheduled backups are always encrypted, and no recipient was specified",
            "run `quorate backup keygen FILE`, and pass its output with --recipient",
        ),
        error => CliError::usage(SET_FAILED, error.to_string(), "see `quorate backup schedule --help`"),
    })?;
    let data = json!(schedule.to_data());
    match stored {
        Some(mut object) => {
            object.set(&["data"], data);
            session.replace(&object).await?;
        }
        None => {
            let metadata = json!({"name": NAME, "namespace": NAMESPACE});
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
            session.create(&object).await?;
        }
    }
    Ok(())
}

fn print(schedule: Option<&Schedule>, out: &mut dyn Write) -> io::Result<()> {
    let Some(schedule) = schedule else { return writeln!(out, "Scheduled backups are off") };
    writeln!(out, "Every:      {}", schedule.interval_text())?;
    writeln!(out, "Keep:       {}", schedule.keep)?;
    for recipient in &schedule.recipients {
        writeln!(out, "Recipient:  {recipient}")?;
    }
    writeln!(out, "Location:   backups/ in the data directory of each member")
}
