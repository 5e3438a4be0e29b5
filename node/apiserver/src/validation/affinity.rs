//! Where a pod wants to run: affinity to nodes and to pods, and how evenly its like are spread.

use std::collections::BTreeSet;

use quorate_objects::{
    k8s::{
        api::core::v1::{NodeSelectorTerm, PodAffinityTerm, PodSpec, WeightedPodAffinityTerm},
        apimachinery::pkg::apis::meta::v1::LabelSelector,
    },
    meta::selector::{Requirement, Selector, is_label_name},
};

use super::{
    names,
    rules::{number, one_of},
};
use crate::errors::{Problem, cut};

/// Where terms stand that must hold, and those that should.
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn affinity(path: &str, spec: &PodSpec, problems: &mut Vec<Problem>) {
    let Some(affinity) = &spec.affinity else { return };
    if let Some(node) = &affinity.node_affinity {
        let path = format!("{path}.affinity.nodeAffinity");
        if let Some(required) = &node.required_during_scheduling_ignored_during_execution {
            let path = format!("{path}.{REQUIRED}.nodeSelectorTerms");
            if required.node_selector_terms.is_empty() {
                problems.push(Problem::new(&path, "must have at least one term"));
            }
            for (index, term) in required.node_selector_terms.iter().enumerate() {
                nodes(&format!("{path}[{index}]"), term, problems);
            }
        }
        let preferred = node.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        for (index, term) in preferred.enumerate() {
            let path = format!("{path}.{PREFERRED}[{index}]");
            number(&format!("{path}.weight"), term.weight, 1..=100, problems);
            nodes(&format!("{path}.preference"), &term.preference, problems);
        }
    }
    if let Some(near) = &affinity.pod_affinity {
        let path = format!("{path}.affinity.podAffinity");
        terms(&path, near.required_during_scheduling_ignored_during_execution.as_deref(), problems);
        weighted(&path, near.preferred_during_scheduling_ignored_during_execution.as_deref(), problems);
    }
    if let Some(apart) = &affinity.pod_anti_affinity {
        let path = format!("{path}.affinity.podAntiAffinity");
        terms(&path, apart.required_during_scheduling_ignored_during_execution.as_deref(), problems);
        weighted(&path, apart.preferred_during_scheduling_ignored_during_execution.as_deref(), problems);
    }
}

pub(super) fn spread(path: &str, spec: &PodSpec, problems: &mut Vec<Problem>) {
    let mut seen = BTreeSet::new();
    for (index, constraint) in spec.topology_spread_constraints.iter().flatten().enumerate() {
        let path = format!("{path}.topologySpreadConstraints[{index}]");
        let when = constraint.when_unsatisfiable.as_str();
        topology(&path, &constraint.topology_key, problems);
        number(&format!("{path}.maxSkew"), constraint.max_skew, 1..=i32::MAX, problems);
        one_of(&format!("{path}.whenUnsatisfiable"), Some(when), &["DoNotSchedule", "ScheduleAnyway"], problems);
        if let Some(domains) = constraint.min_domains {
            number(&format!("{path}.minDomains"), domains, 1..=i32::MAX, problems);
            if when != "DoNotSchedule" {
                problems.push(Problem::new(&format!("{path}.minDomains"), "needs `whenUnsatisfiable: DoNotSchedule`"));
            }
        }
        for (field, policy) in [
            ("nodeAffinityPolicy", &constraint.node_affinity_policy),
            ("nodeTaintsPolicy", &constraint.node_taints_policy),
        ] {
            one_of(&format!("{path}.{field}"), policy.as_deref(), &["Honor", "Ignore"], problems);
        }
        selector(&format!("{path}.labelSelector"), constraint.label_selector.as_ref(), problems);
        let selects = constraint.label_selector.is_some();
        keys(&path, "matchLabelKeys", constraint.match_label_keys.as_deref(), selects, problems);
        if !seen.insert((&constraint.topology_key, when)) {
            let sentence = format!("is the second for `{}` with `{}`", cut(&constraint.topology_key), cut(when));
            problems.push(Problem::new(&path, sentence));
        }
    }
}

/// Which nodes a term means.
fn nodes(path: &str, term: &NodeSelectorTerm, problems: &mut Vec<Problem>) {
    for expression in term.match_expressions.iter().flatten() {
        let values = expression.values.as_deref().unwrap_or_default();
        if let Err(error) = Requirement::new(&expression.key, &expression.operator, values) {
            problems.push(Problem::new(&format!("{path}.matchExpressions"), format!("is no selector: {error}")));
        }
    }
    for field in term.match_fields.iter().flatten().filter(|field| field.key != "metadata.name") {
        let sentence = format!("has the key `{}`: nodes are selected by `metadata.name` only", cut(&field.key));
        problems.push(Problem::new(&format!("{path}.matchFields"), sentence));
    }
}

fn terms(path: &str, terms: Option<&[PodAffinityTerm]>, problems: &mut Vec<Problem>) {
    for (index, term) in terms.into_iter().flatten().enumerate() {
        pods(&format!("{path}.{REQUIRED}[{index}]"), term, problems);
    }
}

fn weighted(path: &str, terms: Option<&[WeightedPodAffinityTerm]>, problems: &mut Vec<Problem>) {
    for (index, term) in terms.into_iter().flatten().enumerate() {
        let path = format!("{path}.{PREFERRED}[{index}]");
        number(&format!("{path}.weight"), term.weight, 1..=100, problems);
        pods(&format!("{path}.podAffinityTerm"), &term.pod_affinity_term, problems);
    }
}

/// Which pods a term means, and what is near them.
fn pods(path: &str, term: &PodAffinityTerm, problems: &mut Vec<Problem>) {
    topology(path, &term.topology_key, problems);
    selector(&format!("{path}.labelSelector"), term.label_selector.as_ref(), problems);
    selector(&format!("{path}.namespaceSelector"), term.namespace_selector.as_ref(), problems);
    for namespace in term.namespaces.iter().flatten() {
        if let Err(sentence) = names::label(namespace) {
            problems.push(Problem::new(&format!("{path}.namespaces"), sentence));
        }
    }
    let selects = term.label_selector.is_some();
    keys(path, "matchLabelKeys", term.match_label_keys.as_deref(), selects, problems);
    keys(path, "mismatchLabelKeys", term.mismatch_label_keys.as_deref(), selects, problems);
}

fn topology(path: &str, label: &str, problems: &mut Vec<Problem>) {
    if !is_label_name(label) {
        let sentence = format!("is `{}`, which is no label of nodes", cut(label));
        let hint = "`kubernetes.io/hostname` tells nodes apart, `topology.kubernetes.io/zone` zones";
        problems.push(Problem::new(&format!("{path}.topologyKey"), sentence).hint(hint));
    }
}

fn selector(path: &str, selector: Option<&LabelSelector>, problems: &mut Vec<Problem>) {
    if let Some(Err(error)) = selector.map(Selector::of_label_selector) {
        problems.push(Problem::new(path, format!("is no selector: {error}")));
    }
}

/// Labels by which pods are told apart among those that are selected.
fn keys(path: &str, field: &str, keys: Option<&[String]>, selects: bool, problems: &mut Vec<Problem>) {
    let keys = keys.unwrap_or_default();
    if let Some(key) = keys.iter().find(|key| !is_label_name(key)) {
        problems.push(Problem::new(&format!("{path}.{field}"), format!("has `{}`, which is no label name", cut(key))));
    }
    if !keys.is_empty() && !selects {
        problems.push(Problem::new(&format!("{path}.{field}"), "needs a `labelSelector`: without one no pod is meant"));
    }
}
