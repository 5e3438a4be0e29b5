//! Image pins: where a template's pins are stored, and how they are read.
//!
//! A pin is an annotation. A template that a controller manages for a user's workload carries its own
//! pins. A Job or a bare ReplicaSet is the user's object, so its pins are on a *pin record*: a
//! ControllerRevision that it owns. Earlier releases annotated those objects too, so both places are
//! read.
//!
//! Invariant: only a member's status report sets a pin. The API server discards those of clients, and
//! a controller copies one only where a digest rules out that the name means another image.

use std::collections::BTreeSet;

use quorate_proto::{
    kv::key::Key,
    rpc::image::{ImageName, TemplateImage},
};

use super::{architecture_pin::listed_pins, pod_images::pod_images};
use crate::{
    kinds::{CONTROLLERREVISIONS, JOBS, REPLICASETS},
    object::Object,
    snapshot::Snapshot,
};

/// Prefix of the annotations that pin the container images of a template.
const PIN_ANNOTATION_PREFIX: &str = "images.quorate.dev/";

/// Prefix of a pin record's name. The UID of its owner follows.
const RECORD_PREFIX: &str = "image-pins-";

/// Returns the annotation key for a container.
#[must_use]
pub fn pin_annotation(container: &str) -> String {
    format!("{PIN_ANNOTATION_PREFIX}{container}")
}

/// Returns whether an annotation key is that of a pin.
#[must_use]
pub fn is_pin_annotation(key: &str) -> bool {
    key.starts_with(PIN_ANNOTATION_PREFIX)
}

/// Returns whether an object is one of the cluster's own, on which new pins are stored. Tools such as
/// OpenTofu would report an annotation on any other object as drift.
#[must_use]
pub fn holds_pins(object: &Object) -> bool {
    object.kind() == CONTROLLERREVISIONS.kind || object.kind() == REPLICASETS.kind && object.has_controller()
}

/// Returns the key of a template's pin record, if its kind can have one. A ReplicaSet keeps its record
/// when a Deployment adopts it.
#[must_use]
pub fn pin_record_key(template: &Object) -> Option<Key> {
    if template.kind() != JOBS.kind && template.kind() != REPLICASETS.kind {
        return None;
    }
    CONTROLLERREVISIONS.key(template.namespace(), &format!("{RECORD_PREFIX}{}", template.uid())).ok()
}

/// Returns whether an object is the pin record of its controller.
#[must_use]
pub fn is_pin_record(object: &Object) -> bool {
    let Some(uid) = object.name().strip_prefix(RECORD_PREFIX) else { return false };
    object.kind() == CONTROLLERREVISIONS.kind && object.controller().is_some_and(|owner| owner.uid == uid)
}

/// Looks up the first pin for a container with image `name` in a template.
#[must_use]
pub fn pinned(template: &Object, container: &str, name: &str, snapshot: &Snapshot) -> Option<TemplateImage> {
    // The template comes first, because an earlier release may have pinned it, and its pods run that image.
    annotated_pin(template, container, name).or_else(|| annotated_pin(pin_record(template, snapshot)?, container, name))
}

/// Looks up the pin for a container with image `name` in the annotations of one object.
#[must_use]
pub fn annotated_pin(holder: &Object, container: &str, name: &str) -> Option<TemplateImage> {
    parse_pin(holder.annotation(&pin_annotation(container))?).filter(|image| image.name == name)
}

/// Returns all pins of a template. Any other object has none, and a pin record's belong to its owner.
#[must_use]
pub fn all_pinned(template: &Object, snapshot: &Snapshot) -> Vec<TemplateImage> {
    let is_template = [&REPLICASETS, &JOBS, &CONTROLLERREVISIONS].iter().any(|kind| kind.kind == template.kind());
    if !is_template || is_pin_record(template) {
        return Vec::new();
    }
    let holders = [Some(template), pin_record(template, snapshot)].into_iter().flatten();
    let mut pins = Vec::new();
    for holder in holders {
        let annotations = holder.strings(&["metadata", "annotations"]).into_iter();
        pins.extend(annotations.filter(|(key, _)| is_pin_annotation(key)).filter_map(|(_, text)| parse_pin(text)));
        pins.extend(listed_pins(holder).into_iter().map(|pin| pin.image));
    }
    pins
}

/// Gives a new ReplicaSet the pins of an earlier one that has the same images, if all are named by digest. A registry may
/// have deleted those digests, while the nodes still have the images under their IDs.
pub fn inherit_pins(set: &mut Object, earlier: &Object) {
    let (own, theirs) = (set.as_workload().pod_spec(), earlier.as_workload().pod_spec());
    if !pod_images(own).eq(pod_images(theirs)) || !pod_images(own).all(|image| image.reference.contains('@')) {
        return;
    }
    for (key, pin) in
        earlier.strings(&["metadata", "annotations"]).into_iter().filter(|(key, _)| is_pin_annotation(key))
    {
        set.set(&["metadata", "annotations", key], pin);
    }
}

/// Returns the IDs to which the ReplicaSets of a namespace have pinned a name with a digest, one for each architecture.
#[must_use]
pub fn pinned_ids_of_digest(name: &str, namespace: &str, snapshot: &Snapshot) -> BTreeSet<String> {
    let sets = snapshot.list_in(&REPLICASETS, namespace).filter(|_| name.contains('@'));
    let pins = sets.flat_map(|set| all_pinned(&set.object.unparsed(), snapshot));
    pins.filter(|pin| pin.name == name).map(|pin| pin.id).collect()
}

pub(super) fn pin_record<'a>(template: &Object, snapshot: &'a Snapshot) -> Option<&'a Object> {
    Some(&snapshot.get(&pin_record_key(template)?)?.object)
}

fn parse_pin(text: &str) -> Option<TemplateImage> {
    let mut words = text.split(' ').map(str::to_owned);
    let pin = TemplateImage { name: words.next()?, id: words.next()?, source: words.next() };
    is_plausible(&pin).then_some(pin)
}

/// Returns whether a node can have reported a pin: its ID is an ID, and its source is a digest in the
/// image's repository. Earlier releases stored the pins of clients too.
pub(super) fn is_plausible(pin: &TemplateImage) -> bool {
    let has_own_source = pin.source.as_deref().is_none_or(|source| is_digest_of(source, &pin.name));
    pin.id.starts_with("sha256:") && has_own_source
}

/// Returns whether `source` is a digest reference in the repository of the image `name`.
fn is_digest_of(source: &str, name: &str) -> bool {
    let Some((repository, _digest)) = source.split_once('@') else { return false };
    let (Ok(source), Ok(name)) = (repository.parse::<ImageName>(), name.parse::<ImageName>()) else { return false };
    source.registry() == name.registry() && source.repository() == name.repository()
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    fn template(kind: &str, pin: &str) -> Object {
        let metadata =
            json!({"name": "web", "namespace": "shop", "uid": "u1", "annotations": {(pin_annotation("app")): pin}});
        Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata})).unwrap()
    }

    #[test]
    fn pin_applies_until_image_name_changes() {
        let (source, snapshot) = (Some("docker.io/library/web@sha256:00".to_owned()), Snapshot::default());
        for source in [source, None] {
            let image = TemplateImage { name: "web:1".into(), id: "sha256:11".into(), source };
            let set = template("ReplicaSet", &image.to_string());
            assert_eq!(pinned(&set, "app", "web:1", &snapshot), Some(image));
            assert_eq!(pinned(&set, "app", "web:2", &snapshot), None);
            assert_eq!(pinned(&set, "other", "web:1", &snapshot), None);
        }
    }

    #[test]
    fn pin_that_no_node_can_have_reported_is_ignored() {
        for pin in [
            "web:1",
            "web:1 other:1",
            "web:1 sha256:11 web:2",
            "web:1 sha256:11 other@sha256:00",
            "web:1 sha256:11 registry.example/library/web@sha256:00",
        ] {
            assert_eq!(annotated_pin(&template("Job", pin), "app", "web:1"), None, "{pin}");
        }
    }

    #[test]
    fn record_supplies_the_pins_that_a_job_lacks() {
        let job = template("Job", "web:1 sha256:old");
        let key = pin_record_key(&job).unwrap();
        let record = json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {
            "name": key.name(), "namespace": "shop",
            "ownerReferences": [{"kind": "Job", "name": "web", "uid": "u1", "controller": true}],
            "annotations": {"images.quorate.dev/app": "web:1 sha256:new", "images.quorate.dev/log": "log:1 sha256:log"},
        }});
        let record = Object::from_value(record).unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().create(key, record.to_document())).unwrap();
        assert_eq!(pinned(&job, "app", "web:1", &snapshot).unwrap().id, "sha256:old");
        assert_eq!(pinned(&job, "log", "log:1", &snapshot).unwrap().id, "sha256:log");
        assert_eq!(all_pinned(&job, &snapshot).len(), 3);
        assert_eq!(all_pinned(&record, &snapshot).len(), 0, "a finished Job must not keep its images through it");
        assert_eq!(all_pinned(&template("Pod", "web:1 sha256:11"), &snapshot).len(), 0);
    }
}
