//! The sources of the images of a pod's containers and image volumes (pure).
//!
//! Invariant: a volume's image is obtained under the same rules as a container's.

use quorate_objects::{
    image::{PinSlot, Variants, differs_from_template, node_architecture, template_owner, volume_pin_name},
    k8s::api::core::v1::Container,
    kinds::PODS,
    snapshot::Snapshot,
};
use quorate_proto::rpc::image::{ImageName, TemplateImage};
use quorate_runtime::PodRef;

use crate::{
    image::pull_secrets,
    pod::{BoundPod, Stage},
    status,
};

/// The `imagePullPolicy` of a container, or the `pullPolicy` of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

/// Returns the given policy, or Kubernetes' default: `Always` for `latest` or no tag, else `IfNotPresent`.
pub(super) fn pull_policy(policy: Option<&str>, image: &str) -> PullPolicy {
    match policy {
        Some("Always") => PullPolicy::Always,
        Some("Never") => PullPolicy::Never,
        Some(_) => PullPolicy::IfNotPresent,
        None => {
            let name = image.rsplit('/').next().unwrap_or_default();
            let fixed = image.contains('@') || name.split_once(':').is_some_and(|(_, tag)| tag != "latest");
            if fixed { PullPolicy::IfNotPresent } else { PullPolicy::Always }
        }
    }
}

/// Describes how to obtain the image of a container or a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImageSource {
    pub(crate) policy: PullPolicy,
    /// Credentials for the image's registry.
    pub(crate) pull: pull_secrets::PullCredentials,
    /// This node's architecture, or empty if it is unknown.
    pub(crate) machine: String,
    /// The image that is pinned for the template on this architecture.
    pub(crate) pinned: Option<TemplateImage>,
    /// The template's first pin, if it can lead to an image for this architecture.
    pub(crate) first_pin: Option<TemplateImage>,
    /// The images that users loaded under the name.
    pub(crate) loaded: Option<Variants>,
    /// Whether the pod's image may become the pin of its template.
    pub(crate) can_pin: bool,
    /// ID of the image that the container last used. Pods never move, so it was present on this
    /// node.
    pub(crate) last: Option<String>,
}

/// An image volume that a container mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VolumeImage {
    /// The volume's name.
    pub(crate) volume: String,
    /// The image as the pod names it.
    pub(crate) reference: String,
    pub(crate) source: ImageSource,
    /// The paths at which the container mounts it.
    pub(crate) targets: Vec<String>,
}

/// The images that a container needs to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerImages {
    pub(crate) own: ImageSource,
    pub(crate) volumes: Vec<VolumeImage>,
}

/// An image in a pod's spec.
#[derive(Clone, Copy)]
struct NamedImage<'a> {
    /// The name under which the template pins it.
    pin_name: &'a str,
    reference: &'a str,
    policy: Option<&'a str>,
    is_in_template: bool,
}

/// Returns the sources of a container's own image and of the image volumes that it mounts.
pub(crate) fn container_images(bound: &BoundPod, container: &Container, snapshot: &Snapshot) -> ContainerImages {
    ContainerImages {
        own: image_source(bound, container, snapshot),
        volumes: volume_images(bound, container, snapshot),
    }
}

fn image_source(bound: &BoundPod, container: &Container, snapshot: &Snapshot) -> ImageSource {
    let image = NamedImage {
        pin_name: &container.name,
        reference: container.image.as_deref().unwrap_or_default(),
        policy: container.image_pull_policy.as_deref(),
        is_in_template: bound.containers().any(|(of, stage)| of.name == container.name && stage != Stage::Ephemeral),
    };
    let last = status::last_image(&bound.status, &container.name, image.reference).map(str::to_owned);
    ImageSource { last, ..resolve(bound, image, snapshot) }
}

fn volume_images(bound: &BoundPod, container: &Container, snapshot: &Snapshot) -> Vec<VolumeImage> {
    let mut images = Vec::new();
    for volume in bound.spec.volumes.iter().flatten() {
        let Some(source) = &volume.image else { continue };
        let mounts = container.volume_mounts.iter().flatten().filter(|mount| mount.name == volume.name);
        let targets: Vec<String> = mounts.map(|mount| mount.mount_path.clone()).collect();
        if targets.is_empty() {
            continue;
        }
        let image = NamedImage {
            pin_name: &volume_pin_name(&volume.name),
            reference: source.reference.as_deref().unwrap_or_default(),
            policy: source.pull_policy.as_deref(),
            is_in_template: true,
        };
        images.push(VolumeImage {
            volume: volume.name.clone(),
            reference: image.reference.to_owned(),
            source: resolve(bound, image, snapshot),
            targets,
        });
    }
    images
}

/// Resolves an image's source: the template's pinned image, then a loaded image, then the registry.
fn resolve(bound: &BoundPod, image: NamedImage<'_>, snapshot: &Snapshot) -> ImageSource {
    let PodRef { namespace, name, uid } = &bound.reference;
    let NamedImage { pin_name, reference, .. } = image;
    let policy = pull_policy(image.policy, reference);
    let pod = snapshot.find(&PODS, Some(namespace), name).filter(|pod| pod.object.uid() == uid);
    let machine = pod.map_or("", |pod| node_architecture(&pod.object, snapshot));
    let template = pod.filter(|_| image.is_in_template).and_then(|pod| template_owner(&pod.object, snapshot));
    let slot = PinSlot { container: pin_name, image: reference, architecture: machine };
    let pins = template.map(|template| slot.find(&template.object, snapshot)).unwrap_or_default();
    // Only a registry digest leads from one architecture's image to another's.
    let first_pin = pins.first.filter(|first| !pins.is_first_foreign || first.source.is_some());
    // A pod whose image was edited manually does not pin its template's image.
    let is_overridden = template.is_some_and(|template| differs_from_template(&template.object, pin_name, reference));
    // With policy `Never`, each node uses its local image, so nothing is pinned.
    let can_pin = template.is_some() && !is_overridden && policy != PullPolicy::Never;
    let parsed = reference.parse::<ImageName>().ok();
    let loaded = parsed.as_ref().and_then(|name| Variants::find(name, namespace, snapshot));
    ImageSource {
        policy,
        last: None,
        pull: parsed.map_or_else(Default::default, |name| pull_secrets::find(bound, snapshot, &name)),
        machine: machine.to_owned(),
        pinned: pins.own,
        first_pin,
        loaded,
        can_pin,
    }
}
