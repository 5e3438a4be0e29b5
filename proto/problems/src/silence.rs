//! Silences: the problems that an administrator has declared deliberate.
//!
//! Each is an entry of one ConfigMap, so that a patch changes it without touching the others.

use quorate_objects::{kinds::CONFIGMAPS, settings::NAMESPACE, snapshot::Snapshot};
use quorate_proto::{
    clock::Timestamp,
    rpc::problem::{Problem, Silence, Subject},
};

use crate::{NO_QUORUM, OBJECTS_UNCHECKED};

/// The name of the ConfigMap, in the namespace of the cluster's settings.
pub const NAME: &str = "silences";

/// Returns the key of the entry that silences one problem.
#[must_use]
pub fn key(object: &Subject, reason: &str) -> String {
    // No part contains an underscore, so different problems have different keys.
    format!("{}_{}_{}_{reason}", object.kind, object.namespace.as_deref().unwrap_or_default(), object.name)
}

/// Returns the object in a key, if that is for a problem with this reason.
#[must_use]
pub fn subject(key: &str, reason: &str) -> Option<Subject> {
    let [kind, namespace, name, own_reason] = <[&str; 4]>::try_from(Vec::from_iter(key.split('_'))).ok()?;
    let namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
    (own_reason == reason).then(|| Subject { kind: kind.to_owned(), namespace, name: name.to_owned() })
}

/// Returns whether a reason can be silenced. The others say that the rest of the list is not reliable.
#[must_use]
pub fn is_allowed(reason: &str) -> bool {
    reason != NO_QUORUM && reason != OBJECTS_UNCHECKED
}

/// Returns the silence that applies to a problem now. An entry that cannot be read silences nothing.
#[must_use]
pub fn find(snapshot: &Snapshot, problem: &Problem, now: Timestamp) -> Option<Silence> {
    let stored = snapshot.find(&CONFIGMAPS, Some(NAMESPACE), NAME).filter(|_| is_allowed(&problem.reason))?;
    let entry = stored.object.text(&["data", &key(&problem.object, &problem.reason)])?;
    let silence: Silence = serde_json::from_str(entry).ok()?;
    let is_current = match &silence.until {
        Some(until) => now < until.parse().ok()?,
        None => true,
    };
    is_current.then_some(silence)
}
