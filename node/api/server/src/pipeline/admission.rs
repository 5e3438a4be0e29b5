//! Built-in admission control.
//!
//! An object's namespace must exist, must not be terminating, must have quota for it, and must
//! allow it under pod security. A pod's priority class must exist. An object that is admitted but
//! would not work produces a warning.
//!
//! Invariant: a create compares the revision of its namespace, so nothing is created in a namespace
//! that was deleted concurrently.

mod backup;
pub(crate) mod claims;
pub(crate) mod isolation;
pub(crate) mod networking;
pub(crate) mod node_capacity;
pub(crate) mod placeholder_node;
mod pod_features;
mod pod_security;
pub(crate) mod storage;

use quorate_objects::{
    capability::Capability,
    compose::release::Release,
    feature_gate,
    kinds::{
        CONFIGMAPS, INGRESSES, Kind, NAMESPACES, PERSISTENTVOLUMECLAIMS, PODS, PRIORITYCLASSES, SECRETS, SERVICES,
    },
    object::Object,
    pod::priority,
    settings,
    snapshot::Snapshot,
};
use quorate_policy::{
    admission::{Admission, AdmissionError, PlaceError},
    security_settings, tenants,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Txn,
};
use quorate_routing::network_settings;
use quorate_storage::writers;
use serde_json::Value;

use crate::{
    errors::{ErrorSubject, StatusError, truncate},
    strategy::Strategy,
};

/// Admits a new object and applies its namespace's defaults. The returned transaction compares the
/// state that admission relied on.
pub(crate) fn create(
    kind: &Kind,
    subject: &ErrorSubject,
    object: &mut Object,
    snapshot: &Snapshot,
) -> Result<Txn, StatusError> {
    if kind == &NAMESPACES {
        tenants::confine_new(object, snapshot);
    }
    let Some(name) = object.namespace().filter(|_| kind.namespaced).map(str::to_owned) else { return Ok(Txn::new()) };
    let Some(namespace) = snapshot.find(&NAMESPACES, None, &name) else {
        return Err(subject.missing_namespace(&name));
    };
    if namespace.object.is_terminating() {
        return Err(subject.terminating_namespace(&name));
    }
    let mut admission = Admission::for_namespace(&name, snapshot);
    if !records_rollback(kind, object, snapshot) {
        admission.admit_create(kind, object).map_err(|because| denied(subject, &name, &because, snapshot))?;
    }
    Ok(admission.add_quota_updates(Txn::new().expect(namespace.key.clone(), Some(namespace.modified))))
}

/// Returns whether an object is the summary of a Compose rollback or restore, which no quota may block. Only an
/// operation can write one, and the length of a project's history bounds their number.
fn records_rollback(kind: &Kind, object: &Object, snapshot: &Snapshot) -> bool {
    kind == &CONFIGMAPS
        && matches!(Release::read(object), Some(Ok(release)) if release.source.repeats().is_some())
        && feature_gate::is_open(snapshot, Capability::ProjectOperations).is_ok_and(|is_open| is_open)
}

/// Admits an update.
pub(crate) fn update(
    kind: &Kind,
    subject: &ErrorSubject,
    (before, after): (&Object, &Object),
    snapshot: &Snapshot,
) -> Result<Txn, ApiError> {
    let Some(name) = after.namespace().filter(|_| kind.namespaced) else { return Ok(Txn::new()) };
    let mut admission = Admission::for_namespace(name, snapshot);
    admission.admit_update(kind, before, after).map_err(|because| denied(subject, name, &because, snapshot))?;
    Ok(admission.add_quota_updates(Txn::new()))
}

fn denied(subject: &ErrorSubject, namespace: &str, because: &AdmissionError, snapshot: &Snapshot) -> ApiError {
    let hint = match because {
        AdmissionError::LimitRange(_) | AdmissionError::PodLevelResources(_) | AdmissionError::Quota(_) => {
            format!("see `quorate get quota,limits -n {}`", truncate(namespace))
        }
        AdmissionError::PodSecurity(_) | AdmissionError::Place(PlaceError::Forbidden(_)) => {
            pod_security::hint(namespace, snapshot)
        }
        AdmissionError::Place(_) => "`quorate volume list` shows the claims with their paths and operations".to_owned(),
        AdmissionError::AdminAccess => "remove `adminAccess`, or ask an administrator for the label".to_owned(),
        AdmissionError::DiskOfPersistentVolume(_) => "use the disk through a `persistentVolumeClaim`".to_owned(),
        AdmissionError::RuntimeClass(_) => "`quorate get runtimeclasses` lists the classes".to_owned(),
        AdmissionError::ServiceAccountNotFound(_) => "create the service account first".to_owned(),
        AdmissionError::SecretNotListed { .. } => {
            "list the Secret there, or remove the account's annotation kubernetes.io/enforce-mountable-secrets"
                .to_owned()
        }
    };
    subject.error(Reason::Forbidden, because.to_string()).hint(hint)
}

/// Returns the admission warnings for a write, beyond those from the schema check. `before` is the
/// existing object, if any.
pub(crate) fn warnings(
    kind: &Kind,
    strategy: &dyn Strategy,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Vec<String> {
    let mut warnings = kind_warnings(kind, strategy, before, after, snapshot);
    warnings.extend(backup::warnings(before, after, snapshot));
    warnings.extend(before.and_then(|before| scaling_warning(before, after, snapshot)));
    warnings
}

/// Warns when the only writer of some data gets replicas.
fn scaling_warning(before: &Object, after: &Object, snapshot: &Snapshot) -> Option<String> {
    if after.is_custom() || before.as_workload().replicas()? > 1 || after.as_workload().replicas()? <= 1 {
        return None;
    }
    let claim = |name: &str| snapshot.find(&PERSISTENTVOLUMECLAIMS, after.namespace(), name);
    writers::scaling_warning(after, |name| claim(name).is_some_and(|stored| stored.object.as_storage().is_shared()))
}

fn kind_warnings(
    kind: &Kind,
    strategy: &dyn Strategy,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Vec<String> {
    if kind == &NAMESPACES {
        return before.map_or_else(Vec::new, |before| pod_security::relabel_warnings(before, after, snapshot));
    }
    if security_settings::is_config_map(after) {
        let has_secret =
            security_settings::SecuritySettings::parse(after).0.oidc.is_some_and(|oidc| oidc.client_secret.is_some());
        let public = has_secret.then(|| {
            "anyone who reaches a node can read `oidc-client-secret`; use it only for a native app's client".to_owned()
        });
        return public.into_iter().chain(pod_security::default_warnings(after, snapshot)).collect();
    }
    if kind == &CONFIGMAPS && after.name() == security_settings::NAME {
        // Without this, a forgotten `-n` leaves the cluster unprotected in silence.
        let namespace = settings::NAMESPACE;
        return vec![format!("these settings have no effect: the cluster reads them only in namespace {namespace}")];
    }
    if kind == &INGRESSES {
        return [networking::ingress_warnings(after, snapshot), claims::ingress_warnings(after, snapshot)].concat();
    }
    if kind == &CONFIGMAPS && after.name() == network_settings::NAME {
        return networking::settings_warnings(after, snapshot);
    }
    if kind == &SECRETS {
        return networking::password_secret_warnings(after, snapshot);
    }
    let of_service = if kind == &SERVICES { networking::service_warnings(before, after, snapshot) } else { Vec::new() };
    if before.is_some_and(|before| before.at(&["spec"]) == after.at(&["spec"])) {
        return of_service;
    }
    let insecure = pod_security::workload_warning(after, snapshot);
    let of_claims = storage::warnings(before, after, snapshot);
    let unsupported = pod_features::warning(after, snapshot);
    let memory = quorate_policy::small_memory::warning(after);
    insecure
        .into_iter()
        .chain(unsupported)
        .chain(memory)
        .chain(strategy.warning(after))
        .chain(of_service)
        .chain(of_claims)
        .collect()
}

/// Sets a new pod's priority from its priority class.
pub(crate) fn resolve_priority(
    kind: &Kind,
    subject: &ErrorSubject,
    object: &mut Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    if kind != &PODS {
        return Ok(());
    }
    priority::admit(object, snapshot).map_err(|error| {
        subject
            .error(Reason::Forbidden, error.to_string())
            .hint("`quorate get priorityclasses` lists the classes; omit fields that are derived from the class")
    })
}

/// Checks that at most one priority class is the global default.
pub(crate) fn check_single_default_class(
    kind: &Kind,
    subject: &ErrorSubject,
    object: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let is_default = |class: &Object| class.at(&["globalDefault"]) == Some(&Value::Bool(true));
    if kind != &PRIORITYCLASSES || !is_default(object) {
        return Ok(());
    }
    let mut others = snapshot.list(&PRIORITYCLASSES).filter(|class| class.object.name() != object.name());
    match others.find(|class| is_default(&class.object)) {
        None => Ok(()),
        Some(class) => Err(subject
            .error(
                Reason::Forbidden,
                format!("priority class `{}` is already the global default", truncate(class.object.name())),
            )
            .hint("set `globalDefault: false` on that class first")),
    }
}
