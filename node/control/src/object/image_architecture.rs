//! Node filtering by the architectures of loaded images.
//!
//! Only loaded images restrict a pod. The cluster does not know which architectures a registry offers.

use quorate_objects::{
    image::{ANY_ARCHITECTURE, PodImage, Variants, can_run, pinned_architectures, pod_images, template_owner},
    kinds::IMAGES,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::rpc::image::ImageName;

/// An image of a pod that exists only for some architectures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImageArchitectures {
    /// The image's name in the pod.
    pub(crate) image: String,
    pub(crate) architectures: Vec<String>,
}

impl ImageArchitectures {
    /// Returns the restrictions that a pod's images impose.
    pub(crate) fn from_pod(pod: &Object, objects: &Snapshot) -> Vec<Self> {
        let mut restrictions = Vec::new();
        if objects.list(&IMAGES).next().is_none() {
            return restrictions;
        }
        for PodImage { pin_name, reference: image } in pod_images(pod.as_pod().spec()) {
            let loaded =
                image.parse::<ImageName>().ok().and_then(|name| Variants::find(&name, pod.namespace()?, objects));
            let Some(loaded) = loaded.filter(|loaded| !loaded.ids.contains_key(ANY_ARCHITECTURE)) else { continue };
            let mut architectures: Vec<String> = loaded.ids.into_keys().collect();
            // A template keeps the images that it pinned before the name was loaded.
            if let Some(template) = template_owner(pod, objects) {
                architectures.extend(pinned_architectures(&template.object, &pin_name, image, objects));
            }
            architectures.sort();
            architectures.dedup();
            restrictions.push(Self { image: image.to_owned(), architectures });
        }
        restrictions
    }

    /// Returns whether a node can run the image.
    pub(crate) fn allows(&self, node: &Object) -> bool {
        let machine = node.as_node().architecture().unwrap_or_default();
        self.architectures.iter().any(|architecture| can_run(machine, architecture))
    }
}
