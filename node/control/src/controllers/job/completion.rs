//! Job completion and failure.
//!
//! A Job first gets `SuccessCriteriaMet` or `FailureTarget`, and gets `Complete` or `Failed` after
//! its last pod has terminated. Conditions, reasons and messages match Kubernetes'.
//!
//! Invariant: the outcome is decided once and never changes. A `Complete` or `Failed` Job has no
//! running pod, except possibly on an unreachable node.

use std::time::Duration;

use quorate_objects::{k8s::api::batch::v1::SuccessPolicyRule, object::Object};
use quorate_proto::clock::{Timestamp, time_between};

use super::{
    failure_policy::{self, Verdict},
    indexes::Indexes,
    pod_counts::{CompletionCounts, JobPods, has_succeeded, restarts},
    spec::Spec,
};
use crate::object::edit::condition_field;

/// The outcome of a Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Completed,
    BackoffLimitExceeded,
    DeadlineExceeded,
    MaxFailedIndexesExceeded,
    /// All indexes have finished, and some have failed.
    FailedIndexes,
    /// A rule of `successPolicy` is met. Holds the message.
    SuccessPolicy(String),
    /// A pod matched a `FailJob` rule. Holds the message.
    PodFailurePolicy(String),
}

impl Outcome {
    /// Returns the outcome that the Job's conditions already record, if any.
    pub(super) fn recorded(job: &Object) -> Option<Self> {
        if job.is_true("SuccessCriteriaMet") {
            let get = |field: &str| condition_field(job, "SuccessCriteriaMet", field).unwrap_or_default();
            let by_policy = get("reason") == "SuccessPolicy";
            return Some(if by_policy { Self::SuccessPolicy(get("message").to_owned()) } else { Self::Completed });
        }
        let get = |field: &str| condition_field(job, "FailureTarget", field).filter(|_| job.is_true("FailureTarget"));
        Some(match get("reason")? {
            "DeadlineExceeded" => Self::DeadlineExceeded,
            "MaxFailedIndexesExceeded" => Self::MaxFailedIndexesExceeded,
            "FailedIndexes" => Self::FailedIndexes,
            "PodFailurePolicy" => Self::PodFailurePolicy(get("message").unwrap_or_default().to_owned()),
            _ => Self::BackoffLimitExceeded,
        })
    }

    /// Returns the outcome that follows from the current pods and counts, if any.
    pub(super) fn evaluate(
        job: &Object,
        spec: &Spec,
        pods: &JobPods<'_>,
        tally: &CompletionCounts,
        wall: Timestamp,
    ) -> Option<Self> {
        let mut failed = pods.uncounted.iter().map(|pod| &pod.object).filter(|pod| !has_succeeded(pod));
        let fatal = failed.find_map(|pod| match failure_policy::evaluate(&spec.rules, pod) {
            Verdict::FailsJob(message) => Some(message),
            Verdict::Counts | Verdict::Ignored | Verdict::FailsIndex => None,
        });
        if let Some(message) = fatal {
            return Some(Self::PodFailurePolicy(message));
        }
        if tally.failed > spec.backoff_limit || spec.restarts && restarted_too_often(spec, pods) {
            return Some(Self::BackoffLimitExceeded);
        }
        if time_left(job, spec, wall).is_some_and(|left| left.is_zero()) {
            return Some(Self::DeadlineExceeded);
        }
        let failed_indexes = tally.failed_indexes.len();
        if spec.max_failed_indexes.is_some_and(|limit| failed_indexes > limit) {
            return Some(Self::MaxFailedIndexesExceeded);
        }
        if failed_indexes > 0 && tally.finished_indexes().len() >= spec.indexes().into() {
            return Some(Self::FailedIndexes);
        }
        if let Some(index) = spec.success_rules.iter().position(|rule| is_met(rule, &tally.completed)) {
            return Some(Self::SuccessPolicy(format!("Matched rules at index {index}")));
        }
        let done = match spec.completions {
            None => tally.succeeded > 0 && pods.active.is_empty(),
            Some(completions) => tally.succeeded >= completions,
        };
        done.then_some(Self::Completed)
    }

    /// Returns the interim condition type and the final one, which is set after the last pod has
    /// terminated.
    pub(super) const fn conditions(&self) -> (&'static str, &'static str) {
        if self.is_success() { ("SuccessCriteriaMet", "Complete") } else { ("FailureTarget", "Failed") }
    }

    /// Returns whether the Job has succeeded.
    pub(super) const fn is_success(&self) -> bool {
        matches!(self, Self::Completed | Self::SuccessPolicy(_))
    }

    /// Returns the condition reason.
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Completed => "CompletionsReached",
            Self::BackoffLimitExceeded => "BackoffLimitExceeded",
            Self::DeadlineExceeded => "DeadlineExceeded",
            Self::MaxFailedIndexesExceeded => "MaxFailedIndexesExceeded",
            Self::FailedIndexes => "FailedIndexes",
            Self::SuccessPolicy(_) => "SuccessPolicy",
            Self::PodFailurePolicy(_) => "PodFailurePolicy",
        }
    }

    /// Returns the condition message.
    pub(super) const fn message(&self) -> &str {
        match self {
            Self::Completed => "Reached expected number of succeeded pods",
            Self::BackoffLimitExceeded => "Job has reached the specified backoff limit",
            Self::DeadlineExceeded => "Job was active longer than specified deadline",
            Self::MaxFailedIndexesExceeded => "Job has exceeded the specified maximal number of failed indexes",
            Self::FailedIndexes => "Job has failed indexes",
            Self::SuccessPolicy(message) | Self::PodFailurePolicy(message) => message.as_str(),
        }
    }
}

/// Returns the type of the condition that marks a Job as finished, or `None` if it has not finished.
pub(super) fn final_condition(job: &Object) -> Option<&'static str> {
    ["Complete", "Failed"].into_iter().find(|condition| job.is_true(condition))
}

/// Returns the time at which a Job finished, or `None` if its status does not give a valid one.
pub(super) fn finished_at(job: &Object) -> Option<Timestamp> {
    condition_field(job, final_condition(job)?, "lastTransitionTime")?.parse().ok()
}

/// Returns the time left until `activeDeadlineSeconds`. Returns `None` if the Job has no deadline,
/// is suspended or has not started.
pub(super) fn time_left(job: &Object, spec: &Spec, wall: Timestamp) -> Option<Duration> {
    let deadline = spec.deadline.filter(|_| !spec.suspended)?;
    let started = job.as_job().start_time()?.parse().ok()?;
    Some(deadline.saturating_sub(time_between(started, wall)))
}

/// Returns whether the completed indexes satisfy a rule of `successPolicy`.
fn is_met(rule: &SuccessPolicyRule, completed: &Indexes) -> bool {
    let listed = rule.succeeded_indexes.as_deref().map(Indexes::parse);
    let succeeded = listed.as_ref().map_or_else(|| completed.len(), |listed| listed.overlap(completed));
    let required = rule.succeeded_count.map(i64::from).or_else(|| listed.as_ref().map(Indexes::len));
    required.is_some_and(|required| succeeded >= required)
}

fn restarted_too_often(spec: &Spec, pods: &JobPods<'_>) -> bool {
    let restarts = restarts(pods);
    restarts > 0 && restarts >= spec.backoff_limit
}
