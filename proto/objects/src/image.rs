//! Resolution of image names to image IDs through stored objects.
//!
//! A name is pinned to an ID in two ways. A user imports an image for the cluster or a namespace, or the
//! first pod of a template reports the image that it pulled and the other pods use the same one.

use quorate_proto::{
    kv::key::{Key, KeyError},
    rpc::image::ImageName,
};

pub use self::{
    architecture_pin::{PinSlot, Pins, has_replaced_pin, node_architecture, pinned_architectures, pins_for_pod},
    loaded::{ANY_ARCHITECTURE, IMAGE_SOURCES, Variants, can_run, find_record, is_loaded, namespace_of, new_record},
    pin::{
        all_pinned, annotated_pin, holds_pins, inherit_pins, is_pin_annotation, is_pin_record, pin_annotation,
        pin_record_key, pinned, pinned_ids_of_digest,
    },
    pod_images::{PodImage, pod_images, volume_images, volume_pin_name},
};
use crate::{
    accessors::PodSpec,
    kinds::{CONTROLLERREVISIONS, IMAGES, JOBS, NODES, PODS, REPLICASETS},
    node_role::{self, NodeRole},
    object::Object,
    snapshot::{Snapshot, Stored},
};

mod architecture_pin;
mod loaded;
mod pin;
mod pod_images;

/// Returns the store key of the record for an image that is loaded for a namespace, or else for the cluster.
///
/// # Errors
/// Fails if the name is too long for a key.
pub fn key(name: &ImageName, namespace: Option<&str>) -> Result<Key, KeyError> {
    let name = name.to_string().replace('/', "|");
    // No component of a name is empty, so two separators cannot be part of one.
    IMAGES.key(None, &namespace.map_or_else(|| name.clone(), |namespace| format!("{namespace}||{name}")))
}

/// Returns the object that holds a pod's immutable template: its ReplicaSet, its Job, or a
/// ControllerRevision of its StatefulSet or DaemonSet. All pods of that object use the same images.
#[must_use]
pub fn template_owner<'a>(pod: &Object, snapshot: &'a Snapshot) -> Option<&'a Stored> {
    let owner = pod.controller()?;
    if let Some(kind) = [&REPLICASETS, &JOBS].into_iter().find(|kind| kind.kind == owner.kind) {
        return snapshot.controller_of(kind, pod);
    }
    let label = pod.label(REVISION)?;
    let mut revisions = snapshot.siblings(&CONTROLLERREVISIONS, pod).into_iter();
    revisions.find(|revision| revision.object.name() == label || revision.object.label(REVISION) == Some(label))
}

/// Returns whether a pod's image with a [`PodImage::pin_name`] differs from the template's, which means
/// that the pod was edited.
#[must_use]
pub fn differs_from_template(template: &Object, pin_name: &str, image: &str) -> bool {
    // A ControllerRevision keeps its template under `data`.
    let specs = [template.as_workload().pod_spec_json(), template.at(&["data", "spec", "template", "spec"])];
    let mut images = specs.into_iter().flatten().map(PodSpec::new).flat_map(pod_images);
    images.any(|of| of.pin_name == pin_name && of.reference != image)
}

/// The pod label that identifies its ControllerRevision. For a StatefulSet it holds the revision's
/// name. For a DaemonSet it holds a hash that the revision carries in the same label.
pub const REVISION: &str = "controller-revision-hash";

/// Returns whether a pod runs on a worker, which follows pins but cannot set them.
#[must_use]
pub fn is_on_worker(namespace: &str, pod: &str, snapshot: &Snapshot) -> bool {
    let node = || snapshot.find(&NODES, None, snapshot.find(&PODS, Some(namespace), pod)?.object.as_pod().node_name()?);
    node().is_some_and(|node| node_role::role(&node.object) == NodeRole::Worker)
}
