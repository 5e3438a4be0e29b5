//! The running and finished Jobs of a CronJob.
//!
//! The history limits delete only finished Jobs, oldest first.

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_proto::clock::Timestamp;
use serde_json::{Value, json};

use super::spec::Spec;
use crate::decision::ReconcileContext;

/// Maximum number of Jobs that one decision deletes to enforce the history limits.
const MAX_PRUNED_JOBS: usize = 16;

/// The Jobs of one CronJob, oldest first.
#[derive(Debug, Default)]
pub(super) struct JobHistory<'a> {
    /// Jobs that are neither finished nor being deleted.
    pub(super) running: Vec<&'a Stored>,
    successful: Vec<&'a Stored>,
    failed: Vec<&'a Stored>,
    /// The Job that this decision creates.
    pub(super) created: Option<Object>,
}

impl<'a> JobHistory<'a> {
    /// Groups the Jobs of a CronJob by state.
    pub(super) fn new(jobs: &[&'a Stored]) -> Self {
        let mut history = Self::default();
        for &job in jobs.iter().filter(|job| !job.object.is_terminating()) {
            if job.object.is_true("Complete") {
                history.successful.push(job);
            } else if job.object.is_true("Failed") {
                history.failed.push(job);
            } else {
                history.running.push(job);
            }
        }
        for list in [&mut history.running, &mut history.successful, &mut history.failed] {
            list.sort_by_key(|job| (job.created, job.key.clone()));
        }
        history
    }

    /// Returns the finished Jobs that exceed the history limits.
    pub(super) fn over_limit(&self, spec: &Spec) -> Vec<&'a Stored> {
        let excess = |jobs: &[&'a Stored], limit: usize| jobs[..jobs.len().saturating_sub(limit)].to_vec();
        let mut jobs = excess(&self.successful, spec.successful);
        jobs.extend(excess(&self.failed, spec.failed));
        jobs.truncate(MAX_PRUNED_JOBS);
        jobs
    }

    /// Returns references to the running Jobs, for `status.active`.
    pub(super) fn active(&self, namespace: Option<&str>) -> Vec<Value> {
        let jobs = self.running.iter().map(|job| &job.object).chain(&self.created);
        let reference = |job: &Object| {
            json!({
                "apiVersion": job.api_version(),
                "kind": job.kind(),
                "name": job.name(),
                "namespace": namespace,
                "uid": job.uid(),
            })
        };
        jobs.map(reference).collect()
    }

    /// Returns the latest of the completion times and `status.lastSuccessfulTime`. A time from the
    /// future is left out, because no later success could replace it.
    pub(super) fn last_success(&self, cron: &Object, context: &ReconcileContext<'_>) -> Option<Timestamp> {
        let completions = self.successful.iter().filter_map(|job| job.object.as_job().completion_time());
        let known = cron.as_cron_job().last_successful_time();
        let times = completions.chain(known).filter_map(|time| time.parse().ok());
        times.filter(|time| !context.is_misdated(*time)).max()
    }
}
