//! The last and the next run of a scheduled service.

use quorate_objects::{meta::age, object::Object};
use quorate_policy::workload::scheduled_service::{self, ScheduledService};
use quorate_proto::clock::Timestamp;
use serde::Serialize;

pub(super) const HEADINGS: [&str; 4] = ["JOB", "SCHEDULE", "LAST RUN", "NEXT RUN"];

const ENDED_EARLY: &str = "ended early";

/// What `ps` shows of a scheduled service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Job {
    schedule: String,
    /// The time at which the last run began.
    last_run: Option<String>,
    /// `None` until the container of that run has exited.
    last_exit_code: Option<i64>,
    /// `None` while the service is stopped, or all other services of its project are stopped.
    next_run: Option<String>,
    /// The state of that run in words, such as `succeeded` or `its node is lost`.
    last_result: &'static str,
}

impl Job {
    /// Returns `None` if the workload has no schedule. `objects` are those of its project.
    pub(super) fn of(workload: &Object, objects: &[Object], now: Timestamp) -> Option<Self> {
        let service = ScheduledService::of(workload)?;
        let last = objects.iter().filter(|pod| service.has_started(pod)).max_by_key(|run| run.creation_time());
        let exit = last.and_then(|run| run.as_pod().status().container_statuses().next()?.state().terminated());
        let schedule = scheduled_service::parse(service.schedule).ok().filter(|_| !service.is_resting(objects.iter()));
        Some(Self {
            schedule: service.schedule.to_owned(),
            last_run: last.and_then(Object::creation_timestamp).map(str::to_owned),
            last_exit_code: exit.and_then(|exit| exit.exit_code()),
            next_run: schedule.and_then(|schedule| Some(schedule.format_time(schedule.next_after(now)?))),
            last_result: match last.and_then(|run| run.as_pod().status().phase()) {
                _ if last.is_none() => "never",
                Some("Succeeded") => "succeeded",
                Some("Failed") if last.is_some_and(scheduled_service::is_ended_early) => ENDED_EARLY,
                Some("Failed") => "failed",
                _ if last.is_some_and(|run| run.as_pod().is_lost()) => "its node is lost",
                Some("Running") => "running",
                _ => "starting",
            },
        })
    }

    /// Returns the cells under [`HEADINGS`].
    pub(super) fn to_row(&self, service: &str, now: Timestamp) -> Vec<String> {
        let last = match (&self.last_run, self.last_exit_code) {
            (None, _) => self.last_result.to_owned(),
            (Some(time), Some(code @ 1..)) if self.last_result != ENDED_EARLY => {
                format!("{} ago, failed with code {code}", age::since(time.as_str(), now))
            }
            (Some(time), _) => format!("{} ago, {}", age::since(time.as_str(), now), self.last_result),
        };
        let next = self.next_run.as_deref().unwrap_or("none while stopped");
        vec![service.to_owned(), self.schedule.clone(), last, next.to_owned()]
    }
}
