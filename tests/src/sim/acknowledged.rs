//! What users were told is done, and whether it still is.
//!
//! Invariant: only an acknowledged change is a promise. After an answer that leaves open what happened, nothing is promised any more of
//! the object it was about; nor of what is in a namespace that was deleted.

use std::{cell::RefCell, collections::BTreeMap};

use quorate_objects::{
    kinds::{HORIZONTALPODAUTOSCALERS, Kind, NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::key::Key,
    rpc::{Answer, ChangeKind, Reference, Request},
};

/// Objects as they were acknowledged; `None` for those that were deleted.
#[derive(Default)]
pub(super) struct Acknowledged(RefCell<BTreeMap<Key, Option<Object>>>);

impl Acknowledged {
    /// Notes what a user was answered who asked for a change of the object under `key`.
    pub(super) fn note(&self, key: Option<Key>, answer: &Result<Answer, Refusal>) {
        match answer {
            Ok(Answer::Changed { change, object, .. }) => {
                let object = Object::from_document(object).expect("an object");
                let kind = Kind::of(object.api_version(), object.kind()).expect("a known kind");
                if kind == &NAMESPACES && *change == ChangeKind::Deleted {
                    self.0.borrow_mut().retain(|key, _| key.namespace() != Some(object.name()));
                }
                // These are written by others too; what they promise is checked elsewhere.
                let shared = [&PODS, &NODES, &PERSISTENTVOLUMECLAIMS].contains(&kind);
                let goes_by_itself = object.at(&["spec", "ttlSecondsAfterFinished"]).is_some();
                if !shared && !goes_by_itself {
                    let key = kind.key(object.namespace(), object.name()).expect("a key");
                    // One that was asked to go does, whatever is changed of it meanwhile.
                    let stays = *change != ChangeKind::Deleted && !object.is_terminating();
                    self.0.borrow_mut().insert(key, stays.then_some(object));
                }
            }
            Err(refusal) if refusal.reason == Reason::Timeout => {
                key.map(|key| self.0.borrow_mut().remove(&key));
            }
            _ => {}
        }
    }

    /// What was promised and is not so. How many replicas there are is the autoscaler's to say, where there is one.
    pub(super) fn broken(&self, snapshot: &Snapshot) -> Vec<String> {
        let scaled = |object: &Object| {
            snapshot.list(&HORIZONTALPODAUTOSCALERS).any(|autoscaler| {
                let target = |field| autoscaler.object.text(&["spec", "scaleTargetRef", field]);
                (target("kind"), target("name")) == (Some(object.kind()), Some(object.name()))
            })
        };
        let written = |object: &Object| {
            let mut object = object.clone();
            if scaled(&object) {
                object.unset(&["spec", "replicas"]);
            }
            ["spec", "data"].map(|field| object.at(&[field]).cloned())
        };
        let kept = |key: &Key, promised: &Option<Object>| {
            let now = snapshot.get(key).map(|stored| written(&stored.object));
            now == promised.as_ref().map(written)
        };
        let promised = self.0.borrow();
        let broken = promised.iter().filter(|(key, promised)| !kept(key, promised));
        broken.map(|(key, _)| format!("{key} is not what was acknowledged")).collect()
    }
}

/// The object that a request would change, if it would change one.
pub(super) fn key(request: &Request) -> Option<Key> {
    match request {
        Request::Apply { object, .. } | Request::Create { object, .. } | Request::Replace { object, .. } => {
            let object = Object::from_document(object).ok()?;
            Kind::of(object.api_version(), object.kind())?.key(object.namespace(), object.name()).ok()
        }
        Request::Patch { object, .. }
        | Request::Delete { object, .. }
        | Request::Evict { object, .. }
        | Request::Scale { object, .. } => {
            let Reference { kind, namespace, name } = object;
            Kind::named(kind)?.key(namespace.as_deref(), name).ok()
        }
        _ => None,
    }
}
