//! Whether a job is done, and how: first what it comes to, and when its last pod has ended, that it came to it.
//!
//! Invariant: conditions, reasons and messages are those of Kubernetes. What a job comes to is decided once: a job that is about to fail
//! does not complete after all. While it says `Complete` or `Failed`, none of its pods runs, but for one that a lost node may still have.

use std::time::Duration;

use quorate_objects::object::Object;
use quorate_proto::clock::Timestamp;

use super::{
    failure_policy::{self, Verdict},
    pod_counts::{Pods, Tally, has_succeeded, restarts},
    spec::Wanted,
};
use crate::object::edit::{of_condition, time};

/// What a job comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Completed,
    BackoffLimitExceeded,
    DeadlineExceeded,
    /// A pod failed as none may; how.
    PodFailurePolicy(String),
}

impl Outcome {
    /// What the job has come to before, if it has.
    pub(super) fn known(job: &Object) -> Option<Self> {
        if job.is_true("SuccessCriteriaMet") {
            return Some(Self::Completed);
        }
        let said = |field: &str| of_condition(job, "FailureTarget", field).filter(|_| job.is_true("FailureTarget"));
        Some(match said("reason")? {
            "DeadlineExceeded" => Self::DeadlineExceeded,
            "PodFailurePolicy" => Self::PodFailurePolicy(said("message").unwrap_or_default().to_owned()),
            _ => Self::BackoffLimitExceeded,
        })
    }

    /// What the job comes to now, if it does.
    pub(super) fn of(job: &Object, wanted: &Wanted, pods: &Pods<'_>, tally: &Tally, wall: Timestamp) -> Option<Self> {
        let mut failed = pods.uncounted.iter().map(|pod| &pod.object).filter(|pod| !has_succeeded(pod));
        let fatal = failed.find_map(|pod| match failure_policy::judge(&wanted.rules, pod) {
            Verdict::FailsJob(how) => Some(how),
            Verdict::Counts | Verdict::Ignored => None,
        });
        if let Some(how) = fatal {
            return Some(Self::PodFailurePolicy(how));
        }
        if tally.failed > wanted.backoff_limit || wanted.restarts && restarted_too_often(wanted, pods) {
            return Some(Self::BackoffLimitExceeded);
        }
        if time_left(job, wanted, wall).is_some_and(|left| left.is_zero()) {
            return Some(Self::DeadlineExceeded);
        }
        let done = match wanted.completions {
            None => tally.succeeded > 0 && pods.active.is_empty(),
            Some(completions) => tally.succeeded >= completions,
        };
        done.then_some(Self::Completed)
    }

    /// The condition that says it before the last pod has ended, and the one afterwards.
    pub(super) const fn conditions(&self) -> (&'static str, &'static str) {
        match self {
            Self::Completed => ("SuccessCriteriaMet", "Complete"),
            Self::BackoffLimitExceeded | Self::DeadlineExceeded | Self::PodFailurePolicy(_) => {
                ("FailureTarget", "Failed")
            }
        }
    }

    /// Why, in a word.
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Completed => "CompletionsReached",
            Self::BackoffLimitExceeded => "BackoffLimitExceeded",
            Self::DeadlineExceeded => "DeadlineExceeded",
            Self::PodFailurePolicy(_) => "PodFailurePolicy",
        }
    }

    /// Why, in a sentence.
    pub(super) const fn message(&self) -> &str {
        match self {
            Self::Completed => "Reached expected number of succeeded pods",
            Self::BackoffLimitExceeded => "Job has reached the specified backoff limit",
            Self::DeadlineExceeded => "Job was active longer than specified deadline",
            Self::PodFailurePolicy(how) => how.as_str(),
        }
    }
}

/// When a job was done; `None` if it is not.
pub(super) fn finished_at(job: &Object) -> Option<Timestamp> {
    let condition = ["Complete", "Failed"].into_iter().find(|condition| job.is_true(condition))?;
    Some(of_condition(job, condition, "lastTransitionTime").and_then(|at| at.parse().ok()).unwrap_or_default())
}

/// How long a job may still be at work; `None` if nobody limits it, or it has not begun.
pub(super) fn time_left(job: &Object, wanted: &Wanted, wall: Timestamp) -> Option<Duration> {
    let deadline = wanted.deadline.filter(|_| !wanted.suspended)?;
    let started = time(job, &["status", "startTime"])?;
    Some(deadline.saturating_sub(Duration::try_from(wall.duration_since(started)).unwrap_or_default()))
}

fn restarted_too_often(wanted: &Wanted, pods: &Pods<'_>) -> bool {
    let restarts = restarts(pods);
    restarts > 0 && restarts >= wanted.backoff_limit
}
