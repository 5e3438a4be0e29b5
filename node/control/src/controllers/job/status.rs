//! Job status: pod counts, start time and conditions.
//!
//! Invariant: the counts include the effects of the decision that writes them. A Job is marked as
//! finished only when all awaited pods have terminated and been counted.

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::json;

use super::{
    completion::Outcome,
    pod_counts::{CompletionCounts, INDEX_FAILURES},
    spec::Spec,
};
use crate::object::edit::{Condition, set_condition, touch_condition};

/// The pod counts of a Job after a decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counts {
    pub(super) active: usize,
    pub(super) ready: usize,
    /// Pods that are being deleted and have not stopped yet.
    pub(super) terminating: usize,
    /// Whether every finished pod has been counted.
    pub(super) all_counted: bool,
}

/// Returns the Job with its status updated.
pub(super) fn updated(
    job: &Stored,
    spec: &Spec,
    outcome: Option<&Outcome>,
    counts: &Counts,
    tally: &CompletionCounts,
    wall: Timestamp,
) -> Object {
    let mut changed = job.object.clone();
    changed.merge(&json!({"status": {
        "active": counts.active,
        "ready": counts.ready,
        "terminating": counts.terminating,
        "succeeded": tally.succeeded,
        "failed": tally.failed,
    }}));
    if spec.indexed {
        changed.set_completed_indexes(tally.completed.to_string());
    }
    if spec.backoff_limit_per_index.is_some() {
        changed.set_failed_indexes(tally.failed_indexes.to_string());
        changed.set(&["metadata", "annotations", INDEX_FAILURES], json!(tally.retries).to_string());
    }
    match outcome {
        Some(outcome) => finish(&mut changed, outcome, counts, wall),
        None if spec.suspended => {
            set_job_condition(&mut changed, "Suspended", "True", "JobSuspended", "Job suspended", wall);
            changed.unset(&["status", "startTime"]);
        }
        None => {
            if changed.is_true("Suspended") {
                set_job_condition(&mut changed, "Suspended", "False", "JobResumed", "Job resumed", wall);
            }
            if changed.as_job().start_time_json().is_none() {
                changed.set_start_time(rfc3339(wall));
            }
        }
    }
    changed
}

fn finish(job: &mut Object, outcome: &Outcome, counts: &Counts, wall: Timestamp) {
    let (interim, done) = outcome.conditions();
    set_job_condition(job, interim, "True", outcome.reason(), outcome.message(), wall);
    if counts.active > 0 || counts.terminating > 0 || !counts.all_counted {
        return;
    }
    set_job_condition(job, done, "True", outcome.reason(), outcome.message(), wall);
    if outcome.is_success() {
        job.set_completion_time(rfc3339(wall));
    }
}

fn set_job_condition(job: &mut Object, kind: &str, status: &str, reason: &str, message: &str, wall: Timestamp) {
    if set_condition(job, Condition { kind, status, reason, message }, wall) {
        touch_condition(job, kind, "lastProbeTime", wall);
    }
}

/// Describes what a Job is waiting for, or returns `None` if it has finished.
pub(super) fn pending_reason(
    job: &Object,
    spec: &Spec,
    outcome: Option<&Outcome>,
    counts: &Counts,
    tally: &CompletionCounts,
) -> Option<String> {
    let Counts { active, terminating, .. } = *counts;
    match outcome {
        Some(outcome) => (!job.is_true(outcome.conditions().1))
            .then(|| format!("{}: waiting for {} pods to terminate", outcome.message(), active + terminating)),
        None if spec.suspended => Some("suspended".to_owned()),
        None => Some(match spec.completions {
            Some(completions) => {
                format!("{} of {completions} completions are done, {active} pods are active", tally.succeeded)
            }
            None => format!("{} pods succeeded, {active} are active", tally.succeeded),
        }),
    }
}
