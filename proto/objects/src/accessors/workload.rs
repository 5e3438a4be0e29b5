//! Accessors for the kinds that create pods from a template.

use std::collections::BTreeMap;

use serde_json::Value;

use super::PodSpec;

object_views! {
    /// A view of an object that has a pod template. A field that its kind lacks is absent.
    struct Workload = as_workload: Deployment | ReplicaSet | ReplicationController | StatefulSet | DaemonSet | Job {
        replicas, set_replicas: Option<i64> = ["spec", "replicas"];
        /// It is a label selector, except that a ReplicationController has a map of labels.
        selector: Option<&'a Value> = ["spec", "selector"];
        selector_labels: BTreeMap<&'a str, &'a str> = ["spec", "selector"];
        match_labels: BTreeMap<&'a str, &'a str> = ["spec", "selector", "matchLabels"];
        template, set_pod_template: Option<&'a Value> = ["spec", "template"];
        pod_labels: BTreeMap<&'a str, &'a str> = ["spec", "template", "metadata", "labels"];
        pod_labels_json: Option<&'a Value> = ["spec", "template", "metadata", "labels"];
        pod_annotations_json: Option<&'a Value> = ["spec", "template", "metadata", "annotations"];
        pod_spec: PodSpec<'a> = ["spec", "template", "spec"];
        pod_spec_json: Option<&'a Value> = ["spec", "template", "spec"];
        volume_claim_templates: &'a [Value] = ["spec", "volumeClaimTemplates"];
        first_ordinal: Option<i64> = ["spec", "ordinals", "start"];
        paused: bool = ["spec", "paused"];
        min_ready_seconds: Option<i64> = ["spec", "minReadySeconds"];
        progress_deadline_seconds: Option<i64> = ["spec", "progressDeadlineSeconds"];
        revision_history_limit: Option<i64> = ["spec", "revisionHistoryLimit"];
        strategy_type: Option<&'a str> = ["spec", "strategy", "type"];
        strategy_rolling_update: Option<&'a Value> = ["spec", "strategy", "rollingUpdate"];
        update_strategy_type: Option<&'a str> = ["spec", "updateStrategy", "type"];
        update_strategy_rolling_update: Option<&'a Value> = ["spec", "updateStrategy", "rollingUpdate"];
        partition: Option<i64> = ["spec", "updateStrategy", "rollingUpdate", "partition"];
        observed_generation: Option<i64> = ["status", "observedGeneration"];
        status_replicas: Option<i64> = ["status", "replicas"];
        updated_replicas: Option<i64> = ["status", "updatedReplicas"];
        ready_replicas: Option<i64> = ["status", "readyReplicas"];
        available_replicas: Option<i64> = ["status", "availableReplicas"];
        current_revision: Option<&'a str> = ["status", "currentRevision"];
        desired_number_scheduled: Option<i64> = ["status", "desiredNumberScheduled"];
        updated_number_scheduled: Option<i64> = ["status", "updatedNumberScheduled"];
        number_available: Option<i64> = ["status", "numberAvailable"];
    }

    /// A view of an object as a Job. [`Workload`] has its template and its selector.
    struct Job = as_job: Job {
        parallelism: Option<i64> = ["spec", "parallelism"];
        completions: Option<i64> = ["spec", "completions"];
        completion_mode: Option<&'a str> = ["spec", "completionMode"];
        backoff_limit: Option<i64> = ["spec", "backoffLimit"];
        backoff_limit_per_index: Option<i64> = ["spec", "backoffLimitPerIndex"];
        max_failed_indexes: Option<i64> = ["spec", "maxFailedIndexes"];
        active_deadline_seconds: Option<i64> = ["spec", "activeDeadlineSeconds"];
        ttl_seconds_after_finished: Option<i64> = ["spec", "ttlSecondsAfterFinished"];
        success_rules: Option<&'a Value> = ["spec", "successPolicy", "rules"];
        pod_failure_rules: Option<&'a Value> = ["spec", "podFailurePolicy", "rules"];
        pod_replacement_policy: Option<&'a str> = ["spec", "podReplacementPolicy"];
        manual_selector: bool = ["spec", "manualSelector"];
        managed_by: Option<&'a str> = ["spec", "managedBy"];
        suspend: bool = ["spec", "suspend"];
        start_time, set_start_time: Option<&'a str> = ["status", "startTime"];
        start_time_json: Option<&'a Value> = ["status", "startTime"];
        completion_time, set_completion_time: Option<&'a str> = ["status", "completionTime"];
        active: Option<i64> = ["status", "active"];
        ready: Option<i64> = ["status", "ready"];
        succeeded: Option<i64> = ["status", "succeeded"];
        failed: Option<i64> = ["status", "failed"];
        completed_indexes, set_completed_indexes: Option<&'a str> = ["status", "completedIndexes"];
        failed_indexes, set_failed_indexes: Option<&'a str> = ["status", "failedIndexes"];
    }

    /// A view of an object as a CronJob.
    struct CronJob = as_cron_job: CronJob {
        schedule: Option<&'a str> = ["spec", "schedule"];
        time_zone: Option<&'a str> = ["spec", "timeZone"];
        concurrency_policy: Option<&'a str> = ["spec", "concurrencyPolicy"];
        starting_deadline_seconds: Option<i64> = ["spec", "startingDeadlineSeconds"];
        successful_jobs_history_limit: Option<i64> = ["spec", "successfulJobsHistoryLimit"];
        failed_jobs_history_limit: Option<i64> = ["spec", "failedJobsHistoryLimit"];
        suspend: Option<bool> = ["spec", "suspend"];
        job_template: Option<&'a Value> = ["spec", "jobTemplate"];
        job_labels_json: Option<&'a Value> = ["spec", "jobTemplate", "metadata", "labels"];
        job_annotations_json: Option<&'a Value> = ["spec", "jobTemplate", "metadata", "annotations"];
        job_spec: Option<&'a Value> = ["spec", "jobTemplate", "spec"];
        pod_template: Option<&'a Value> = ["spec", "jobTemplate", "spec", "template"];
        pod_labels_json: Option<&'a Value> = ["spec", "jobTemplate", "spec", "template", "metadata", "labels"];
        active, set_active_jobs: &'a [Value] = ["status", "active"];
        last_schedule_time, set_last_schedule_time: Option<&'a str> = ["status", "lastScheduleTime"];
        last_successful_time, set_last_successful_time: Option<&'a str> = ["status", "lastSuccessfulTime"];
    }
}

impl Workload<'_> {
    /// Returns `spec.replicas`, or the number of nodes that should run a DaemonSet's pod.
    #[must_use]
    pub fn desired_pods(self) -> Option<i64> {
        self.replicas().or(self.desired_number_scheduled())
    }
}
