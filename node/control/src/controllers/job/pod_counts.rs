//! Classification and counting of a Job's pods.
//!
//! Invariant: each pod is counted once. The transaction that counts it also removes its finalizer.
//! A counted pod is never read again, so it can be deleted at any time afterwards.

use std::collections::BTreeMap;

use quorate_objects::{object::Object, pod::task, snapshot::Stored};
use quorate_policy::workload::job::{COMPLETION_INDEX, TRACKING};

use super::{
    failure_policy::{self, Verdict},
    indexes::Indexes,
    spec::Spec,
};

/// The Job annotation that holds [`CompletionCounts::retries`] as JSON. Counted pods can be deleted,
/// so they cannot hold it.
pub(super) const INDEX_FAILURES: &str = "quorate.dev/index-failures";

/// The pods of one Job, by state.
#[derive(Debug, Default)]
pub(super) struct JobPods<'a> {
    /// Pods that are neither finished nor terminating.
    pub(super) active: Vec<&'a Stored>,
    /// Number of terminating pods that have not stopped. A pod on an unreachable node is included
    /// only with `podReplacementPolicy: Failed`, because otherwise its replacement does the work.
    pub(super) terminating: usize,
    /// Pods that the Job treats as finished and has not counted yet.
    pub(super) uncounted: Vec<&'a Stored>,
}

/// The results of a Job's finished pods, as recorded in its status.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct CompletionCounts {
    pub(super) succeeded: i64,
    pub(super) failed: i64,
    /// The completed indexes of an indexed Job.
    pub(super) completed: Indexes,
    /// The indexes that have exceeded `backoffLimitPerIndex`.
    pub(super) failed_indexes: Indexes,
    /// With `backoffLimitPerIndex`, the number of failures of each index that is still retried.
    pub(super) retries: BTreeMap<u32, i64>,
}

impl<'a> JobPods<'a> {
    /// Classifies the pods of a Job, oldest first.
    pub(super) fn classify(pods: &[&'a Stored], spec: &Spec) -> Self {
        let mut sorted = Self::default();
        for &stored in pods {
            let pod = &stored.object;
            if pod.as_pod().is_active() {
                sorted.active.push(stored);
                continue;
            }
            let is_awaited = spec.replace_only_terminated || !pod.as_pod().is_lost();
            sorted.terminating += usize::from(!pod.as_pod().is_terminated() && is_awaited);
            let counts = pod.as_pod().is_terminated() || !spec.replace_only_terminated;
            if counts && is_tracked(pod) {
                sorted.uncounted.push(stored);
            }
        }
        for list in [&mut sorted.active, &mut sorted.uncounted] {
            list.sort_by_key(|pod| (pod.created, pod.key.clone()));
        }
        sorted
    }
}

impl CompletionCounts {
    /// Reads the counts from the Job's status.
    pub(super) fn from_status(job: &Object, spec: &Spec) -> Self {
        let completed = job.as_job().completed_indexes().filter(|_| spec.indexed).unwrap_or_default();
        Self {
            succeeded: job.as_job().succeeded().unwrap_or_default(),
            failed: job.as_job().failed().unwrap_or_default(),
            completed: Indexes::parse(completed),
            failed_indexes: Indexes::parse(job.as_job().failed_indexes().unwrap_or_default()),
            retries: job
                .annotation(INDEX_FAILURES)
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
        }
    }

    /// Returns the indexes that have completed or failed for good.
    pub(super) fn finished_indexes(&self) -> Indexes {
        self.completed.union(&self.failed_indexes)
    }

    /// Counts a finished pod, unless the failure policy ignores its failure, or it is an interrupted task.
    pub(super) fn add(&mut self, pod: &Object, spec: &Spec) {
        let succeeded = has_succeeded(pod);
        let verdict = failure_policy::evaluate(&spec.rules, pod);
        if !succeeded && verdict == Verdict::Ignored || task::was_interrupted(pod) {
            return;
        }
        if !spec.indexed {
            if succeeded {
                self.succeeded += 1;
            } else {
                self.failed += 1;
            }
            return;
        }
        let Some(index) = index(pod).filter(|index| *index < spec.indexes()) else { return };
        if succeeded {
            self.completed.insert(index);
            self.succeeded = self.completed.len();
        } else {
            self.failed += 1;
        }
        let Some(limit) = spec.backoff_limit_per_index else { return };
        let failures = self.retries.remove(&index).unwrap_or_default() + 1;
        if self.completed.contains(index) || self.failed_indexes.contains(index) {
            return;
        }
        if failures > limit || verdict == Verdict::FailsIndex {
            self.failed_indexes.insert(index);
        } else {
            self.retries.insert(index, failures);
        }
    }
}

/// Returns whether a pod has succeeded.
pub(super) fn has_succeeded(pod: &Object) -> bool {
    pod.as_pod().is_finished() && pod.as_pod().status().phase() == Some("Succeeded")
}

/// Returns whether a pod still has the tracking finalizer.
pub(super) fn is_tracked(pod: &Object) -> bool {
    pod.finalizers().contains(&TRACKING)
}

/// Returns a pod's completion index.
pub(super) fn index(pod: &Object) -> Option<u32> {
    pod.annotation(COMPLETION_INDEX)?.parse().ok()
}

/// Returns the total number of container restarts in the active pods.
pub(super) fn restarts(pods: &JobPods<'_>) -> i64 {
    let statuses = pods.active.iter().flat_map(|pod| pod.object.as_pod().status().all_container_statuses());
    statuses.filter_map(|status| i64::try_from(status.restart_count()?).ok()).sum()
}
