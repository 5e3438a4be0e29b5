//! Validation for the `apps` group.

use quorate_objects::{
    k8s::{
        api::{
            apps::v1::{DaemonSet, Deployment, ReplicaSet, RollingUpdateDaemonSet, StatefulSet, StatefulSetSpec},
            core::v1::{PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume},
        },
        apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
    },
    meta::selector::Selector,
};
use quorate_storage::persistent_volume::MAX_CLAIMS;

use super::{labels, names, pod, rules, storage};
use crate::errors::{FieldError, FieldReason, truncate};

/// Maximum number of replicas of a workload. This exceeds what a cluster of the supported size can run.
/// Manual: limits/store
pub(super) const MAX_REPLICAS: i32 = 100_000;

/// Maximum length of a stateful set's name. With a hash appended, the name becomes a pod label
/// value.
const MAX_STATEFUL_NAME: usize = 52;

pub(crate) fn deployment(deployment: &Deployment, errors: &mut Vec<FieldError>) {
    let Some(spec) = &deployment.spec else {
        errors.push(FieldError::required("spec", "is missing"));
        return;
    };
    replicas(spec.replicas, errors);
    selector_and_template(&spec.selector, &spec.template, errors);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), errors);
    rules::not_negative("spec.revisionHistoryLimit", spec.revision_history_limit.map(i64::from), errors);
    if let (Some(deadline), ready) = (spec.progress_deadline_seconds, spec.min_ready_seconds.unwrap_or_default())
        && deadline <= ready
    {
        errors.push(FieldError::invalid("spec.progressDeadlineSeconds", "must be greater than `minReadySeconds`"));
    }
    let Some(strategy) = &spec.strategy else { return };
    rules::one_of("spec.strategy.type", strategy.type_.as_deref(), &["RollingUpdate", "Recreate"], errors);
    let Some(rolling) = &strategy.rolling_update else { return };
    if strategy.type_.as_deref() == Some("Recreate") {
        errors
            .push(FieldError::forbidden("spec.strategy.rollingUpdate", "must not be set when the type is `Recreate`"));
    }
    let mut amount = |field: &str, amount: &Option<IntOrString>| {
        let path = format!("spec.strategy.rollingUpdate.{field}");
        amount.as_ref().map_or(Some(0), |amount| count_or_percent(&path, amount, field, errors))
    };
    let amounts = [amount("maxUnavailable", &rolling.max_unavailable), amount("maxSurge", &rolling.max_surge)];
    if amounts == [Some(0), Some(0)] {
        let message = "must not be 0 when `maxSurge` is 0: the rollout could never progress";
        errors.push(FieldError::invalid("spec.strategy.rollingUpdate.maxUnavailable", message));
    }
}

pub(crate) fn replicaset(set: &ReplicaSet, errors: &mut Vec<FieldError>) {
    let Some(spec) = &set.spec else {
        errors.push(FieldError::required("spec", "is missing"));
        return;
    };
    replicas(spec.replicas, errors);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), errors);
    match &spec.template {
        Some(template) => selector_and_template(&spec.selector, template, errors),
        None => errors.push(FieldError::required("spec.template", "is missing")),
    }
}

pub(crate) fn daemonset(set: &DaemonSet, errors: &mut Vec<FieldError>) {
    let Some(spec) = &set.spec else {
        errors.push(FieldError::required("spec", "is missing"));
        return;
    };
    selector_and_template(&spec.selector, &spec.template, errors);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), errors);
    rules::not_negative("spec.revisionHistoryLimit", spec.revision_history_limit.map(i64::from), errors);
    let Some(strategy) = &spec.update_strategy else { return };
    update_type(FieldReason::NotSupported, strategy.type_.as_deref(), strategy.rolling_update.is_some(), errors);
    let Some(rolling) = &strategy.rolling_update else { return };
    daemonset_rolling_update(rolling, errors);
}

/// Validates that exactly one of `maxSurge` and `maxUnavailable` is not zero.
fn daemonset_rolling_update(rolling: &RollingUpdateDaemonSet, errors: &mut Vec<FieldError>) {
    let surge_path = "spec.updateStrategy.rollingUpdate.maxSurge";
    let surge = rolling.max_surge.as_ref().and_then(|amount| count_or_percent(surge_path, amount, "maxSurge", errors));
    let Some(surge) = surge.filter(|surge| *surge > 0) else {
        return max_unavailable(FieldReason::Required, rolling.max_unavailable.as_ref(), errors);
    };
    if surge > 100 && matches!(rolling.max_surge, Some(IntOrString::String(_))) {
        errors.push(FieldError::invalid(surge_path, "must be at most 100%"));
    }
    let path = "spec.updateStrategy.rollingUpdate.maxUnavailable";
    if let Some(amount) = &rolling.max_unavailable
        && count_or_percent(path, amount, "maxUnavailable", errors).is_some_and(|unavailable| unavailable > 0)
    {
        let problem = FieldError::invalid(surge_path, "must be 0 unless `maxUnavailable` is 0");
        errors.push(problem.hint("set `maxUnavailable: 0`; its default is 1"));
    }
}

pub(crate) fn statefulset(set: &StatefulSet, errors: &mut Vec<FieldError>) {
    let Some(spec) = &set.spec else {
        errors.push(FieldError::required("spec", "is missing"));
        return;
    };
    let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or_default();
    let name = set.metadata.name.as_deref().unwrap_or_default();
    if name.len() > MAX_STATEFUL_NAME {
        let message = format!(
            "has {} characters, at most {MAX_STATEFUL_NAME} are allowed because it is used as a label value",
            name.len()
        );
        errors.push(FieldError::invalid("metadata.name", message));
    } else if let Err(message) = names::label(name) {
        errors.push(FieldError::invalid("metadata.name", format!("is used as a hostname, so it {message}")));
    }
    replicas(spec.replicas, errors);
    rules::number("spec.ordinals.start", start, 0..=MAX_REPLICAS, errors);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), errors);
    rules::not_negative("spec.revisionHistoryLimit", spec.revision_history_limit.map(i64::from), errors);
    let policies = ["OrderedReady", "Parallel"];
    rules::one_of_as(
        FieldReason::Invalid,
        "spec.podManagementPolicy",
        spec.pod_management_policy.as_deref(),
        &policies,
        errors,
    );
    let service_name = spec.service_name.as_deref().filter(|name| !name.is_empty());
    rules::syntax("spec.serviceName", service_name, names::label_1035, errors);
    if let Some(retention) = &spec.persistent_volume_claim_retention_policy {
        for (field, policy) in [("whenDeleted", &retention.when_deleted), ("whenScaled", &retention.when_scaled)] {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            rules::one_of(&path, policy.as_deref(), &["Retain", "Delete"], errors);
        }
    }
    selector_and_template(&spec.selector, &with_claims(spec, errors), errors);
    let Some(strategy) = &spec.update_strategy else { return };
    update_type(FieldReason::Invalid, strategy.type_.as_deref(), strategy.rolling_update.is_some(), errors);
    let Some(rolling) = &strategy.rolling_update else { return };
    rules::not_negative("spec.updateStrategy.rollingUpdate.partition", rolling.partition.map(i64::from), errors);
    max_unavailable(FieldReason::Invalid, rolling.max_unavailable.as_ref(), errors);
}

/// Validates the update strategy type. `rollingUpdate` is not allowed with `OnDelete`.
fn update_type(if_unknown: FieldReason, name: Option<&str>, has_rolling: bool, errors: &mut Vec<FieldError>) {
    rules::one_of_as(if_unknown, "spec.updateStrategy.type", name, &["RollingUpdate", "OnDelete"], errors);
    if has_rolling && name == Some("OnDelete") {
        errors.push(FieldError::invalid(
            "spec.updateStrategy.rollingUpdate",
            "must not be set when the type is `OnDelete`",
        ));
    }
}

/// Validates the number of pods that may be unavailable during a rolling update.
fn max_unavailable(if_zero: FieldReason, amount: Option<&IntOrString>, errors: &mut Vec<FieldError>) {
    let path = "spec.updateStrategy.rollingUpdate.maxUnavailable";
    if let Some(amount) = amount
        && count_or_percent(path, amount, "maxUnavailable", errors) == Some(0)
    {
        errors.push(FieldError::new(if_zero, path, "must not be 0: the rollout could never progress"));
    }
}

/// Validates a stateful set's claim templates, and returns its pod template with a mountable volume
/// for each claim.
fn with_claims(spec: &StatefulSetSpec, errors: &mut Vec<FieldError>) -> PodTemplateSpec {
    let mut template = spec.template.clone();
    let claims = spec.volume_claim_templates.as_deref().unwrap_or_default();
    if claims.len() > MAX_CLAIMS {
        let message = format!("has {} claims, at most {MAX_CLAIMS} are allowed", claims.len());
        errors.push(FieldError::too_many("spec.volumeClaimTemplates", message));
    }
    let Some(pod) = &mut template.spec else { return template };
    let names: Vec<&str> = claims.iter().map(|claim| claim.metadata.name.as_deref().unwrap_or_default()).collect();
    let volumes = pod.volumes.get_or_insert_default();
    // A claim replaces the template's volume of the same name.
    volumes.retain(|volume| !names.contains(&volume.name.as_str()));
    for (index, (claim, name)) in claims.iter().zip(&names).enumerate() {
        let path = format!("spec.volumeClaimTemplates[{index}]");
        rules::syntax(&format!("{path}.metadata.name"), Some(name), names::label, errors);
        if names[..index].contains(name) {
            errors.push(FieldError::duplicate(&format!("{path}.metadata.name"), name));
            continue;
        }
        storage::claim_spec(&format!("{path}.spec"), claim.spec.as_ref(), errors);
        let source = PersistentVolumeClaimVolumeSource { claim_name: (*name).to_owned(), read_only: None };
        volumes.push(Volume { name: (*name).to_owned(), persistent_volume_claim: Some(source), ..Volume::default() });
    }
    template
}

fn replicas(replicas: Option<i32>, errors: &mut Vec<FieldError>) {
    if let Some(replicas) = replicas {
        rules::number("spec.replicas", replicas, 0..=MAX_REPLICAS, errors);
    }
}

/// Validates a selector and its pod template. The selector must match the template's labels, or the
/// controller would create pods forever.
fn selector_and_template(selector: &LabelSelector, template: &PodTemplateSpec, errors: &mut Vec<FieldError>) {
    let own = template.metadata.as_ref().and_then(|metadata| metadata.labels.clone()).unwrap_or_default();
    labels("spec.template.metadata.labels", own.iter().map(|(key, value)| (key.as_str(), value.as_str())), errors);
    match Selector::from_label_selector(selector) {
        Err(error) => errors.push(rules::selector_error("spec.selector", &error)),
        Ok(selector) if selector.is_empty() => {
            let problem = FieldError::invalid("spec.selector", "must not be empty");
            errors.push(problem.hint("repeat the template's labels in `matchLabels`"));
        }
        Ok(selector) if !selector.matches(|label| own.get(label).map(String::as_str)) => {
            let message = format!("does not match the selector `{}`", truncate(&selector.to_string()));
            errors.push(FieldError::invalid("spec.template.metadata.labels", message));
        }
        Ok(_) => {}
    }
    match &template.spec {
        Some(spec) => {
            pod::spec("spec.template.spec", spec, errors);
            if spec.restart_policy.as_deref().is_some_and(|policy| policy != "Always") {
                let message = "must be `Always`: these pods run until they are deleted";
                errors.push(FieldError::not_supported("spec.template.spec.restartPolicy", message));
            }
            if spec.active_deadline_seconds.is_some() {
                let message = "is not supported here: these pods run until they are deleted";
                errors.push(FieldError::forbidden("spec.template.spec.activeDeadlineSeconds", message));
            }
        }
        None => errors.push(FieldError::required("spec.template.spec", "is missing")),
    }
}

/// Validates a pod count or percentage and returns its value.
pub(crate) fn count_or_percent(
    path: &str,
    amount: &IntOrString,
    field: &str,
    errors: &mut Vec<FieldError>,
) -> Option<i32> {
    let (number, percent) = match amount {
        IntOrString::Int(number) => (Some(*number), false),
        IntOrString::String(text) => (text.strip_suffix('%').and_then(|number| number.parse().ok()), true),
    };
    match number.filter(|number| *number >= 0 && (!percent || field == "maxSurge" || *number <= 100)) {
        Some(number) => Some(number),
        None => {
            let most = if field == "maxSurge" { "" } else { " of at most 100%" };
            errors.push(FieldError::invalid(
                path,
                format!("must be a number of pods or a percentage{most}: `1` or `25%`"),
            ));
            None
        }
    }
}
