//! The warnings and hints of pod security admission.

use quorate_objects::{
    compose,
    kinds::{NAMESPACES, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    settings,
    snapshot::Snapshot,
};
use quorate_policy::{
    pod_security::{self, ENFORCE, SecurityLevel, exceptions::Exceptions},
    security_settings::{self, SecuritySettings},
};
use quorate_storage::in_place::HOST_PATH;

use crate::errors::truncate;

/// Maximum number of warnings about existing pods. Each one becomes a response header.
const MAX_WARNINGS: usize = 40;

/// Explains where the level comes from that has rejected a pod.
pub(super) fn hint(namespace: &str, snapshot: &Snapshot) -> String {
    let stored = snapshot.find(&NAMESPACES, None, namespace);
    let namespace = truncate(namespace);
    if stored.is_some_and(|stored| stored.object.label(ENFORCE).is_some()) {
        return format!("the `{ENFORCE}` label of namespace `{namespace}` sets its pod security level");
    }
    format!(
        "`pod-security-enforce` in the ConfigMap {}/{} sets this level; the `{ENFORCE}` label of namespace \
         `{namespace}` overrides it",
        settings::NAMESPACE,
        security_settings::NAME,
    )
}

/// Warns about a pod or workload that violates the warning level of its namespace.
pub(super) fn workload_warning(object: &Object, snapshot: &Snapshot) -> Option<String> {
    let namespace = snapshot.find(&NAMESPACES, None, object.namespace()?)?;
    let levels = SecuritySettings::read(snapshot).pod_security.levels(&namespace.object);
    let violations = Exceptions::read(snapshot, object.namespace()).violations(levels.warn, object, snapshot)?;
    Some(format!("would violate {violations}"))
}

/// Warns about the existing pods that violate the level of a namespace's new labels.
pub(super) fn relabel_warnings(before: &Object, after: &Object, snapshot: &Snapshot) -> Vec<String> {
    let defaults = &SecuritySettings::read(snapshot).pod_security;
    existing_pod_warnings(after, defaults.levels(before).enforce, defaults.levels(after).enforce, snapshot)
}

/// Warns about the existing pods that violate the default in `config_map`, the new security settings.
pub(super) fn default_warnings(config_map: &Object, snapshot: &Snapshot) -> Vec<String> {
    let before = &SecuritySettings::read(snapshot).pod_security;
    let after = SecuritySettings::parse(config_map).0.pod_security;
    let mut warnings = Vec::new();
    for namespace in snapshot.list(&NAMESPACES).map(|stored| &stored.object) {
        let previous = before.levels(namespace).enforce;
        warnings.extend(existing_pod_warnings(namespace, previous, after.levels(namespace).enforce, snapshot));
        if warnings.len() > MAX_WARNINGS {
            warnings.truncate(MAX_WARNINGS);
            warnings.push("further pods violate the new PodSecurity enforce level".to_owned());
            break;
        }
    }
    warnings
}

fn existing_pod_warnings(
    namespace: &Object,
    previous: SecurityLevel,
    level: SecurityLevel,
    snapshot: &Snapshot,
) -> Vec<String> {
    let exceptions = Exceptions::at_level(level, namespace);
    let namespace = namespace.name();
    let pods = snapshot.list_in(&PODS, namespace).map(|stored| &stored.object);
    let pods = pods.filter(|pod| exceptions.violations(level, pod, snapshot).is_some());
    let mut warnings = pod_security::existing_pod_warnings(namespace, previous, level, pods);
    if previous == SecurityLevel::Privileged && level != SecurityLevel::Privileged {
        let claims = snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).map(|stored| &stored.object);
        let lost = claims.filter(|claim| !exceptions.covers(claim, false));
        warnings.extend(lost.filter_map(in_place_warning).take(MAX_WARNINGS));
    }
    warnings
}

/// Says what becomes of a volume in place when its namespace stops allowing host paths.
fn in_place_warning(claim: &Object) -> Option<String> {
    let path = claim.annotation(HOST_PATH)?;
    Some(if compose::is_project_claim(claim) {
        format!("the project's files in {path} are no longer saved and restored together with its volumes")
    } else {
        format!(
            "claim {} can no longer be backed up, restored or moved, because it is the host path {path}",
            claim.name()
        )
    })
}
