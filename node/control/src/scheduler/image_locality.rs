//! Image locality scoring.
//!
//! As in Kubernetes (`plugins/imagelocality`), an image is weighted by its size and by the share of
//! nodes that have it, so that a rare image does not attract all pods to a few nodes. Locality
//! affects only the score, never feasibility.
//!
//! Invariant: removing a node's images exactly undoes adding them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorate_objects::{
    image::{Variants, namespace_of, pod_images},
    object::Object,
};
use quorate_proto::rpc::image::ImageName;
use serde_json::Value;

use super::resources::FULL;

/// Weighted size below which images give no bonus, because pulling them is fast.
const MIN_THRESHOLD: u64 = 23 << 20;

/// Weighted size per container at which the bonus is at its maximum.
const MAX_CONTAINER_THRESHOLD: u64 = 1000 << 20;

/// An index of the images on all nodes.
#[derive(Debug, Default)]
pub(super) struct ImageIndex {
    /// Images by fully qualified name, or by ID if they have no name on their node.
    present: HashMap<String, Image>,
    /// IDs of the images that were imported with `quorate image load`, by fully qualified name.
    loaded: HashMap<String, Variants>,
}

#[derive(Debug, Default)]
struct Image {
    /// Slots of the nodes that have the image.
    nodes: BTreeSet<usize>,
    /// Number of nodes that report each size. A name may refer to different images on different
    /// nodes.
    sizes: BTreeMap<u64, usize>,
}

/// The locality data for the images of one pod.
#[derive(Debug)]
pub(super) struct Locality<'a> {
    /// The nodes that have each image, and its weighted size.
    images: Vec<(&'a BTreeSet<usize>, u64)>,
    containers: u64,
}

impl ImageIndex {
    /// Updates the index for a node that was added, changed or removed.
    pub(super) fn update_node(&mut self, slot: usize, before: Option<&Object>, after: Option<&Object>) {
        let [was, is] = [before, after].map(|node| node.map(|node| node.as_node().status().images().as_json()));
        if was == is {
            return;
        }
        for (name, size) in before.into_iter().flat_map(reported_images) {
            let Some(image) = self.present.get_mut(name) else { continue };
            if !image.nodes.remove(&slot) {
                continue;
            }
            if let Some(nodes) = image.sizes.get_mut(&size) {
                *nodes -= 1;
            }
            image.sizes.retain(|_, nodes| *nodes > 0);
            if image.nodes.is_empty() {
                self.present.remove(name);
            }
        }
        for (name, size) in after.into_iter().flat_map(reported_images) {
            let image = self.present.entry(name.to_owned()).or_default();
            if image.nodes.insert(slot) {
                *image.sizes.entry(size).or_default() += 1;
            }
        }
    }

    /// Updates the index for an imported image that was added, changed or deleted.
    pub(super) fn update_imported(&mut self, before: Option<&Object>, after: Option<&Object>) {
        let spec = |image: &Object, field: &str| image.text(&["spec", field]).unwrap_or_default().to_owned();
        // The index is by name, which a namespace may use for another image.
        let is_shared = |image: &&Object| namespace_of(image).is_none();
        if let Some(image) = before.filter(is_shared) {
            self.loaded.remove(&spec(image, "name"));
        }
        if let Some(image) = after.filter(is_shared) {
            self.loaded.insert(spec(image, "name"), Variants::from_record(image));
        }
    }

    /// Looks up a pod's images by fully qualified name, in a cluster of `nodes` nodes.
    pub(super) fn locality(&self, names: &[String], nodes: usize) -> Locality<'_> {
        let nodes = nodes.max(1) as u64;
        let found = names.iter().filter_map(|name| {
            let mut loaded = self.loaded.get(name).into_iter().flat_map(|variants| variants.ids.values());
            let image = loaded.find_map(|id| self.present.get(id)).or_else(|| self.present.get(name))?;
            let size = image.sizes.last_key_value().map(|(size, _)| *size)?;
            Some((&image.nodes, size / nodes * image.nodes.len() as u64))
        });
        Locality { images: found.collect(), containers: names.len().max(1) as u64 }
    }
}

impl Locality<'_> {
    /// Returns a node's bonus, on the utilisation scale of 0 to [`FULL`].
    pub(super) fn bonus(&self, slot: usize) -> i64 {
        self.scaled(|on| on.contains(&slot))
    }

    /// Returns the bonus of a node that has all the images.
    pub(super) fn max_bonus(&self) -> i64 {
        self.scaled(|_| true)
    }

    fn scaled(&self, has: impl Fn(&BTreeSet<usize>) -> bool) -> i64 {
        let here = self.images.iter().filter(|(on, _)| has(on)).map(|(_, bytes)| *bytes);
        let most = MAX_CONTAINER_THRESHOLD * self.containers;
        let bytes = here.fold(0, u64::saturating_add).clamp(MIN_THRESHOLD, most);
        i64::try_from((bytes - MIN_THRESHOLD) * u64::from(FULL) / (most - MIN_THRESHOLD)).unwrap_or_default()
    }
}

/// Returns a pod's image names as written in its spec.
pub(super) fn image_names(pod: &Object) -> impl Iterator<Item = &str> {
    pod_images(pod.as_pod().spec()).map(|image| image.reference)
}

/// Returns the fully qualified names of a pod's images.
pub(super) fn qualified_names(pod: &Object) -> Vec<String> {
    image_names(pod).filter_map(|name| Some(name.parse::<ImageName>().ok()?.to_string())).collect()
}

/// Returns the name and size of each image that a node reports.
fn reported_images(node: &Object) -> impl Iterator<Item = (&str, u64)> {
    node.as_node().status().images().flat_map(|image| {
        let size = image.size_bytes().unwrap_or_default();
        image.names().iter().filter_map(Value::as_str).map(move |name| (name, size))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(images: &[(&str, u64)]) -> Object {
        let images: Vec<_> =
            images.iter().map(|(name, mib)| json!({"names": [name], "sizeBytes": mib << 20})).collect();
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "status": {"images": images}});
        Object::from_value(node).unwrap()
    }

    #[test]
    fn bonus_scales_with_size_and_spread() {
        let mut images = ImageIndex::default();
        images.update_node(0, None, Some(&node(&[("web", 1000), ("tool", 40)])));
        images.update_node(1, None, Some(&node(&[("web", 1000)])));
        let bonus = |names: &[&str], slot| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            images.locality(&names, 4).bonus(slot)
        };
        // Kubernetes' score out of 100 is (1000 * 2/4 - 23) / (1000 - 23) = 48.8%.
        assert_eq!([bonus(&["web"], 0), bonus(&["web"], 1), bonus(&["web"], 2)], [1464, 1464, 0]);
        assert_eq!(bonus(&["tool"], 0), 0, "a quarter of 40 MiB is below the minimum threshold");
        assert_eq!(bonus(&["web", "db"], 0), 723, "the node has one of the two images");
    }

    #[test]
    fn removed_images_no_longer_count() {
        let mut images = ImageIndex::default();
        let (one, other) = (node(&[("web", 900), ("db", 900)]), node(&[("db", 900)]));
        images.update_node(0, None, Some(&one));
        images.update_node(0, Some(&one), Some(&other));
        let most = |images: &ImageIndex, name: &str| images.locality(&[name.to_owned()], 1).max_bonus();
        assert!(most(&images, "web") == 0 && most(&images, "db") > 0);
        images.update_node(0, Some(&other), None);
        assert!(images.present.is_empty());
    }
}
