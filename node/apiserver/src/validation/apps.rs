//! The group `apps`.

use quorate_objects::{
    k8s::{
        api::{
            apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet, StatefulSetSpec},
            core::v1::{PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume},
        },
        apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
    },
    meta::selector::Selector,
    persistent_volume::MAX_CLAIMS,
};

use super::{labels, names, pod, rules, storage};
use crate::errors::{Problem, cut};

/// The most replicas of one deployment or replica set: beyond what a cluster of this size can run.
pub(super) const MAX_REPLICAS: i32 = 100_000;

/// How long the name of a stateful set may be: with a hash it becomes a label of its pods.
const MAX_STATEFUL_NAME: usize = 52;

pub(super) fn deployment(deployment: &Deployment, problems: &mut Vec<Problem>) {
    let Some(spec) = &deployment.spec else {
        problems.push(Problem::new("spec", "is missing"));
        return;
    };
    replicas(spec.replicas, problems);
    selected(&spec.selector, &spec.template, problems);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), problems);
    rules::not_negative("spec.revisionHistoryLimit", spec.revision_history_limit.map(i64::from), problems);
    if let (Some(deadline), ready) = (spec.progress_deadline_seconds, spec.min_ready_seconds.unwrap_or_default())
        && deadline <= ready
    {
        problems.push(Problem::new("spec.progressDeadlineSeconds", "must be more than `minReadySeconds`"));
    }
    let Some(strategy) = &spec.strategy else { return };
    rules::one_of("spec.strategy.type", strategy.type_.as_deref(), &["RollingUpdate", "Recreate"], problems);
    let Some(rolling) = &strategy.rolling_update else { return };
    if strategy.type_.as_deref() == Some("Recreate") {
        problems.push(Problem::new("spec.strategy.rollingUpdate", "must not be there where the type is `Recreate`"));
    }
    let mut amount = |field: &str, amount: &Option<IntOrString>| {
        let path = format!("spec.strategy.rollingUpdate.{field}");
        amount.as_ref().map_or(Some(0), |amount| share(&path, amount, field, problems))
    };
    let amounts = [amount("maxUnavailable", &rolling.max_unavailable), amount("maxSurge", &rolling.max_surge)];
    if amounts == [Some(0), Some(0)] {
        let sentence = "must not be 0 together with `maxSurge`: nothing could ever be replaced";
        problems.push(Problem::new("spec.strategy.rollingUpdate.maxUnavailable", sentence));
    }
}

pub(super) fn replicaset(set: &ReplicaSet, problems: &mut Vec<Problem>) {
    let Some(spec) = &set.spec else {
        problems.push(Problem::new("spec", "is missing"));
        return;
    };
    replicas(spec.replicas, problems);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), problems);
    match &spec.template {
        Some(template) => selected(&spec.selector, template, problems),
        None => problems.push(Problem::new("spec.template", "is missing")),
    }
}

pub(super) fn daemonset(set: &DaemonSet, problems: &mut Vec<Problem>) {
    let Some(spec) = &set.spec else {
        problems.push(Problem::new("spec", "is missing"));
        return;
    };
    selected(&spec.selector, &spec.template, problems);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), problems);
    rules::not_negative("spec.revisionHistoryLimit", spec.revision_history_limit.map(i64::from), problems);
    let Some(strategy) = &spec.update_strategy else { return };
    update_type(strategy.type_.as_deref(), strategy.rolling_update.is_some(), problems);
    let Some(rolling) = &strategy.rolling_update else { return };
    max_unavailable(rolling.max_unavailable.as_ref(), problems);
}

pub(super) fn statefulset(set: &StatefulSet, problems: &mut Vec<Problem>) {
    let Some(spec) = &set.spec else {
        problems.push(Problem::new("spec", "is missing"));
        return;
    };
    let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or_default();
    let name = set.metadata.name.as_deref().unwrap_or_default();
    if name.len() > MAX_STATEFUL_NAME {
        let sentence =
            format!("has {} characters, at most {MAX_STATEFUL_NAME} are allowed: it becomes a label", name.len());
        problems.push(Problem::new("metadata.name", sentence));
    } else if let Err(sentence) = names::label(name) {
        problems.push(Problem::new("metadata.name", format!("becomes a host name: it {sentence}")));
    }
    replicas(spec.replicas, problems);
    rules::number("spec.ordinals.start", start, 0..=MAX_REPLICAS, problems);
    rules::not_negative("spec.minReadySeconds", spec.min_ready_seconds.map(i64::from), problems);
    rules::not_negative("spec.revisionHistoryLimit", spec.revision_history_limit.map(i64::from), problems);
    let policies = ["OrderedReady", "Parallel"];
    rules::one_of("spec.podManagementPolicy", spec.pod_management_policy.as_deref(), &policies, problems);
    if let Some(Err(sentence)) = spec.service_name.as_deref().filter(|name| !name.is_empty()).map(names::label_1035) {
        problems.push(Problem::new("spec.serviceName", sentence));
    }
    if let Some(retention) = &spec.persistent_volume_claim_retention_policy {
        for (field, policy) in [("whenDeleted", &retention.when_deleted), ("whenScaled", &retention.when_scaled)] {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            rules::one_of(&path, policy.as_deref(), &["Retain", "Delete"], problems);
        }
    }
    selected(&spec.selector, &with_claims(spec, problems), problems);
    let Some(strategy) = &spec.update_strategy else { return };
    update_type(strategy.type_.as_deref(), strategy.rolling_update.is_some(), problems);
    let Some(rolling) = &strategy.rolling_update else { return };
    rules::not_negative("spec.updateStrategy.rollingUpdate.partition", rolling.partition.map(i64::from), problems);
    max_unavailable(rolling.max_unavailable.as_ref(), problems);
}

/// Whether a set replaces its pods by itself when its template changes. Only then there may be a `rollingUpdate`.
fn update_type(name: Option<&str>, has_rolling: bool, problems: &mut Vec<Problem>) {
    rules::one_of("spec.updateStrategy.type", name, &["RollingUpdate", "OnDelete"], problems);
    if has_rolling && name == Some("OnDelete") {
        problems
            .push(Problem::new("spec.updateStrategy.rollingUpdate", "must not be there where the type is `OnDelete`"));
    }
}

/// How many pods of a set may be missing while it replaces them.
fn max_unavailable(amount: Option<&IntOrString>, problems: &mut Vec<Problem>) {
    let path = "spec.updateStrategy.rollingUpdate.maxUnavailable";
    if let Some(amount) = amount
        && share(path, amount, "maxUnavailable", problems) == Some(0)
    {
        problems.push(Problem::new(path, "must not be 0: nothing could ever be replaced"));
    }
}

/// The template of a stateful set with the volumes that its claims become, which its containers may mount.
fn with_claims(spec: &StatefulSetSpec, problems: &mut Vec<Problem>) -> PodTemplateSpec {
    let mut template = spec.template.clone();
    let claims = spec.volume_claim_templates.as_deref().unwrap_or_default();
    if claims.len() > MAX_CLAIMS {
        let sentence = format!("has {} claims, at most {MAX_CLAIMS} are allowed", claims.len());
        problems.push(Problem::new("spec.volumeClaimTemplates", sentence));
    }
    let Some(pod) = &mut template.spec else { return template };
    let names: Vec<&str> = claims.iter().map(|claim| claim.metadata.name.as_deref().unwrap_or_default()).collect();
    let volumes = pod.volumes.get_or_insert_default();
    // A claim takes the place of the template's own volume of the same name.
    volumes.retain(|volume| !names.contains(&volume.name.as_str()));
    for (index, (claim, name)) in claims.iter().zip(&names).enumerate() {
        let path = format!("spec.volumeClaimTemplates[{index}]");
        if let Err(sentence) = names::label(name) {
            problems.push(Problem::new(&format!("{path}.metadata.name"), sentence));
        }
        if names[..index].contains(name) {
            problems.push(Problem::new(&format!("{path}.metadata.name"), format!("`{}` is used twice", cut(name))));
            continue;
        }
        storage::claim_spec(&format!("{path}.spec"), claim.spec.as_ref(), problems);
        let source = PersistentVolumeClaimVolumeSource { claim_name: (*name).to_owned(), read_only: None };
        volumes.push(Volume { name: (*name).to_owned(), persistent_volume_claim: Some(source), ..Volume::default() });
    }
    template
}

fn replicas(replicas: Option<i32>, problems: &mut Vec<Problem>) {
    if let Some(replicas) = replicas {
        rules::number("spec.replicas", replicas, 0..=MAX_REPLICAS, problems);
    }
}

/// A selector that selects exactly what the template makes: otherwise pods would be made without end.
fn selected(selector: &LabelSelector, template: &PodTemplateSpec, problems: &mut Vec<Problem>) {
    let own = template.metadata.as_ref().and_then(|metadata| metadata.labels.clone()).unwrap_or_default();
    labels("spec.template.metadata.labels", own.iter().map(|(key, value)| (key.as_str(), value.as_str())), problems);
    match Selector::of_label_selector(selector) {
        Err(error) => problems.push(Problem::new("spec.selector", format!("is no selector: {error}"))),
        Ok(selector) if selector.is_empty() => {
            let problem = Problem::new("spec.selector", "must select something");
            problems.push(problem.hint("repeat the template's labels in `matchLabels`"));
        }
        Ok(selector) if !selector.matches(|label| own.get(label).map(String::as_str)) => {
            let sentence =
                format!("does not have the labels that the selector asks for: `{}`", cut(&selector.to_string()));
            problems.push(Problem::new("spec.template.metadata.labels", sentence));
        }
        Ok(_) => {}
    }
    match &template.spec {
        Some(spec) => {
            pod::spec("spec.template.spec", spec, problems);
            if spec.restart_policy.as_deref().is_some_and(|policy| policy != "Always") {
                let sentence = "must be `Always`: these pods are to run until they are deleted";
                problems.push(Problem::new("spec.template.spec.restartPolicy", sentence));
            }
            if spec.active_deadline_seconds.is_some() {
                let sentence = "is not possible here: these pods are to run until they are deleted";
                problems.push(Problem::new("spec.template.spec.activeDeadlineSeconds", sentence));
            }
        }
        None => problems.push(Problem::new("spec.template.spec", "is missing")),
    }
}

/// A number of pods, or a percentage of them.
pub(super) fn share(path: &str, amount: &IntOrString, field: &str, problems: &mut Vec<Problem>) -> Option<i32> {
    let (number, percent) = match amount {
        IntOrString::Int(number) => (Some(*number), false),
        IntOrString::String(text) => (text.strip_suffix('%').and_then(|number| number.parse().ok()), true),
    };
    match number.filter(|number| *number >= 0 && (!percent || field == "maxSurge" || *number <= 100)) {
        Some(number) => Some(number),
        None => {
            let most = if field == "maxSurge" { "" } else { " of at most 100%" };
            problems.push(Problem::new(path, format!("must be a number of pods or a percentage{most}: `1` or `25%`")));
            None
        }
    }
}
