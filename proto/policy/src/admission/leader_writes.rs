//! Admission of the transactions that the leader proposes because of a tenant's objects.
//!
//! The leader writes to the store directly. It has no user whose permissions could be checked, so it
//! gets those of an editor of the namespace.
//!
//! Invariant: an update is refused only for what it adds. An object that exceeds a later limit can
//! still be renewed, bound and finalized.

use std::collections::BTreeMap;

use quorate_objects::{
    identity::API_SERVICE,
    kinds::{CONFIGMAPS, ENDPOINTS, EVENTS, Kind, PERSISTENTVOLUMECLAIMS, PODS, RESOURCECLAIMS, SECRETS, SERVICES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::kv::{
    key::Key,
    txn::{Document, Txn, Write},
};
use quorate_storage::in_place::HOST_PATH;
use serde_json::Value;
use thiserror::Error;

use super::{Admission, AdmissionError, PlaceError, limit_range, resource_quota};
use crate::{inventory, security_settings::allows_host_paths_in};

/// A write that a tenant could not make either.
///
/// The message does not name a new object. Its name may be random, and the message must be the same
/// for each attempt.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("cannot {action}: {cause}")]
pub struct RefusedWrite {
    /// The key of the object.
    pub key: Key,
    action: String,
    cause: Box<Cause>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
enum Cause {
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error("a change to {0} needs a permission of its own")]
    Guarded(String),
    #[error("it is immutable; delete it, or use another name")]
    Immutable,
    #[error("it is malformed: {0}")]
    Malformed(String),
}

impl RefusedWrite {
    fn new(kind: &Kind, key: &Key, is_creation: bool, cause: Cause) -> Self {
        let action = if is_creation {
            format!("create {}", kind.plural)
        } else {
            format!("update {} {}", kind.singular, key.name())
        };
        Self { key: key.clone(), action, cause: Box::new(cause) }
    }
}

/// Admits the writes of a transaction that was decided on `snapshot`. Returns the transaction with the
/// namespaces' defaults in its new objects, and with the updates of the quotas that it uses.
///
/// # Errors
/// Returns the first write that is refused.
pub fn admit_writes(mut txn: Txn, snapshot: &Snapshot) -> Result<Txn, RefusedWrite> {
    let mut review = Review { snapshot, namespaces: BTreeMap::new() };
    for write in &mut txn.writes {
        let Write::Put(key, document) = write else { continue };
        let Some(kind) = snapshot.kinds().by_key(key).filter(|kind| is_reviewed(kind, key)) else { continue };
        let stored = snapshot.get(key);
        let verdict = match stored {
            Some(stored) => review.update(kind, &stored.object, document),
            None => review.creation(kind, document),
        };
        verdict.map_err(|cause| RefusedWrite::new(kind, key, stored.is_none(), cause))?;
    }
    Ok(review.namespaces.values().fold(txn, |txn, admission| admission.add_quota_updates(txn)))
}

/// Checks that [`admit_writes`] would let the leader replace the data of a Secret. This spares a caller
/// the work of producing that data.
///
/// # Errors
/// Fails if the Secret is guarded or immutable.
pub fn check_replacement(key: &Key, secret: &Object) -> Result<(), RefusedWrite> {
    let verdict = check_guards(&SECRETS, Some(secret), secret).and_then(|()| check_mutable(secret));
    verdict.map_err(|cause| RefusedWrite::new(&SECRETS, key, false, cause))
}

fn is_reviewed(kind: &Kind, key: &Key) -> bool {
    // The pods of all namespaces need this Service, so the quotas of one must not withhold it.
    let is_api_service =
        (kind == &SERVICES || kind == &ENDPOINTS) && key.namespace() == Some("default") && key.name() == API_SERVICE;
    // As in Kubernetes, no quota holds back the events that report a refusal.
    kind.namespaced && kind != &EVENTS && !is_api_service
}

/// Returns the fields whose update can use more of a quota, or can be forbidden to an editor.
fn reviewed_fields(kind: &Kind) -> &'static [&'static [&'static str]] {
    if kind == &PODS {
        &[&["spec", "containers"], &["spec", "initContainers"], &["spec", "ephemeralContainers"]]
    } else if kind == &PERSISTENTVOLUMECLAIMS || kind == &SERVICES || kind == &RESOURCECLAIMS {
        &[&["spec"]]
    } else if kind == &SECRETS || kind == &CONFIGMAPS {
        &[&["data"], &["binaryData"]]
    } else {
        &[]
    }
}

/// The admission of one transaction.
struct Review<'a> {
    snapshot: &'a Snapshot,
    /// Loaded on demand, because that counts the usage of each quota.
    namespaces: BTreeMap<String, Admission<'a>>,
}

impl<'a> Review<'a> {
    fn creation(&mut self, kind: &Kind, document: &mut Document) -> Result<(), Cause> {
        let proposed = parse(document)?;
        check_guards(kind, None, &proposed)?;
        // A template must not claim an excepted path on a further node.
        let is_in_place = kind == &PERSISTENTVOLUMECLAIMS && proposed.annotation(HOST_PATH).is_some();
        if is_in_place && !allows_host_paths_in(self.snapshot, proposed.namespace()) {
            return Err(AdmissionError::from(PlaceError::Forbidden(proposed.name().to_owned())).into());
        }
        let mut admitted = proposed.clone();
        self.admission_of(&proposed).admit_create(kind, &mut admitted)?;
        if admitted != proposed {
            *document = admitted.to_document();
        }
        Ok(())
    }

    fn update(&mut self, kind: &Kind, before: &Object, document: &Document) -> Result<(), Cause> {
        let fields = reviewed_fields(kind);
        if fields.is_empty() {
            return Ok(());
        }
        let after = parse(document)?;
        if fields.iter().all(|path| before.at(path) == after.at(path)) {
            return Ok(());
        }
        check_guards(kind, Some(before), &after)?;
        if kind == &SECRETS || kind == &CONFIGMAPS {
            return check_mutable(before);
        }
        let admission = self.admission_of(&after);
        if kind == &PODS {
            return Ok(admission.admit_update(kind, before, &after)?);
        }
        if before.as_claim().requests() != after.as_claim().requests() {
            limit_range::check(&admission.ranges, kind, &after).map_err(AdmissionError::from)?;
        }
        resource_quota::charge(&mut admission.quotas, kind, Some(before), &after).map_err(AdmissionError::from)?;
        Ok(())
    }

    fn admission_of(&mut self, object: &Object) -> &mut Admission<'a> {
        let namespace = object.namespace().unwrap_or_default();
        let snapshot = self.snapshot;
        self.namespaces.entry(namespace.to_owned()).or_insert_with(|| Admission::for_namespace(namespace, snapshot))
    }
}

fn parse(document: &Document) -> Result<Object, Cause> {
    Object::from_document(document).map_err(|error| Cause::Malformed(error.to_string()))
}

fn check_guards(kind: &Kind, before: Option<&Object>, after: &Object) -> Result<(), Cause> {
    let mut required = inventory::required_permissions(kind, before, after, false);
    required.pop().map_or(Ok(()), |required| Err(Cause::Guarded(required.subject)))
}

fn check_mutable(stored: &Object) -> Result<(), Cause> {
    if stored.at(&["immutable"]) == Some(&Value::Bool(true)) { Err(Cause::Immutable) } else { Ok(()) }
}
