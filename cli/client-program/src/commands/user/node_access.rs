//! The namespaces in which a role lets its user take over nodes through a privileged pod.

use std::collections::BTreeSet;

use quorate_client::session::{Filter, Session};
use quorate_objects::{
    diagnosis::enumerate,
    kinds::{CLUSTERROLES, CONFIGMAPS, NAMESPACES},
    settings,
};
use quorate_policy::{
    pod_security::{ENFORCE, PodSecurityDefaults, SecurityLevel},
    security_settings::{self, SecuritySettings},
    tenants::{role_runs_pods, role_writes},
};
use quorate_proto::{error::ApiError, kv::query::ReadConsistency, rpc::Reference};

/// Returns the unrestricted namespaces in which the ClusterRole `role` runs pods, if it is granted in one namespace or
/// else in all. There are none for a grant of everything, whose purpose is full control.
pub(super) async fn unrestricted(
    session: &Session<'_>,
    role: Option<&str>,
    namespace: Option<&str>,
) -> Result<BTreeSet<String>, ApiError> {
    let Some(role) = role else { return Ok(BTreeSet::new()) };
    let read = ReadConsistency::Linearizable;
    let role = session.get(&CLUSTERROLES, role, read).await?;
    if !role_runs_pods(&role) || namespace.is_none() && role_writes(&role, "*", "*") {
        return Ok(BTreeSet::new());
    }
    let mut namespaces = match namespace {
        Some(name) => vec![session.get(&NAMESPACES, name, read).await?],
        None => session.list(&NAMESPACES, &Filter::default()).await?,
    };
    let settings = Reference {
        kind: CONFIGMAPS.request_name(),
        namespace: Some(settings::NAMESPACE.to_owned()),
        name: security_settings::NAME.to_owned(),
    };
    let defaults = match session.find_by_reference(settings).await? {
        Some(config_map) => SecuritySettings::parse(&config_map).0.pod_security,
        None => PodSecurityDefaults::default(),
    };
    let chooses_levels = namespace.is_none() && role_writes(&role, "", "namespaces");
    namespaces.retain(|namespace| chooses_levels || defaults.levels(namespace).enforce == SecurityLevel::Privileged);
    Ok(namespaces.iter().map(|namespace| namespace.name().to_owned()).collect())
}

/// Returns a note about the newly restricted namespaces, and a warning about the unrestricted ones.
pub(super) fn describe(before: &BTreeSet<String>, after: &BTreeSet<String>) -> Vec<String> {
    let mut lines = Vec::new();
    if !before.is_subset(after) {
        let confined = enumerate(before.difference(after).cloned());
        lines.push(format!("note: pods in {confined} must now meet the Pod Security level `baseline`"));
    }
    if !after.is_empty() {
        lines.push(format!(
            "warning: the user can run privileged pods in {}, which gives control of their nodes and so of the \
             cluster's keys; the label `{ENFORCE}=baseline` prevents that, unless the role can change namespaces",
            enumerate(after.iter().cloned())
        ));
    }
    lines
}
