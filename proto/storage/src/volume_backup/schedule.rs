//! The backup schedule of a claim.
//!
//! The interval and each count of the retention are inherited separately: from the claim, else from its namespace,
//! else from the site.

use quorate_objects::{
    kinds::{NAMESPACES, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::rpc::volume::Schedule;

use super::{
    annotation::{AnnotationError, parse_duration},
    time_of_day::{AT, TimeOfDay},
};
use crate::{backup_target::BackupTarget, persistent_volume};

/// The [interval between scheduled backups](backups.md#schedules), such as `12h`, from {MIN_INTERVAL_SECONDS:seconds}
/// to {MAX_INTERVAL_SECONDS:seconds}, or {NEVER}. A claim without this annotation uses the value of its namespace, or
/// else the site's schedule.
/// Manual: annotations/quorate; on: Claim, Namespace
pub const EVERY: &str = "quorate.dev/backup-every";
/// The number of backup intervals, from 1 to {MAX_KEEP}, for each of which the cluster [keeps](backups.md#retention) a
/// scheduled backup. A claim without this annotation uses the value of its namespace, or else that of the site, or else
/// {DEFAULT_KEEP}.
/// Manual: annotations/quorate; on: Claim, Namespace
pub const KEEP: &str = "quorate.dev/backup-keep";
/// The number of days, from 0 to {MAX_KEEP}, for each of which the cluster keeps a scheduled backup. A claim without
/// the annotation uses the value of its namespace, or else that of the site, or else 0.
/// Manual: annotations/quorate; on: Claim, Namespace
pub const KEEP_DAILY: &str = "quorate.dev/backup-keep-daily";
/// The number of weeks, from 0 to {MAX_KEEP}, for each of which the cluster keeps a scheduled backup. A claim without
/// the annotation uses the value of its namespace, or else that of the site, or else 0.
/// Manual: annotations/quorate; on: Claim, Namespace
pub const KEEP_WEEKLY: &str = "quorate.dev/backup-keep-weekly";
/// The number of months, from 0 to {MAX_KEEP}, for each of which the cluster keeps a scheduled backup. A claim without
/// the annotation uses the value of its namespace, or else that of the site, or else 0.
/// Manual: annotations/quorate; on: Claim, Namespace
pub const KEEP_MONTHLY: &str = "quorate.dev/backup-keep-monthly";
/// All annotations of a schedule.
pub const SCHEDULE_ANNOTATIONS: [&str; 6] = [EVERY, AT, KEEP, KEEP_DAILY, KEEP_WEEKLY, KEEP_MONTHLY];
/// The value of [`EVERY`] that turns an inherited schedule off.
pub const NEVER: &str = "never";

/// The number of scheduled backups that are kept if nothing says otherwise.
pub const DEFAULT_KEEP: u32 = 7;
/// The maximum of each count of the retention.
pub const MAX_KEEP: u32 = 1000;
/// The shortest interval.
pub const MIN_INTERVAL_SECONDS: u64 = 60;
/// The longest interval.
pub const MAX_INTERVAL_SECONDS: u64 = 366 * 24 * 3600;

/// The value of [`EVERY`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interval {
    /// No scheduled backups.
    Never,
    /// The time from one backup to the next.
    Seconds(u64),
}

/// The part of a schedule that one claim or namespace sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleSettings {
    /// The interval, if it is set and valid.
    pub every: Option<Interval>,
    /// The retention, if it is set. An invalid one keeps [`MAX_KEEP`], so that a typo deletes nothing.
    pub keep: Option<u32>,
    /// The same for days.
    pub keep_daily: Option<u32>,
    /// The same for weeks.
    pub keep_weekly: Option<u32>,
    /// The same for months.
    pub keep_monthly: Option<u32>,
    /// The invalid annotations. The API server refuses them, but an older release may have stored one.
    pub errors: Vec<AnnotationError>,
}

impl ScheduleSettings {
    /// Reads the annotations of a claim or a namespace.
    #[must_use]
    pub fn read(object: &Object) -> Self {
        Self::parse(|key| object.annotation(key))
    }

    /// Parses the [`SCHEDULE_ANNOTATIONS`], whose values `annotation` returns.
    #[must_use]
    pub fn parse<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Self {
        let mut errors = Vec::new();
        let every = annotation(EVERY).map(parse_interval).transpose().unwrap_or_else(|error| {
            errors.push(error);
            None
        });
        let mut count = |key: &'static str, minimum: u32| {
            let parsed = parse_count(key, annotation(key)?, minimum);
            Some(parsed.unwrap_or_else(|error| {
                errors.push(error);
                MAX_KEEP
            }))
        };
        let keep = count(KEEP, 1);
        let keep_daily = count(KEEP_DAILY, 0);
        let keep_weekly = count(KEEP_WEEKLY, 0);
        let keep_monthly = count(KEEP_MONTHLY, 0);
        errors.extend(annotation(AT).and_then(|text| text.parse::<TimeOfDay>().err()));
        Self { every, keep, keep_daily, keep_weekly, keep_monthly, errors }
    }

    /// Returns whether any count of the retention is set.
    #[must_use]
    pub fn has_retention(&self) -> bool {
        [self.keep, self.keep_daily, self.keep_weekly, self.keep_monthly].iter().any(Option::is_some)
    }
}

fn parse_interval(text: &str) -> Result<Interval, AnnotationError> {
    if text.trim() == NEVER {
        return Ok(Interval::Never);
    }
    match parse_duration(EVERY, text, MIN_INTERVAL_SECONDS..=MAX_INTERVAL_SECONDS) {
        Ok(interval) => Ok(Interval::Seconds(interval.as_secs())),
        Err(error) => Err(AnnotationError::new(EVERY, format!("{}, or `{NEVER}`", error.requirement))),
    }
}

fn parse_count(key: &'static str, text: &str, minimum: u32) -> Result<u32, AnnotationError> {
    let count = text.trim().parse::<u32>().ok().filter(|count| (minimum..=MAX_KEEP).contains(count));
    count.ok_or_else(|| AnnotationError::new(key, format!("must be a number from {minimum} to {MAX_KEEP}")))
}

/// Returns the schedule that applies to a claim, whether or not it is bound or has a target. An
/// unreadable target adds none, and `quorate problems` reports it.
#[must_use]
pub fn schedule_of(snapshot: &Snapshot, claim: &Object) -> Option<Schedule> {
    let namespace = claim.namespace().and_then(|name| snapshot.find(&NAMESPACES, None, name));
    let site = BackupTarget::read(snapshot).unwrap_or_default().and_then(|target| target.schedule);
    resolve_schedule(claim, namespace.map(|stored| &stored.object), site)
}

/// Like [`schedule_of`], for a caller that has already read the namespace and the site's schedule.
#[must_use]
pub fn resolve_schedule(claim: &Object, namespace: Option<&Object>, site: Option<Schedule>) -> Option<Schedule> {
    let own = ScheduleSettings::read(claim);
    // Each pod with an ephemeral volume would leave backups behind, which retention never deletes.
    let is_ephemeral = claim.owners().iter().any(|owner| owner.controller && owner.kind == PODS.kind);
    if is_ephemeral && own.every.is_none() {
        return None;
    }
    let inherited = namespace.map(ScheduleSettings::read);
    let every = own
        .every
        .or_else(|| inherited.as_ref()?.every)
        .or_else(|| site.map(|site| Interval::Seconds(site.every_seconds)));
    let Some(Interval::Seconds(every_seconds)) = every else { return None };
    let fallback = site.unwrap_or(Schedule::new(every_seconds, DEFAULT_KEEP));
    let count = |field: fn(&ScheduleSettings) -> Option<u32>| field(&own).or_else(|| field(inherited.as_ref()?));
    let keep = count(|settings| settings.keep);
    // A shorter interval alone must not shorten the history.
    let has_site_interval = own.every.is_none() && inherited.as_ref().is_none_or(|settings| settings.every.is_none());
    let inherited_days = match keep {
        None => fallback.daily_backups_for(every_seconds),
        // The count may have been chosen while the site made one backup a day.
        Some(keep) if has_site_interval && fallback.keep_daily > 0 => fallback.keep_daily.max(keep),
        Some(_) => fallback.keep_daily,
    };
    Some(Schedule {
        every_seconds,
        keep: keep.unwrap_or(fallback.keep),
        keep_daily: count(|settings| settings.keep_daily).unwrap_or(inherited_days.min(MAX_KEEP)),
        keep_weekly: count(|settings| settings.keep_weekly).unwrap_or(fallback.keep_weekly),
        keep_monthly: count(|settings| settings.keep_monthly).unwrap_or(fallback.keep_monthly),
        // The link is the site's, so a tenant does not decide how much of it verification takes.
        verify_bytes: fallback.verify_bytes,
    })
}

/// Returns whether the owner of an object has turned its backups off, or those of its namespace.
#[must_use]
pub fn needs_no_backup(snapshot: &Snapshot, object: &Object) -> bool {
    let namespace = object.namespace().and_then(|name| snapshot.find(&NAMESPACES, None, name));
    let inherited = || ScheduleSettings::read(&namespace?.object).every;
    ScheduleSettings::read(object).every.or_else(inherited) == Some(Interval::Never)
}

/// Returns the volume of a claim, if it is bound to one of the built-in class. Only these are backed up.
#[must_use]
pub fn local_volume<'a>(snapshot: &'a Snapshot, claim: &Object) -> Option<&'a Object> {
    let volume = &snapshot.named_volume(claim)?.object;
    let is_local = persistent_volume::is_provisioned(volume) && persistent_volume::is_bound_to(volume, claim);
    is_local.then_some(volume)
}
