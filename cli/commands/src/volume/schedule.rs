//! `quorate volume schedule`: show and change the backup schedule of a claim, a namespace or the cluster.
//!
//! The first two are annotations, which a manifest can also set. The cluster's is part of the backup target.

use quorate_args::volume::{ScheduleArgs, ScheduleFlags};
use quorate_client::{
    error::CliError,
    output::TableWriter,
    session::{Filter, Session},
    volumes,
};
use quorate_objects::{
    kinds::{Kind, NAMESPACES, PERSISTENTVOLUMECLAIMS},
    meta::duration,
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::volume::{Schedule, TargetStatus, VolumeRequest},
};
use quorate_storage::volume_backup::{
    DEFAULT_KEEP, EVERY, Interval, KEEP, KEEP_DAILY, KEEP_MONTHLY, KEEP_WEEKLY, MAX_KEEP, MIN_INTERVAL_SECONDS, NEVER,
    SCHEDULE_ANNOTATIONS, ScheduleSettings, resolve_schedule,
    time_of_day::{AT, TimeOfDay},
};
use serde_json::{Value, json};

use super::{claims, format, target};

const SET_FAILED: &str = "failed to set the backup schedule";

/// The value of `--at` that removes the time of day.
const ANY_TIME: &str = "any";

/// The interval of a new schedule, unless the user names one.
const DEFAULT_EVERY_SECONDS: u64 = 24 * 3600;

/// The cluster's new schedule, unless the user changes it.
pub(super) const DEFAULT: Schedule = Schedule::new(DEFAULT_EVERY_SECONDS, DEFAULT_KEEP);

/// What a claim or a namespace inherits, as far as the user may read it.
struct Inherited {
    namespace: Option<Object>,
    site: Option<Schedule>,
    /// Whether a permission to read either was missing.
    is_partial: bool,
    is_target_missing: bool,
}

pub(super) async fn run(session: &mut Session<'_>, arguments: &ScheduleArgs) -> Result<(), CliError> {
    check_limits(&arguments.flags)?;
    if arguments.cluster {
        return cluster(session, arguments).await;
    }
    if arguments.flags.verify_share.is_some() {
        return Err(CliError::usage(SET_FAILED, "only the cluster's schedule has --verify-share", "add --cluster"));
    }
    let inherited = Box::pin(read_inherited(session, arguments.claim.is_some())).await?;
    let namespace = session.namespace().to_owned();
    let (kind, mut object): (&Kind, Object) = match &arguments.claim {
        Some(claim) => (&PERSISTENTVOLUMECLAIMS, claims::get(session, claim).await?),
        None => (&NAMESPACES, session.get(&NAMESPACES, &namespace, ReadConsistency::Linearizable).await?),
    };
    let current = resolve_schedule(&object, inherited.namespace.as_ref(), inherited.site);
    let is_running = current.is_some() || (inherited.is_partial && object.annotation(EVERY) != Some(NEVER));
    let change = annotation_change(arguments, current, is_running);
    warn_of_shorter_history(session, current, &arguments.flags)?;
    if let Some(annotations) = &change {
        let patch = json!({"metadata": {"annotations": annotations}});
        let written = session.patch(kind, object.name(), &patch, false).await?;
        session.warn(&written.warnings)?;
        object = written.object;
    }

    let effective = resolve_schedule(&object, inherited.namespace.as_ref(), inherited.site);
    let mut rows = vec![vec!["SCOPE".to_owned(), "SCHEDULE".to_owned(), "SOURCE".to_owned()]];
    let scope = if arguments.claim.is_some() { "pvc" } else { "namespace" };
    rows.push(row(scope, &object, effective, inherited.is_partial));
    if arguments.claim.is_none() && change.is_none() {
        rows.extend(claim_rows(session).await?);
    }
    TableWriter::default().print(&rows, session.console.out)?;
    if inherited.is_target_missing && effective.is_some() {
        session.warn(&["no backup runs until `quorate backup setup` has set a target".to_owned()])?;
    }
    Ok(())
}

pub(super) fn check_limits(flags: &ScheduleFlags) -> Result<(), CliError> {
    if let Some(Err(error)) = flags.at.as_ref().filter(|text| *text != ANY_TIME).map(|text| text.parse::<TimeOfDay>()) {
        return Err(CliError::usage(
            SET_FAILED,
            format!("--at {}", error.requirement),
            "put a time and its zone in quotes",
        ));
    }
    let stop_hint = "--off stops the scheduled backups of a claim, and --cluster --off those of the cluster";
    if flags.every.is_some_and(|every| every.as_secs() < MIN_INTERVAL_SECONDS || every.subsec_nanos() != 0) {
        let because = format!("--every must be whole seconds, and at least {}", duration::format(MIN_INTERVAL_SECONDS));
        return Err(CliError::usage(SET_FAILED, because, stop_hint));
    }
    if flags.keep.is_some_and(|keep| !(1..=MAX_KEEP).contains(&keep)) {
        return Err(CliError::usage(SET_FAILED, format!("--keep must be from 1 to {MAX_KEEP}"), stop_hint));
    }
    if [flags.keep_daily, flags.keep_weekly, flags.keep_monthly].into_iter().flatten().any(|count| count > MAX_KEEP) {
        let because = format!("--keep-daily, --keep-weekly and --keep-monthly must be from 0 to {MAX_KEEP}");
        return Err(CliError::usage(SET_FAILED, because, "use a longer period to keep older backups"));
    }
    Ok(())
}

async fn cluster(session: &mut Session<'_>, arguments: &ScheduleArgs) -> Result<(), CliError> {
    let mut status = target::current(session).await?;
    if arguments.off {
        status = Some(remove(session).await?);
    } else if arguments.flags != ScheduleFlags::default() {
        let current = status.and_then(|status| status.schedule);
        status = Some(set(session, current, DEFAULT, &arguments.flags).await?);
    }
    let text = status.as_ref().map_or_else(|| format::schedule(None), format::cluster_schedule);
    let rows = [vec!["SCOPE", "SCHEDULE"], vec!["cluster", text.as_str()]];
    Ok(TableWriter::default().print(&rows, session.console.out)?)
}

/// Returns `base` with the settings that the flags name.
fn with_flags(base: Schedule, flags: &ScheduleFlags) -> Schedule {
    Schedule {
        every_seconds: flags.every.map_or(base.every_seconds, |every| every.as_secs()),
        keep: flags.keep.unwrap_or(base.keep),
        keep_daily: daily_backups(Some(base), flags).unwrap_or(base.keep_daily),
        keep_weekly: flags.keep_weekly.unwrap_or(base.keep_weekly),
        keep_monthly: flags.keep_monthly.unwrap_or(base.keep_monthly),
        verify_bytes: flags.verify_share.unwrap_or(base.verify_bytes),
    }
}

/// Returns the new number of daily backups, if it changes. A shorter interval keeps the days that `current` covers, unless
/// the flags say how much to keep.
fn daily_backups(current: Option<Schedule>, flags: &ScheduleFlags) -> Option<u32> {
    let covered = || {
        let (current, every) = current.zip(flags.every).filter(|_| flags.keep.is_none())?;
        // Days that were only inherited are set too, because the inheritance depends on the interval.
        let is_shorter = every.as_secs() < current.every_seconds;
        Some(current.daily_backups_for(every.as_secs()).min(MAX_KEEP)).filter(|days| is_shorter && *days > 0)
    };
    flags.keep_daily.or_else(covered)
}

/// Warns if `--keep` keeps fewer days than before only because of a shorter interval.
fn warn_of_shorter_history(
    session: &mut Session<'_>,
    current: Option<Schedule>,
    flags: &ScheduleFlags,
) -> Result<(), CliError> {
    let Some((current, every)) = current.zip(flags.every).filter(|_| flags.keep_daily.is_none()) else { return Ok(()) };
    let days = current.daily_backups_for(every.as_secs());
    // Any shorter interval yields the days that a schedule covers.
    if with_flags(current, flags).daily_backups_for(0) >= days.min(MAX_KEEP) {
        return Ok(());
    }
    Ok(session.warn(&[format!("the backups no longer reach back {days} days; `--keep-daily {days}` keeps those")])?)
}

/// Changes the cluster's schedule, or creates it from `new` if it has none.
pub(super) async fn set(
    session: &mut Session<'_>,
    current: Option<Schedule>,
    new: Schedule,
    flags: &ScheduleFlags,
) -> Result<TargetStatus, CliError> {
    warn_of_shorter_history(session, current, flags)?;
    if let Some(text) = &flags.at {
        let time = Some(text.clone()).filter(|text| text != ANY_TIME);
        let request = VolumeRequest::SetTimeOfDay { request: session.client.request_id(), time };
        volumes::request::<TargetStatus>(&session.client, request, SET_FAILED).await?;
    }
    let schedule = with_flags(current.unwrap_or(new), flags);
    let request = VolumeRequest::SetFullSchedule { request: session.client.request_id(), schedule };
    Ok(volumes::request(&session.client, request, SET_FAILED).await?)
}

/// Ends the cluster's schedule.
async fn remove(session: &Session<'_>) -> Result<TargetStatus, ApiError> {
    let request = VolumeRequest::SetSchedule { request: session.client.request_id(), schedule: None };
    volumes::request(&session.client, request, SET_FAILED).await
}

async fn read_inherited(session: &Session<'_>, is_claim: bool) -> Result<Inherited, ApiError> {
    let mut inherited = Inherited { namespace: None, site: None, is_partial: false, is_target_missing: false };
    match target::current(session).await {
        Ok(Some(target)) => inherited.site = target.schedule,
        Ok(None) => inherited.is_target_missing = true,
        Err(error) if error.reason == Reason::Forbidden => inherited.is_partial = true,
        Err(error) => return Err(error),
    }
    if is_claim {
        match session.get(&NAMESPACES, session.namespace(), ReadConsistency::Linearizable).await {
            Ok(namespace) => inherited.namespace = Some(namespace),
            Err(error) if error.reason == Reason::Forbidden => inherited.is_partial = true,
            Err(error) => return Err(error),
        }
    }
    Ok(inherited)
}

/// Returns the merge patch of the annotations, if the flags change any. `is_running` tells whether a
/// schedule applies now.
fn annotation_change(arguments: &ScheduleArgs, current: Option<Schedule>, is_running: bool) -> Option<Value> {
    if arguments.inherit {
        return Some(Value::Object(
            SCHEDULE_ANNOTATIONS.into_iter().map(|key| (key.to_owned(), Value::Null)).collect(),
        ));
    }
    if arguments.off {
        return Some(json!({EVERY: NEVER}));
    }
    let flags = &arguments.flags;
    if *flags == ScheduleFlags::default() {
        return None;
    }
    let mut annotations = json!({});
    let every = flags.every.map(|every| every.as_secs());
    // A retention alone would start no backup.
    if let Some(seconds) = every.or_else(|| (!is_running).then_some(DEFAULT_EVERY_SECONDS)) {
        annotations[EVERY] = duration::format(seconds).into();
    }
    if let Some(text) = &flags.at {
        annotations[AT] = json!(Some(text).filter(|text| *text != ANY_TIME));
    }
    let counts = [
        (KEEP, flags.keep),
        (KEEP_DAILY, daily_backups(current, flags)),
        (KEEP_WEEKLY, flags.keep_weekly),
        (KEEP_MONTHLY, flags.keep_monthly),
    ];
    for (key, count) in counts {
        if let Some(count) = count {
            annotations[key] = count.to_string().into();
        }
    }
    Some(annotations)
}

fn row(scope: &str, object: &Object, effective: Option<Schedule>, is_partial: bool) -> Vec<String> {
    let own = ScheduleSettings::read(object);
    let mut schedule = match own.every {
        Some(Interval::Seconds(seconds)) if is_partial && own.keep.is_none() => {
            format!("every {}", duration::format(seconds))
        }
        None if is_partial => "see `quorate volume list`".to_owned(),
        _ => format::schedule(effective),
    };
    if let Some(time) = object.annotation(AT).filter(|_| effective.is_some()) {
        schedule = format!("{schedule}, at {time}");
    }
    let source = match (own.every.is_some(), own.has_retention()) {
        (true, _) => "own",
        (false, true) => "own retention",
        (false, false) => "inherited",
    };
    vec![format!("{scope}/{}", object.name()), schedule, source.to_owned()]
}

/// Returns a row for each claim of the namespace, with the schedule that the cluster applies to it.
async fn claim_rows(session: &Session<'_>) -> Result<Vec<Vec<String>>, ApiError> {
    let summaries = claims::summaries(session, false).await?;
    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let rows = summaries.iter().filter_map(|summary| {
        let claim = stored.iter().find(|claim| claim.name() == summary.claim)?;
        Some(row("pvc", claim, summary.schedule, false))
    });
    Ok(rows.collect())
}

#[cfg(test)]
mod tests {
    use quorate_args::{Verb, volume::VolumeCommand};

    use super::*;

    #[test]
    fn shorter_interval_keeps_the_inherited_days() {
        let current = Schedule { keep_daily: 30, ..Schedule::new(24 * 3600, 30) };
        let every = |hours| ScheduleFlags { every: Some(std::time::Duration::from_hours(hours)), ..Default::default() };
        assert_eq!([1, 48].map(|hours| daily_backups(Some(current), &every(hours))), [Some(30), None]);
    }

    #[test]
    fn flags_change_only_the_annotations_that_they_name() {
        let removal =
            json!({EVERY: null, AT: null, KEEP: null, KEEP_DAILY: null, KEEP_WEEKLY: null, KEEP_MONTHLY: null});
        for (flags, is_running, expected) in [
            ("", false, None),
            ("--every 90m", false, Some(json!({EVERY: "90m"}))),
            ("--keep 3", true, Some(json!({KEEP: "3"}))),
            ("--keep 3", false, Some(json!({EVERY: "24h", KEEP: "3"}))),
            ("--off", true, Some(json!({EVERY: "never"}))),
            ("--keep-daily 0 --keep-monthly 6", true, Some(json!({KEEP_DAILY: "0", KEEP_MONTHLY: "6"}))),
            ("--inherit", true, Some(removal)),
        ] {
            let words = ["quorate", "volume", "schedule"].into_iter().chain(flags.split_whitespace());
            let Verb::Volume(VolumeCommand::Schedule(arguments)) = quorate_args::parse(words).unwrap().verb else {
                panic!("unexpected verb")
            };
            assert_eq!(annotation_change(&arguments, None, is_running), expected, "{flags}");
        }
    }
}
