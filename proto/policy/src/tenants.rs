//! The level `baseline` for namespaces in which people other than administrators create pods.
//!
//! Service accounts do not count, because the operators that have such rights often need privileged pods.

use quorate_objects::{
    capability::Capability,
    feature_gate,
    identity::AUTHENTICATED,
    kinds::{CLUSTERROLEBINDINGS, CLUSTERROLES, PERSISTENTVOLUMECLAIMS, ROLEBINDINGS, ROLES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_storage::in_place::HOST_PATH;
use serde_json::Value;
use thiserror::Error;

use crate::{
    pod_security::{
        ENFORCE, SecurityLevel, Violations,
        exceptions::{Exceptions, workloads},
        items,
    },
    security_settings::SecuritySettings,
};

/// The resources, each with its API group, through which a user chooses what a pod runs.
const WORKLOADS: [(&str, &str); 10] = [
    ("", "pods"),
    ("", "pods/exec"),
    ("", "pods/ephemeralcontainers"),
    ("", "replicationcontrollers"),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "cronjobs"),
    ("batch", "jobs"),
];

/// The reason why a namespace cannot get the level `baseline`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BaselineConflict {
    /// The pods of this workload, given as `KIND/NAME`, would be rejected.
    #[error("{0} would violate {1}")]
    Workload(String, Violations),
    /// This volume in place could no longer be used.
    #[error("claim {0} has a path that gives control of its node, or that is inside or around another volume")]
    Claim(String),
    /// Nodes of the previous version would ignore the exceptions.
    #[error("its volumes in place or its ports would stop working until `quorate upgrade finalize` has run")]
    NotFinalized,
}

impl BaselineConflict {
    /// Returns the ways forward.
    #[must_use]
    pub fn hint(namespace: &str) -> String {
        format!(
            "change that workload, or move it to another namespace; to trust the namespace's users with the whole \
             cluster, run `quorate label namespace {namespace} {ENFORCE}=privileged`"
        )
    }
}

/// Returns whether a role may create or change some objects of a resource.
#[must_use]
pub fn role_writes(role: &Object, group: &str, resource: &str) -> bool {
    let of_any_parent = resource.split_once('/').map(|(_, subresource)| format!("*/{subresource}"));
    role.items(&["rules"]).iter().any(|rule| {
        let lists = |field, name: &str| items(rule, field).any(|listed| listed == "*" || listed == name);
        let has_resource = lists("resources", resource) || of_any_parent.iter().any(|name| lists("resources", name));
        let has_verb = ["create", "update", "patch"].into_iter().any(|verb| lists("verbs", verb));
        lists("apiGroups", group) && has_resource && has_verb
    })
}

/// Returns whether a role lets its users choose what a pod runs.
#[must_use]
pub fn role_runs_pods(role: &Object) -> bool {
    WORKLOADS.iter().any(|(group, resource)| role_writes(role, group, resource))
}

/// Returns whether a binding names a user or a group other than the cluster's components.
fn binds_people(binding: &Object) -> bool {
    let is_person = |subject: &Value| {
        let name = subject["name"].as_str().unwrap_or_default();
        subject["kind"] != "ServiceAccount" && (!name.starts_with("system:") || name == AUTHENTICATED)
    };
    binding.items(&["subjects"]).iter().any(is_person)
}

/// Returns whether a binding lets people run pods who are not administrators.
#[must_use]
pub fn makes_tenants(binding: &Object, snapshot: &Snapshot) -> bool {
    let Some(name) = binding.text(&["roleRef", "name"]).filter(|_| binds_people(binding)) else { return false };
    let role = match binding.text(&["roleRef", "kind"]) {
        Some("Role") => snapshot.find(&ROLES, binding.namespace(), name),
        _ => snapshot.find(&CLUSTERROLES, None, name),
    };
    let Some(role) = role.map(|stored| &stored.object) else { return false };
    let chooses_levels = binding.namespace().is_none() && role_writes(role, "", "namespaces");
    role_runs_pods(role) && !chooses_levels
}

/// Returns whether a namespace has no level from a label, from the default, or from an exemption.
#[must_use]
pub fn lacks_level(namespace: &Object, snapshot: &Snapshot) -> bool {
    let defaults = &SecuritySettings::read(snapshot).pod_security;
    let is_exempt = defaults.exempt_namespaces.iter().any(|name| name == namespace.name());
    let is_chosen = namespace.label(ENFORCE).is_some() || defaults.enforce != SecurityLevel::Privileged || is_exempt;
    !is_chosen && !namespace.is_terminating()
}

/// Returns whether all members honour exceptions. An unreadable record of the cluster's version is reported elsewhere.
#[must_use]
pub fn is_enabled(snapshot: &Snapshot) -> bool {
    feature_gate::is_open(snapshot, Capability::PodSecurityExceptions) == Ok(true)
}

/// Returns whether a namespace has tenants, and no level.
#[must_use]
pub fn needs_baseline(namespace: &Object, snapshot: &Snapshot) -> bool {
    lacks_level(namespace, snapshot) && {
        let mut bindings = snapshot.list_in(&ROLEBINDINGS, namespace.name()).chain(snapshot.list(&CLUSTERROLEBINDINGS));
        bindings.any(|stored| makes_tenants(&stored.object, snapshot))
    }
}

/// Gives a new Namespace the level `baseline` if it has tenants from the start. The controller could come later than
/// their first pod.
pub fn confine_new(namespace: &mut Object, snapshot: &Snapshot) {
    if is_enabled(snapshot) && needs_baseline(namespace, snapshot) {
        namespace.set(&["metadata", "labels", ENFORCE], SecurityLevel::Baseline.name());
    }
}

/// Returns a Namespace with the level `baseline`, and with the exceptions for what is deployed in it.
///
/// # Errors
/// Fails if something in the namespace would stop working.
pub fn with_baseline(namespace: &Object, snapshot: &Snapshot) -> Result<Object, BaselineConflict> {
    let exceptions = Exceptions::in_use(snapshot, namespace.name());
    for workload in workloads(snapshot, namespace.name()) {
        if let Some(violations) = exceptions.violations(SecurityLevel::Baseline, workload, snapshot) {
            let name = format!("{}/{}", workload.kind().to_lowercase(), workload.name());
            return Err(BaselineConflict::Workload(name, violations));
        }
    }
    for claim in snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace.name()).map(|stored| &stored.object) {
        if claim.annotation(HOST_PATH).is_some() && !exceptions.covers(claim, false) {
            return Err(BaselineConflict::Claim(claim.name().to_owned()));
        }
    }
    if exceptions != Exceptions::default() && !is_enabled(snapshot) {
        return Err(BaselineConflict::NotFinalized);
    }
    let mut confined = namespace.clone();
    confined.set(&["metadata", "labels", ENFORCE], SecurityLevel::Baseline.name());
    exceptions.record_in(&mut confined);
    Ok(confined)
}

#[cfg(test)]
mod tests;
