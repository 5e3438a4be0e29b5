//! Validation for the `batch` group.
//!
//! Source: kubernetes `pkg/apis/batch/validation/validation.go`, for the supported fields.

use std::ops::RangeInclusive;

use quorate_objects::{
    k8s::api::{
        batch::v1::{CronJob, Job, JobSpec},
        core::v1::PodTemplateSpec,
    },
    meta::selector::Selector,
    object::Object,
};
use quorate_policy::workload::{
    cron_schedule::{Schedule, ScheduleError},
    job::{CONTROLLER_UID, JOB_NAME, OLD_LABELS},
};

use super::{immutable_field, labels, names, pod, pod_failure_policy, rules};
use crate::errors::{FieldError, FieldReason, truncate};

/// Maximum `parallelism` and `completions` of a Job.
/// Manual: limits/store
const MAX_PODS: i32 = 100_000;

/// Maximum length of a job's name, which becomes a pod label value.
const MAX_JOB_NAME: usize = 63;

/// Maximum length of a cron job's name. Its jobs append their scheduled minute.
const MAX_CRONJOB_NAME: usize = 52;

/// Maximum length of `managedBy`.
const MAX_MANAGER_NAME: usize = 63;

/// The parts of a job's template that may change before it has started, so that a queue can place its pods.
const SCHEDULING_DIRECTIVES: [&[&str]; 6] = [
    &["metadata", "annotations"],
    &["metadata", "labels"],
    &["spec", "affinity", "nodeAffinity"],
    &["spec", "nodeSelector"],
    &["spec", "schedulingGates"],
    &["spec", "tolerations"],
];

pub(crate) fn job(job: &Job, errors: &mut Vec<FieldError>) {
    let Some(spec) = &job.spec else {
        errors.push(FieldError::required("spec", "is missing: a job requires a pod template"));
        return;
    };
    let name = job.metadata.name.as_deref().unwrap_or_default();
    if name.len() > MAX_JOB_NAME {
        let message = format!(
            "has {} characters, at most {MAX_JOB_NAME} are allowed because it is used as a label value",
            name.len()
        );
        errors.push(FieldError::invalid("metadata.name", message));
    }
    if spec.completion_mode.as_deref() == Some("Indexed") {
        let last = spec.completions.unwrap_or(1).saturating_sub(1).max(0);
        if let Err(message) = names::label(&format!("{name}-{last}")) {
            errors.push(FieldError::invalid("metadata.name", format!("with the completion index appended {message}")));
        }
    }
    self::spec("spec", spec, errors);
}

pub(crate) fn cronjob(cron: &CronJob, errors: &mut Vec<FieldError>) {
    let Some(spec) = &cron.spec else {
        errors.push(FieldError::required("spec", "is missing: a cron job requires a schedule and a job template"));
        return;
    };
    let name = cron.metadata.name.as_deref().unwrap_or_default();
    if name.len() > MAX_CRONJOB_NAME {
        let message = format!(
            "has {} characters, at most {MAX_CRONJOB_NAME} are allowed because job names append the scheduled time",
            name.len()
        );
        errors.push(FieldError::invalid("metadata.name", message));
    }
    match Schedule::parse(&spec.schedule, spec.time_zone.as_deref()) {
        Ok(_) => {}
        Err(ScheduleError::Zone) => {
            let zone = truncate(spec.time_zone.as_deref().unwrap_or_default());
            let problem = FieldError::invalid("spec.timeZone", format!("`{zone}` {}", ScheduleError::Zone));
            errors.push(problem.hint("use a name such as `Europe/Berlin` or `Etc/UTC`"));
        }
        Err(error) => {
            let problem = FieldError::new(
                rules::required_or_invalid(&spec.schedule),
                "spec.schedule",
                truncate(&error.to_string()),
            );
            errors.push(problem.hint("for example, `30 2 * * 1-5` runs at 02:30 from Monday to Friday"));
        }
    }
    let policies = ["Allow", "Forbid", "Replace"];
    rules::one_of("spec.concurrencyPolicy", spec.concurrency_policy.as_deref(), &policies, errors);
    for (field, value) in [
        ("startingDeadlineSeconds", spec.starting_deadline_seconds),
        ("successfulJobsHistoryLimit", spec.successful_jobs_history_limit.map(i64::from)),
        ("failedJobsHistoryLimit", spec.failed_jobs_history_limit.map(i64::from)),
    ] {
        rules::not_negative(&format!("spec.{field}"), value, errors);
    }
    match &spec.job_template.spec {
        Some(job) => self::spec("spec.jobTemplate.spec", job, errors),
        None => errors.push(FieldError::required("spec.jobTemplate.spec", "is missing")),
    }
}

/// Rejects fields in a job template that are generated for each job.
pub(crate) fn job_template(cron: &Object, errors: &mut Vec<FieldError>) {
    generated_fields(cron, "spec.jobTemplate.spec", errors);
}

/// Rejects fields in a new job that the API server generates.
pub(crate) fn new_job(job: &Object, errors: &mut Vec<FieldError>) {
    if job.as_job().manual_selector() {
        return manual_selector(job, errors);
    }
    generated_fields(job, "spec", errors);
    let labels = job.as_workload().pod_labels();
    let [old_name, _] = OLD_LABELS;
    for label in [JOB_NAME, old_name] {
        if labels.get(label).is_some_and(|given| *given != job.name()) {
            let problem = FieldError::invalid(
                "spec.template.metadata.labels",
                format!("has `{label}` with a value other than the job's name"),
            );
            errors.push(problem.hint("remove it"));
        }
    }
}

/// Validates a change of a job's template.
pub(crate) fn template_update(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    let path = ["spec", "template"];
    let is_suspended = stored.as_job().suspend();
    if !is_suspended || stored.as_job().start_time_json().is_some() {
        return immutable_field(stored, next, &path, errors);
    }
    immutable_field(&without_scheduling_directives(stored), &without_scheduling_directives(next), &path, errors);
    // A job that does not select its own pods would create them without end.
    let labels = next.as_workload().pod_labels();
    if Selector::of_workload(next).is_ok_and(|selector| !selector.matches(|label| labels.get(label).copied())) {
        errors.push(FieldError::invalid("spec.template.metadata.labels", "must match the job's selector"));
    }
}

/// Returns a copy of a job in which all [`SCHEDULING_DIRECTIVES`] have the same placeholder.
fn without_scheduling_directives(job: &Object) -> Object {
    let mut job = job.clone();
    for directive in SCHEDULING_DIRECTIVES {
        let path = [&["spec", "template"][..], directive].concat();
        job.set(&path, "");
    }
    job
}

fn manual_selector(job: &Object, errors: &mut Vec<FieldError>) {
    let labels = job.as_workload().pod_labels();
    let reason = match Selector::of_workload(job) {
        Ok(selector) if selector.is_empty() => FieldReason::Required,
        Ok(selector) if selector.matches(|label| labels.get(label).copied()) => return,
        Ok(_) | Err(_) => FieldReason::Invalid,
    };
    errors.push(FieldError::new(
        reason,
        "spec.selector",
        "must be a valid selector that matches the template's labels",
    ));
}

/// Rejects a selector or a controller UID label in the job spec at `path`.
fn generated_fields(object: &Object, path: &str, errors: &mut Vec<FieldError>) {
    let parts: Vec<&str> = path.split('.').collect();
    let at = |rest: &[&str]| object.at(&parts.iter().copied().chain(rest.iter().copied()).collect::<Vec<_>>());
    if at(&["selector"]).is_some() {
        let problem = FieldError::invalid(
            &format!("{path}.selector"),
            "is generated by the cluster so that a job selects only its own pods",
        );
        errors.push(problem.hint("remove it"));
    }
    let [_, old_uid] = OLD_LABELS;
    for label in [CONTROLLER_UID, old_uid] {
        if at(&["template", "metadata", "labels", label]).is_some() {
            let message = format!("has `{label}`, which the cluster sets to the job's UID");
            errors.push(FieldError::invalid(&format!("{path}.template.metadata.labels"), message).hint("remove it"));
        }
    }
}

fn spec(path: &str, spec: &JobSpec, errors: &mut Vec<FieldError>) {
    for (field, value) in [("parallelism", spec.parallelism), ("completions", spec.completions)] {
        if let Some(value) = value {
            rules::number(&format!("{path}.{field}"), value, 0..=MAX_PODS, errors);
        }
    }
    for (field, value) in [
        ("backoffLimit", spec.backoff_limit.map(i64::from)),
        ("activeDeadlineSeconds", spec.active_deadline_seconds),
        ("ttlSecondsAfterFinished", spec.ttl_seconds_after_finished.map(i64::from)),
    ] {
        rules::not_negative(&format!("{path}.{field}"), value, errors);
    }
    let mode = spec.completion_mode.as_deref();
    rules::one_of(&format!("{path}.completionMode"), mode, &["NonIndexed", "Indexed"], errors);
    if mode == Some("Indexed") && spec.completions.is_none() {
        let message = "is required when `completionMode` is `Indexed`";
        errors.push(FieldError::required(&format!("{path}.completions"), message));
    }
    let policies = ["TerminatingOrFailed", "Failed"];
    let policy = spec.pod_replacement_policy.as_deref();
    rules::one_of(&format!("{path}.podReplacementPolicy"), policy, &policies, errors);
    if let Some(manager) = spec.managed_by.as_deref().filter(|name| !name.is_empty()) {
        managed_by(&format!("{path}.managedBy"), manager, errors);
    }
    per_index(path, spec, errors);
    pod_failure_policy::policy(path, spec, errors);
    template(&format!("{path}.template"), &spec.template, errors);
}

fn managed_by(path: &str, manager: &str, errors: &mut Vec<FieldError>) {
    rules::syntax(path, Some(manager), names::domain_prefixed_path, errors);
    if manager.len() > MAX_MANAGER_NAME {
        let message = format!("has {} characters, at most {MAX_MANAGER_NAME} are allowed", manager.len());
        errors.push(FieldError::too_long(path, message));
    }
}

/// Validates the fields that apply only to an indexed job.
fn per_index(path: &str, spec: &JobSpec, errors: &mut Vec<FieldError>) {
    let completions = spec.completions.unwrap_or_default();
    let is_indexed = spec.completion_mode.as_deref() == Some("Indexed");
    let never_restarts = spec.template.spec.as_ref().is_some_and(|pod| pod.restart_policy.as_deref() == Some("Never"));
    let has_limit = spec.backoff_limit_per_index.is_some();
    let mut report = |reason, field: &str, requirement: &str| {
        errors.push(FieldError::new(reason, &format!("{path}.{field}"), format!("requires {requirement}")));
    };
    if has_limit && !is_indexed {
        report(FieldReason::Invalid, "backoffLimitPerIndex", "`completionMode: Indexed`");
    }
    if has_limit && !never_restarts {
        report(FieldReason::Invalid, "backoffLimitPerIndex", "`restartPolicy: Never`");
    }
    if spec.max_failed_indexes.is_some() && !has_limit {
        report(FieldReason::Required, "maxFailedIndexes", "`backoffLimitPerIndex`");
    }
    if spec.success_policy.is_some() && !is_indexed {
        report(FieldReason::Invalid, "successPolicy", "`completionMode: Indexed`");
    }
    rules::not_negative(&format!("{path}.backoffLimitPerIndex"), spec.backoff_limit_per_index.map(i64::from), errors);
    if let Some(limit) = spec.max_failed_indexes {
        rules::number(&format!("{path}.maxFailedIndexes"), limit, 0..=completions, errors);
    }
    let Some(policy) = &spec.success_policy else { return };
    if !(1..=20).contains(&policy.rules.len()) {
        let reason = if policy.rules.is_empty() { FieldReason::Required } else { FieldReason::TooMany };
        errors.push(FieldError::new(
            reason,
            &format!("{path}.successPolicy.rules"),
            "must have between 1 and 20 rules",
        ));
    }
    for (index, rule) in policy.rules.iter().enumerate() {
        let path = format!("{path}.successPolicy.rules[{index}]");
        match (rule.succeeded_indexes.as_deref().map(|text| count_indexes(text, completions)), rule.succeeded_count) {
            (None, None) => {
                errors.push(FieldError::required(&path, "must specify `succeededIndexes` or `succeededCount`"));
            }
            (Some(None), _) => {
                let message =
                    format!("must list increasing indexes below {completions} in at most 4096 bytes, such as `0,2-3`");
                errors.push(FieldError::invalid(&format!("{path}.succeededIndexes"), message));
            }
            (listed, Some(count)) => {
                rules::number(
                    &format!("{path}.succeededCount"),
                    count,
                    1..=listed.flatten().unwrap_or(completions),
                    errors,
                );
            }
            (Some(Some(_)), None) => {}
        }
    }
}

/// Counts the indexes in a list such as `0,2-3`. Returns `None` if it is invalid.
fn count_indexes(text: &str, completions: i32) -> Option<i32> {
    let ranges = parse_indexes(Some(text).filter(|text| text.len() <= 4096)?, completions)?;
    Some(ranges.iter().map(|range| range.end() - range.start() + 1).sum())
}

/// Parses a list such as `0,2-3`. Returns `None` unless its indexes increase and are below `completions`.
pub(super) fn parse_indexes(text: &str, completions: i32) -> Option<Vec<RangeInclusive<i32>>> {
    let mut ranges = Vec::new();
    let mut next = 0;
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = first.parse::<i32>().ok().filter(|first| *first >= next)?;
        let last = last.parse::<i32>().ok().filter(|last| (first..completions).contains(last))?;
        ranges.push(first..=last);
        next = last + 1;
    }
    Some(ranges)
}

fn template(path: &str, template: &PodTemplateSpec, errors: &mut Vec<FieldError>) {
    let own = template.metadata.as_ref().and_then(|metadata| metadata.labels.clone()).unwrap_or_default();
    let pairs = own.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    labels(&format!("{path}.metadata.labels"), pairs, errors);
    let Some(spec) = &template.spec else {
        errors.push(FieldError::required(&format!("{path}.spec"), "is missing"));
        return;
    };
    pod::spec(&format!("{path}.spec"), spec, errors);
    let policy = spec.restart_policy.as_deref().unwrap_or_default();
    if !["OnFailure", "Never"].contains(&policy) {
        let message =
            format!("must be `Never` or `OnFailure`, not `{}`: job pods must run to completion", truncate(policy));
        // `Always` is the default, so the manifest may have omitted the field.
        let reason = if matches!(policy, "" | "Always") { FieldReason::Required } else { FieldReason::NotSupported };
        errors.push(
            FieldError::new(reason, &format!("{path}.spec.restartPolicy"), message)
                .hint("`Never` replaces a failed pod, and `OnFailure` restarts its container"),
        );
    }
}
