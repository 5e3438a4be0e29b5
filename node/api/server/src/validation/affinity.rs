//! Validation of node affinity, pod affinity and topology spread constraints.

use std::collections::BTreeSet;

use quorate_objects::{
    k8s::api::core::v1::{NodeSelectorTerm, PodAffinityTerm, PodSpec, WeightedPodAffinityTerm},
    meta::selector::{Requirement, is_label_name},
};

use super::{
    names,
    rules::{label_selector, number, one_of, required_or_invalid, selector_error, syntax},
};
use crate::errors::{FieldError, FieldReason, truncate};

/// Field names of the required and the preferred terms.
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn affinity(path: &str, spec: &PodSpec, errors: &mut Vec<FieldError>) {
    let Some(affinity) = &spec.affinity else { return };
    if let Some(node) = &affinity.node_affinity {
        let path = format!("{path}.affinity.nodeAffinity");
        if let Some(required) = &node.required_during_scheduling_ignored_during_execution {
            let path = format!("{path}.{REQUIRED}.nodeSelectorTerms");
            if required.node_selector_terms.is_empty() {
                errors.push(FieldError::required(&path, "must have at least one term"));
            }
            for (index, term) in required.node_selector_terms.iter().enumerate() {
                node_selector_term(&format!("{path}[{index}]"), term, errors);
            }
        }
        let preferred = node.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        for (index, term) in preferred.enumerate() {
            let path = format!("{path}.{PREFERRED}[{index}]");
            number(&format!("{path}.weight"), term.weight, 1..=100, errors);
            node_selector_term(&format!("{path}.preference"), &term.preference, errors);
        }
    }
    if let Some(pod_affinity) = &affinity.pod_affinity {
        let path = format!("{path}.affinity.podAffinity");
        terms(&path, pod_affinity.required_during_scheduling_ignored_during_execution.as_deref(), errors);
        weighted(&path, pod_affinity.preferred_during_scheduling_ignored_during_execution.as_deref(), errors);
    }
    if let Some(anti_affinity) = &affinity.pod_anti_affinity {
        let path = format!("{path}.affinity.podAntiAffinity");
        terms(&path, anti_affinity.required_during_scheduling_ignored_during_execution.as_deref(), errors);
        weighted(&path, anti_affinity.preferred_during_scheduling_ignored_during_execution.as_deref(), errors);
    }
}

pub(super) fn spread(path: &str, spec: &PodSpec, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, constraint) in spec.topology_spread_constraints.iter().flatten().enumerate() {
        let path = format!("{path}.topologySpreadConstraints[{index}]");
        let when = constraint.when_unsatisfiable.as_str();
        topology(&path, &constraint.topology_key, errors);
        number(&format!("{path}.maxSkew"), constraint.max_skew, 1..=i32::MAX, errors);
        one_of(&format!("{path}.whenUnsatisfiable"), Some(when), &["DoNotSchedule", "ScheduleAnyway"], errors);
        if let Some(domains) = constraint.min_domains {
            number(&format!("{path}.minDomains"), domains, 1..=i32::MAX, errors);
            if when != "DoNotSchedule" {
                errors.push(FieldError::invalid(
                    &format!("{path}.minDomains"),
                    "requires `whenUnsatisfiable: DoNotSchedule`",
                ));
            }
        }
        for (field, policy) in [
            ("nodeAffinityPolicy", &constraint.node_affinity_policy),
            ("nodeTaintsPolicy", &constraint.node_taints_policy),
        ] {
            one_of(&format!("{path}.{field}"), policy.as_deref(), &["Honor", "Ignore"], errors);
        }
        label_selector(&format!("{path}.labelSelector"), constraint.label_selector.as_ref(), errors);
        let selects = constraint.label_selector.is_some();
        keys(&path, "matchLabelKeys", constraint.match_label_keys.as_deref(), selects, errors);
        if !seen.insert((&constraint.topology_key, when)) {
            let message = format!(
                "duplicates the constraint for `{}` with `{}`",
                truncate(&constraint.topology_key),
                truncate(when)
            );
            errors.push(FieldError::new(FieldReason::Duplicate, &path, message));
        }
    }
}

/// Validates a node selector term.
pub(super) fn node_selector_term(path: &str, term: &NodeSelectorTerm, errors: &mut Vec<FieldError>) {
    for expression in term.match_expressions.iter().flatten() {
        let values = expression.values.as_deref().unwrap_or_default();
        if let Err(error) = Requirement::new(&expression.key, &expression.operator, values) {
            errors.push(selector_error(&format!("{path}.matchExpressions"), &error));
        }
    }
    for field in term.match_fields.iter().flatten().filter(|field| field.key != "metadata.name") {
        let message = format!("has the key `{}`: only `metadata.name` is supported", truncate(&field.key));
        errors.push(FieldError::invalid(&format!("{path}.matchFields"), message));
    }
}

fn terms(path: &str, terms: Option<&[PodAffinityTerm]>, errors: &mut Vec<FieldError>) {
    for (index, term) in terms.into_iter().flatten().enumerate() {
        pod_affinity_term(&format!("{path}.{REQUIRED}[{index}]"), term, errors);
    }
}

fn weighted(path: &str, terms: Option<&[WeightedPodAffinityTerm]>, errors: &mut Vec<FieldError>) {
    for (index, term) in terms.into_iter().flatten().enumerate() {
        let path = format!("{path}.{PREFERRED}[{index}]");
        number(&format!("{path}.weight"), term.weight, 1..=100, errors);
        pod_affinity_term(&format!("{path}.podAffinityTerm"), &term.pod_affinity_term, errors);
    }
}

/// Validates a pod affinity term.
fn pod_affinity_term(path: &str, term: &PodAffinityTerm, errors: &mut Vec<FieldError>) {
    topology(path, &term.topology_key, errors);
    label_selector(&format!("{path}.labelSelector"), term.label_selector.as_ref(), errors);
    label_selector(&format!("{path}.namespaceSelector"), term.namespace_selector.as_ref(), errors);
    for namespace in term.namespaces.iter().flatten() {
        syntax(&format!("{path}.namespaces"), Some(namespace), names::label, errors);
    }
    let selects = term.label_selector.is_some();
    keys(path, "matchLabelKeys", term.match_label_keys.as_deref(), selects, errors);
    keys(path, "mismatchLabelKeys", term.mismatch_label_keys.as_deref(), selects, errors);
}

fn topology(path: &str, label: &str, errors: &mut Vec<FieldError>) {
    if !is_label_name(label) {
        let message = format!("is `{}`, which is not a valid label key", truncate(label));
        let hint = "use `kubernetes.io/hostname` for nodes or `topology.kubernetes.io/zone` for zones";
        errors.push(FieldError::new(required_or_invalid(label), &format!("{path}.topologyKey"), message).hint(hint));
    }
}

/// Validates `matchLabelKeys` or `mismatchLabelKeys`, which narrow a label selector.
fn keys(path: &str, field: &str, keys: Option<&[String]>, selects: bool, errors: &mut Vec<FieldError>) {
    let keys = keys.unwrap_or_default();
    if let Some(key) = keys.iter().find(|key| !is_label_name(key)) {
        errors.push(FieldError::invalid(
            &format!("{path}.{field}"),
            format!("has `{}`, which is not a valid label key", truncate(key)),
        ));
    }
    if !keys.is_empty() && !selects {
        errors.push(FieldError::forbidden(
            &format!("{path}.{field}"),
            "requires a `labelSelector`: without one, no pod matches",
        ));
    }
}
