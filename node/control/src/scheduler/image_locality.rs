//! Which nodes have which images, and how much that speaks for a node. As in Kubernetes (`plugins/imagelocality`), an image counts by its
//! size, and the more nodes have it the more: so one that few have does not draw all pods to them.
//!
//! Invariant: what a node says of its images is taken back as it was counted; no image makes a node suit a pod that it did not suit before.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorate_objects::object::Object;
use quorate_proto::rpc::image::ImageName;
use serde_json::Value;

use super::resources::FULL;

/// Images that come to less than this are fetched in no time.
const LEAST: u64 = 23 << 20;

/// What counts at most, times the containers of a pod.
const MOST: u64 = 1000 << 20;

/// Where a node says which images it has.
const TOLD: [&str; 2] = ["status", "images"];

/// The images of all nodes.
#[derive(Debug, Default)]
pub(super) struct Images {
    /// By their full names; by id those that have none on their node.
    there: HashMap<String, Image>,
    /// The ids of those that users loaded, by their full names.
    loaded: HashMap<String, String>,
}

#[derive(Debug, Default)]
struct Image {
    /// The places of the nodes that have it.
    on: BTreeSet<usize>,
    /// How many of them say that it has so many bytes: a name may mean another image elsewhere.
    sizes: BTreeMap<u64, usize>,
}

/// What the images of a pod speak for.
#[derive(Debug)]
pub(super) struct Locality<'a> {
    /// Each with what it counts.
    images: Vec<(&'a BTreeSet<usize>, u64)>,
    containers: u64,
}

impl Images {
    /// A node says something else than before, or is another one, or gone.
    pub(super) fn follow(&mut self, place: usize, before: Option<&Object>, after: Option<&Object>) {
        let [was, is] = [before, after].map(|node| node.and_then(|node| node.at(&TOLD)));
        if was == is {
            return;
        }
        for (name, size) in before.into_iter().flat_map(told) {
            let Some(image) = self.there.get_mut(name) else { continue };
            if !image.on.remove(&place) {
                continue;
            }
            if let Some(nodes) = image.sizes.get_mut(&size) {
                *nodes -= 1;
            }
            image.sizes.retain(|_, nodes| *nodes > 0);
            if image.on.is_empty() {
                self.there.remove(name);
            }
        }
        for (name, size) in after.into_iter().flat_map(told) {
            let image = self.there.entry(name.to_owned()).or_default();
            if image.on.insert(place) {
                *image.sizes.entry(size).or_default() += 1;
            }
        }
    }

    /// A user loaded an image for the cluster, or let it go.
    pub(super) fn load(&mut self, before: Option<&Object>, after: Option<&Object>) {
        let spec = |image: &Object, field: &str| image.text(&["spec", field]).unwrap_or_default().to_owned();
        if let Some(image) = before {
            self.loaded.remove(&spec(image, "name"));
        }
        if let Some(image) = after {
            self.loaded.insert(spec(image, "name"), spec(image, "id"));
        }
    }

    /// Looks up the images of a pod, by their full names, where there are so many nodes.
    pub(super) fn of(&self, names: &[String], nodes: usize) -> Locality<'_> {
        let nodes = nodes.max(1) as u64;
        let found = names.iter().filter_map(|name| {
            let image = self.loaded.get(name).and_then(|id| self.there.get(id)).or_else(|| self.there.get(name))?;
            let size = image.sizes.last_key_value().map(|(size, _)| *size)?;
            Some((&image.on, size / nodes * image.on.len() as u64))
        });
        Locality { images: found.collect(), containers: names.len().max(1) as u64 }
    }
}

impl Locality<'_> {
    /// How much emptier than it is a node counts, in parts of [`FULL`].
    pub(super) fn worth(&self, place: usize) -> i64 {
        self.scaled(|on| on.contains(&place))
    }

    /// The same for a node that has all images.
    pub(super) fn most(&self) -> i64 {
        self.scaled(|_| true)
    }

    fn scaled(&self, has: impl Fn(&BTreeSet<usize>) -> bool) -> i64 {
        let here = self.images.iter().filter(|(on, _)| has(on)).map(|(_, bytes)| *bytes);
        let most = MOST * self.containers;
        let bytes = here.fold(0, u64::saturating_add).clamp(LEAST, most);
        i64::try_from((bytes - LEAST) * u64::from(FULL) / (most - LEAST)).unwrap_or_default()
    }
}

/// The images of a pod, as it names them.
pub(super) fn named(pod: &Object) -> impl Iterator<Item = &str> {
    let containers = ["initContainers", "containers"].into_iter().flat_map(move |list| pod.items(&["spec", list]));
    containers.filter_map(|container| container.get("image")?.as_str())
}

/// The full names of the images of a pod.
pub(super) fn wanted(pod: &Object) -> Vec<String> {
    named(pod).filter_map(|name| Some(name.parse::<ImageName>().ok()?.to_string())).collect()
}

/// What a node has: names and bytes.
fn told(node: &Object) -> impl Iterator<Item = (&str, u64)> {
    node.items(&TOLD).iter().flat_map(|image| {
        let size = image.get("sizeBytes").and_then(Value::as_u64).unwrap_or_default();
        let names = image.get("names").and_then(Value::as_array).into_iter().flatten();
        names.filter_map(Value::as_str).map(move |name| (name, size))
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
    fn an_image_counts_by_its_size_and_by_how_many_have_it() {
        let mut images = Images::default();
        images.follow(0, None, Some(&node(&[("web", 1000), ("tool", 40)])));
        images.follow(1, None, Some(&node(&[("web", 1000)])));
        let worth = |names: &[&str], place| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            images.of(&names, 4).worth(place)
        };
        // As Kubernetes scores them, of 100 points: (1000 * 2/4 - 23) / (1000 - 23) is 48.8.
        assert_eq!([worth(&["web"], 0), worth(&["web"], 1), worth(&["web"], 2)], [1464, 1464, 0]);
        assert_eq!(worth(&["tool"], 0), 0, "a quarter of 40 MiB is fetched in no time");
        assert_eq!(worth(&["web", "db"], 0), 723, "half of what the pod needs");
    }

    #[test]
    fn what_a_node_had_counts_no_longer() {
        let mut images = Images::default();
        let (one, other) = (node(&[("web", 900), ("db", 900)]), node(&[("db", 900)]));
        images.follow(0, None, Some(&one));
        images.follow(0, Some(&one), Some(&other));
        let most = |images: &Images, name: &str| images.of(&[name.to_owned()], 1).most();
        assert!(most(&images, "web") == 0 && most(&images, "db") > 0);
        images.follow(0, Some(&other), None);
        assert!(images.there.is_empty());
    }
}
