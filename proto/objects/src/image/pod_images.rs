//! The images that a pod needs: those of its containers and of its image volumes.

use std::borrow::Cow;

use crate::accessors::PodSpec;

/// The start of the name under which a volume's image is pinned. No container's name contains a dot.
const VOLUME_PREFIX: &str = "volume.";

/// Maximum length of a pin's name, which is the name part of an annotation key.
const MAX_PIN_NAME: usize = 63;

/// An image of a container or of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodImage<'a> {
    /// The name under which a template pins it: the container's, or the [`volume_pin_name`].
    pub pin_name: Cow<'a, str>,
    /// The image as the pod names it.
    pub reference: &'a str,
}

/// Iterates over the images of a pod's init containers, regular containers and volumes.
pub fn pod_images(spec: PodSpec<'_>) -> impl Iterator<Item = PodImage<'_>> {
    let of_containers = spec.all_containers().filter_map(|container| {
        Some(PodImage { pin_name: container.name().unwrap_or_default().into(), reference: container.image()? })
    });
    of_containers.chain(volume_images(spec))
}

/// Iterates over the images of a pod's volumes.
pub fn volume_images(spec: PodSpec<'_>) -> impl Iterator<Item = PodImage<'_>> {
    spec.volumes().filter_map(|volume| {
        let reference = volume.image_reference()?;
        Some(PodImage { pin_name: volume_pin_name(volume.name()?).into(), reference })
    })
}

/// Returns the name under which a template pins the image of a volume. It takes the place of a
/// container's name.
#[must_use]
pub fn volume_pin_name(volume: &str) -> String {
    let name = format!("{VOLUME_PREFIX}{volume}");
    if name.len() <= MAX_PIN_NAME {
        return name;
    }
    // 64-bit FNV-1a. The name is stored, so it must be the same in every release.
    let hash = volume
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{VOLUME_PREFIX}hash.{hash:016x}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_is_pinned_apart_from_a_container_of_the_same_name() {
        let spec = json!({
            "containers": [{"name": "model", "image": "server:1"}],
            "volumes": [{"name": "cache", "emptyDir": {}}, {"name": "model", "image": {"reference": "weights:2"}}],
        });
        let images: Vec<_> =
            pod_images(PodSpec::new(&spec)).map(|image| format!("{} {}", image.pin_name, image.reference)).collect();
        assert_eq!(images, ["model server:1", "volume.model weights:2"]);
    }

    #[test]
    fn long_volume_names_get_distinct_pin_names_that_fit_an_annotation() {
        let [one, other] = ["a", "b"].map(|last| volume_pin_name(&format!("{}{last}", "v".repeat(62))));
        assert_ne!(one, other);
        assert!(one.len() <= MAX_PIN_NAME, "{one}");
    }
}
