//! Compose services that run on a schedule (pure).
//!
//! Such a service is a Deployment without replicas, so releases, rollbacks, backups and `stop` treat it like any other.
//! Each of its runs is a pod like that of `compose run`.

use jiff::Timestamp;
use quorate_objects::{
    compose::{ONE_OFF_LABEL, PROJECT_LABEL, STOPPED_WITHOUT_PODS, is_scheduled_run},
    kinds::DEPLOYMENTS,
    object::Object,
    pod::run_state,
};
use serde_json::{Value, json};

use super::cron_schedule::{Schedule, ScheduleError};

/// The annotation of the Deployment with its schedule, which a time zone may follow.
pub const SCHEDULE: &str = "quorate.dev/schedule";

/// The annotation with the time up to which no run is owed, followed by the schedule that applied then.
pub const HANDLED_UNTIL: &str = "quorate.dev/schedule-handled";

/// Parses a schedule such as `0 3 * * * Europe/Berlin`. The zone defaults to UTC.
///
/// # Errors
/// Fails if the schedule or the zone is invalid.
pub fn parse(text: &str) -> Result<Schedule, ScheduleError> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let length_without_zone = match words.first() {
        Some(&"@every") => 2,
        Some(first) if first.starts_with('@') => 1,
        _ => 5,
    };
    let has_zone = words.len() > length_without_zone;
    let zone = words.pop_if(|last| has_zone && last.starts_with(char::is_alphabetic));
    Schedule::parse(&words.join(" "), zone)
}

/// A workload that has a schedule.
#[derive(Debug, Clone, Copy)]
pub struct ScheduledService<'a> {
    workload: &'a Object,
    /// The text of the schedule.
    pub schedule: &'a str,
}

impl<'a> ScheduledService<'a> {
    /// Returns `None` for any other object.
    #[must_use]
    pub fn of(workload: &'a Object) -> Option<Self> {
        // A ReplicaSet inherits the annotations of its Deployment.
        let deployment = Some(workload).filter(|workload| workload.kind() == DEPLOYMENTS.kind)?;
        Some(Self { workload, schedule: deployment.annotation(SCHEDULE)? })
    }

    /// Returns the time up to which no run is owed. A new or changed schedule has none yet.
    #[must_use]
    pub fn handled_until(self) -> Option<Timestamp> {
        let (time, schedule) = self.workload.annotation(HANDLED_UNTIL)?.split_once(' ')?;
        time.parse().ok().filter(|_| schedule == self.schedule)
    }

    /// Returns the value of [`HANDLED_UNTIL`] for a time.
    #[must_use]
    pub fn handled_mark(self, time: Timestamp) -> String {
        format!("{time} {}", self.schedule)
    }

    /// Returns whether the service is stopped, or all of its project's other services are. `workloads` may include
    /// those of other projects in its namespace.
    pub fn is_resting<'b>(self, workloads: impl Iterator<Item = &'b Object>) -> bool {
        let is_stopped =
            |workload: &Object| run_state::is_stopped(workload) || workload.annotation(STOPPED_WITHOUT_PODS).is_some();
        let project = self.workload.label(PROJECT_LABEL);
        let deployments =
            workloads.filter(|other| other.kind() == DEPLOYMENTS.kind && other.label(PROJECT_LABEL) == project);
        let mut others = deployments.filter(|other| other.annotation(SCHEDULE).is_none()).peekable();
        is_stopped(self.workload) || (others.peek().is_some() && others.all(is_stopped))
    }

    /// Returns whether an object is a pod that the schedule has started.
    #[must_use]
    pub fn has_started(self, pod: &Object) -> bool {
        is_scheduled_run(pod) && pod.is_owned_by(self.workload)
    }

    /// Returns whether a pod runs the service's command, on the schedule or for `compose run`.
    #[must_use]
    pub fn is_running_in(self, pod: &Object) -> bool {
        let is_of_project = pod.label(PROJECT_LABEL) == self.workload.label(PROJECT_LABEL);
        // An evicted pod remains until its node returns, which may be never.
        let is_given_up = pod.as_pod().is_lost() && pod.is_terminating();
        let has_ended = pod.as_pod().is_finished() || is_given_up;
        is_of_project && pod.label(ONE_OFF_LABEL) == Some(self.workload.name()) && !has_ended
    }
}

/// Returns the patch that ends a run. Unlike a deletion, it keeps the run's record and its log.
#[must_use]
pub fn end_patch() -> Value {
    json!({"spec": {"activeDeadlineSeconds": 1}})
}

/// Returns whether a run has been told to end with [`end_patch`].
#[must_use]
pub fn is_ended_early(run: &Object) -> bool {
    run.at(&["spec", "activeDeadlineSeconds"]).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_may_follow_any_form_of_schedule() {
        let winter: Timestamp = "2027-01-08T12:00:00Z".parse().unwrap();
        for (text, next) in [
            ("0 3 * * *", "2027-01-09T03:00:00Z"),
            (" 0  3 * * *\tEurope/Berlin\n", "2027-01-09T02:00:00Z"),
            ("0 3 * * sun", "2027-01-10T03:00:00Z"),
            ("@daily Asia/Tokyo", "2027-01-08T15:00:00Z"),
            ("@every 5m", "2027-01-08T12:05:00Z"),
        ] {
            assert_eq!(parse(text).unwrap().next_after(winter).unwrap().to_string(), next, "{text}");
        }
        assert_eq!(parse("0 3 * * * Berlin").err(), Some(ScheduleError::Zone));
        assert_eq!(parse("0 0 3 * * *").err(), Some(ScheduleError::Fields(6)));
        assert_eq!(parse("").err(), Some(ScheduleError::Fields(0)));
    }
}
