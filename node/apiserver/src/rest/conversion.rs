//! Objects as clients of Kubernetes expect them, where that differs from how they are kept.
//!
//! Invariant: what is added here is never stored: nodes of other versions compare what is.

use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, Kind},
    meta::version_conversion,
    object::Object,
};
use quorate_proto::{kv::txn::Document, rpc::Answer};

/// An answer about objects, for whoever asks for this version of their kind.
pub(crate) fn answer(kind: &Kind, answer: Answer) -> Answer {
    let told = |object| document(kind, object);
    match answer {
        Answer::Objects { revision, objects } => {
            Answer::Objects { revision, objects: objects.into_iter().map(told).collect() }
        }
        Answer::Event { kind, object } => Answer::Event { kind, object: told(object) },
        answer => answer,
    }
}

/// An object, for whoever asks for this version of its kind.
pub(crate) fn document(kind: &Kind, object: Document) -> Document {
    if kind.kind == CONTROLLERREVISIONS.kind { replacing(object) } else { version_conversion::document(kind, object) }
}

/// Says in a controller revision that its template replaces that of its owner. `kubectl rollout undo` sends the data as a strategic merge
/// patch: without this, what only the present template has would stay.
fn replacing(kept: Document) -> Document {
    let Ok(mut told) = Object::from_document(&kept) else { return kept };
    told.set(&["data", "spec", "template", "$patch"], "replace");
    told.to_document()
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::STATEFULSETS, patch::strategic};
    use quorate_proto::{kv::txn::Revision, rpc::EventKind};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_undo_by_kubectl_leaves_nothing_that_only_the_present_template_has() {
        let first = json!({"spec": {"containers": [{"name": "web", "image": "web:1"}]}});
        let kept = Document(
            json!({
                "apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {"name": "web-1"}, "revision": 1,
                "data": {"spec": {"template": first}},
            })
            .to_string()
            .into(),
        );
        let containers = json!([{"name": "web", "image": "web:2"}, {"name": "proxy", "image": "proxy:1"}]);
        let present = json!({"spec": {"template": {"spec": {"containers": containers, "hostNetwork": true}}}});

        let listed = Answer::Objects { revision: Revision(1), objects: vec![kept.clone()] };
        let Answer::Objects { objects, .. } = answer(&CONTROLLERREVISIONS, listed) else { panic!("no objects") };
        let watched = Answer::Event { kind: EventKind::Added, object: kept.clone() };
        let Answer::Event { object, .. } = answer(&CONTROLLERREVISIONS, watched) else { panic!("no event") };
        for told in [document(&CONTROLLERREVISIONS, kept), objects[0].clone(), object] {
            let told: Value = serde_json::from_slice(&told.0).unwrap();
            // It sends the data as it is.
            assert_eq!(strategic(&STATEFULSETS, &told["data"], &present)["spec"]["template"], first);
        }
    }
}
