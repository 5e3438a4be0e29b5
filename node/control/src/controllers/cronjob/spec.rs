//! Parsed CronJob spec, with Kubernetes' defaults.
//!
//! An invalid schedule or time zone is an error, and no Job is created.

use std::time::Duration;

use quorate_objects::object::Object;
use quorate_policy::workload::cron_schedule::{Schedule, ScheduleError};
use quorate_proto::clock::{Timestamp, time_between};

use crate::spec_error::SpecError;

/// Tolerated clock skew between nodes. It is less than the minimum interval between two runs.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(59);

/// The behaviour when a run is due while another Job is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConcurrencyPolicy {
    Allow,
    Forbid,
    Replace,
}

/// A CronJob's spec.
#[derive(Debug)]
pub(super) struct Spec {
    pub(super) schedule: Schedule,
    pub(super) policy: ConcurrencyPolicy,
    pub(super) suspended: bool,
    /// Maximum delay of a run (`startingDeadlineSeconds`).
    pub(super) deadline: Option<Duration>,
    /// Number of successful Jobs to retain.
    pub(super) successful: usize,
    /// Number of failed Jobs to retain.
    pub(super) failed: usize,
}

impl Spec {
    /// Parses the spec of a CronJob at time `now`.
    ///
    /// # Errors
    /// Fails if the schedule or time zone is invalid.
    pub(super) fn parse(cron: &Object, now: Timestamp) -> Result<Self, SpecError> {
        let spec = cron.as_cron_job();
        let zone = spec.time_zone();
        let schedule = Schedule::parse(spec.schedule().unwrap_or_default(), zone).map_err(|error| match error {
            ScheduleError::Zone => SpecError::TimeZone { zone: zone.unwrap_or_default().to_owned(), source: error },
            _ => SpecError::Schedule(error),
        })?;
        let known = [spec.last_schedule_time(), cron.creation_timestamp()].map(|time| time?.parse().ok());
        // A timestamp further in the future than the tolerated skew came from a wrong clock.
        let ahead = |known: &Timestamp| time_between(now, *known);
        let from = known.into_iter().flatten().find(|known| ahead(known) <= MAX_CLOCK_SKEW);
        let deadline = spec.starting_deadline_seconds();
        Ok(Self {
            schedule: schedule.with_origin(from.unwrap_or_default()),
            policy: match spec.concurrency_policy() {
                Some("Forbid") => ConcurrencyPolicy::Forbid,
                Some("Replace") => ConcurrencyPolicy::Replace,
                _ => ConcurrencyPolicy::Allow,
            },
            suspended: spec.suspend() == Some(true),
            deadline: deadline.map(|seconds| Duration::from_secs(seconds.max(0).unsigned_abs())),
            successful: usize::try_from(spec.successful_jobs_history_limit().unwrap_or(3)).unwrap_or_default(),
            failed: usize::try_from(spec.failed_jobs_history_limit().unwrap_or(1)).unwrap_or_default(),
        })
    }
}
