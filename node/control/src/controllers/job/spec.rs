//! Parsed Job spec, with Kubernetes' defaults.
//!
//! `completions` and `completionMode` never change during the life of a Job.

use std::time::Duration;

use quorate_objects::{
    k8s::api::batch::v1::{PodFailurePolicyRule, SuccessPolicyRule},
    object::Object,
};

use crate::{object::edit::decode, spec_error::SpecError};

/// A Job's spec.
#[derive(Debug)]
pub(super) struct Spec {
    /// Maximum number of concurrent pods.
    pub(super) parallelism: i64,
    /// Number of pods that must succeed. `None` means a work queue, where one success signals that
    /// no work is left.
    pub(super) completions: Option<i64>,
    /// Whether each completion has an index and its own pod.
    pub(super) indexed: bool,
    /// Number of pod failures that are tolerated.
    pub(super) backoff_limit: i64,
    /// Number of failures that are tolerated for each index, if they are counted per index.
    pub(super) backoff_limit_per_index: Option<i64>,
    /// Number of failed indexes that are tolerated before the others have finished.
    pub(super) max_failed_indexes: Option<i64>,
    /// The rules of `successPolicy`. Any match completes the Job.
    pub(super) success_rules: Vec<SuccessPolicyRule>,
    /// Maximum run time (`activeDeadlineSeconds`).
    pub(super) deadline: Option<Duration>,
    pub(super) suspended: bool,
    /// Whether a terminating pod is replaced only after it has stopped
    /// (`podReplacementPolicy: Failed`).
    pub(super) replace_only_terminated: bool,
    /// The rules of `podFailurePolicy`. The first match applies.
    pub(super) rules: Vec<PodFailurePolicyRule>,
    /// Whether failed containers restart in place (`OnFailure`). Restarts count towards
    /// `backoffLimit`.
    pub(super) restarts: bool,
}

impl Spec {
    /// Parses the spec of a Job.
    ///
    /// # Errors
    /// Fails if the success policy or the pod failure policy is malformed.
    pub(super) fn parse(job: &Object) -> Result<Self, SpecError> {
        let spec = job.as_job();
        let parallelism = spec.parallelism();
        let success_rules: Option<Vec<SuccessPolicyRule>> =
            decode(spec.success_rules()).map_err(SpecError::malformed("success policy"))?;
        let failure_rules: Option<Vec<PodFailurePolicyRule>> =
            decode(spec.pod_failure_rules()).map_err(SpecError::malformed("pod failure policy"))?;
        Ok(Self {
            parallelism: parallelism.unwrap_or(1).max(0),
            completions: spec.completions().or_else(|| parallelism.is_none().then_some(1)),
            indexed: spec.completion_mode() == Some("Indexed"),
            backoff_limit: spec.backoff_limit().unwrap_or(6).max(0),
            backoff_limit_per_index: spec.backoff_limit_per_index(),
            max_failed_indexes: spec.max_failed_indexes(),
            success_rules: success_rules.unwrap_or_default(),
            deadline: spec.active_deadline_seconds().map(duration),
            suspended: spec.suspend(),
            replace_only_terminated: spec.pod_replacement_policy() == Some("Failed"),
            rules: failure_rules.unwrap_or_default(),
            restarts: job.as_workload().pod_spec().restart_policy() == Some("OnFailure"),
        })
    }

    /// Returns the number of completion indexes, or 0 if the Job is not indexed.
    pub(super) fn indexes(&self) -> u32 {
        let completions = self.completions.filter(|_| self.indexed).unwrap_or_default();
        u32::try_from(completions).unwrap_or_default()
    }

    /// Returns the desired number of active pods, given the current active and succeeded counts.
    pub(super) fn desired_active(&self, active: i64, succeeded: i64) -> i64 {
        match self.completions {
            // In a work queue, a success means that no work is left. The other pods exit on their
            // own.
            None if succeeded > 0 => active,
            None => self.parallelism,
            Some(completions) => (completions - succeeded).clamp(0, self.parallelism),
        }
    }
}

/// Returns the retention period after the Job finishes (`ttlSecondsAfterFinished`).
pub(super) fn ttl(job: &Object) -> Option<Duration> {
    job.as_job().ttl_seconds_after_finished().map(duration)
}

fn duration(seconds: i64) -> Duration {
    Duration::from_secs(seconds.max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn malformed_policy_is_an_error() {
        let parse = |spec: Value| {
            let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "work"}, "spec": spec});
            Spec::parse(&Object::from_value(job).unwrap())
        };
        assert_eq!(parse(json!({"podFailurePolicy": {"rules": null}})).unwrap().rules, []);
        let error = parse(json!({"podFailurePolicy": {"rules": "FailJob"}})).unwrap_err();
        assert!(matches!(error, SpecError::Malformed { part: "pod failure policy", .. }), "{error}");
        let error = parse(json!({"successPolicy": {"rules": [{"succeededCount": "all"}]}})).unwrap_err();
        assert!(matches!(error, SpecError::Malformed { part: "success policy", .. }), "{error}");
    }
}
