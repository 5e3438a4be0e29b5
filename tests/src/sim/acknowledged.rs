//! Durability check: tracks acknowledged changes and verifies that they remain in effect.
//!
//! Only an acknowledged change is guaranteed. Tracking stops for an object after a request on it
//! has an unknown outcome, and for all objects in a deleted namespace.

use std::{cell::RefCell, collections::BTreeMap};

use quorate_objects::{
    kinds::{HORIZONTALPODAUTOSCALERS, Kind, NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{key::Key, txn::Document},
    rpc::{ChangeKind, Reference, Request, Response, write::WriteOperation},
};

/// The last acknowledged state of each object, or `None` if it was deleted.
#[derive(Default)]
pub(super) struct AcknowledgedWrites(RefCell<BTreeMap<Key, Option<Object>>>);

impl AcknowledgedWrites {
    /// Records the response to a request that modifies the object at `key`.
    pub(super) fn record(&self, key: Option<Key>, response: &Result<Response, ApiError>) {
        match response {
            Ok(Response::Changed { change, object, .. }) => {
                let object = Object::from_document(object).expect("valid object");
                // Custom resources are converted on read and deleted with their definition.
                if object.is_custom() {
                    return;
                }
                let kind = Kind::from_type_meta(object.api_version(), object.kind()).expect("known kind");
                if kind == &NAMESPACES && *change == ChangeKind::Deleted {
                    self.0.borrow_mut().retain(|key, _| key.namespace() != Some(object.name()));
                }
                // Controllers also write these kinds, and other checks cover them.
                let shared = [&PODS, &NODES, &PERSISTENTVOLUMECLAIMS].contains(&kind);
                let expires = object.at(&["spec", "ttlSecondsAfterFinished"]).is_some();
                if !shared && !expires {
                    let key = kind.key(object.namespace(), object.name()).expect("valid key");
                    // A terminating object is eventually deleted, regardless of later updates.
                    let stays = *change != ChangeKind::Deleted && !object.is_terminating();
                    self.0.borrow_mut().insert(key, stays.then_some(object));
                }
            }
            Err(error) if error.reason == Reason::Timeout => {
                key.map(|key| self.0.borrow_mut().remove(&key));
            }
            _ => {}
        }
    }

    /// Reports acknowledged changes that are not in effect. `spec.replicas` is ignored if an
    /// autoscaler controls it.
    pub(super) fn violations(&self, snapshot: &Snapshot) -> Vec<String> {
        let scaled = |object: &Object| {
            snapshot.list(&HORIZONTALPODAUTOSCALERS).any(|autoscaler| {
                let target = |field| autoscaler.object.text(&["spec", "scaleTargetRef", field]);
                (target("kind"), target("name")) == (Some(object.kind()), Some(object.name()))
            })
        };
        let written = |object: &Object| {
            let mut object = object.clone().with_unpacked_schemas();
            if scaled(&object) {
                object.unset(&["spec", "replicas"]);
            }
            ["spec", "data"].map(|field| object.at(&[field]).cloned())
        };
        let is_intact = |key: &Key, acknowledged: &Option<Object>| {
            let now = snapshot.get(key).map(|stored| written(&stored.object));
            now == acknowledged.as_ref().map(written)
        };
        let acknowledged = self.0.borrow();
        let broken = acknowledged.iter().filter(|(key, acknowledged)| !is_intact(key, acknowledged));
        broken.map(|(key, _)| format!("{key} differs from its acknowledged state")).collect()
    }
}

/// Returns the key of the object that a request modifies, if any.
pub(super) fn modified_key(request: &Request) -> Option<Key> {
    match request {
        Request::Write(write) => match &write.operation {
            WriteOperation::Apply(object) | WriteOperation::Create(object) | WriteOperation::Replace(object) => {
                submitted_key(object)
            }
            WriteOperation::Patch(object, _)
            | WriteOperation::Delete(object, _)
            | WriteOperation::Evict(object, _)
            | WriteOperation::Scale(object, _) => referenced_key(object),
            WriteOperation::Leave(_) => None,
        },
        Request::Apply { object, .. } | Request::Create { object, .. } | Request::Replace { object, .. } => {
            submitted_key(object)
        }
        Request::Patch { object, .. }
        | Request::Delete { object, .. }
        | Request::Evict { object, .. }
        | Request::Scale { object, .. } => referenced_key(object),
        _ => None,
    }
}

fn submitted_key(object: &Document) -> Option<Key> {
    let object = Object::from_document(object).ok()?;
    Kind::from_type_meta(object.api_version(), object.kind())?.key(object.namespace(), object.name()).ok()
}

fn referenced_key(Reference { kind, namespace, name }: &Reference) -> Option<Key> {
    Kind::from_name(kind)?.key(namespace.as_deref(), name).ok()
}
