//! Job defaults, labels, selectors and finalizers, and the creation of Jobs from a CronJob.
//!
//! Invariant: a generated selector matches the Job's UID, so it never adopts the pods of another
//! Job, even an earlier one with the same name.

use quorate_objects::{image::is_pin_annotation, kinds::JOBS, object::Object};
use serde_json::{Map, Value, json};

/// The pod label that holds the Job's name.
pub const JOB_NAME: &str = "batch.kubernetes.io/job-name";
/// The pod label that holds the Job's UID.
pub const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
/// The legacy names of these two labels, which tools still use.
pub const OLD_LABELS: [&str; 2] = ["job-name", "controller-uid"];
/// The finalizer that retains a pod until its Job has counted it.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The label and annotation that hold the completion index of an indexed Job's pod.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The Job annotation that holds the time for which its CronJob scheduled it.
pub const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// The annotation of a failed Job that says how its last container ended, because its pods may be deleted.
pub const LAST_FAILURE: &str = "quorate.dev/last-failure";

/// The `managedBy` value of the built-in controller.
const BUILTIN_MANAGER: &str = "kubernetes.io/job-controller";

/// Returns the controller that the `managedBy` of a Job's spec names, unless that is the built-in one.
#[must_use]
pub fn external_manager(managed_by: Option<&str>) -> Option<&str> {
    managed_by.filter(|name| !name.is_empty() && *name != BUILTIN_MANAGER)
}

/// Returns whether another controller creates a Job's pods and writes its status.
#[must_use]
pub fn is_managed_externally(job: &Object) -> bool {
    external_manager(job.as_job().managed_by()).is_some()
}

/// Builds a Job from a CronJob's template. The caller sets the owner reference.
#[must_use]
pub fn from_cron_job(cron: &Object, name: &str) -> Value {
    let cron = cron.as_cron_job();
    let or_empty = |field: Option<&Value>| field.cloned().unwrap_or_else(|| json!({}));
    let mut annotations = or_empty(cron.job_annotations_json());
    if let Value::Object(annotations) = &mut annotations {
        // An earlier release may have stored a user's pin in the template.
        annotations.retain(|key, _| !is_pin_annotation(key));
    }
    json!({
        "apiVersion": JOBS.api_version(),
        "kind": JOBS.kind,
        "metadata": {
            "name": name,
            "labels": or_empty(cron.job_labels_json()),
            "annotations": annotations,
        },
        "spec": or_empty(cron.job_spec()),
    })
}

/// Sets the defaults of a Job's own fields. As in Kubernetes, a CronJob's template does not get
/// them, because a stored `completions: 1` would outlive a later change of `parallelism`.
pub fn set_defaults(job: &mut Object) {
    let Some(mut spec) = job.at(&["spec"]).and_then(Value::as_object).cloned() else { return };
    set_spec_defaults(&mut spec);
    job.set(&["spec"], spec);
}

/// Applies [`set_defaults`] to the `spec` of a Job.
pub fn set_spec_defaults(spec: &mut Map<String, Value>) {
    if !spec.contains_key("parallelism") {
        spec.entry("completions").or_insert(json!(1));
    }
    let replacement = if spec.contains_key("podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    let backoff_limit = if spec.contains_key("backoffLimitPerIndex") { i32::MAX } else { 6 };
    for (field, value) in [
        ("parallelism", json!(1)),
        ("backoffLimit", json!(backoff_limit)),
        ("completionMode", json!("NonIndexed")),
        ("suspend", json!(false)),
        ("podReplacementPolicy", json!(replacement)),
        ("manualSelector", json!(false)),
    ] {
        spec.entry(field).or_insert(value);
    }
}

/// Generates the selector and template labels of a Job that already has its name and UID. Existing
/// values are preserved.
pub fn generate_selector(job: &mut Object) {
    if job.as_job().manual_selector() {
        return;
    }
    let (name, uid) = (job.name().to_owned(), job.uid().to_owned());
    if job.as_workload().selector().is_none() {
        job.set(&["spec", "selector"], json!({"matchLabels": {CONTROLLER_UID: uid}}));
    }
    let [old_name, old_uid] = OLD_LABELS;
    for (label, value) in [(JOB_NAME, &name), (old_name, &name), (CONTROLLER_UID, &uid), (old_uid, &uid)] {
        let path = ["spec", "template", "metadata", "labels", label];
        if job.at(&path).is_none() {
            job.set(&path, value.as_str());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_does_not_inherit_image_pins() {
        let annotations = json!({"images.quorate.dev/main": "work:1 sha256:1", "team": "shop"});
        let cron = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "nightly"},
            "spec": {"jobTemplate": {"metadata": {"annotations": annotations}}}});
        let job = from_cron_job(&Object::from_value(cron).unwrap(), "nightly-1");
        assert_eq!(job["metadata"]["annotations"], json!({"team": "shop"}));
    }

    #[test]
    fn generated_selector_matches_template_labels() {
        let mut job = Object::from_value(json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "once", "uid": "u1"},
            "spec": {"template": {"metadata": {"labels": {"app": "once"}}}},
        }))
        .unwrap();
        generate_selector(&mut job);
        let labels =
            json!({"app": "once", "job-name": "once", "controller-uid": "u1", JOB_NAME: "once", CONTROLLER_UID: "u1"});
        assert_eq!(job.at(&["spec", "template", "metadata", "labels"]), Some(&labels));
        assert_eq!(job.at(&["spec", "selector"]), Some(&json!({"matchLabels": {CONTROLLER_UID: "u1"}})));
        let before = job.clone();
        generate_selector(&mut job);
        assert_eq!(job, before, "must be idempotent");
    }
}
