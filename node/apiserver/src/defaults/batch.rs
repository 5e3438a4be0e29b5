//! Defaults for the `batch` group.
//!
//! Source: kubernetes `pkg/apis/batch/v1/defaults.go`.

use serde_json::{Map, Value};

use super::{inner, items, pod, remove_empty, set_if_missing};

/// Sets the defaults of a Job spec.
pub(crate) fn job(spec: &mut Map<String, Value>) {
    if !spec.contains_key("parallelism") {
        set_if_missing(spec, "completions", 1);
    }
    set_if_missing(spec, "parallelism", 1);
    set_if_missing(spec, "backoffLimit", 6);
    set_if_missing(spec, "completionMode", "NonIndexed");
    set_if_missing(spec, "suspend", false);
    let has_failure_policy = spec.contains_key("podFailurePolicy");
    set_if_missing(spec, "podReplacementPolicy", if has_failure_policy { "Failed" } else { "TerminatingOrFailed" });
    for rule in inner(spec, "podFailurePolicy").into_iter().flat_map(|policy| items(policy, "rules")) {
        for condition in items(rule, "onPodConditions") {
            remove_empty(condition, &["status"]);
            set_if_missing(condition, "status", "True");
        }
    }
    set_if_missing(spec, "manualSelector", false);
    if let Some(template) = inner(spec, "template").and_then(|template| inner(template, "spec")) {
        pod::spec(template);
    }
}

/// Sets the defaults of a CronJob spec.
pub(crate) fn cronjob(spec: &mut Map<String, Value>) {
    remove_empty(spec, &["concurrencyPolicy"]);
    set_if_missing(spec, "concurrencyPolicy", "Allow");
    set_if_missing(spec, "suspend", false);
    set_if_missing(spec, "successfulJobsHistoryLimit", 3);
    set_if_missing(spec, "failedJobsHistoryLimit", 1);
    if let Some(template) = inner(spec, "jobTemplate").and_then(|template| inner(template, "spec")) {
        job(template);
    }
}
