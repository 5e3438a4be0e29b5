//! Standby copies of images: which images too few nodes have, and which nodes may keep one (pure).
//!
//! A registry may delete a pinned digest, and a loaded image has no registry. The image of every
//! running pod is therefore kept on two nodes of its architecture. Nodes that run the template's pods
//! count, and the others are chosen among the nodes to which the scheduler could move such a pod. The node
//! that keeps the standby of a pod's claims gets its images too.
//!
//! Invariant: an image that was not loaded is offered only to members. It may be private, and a
//! worker could neither serve it nor see the template that protects it from garbage collection.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_objects::{
    image::{PinSlot, PodImage, REVISION, Variants, template_owner, volume_images},
    kinds::{IMAGES, NODES, PODS},
    node_role::{self, NodeRole},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::rpc::image::ImageName;
use quorate_storage::{standby::Standby, volume_operation::create};

use super::{filter::node_constraints::NodeConstraints, node_info::RegisteredNode};

/// Number of nodes that should have each image.
const COPIES: usize = 2;
/// Number of nodes that may receive one image. The later candidates stand in for nodes that fail.
const MAX_CANDIDATES: usize = 3;

/// An image that needs a standby copy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StandbyImage {
    /// The image ID.
    pub id: String,
    /// Whether a user loaded the image, so that any node may have it.
    pub is_loaded: bool,
    /// Number of copies that the nodes with pods lack.
    pub missing: usize,
    /// The nodes that may keep a copy, best first.
    pub candidates: Vec<String>,
}

/// Identifies the pods of one template on one architecture.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'a> {
    /// The pods' controller, or the key of a pod without one.
    owner: String,
    revision: Option<&'a str>,
    architecture: &'a str,
}

#[derive(Default)]
struct Group<'a> {
    /// The ready nodes to which the pods are bound, with their roles.
    nodes: BTreeMap<&'a str, NodeRole>,
    /// One of the pods: a ready one if possible, because it has all its images.
    pod: Option<&'a Arc<Stored>>,
}

/// Returns the images that need a standby copy and have a node that could keep it.
#[must_use]
pub fn standby_images(objects: &Snapshot) -> BTreeSet<StandbyImage> {
    let loaded: BTreeSet<String> =
        objects.list(&IMAGES).flat_map(|record| Variants::from_record(&record.object).ids.into_values()).collect();
    let mut nodes: Vec<RegisteredNode> = Vec::new();
    for stored in objects.nodes() {
        let node = &stored.object;
        let may_keep = match node_role::role(node) {
            NodeRole::Member => true,
            NodeRole::Worker => !loaded.is_empty() && !node_role::is_metered(node),
            NodeRole::Witness => false,
        };
        if may_keep && node.as_node().is_ready() && !node.as_node().has_pressure() {
            nodes.push(RegisteredNode::new(stored));
        }
    }

    let mut needed = for_standby_nodes(objects, &loaded);
    for (key, group) in group_pods(objects, !loaded.is_empty()) {
        let members = group.nodes.values().filter(|role| **role == NodeRole::Member).count();
        // Read a copy, so that the snapshot does not keep the parsed form of the pod.
        let Some(pod) = group.pod.filter(|_| members < COPIES).map(|pod| pod.unparsed()) else { continue };
        let constraints = NodeConstraints::from_pod(&pod.object, Vec::new());
        if constraints.problem.is_some() {
            continue;
        }
        for id in images_in_use(&pod.object, key.architecture, objects) {
            let is_loaded = loaded.contains(&id);
            let holders = if is_loaded { group.nodes.len() } else { members };
            let mut eligible: Vec<&RegisteredNode> = nodes.iter().collect();
            eligible.retain(|node| {
                let is_trusted = is_loaded || node_role::role(node.object()) == NodeRole::Member;
                let has_architecture = node.object().as_node().architecture() == Some(key.architecture);
                is_trusted && has_architecture && !group.nodes.contains_key(&*node.name)
            });
            eligible.sort_by_cached_key(|node| preference(node.object(), &id));
            let feasible = eligible.into_iter().filter(|node| constraints.evaluate(node).0.feasible);
            let candidates: Vec<String> = feasible.take(MAX_CANDIDATES).map(|node| node.name.to_string()).collect();
            let missing = COPIES.saturating_sub(holders).min(candidates.len());
            if missing > 0 {
                needed.insert(StandbyImage { id, is_loaded, missing, candidates });
            }
        }
    }
    needed
}

/// Returns the images of the pods whose claims have a standby, each with the standby node as its only candidate.
fn for_standby_nodes(objects: &Snapshot, loaded: &BTreeSet<String>) -> BTreeSet<StandbyImage> {
    let mut needed = BTreeSet::new();
    for (_, standby) in Standby::readable(objects) {
        let node = standby.node.as_ref().and_then(|node| create::live_node(objects, node)).map(|node| &node.object);
        let Some(node) = node.filter(|node| node.as_node().is_ready()) else { continue };
        let architecture = node.as_node().architecture().unwrap_or_default();
        let is_member = node_role::role(node) == NodeRole::Member;
        // A task that has finished runs again when its pod is replaced.
        let pods = standby.claims(objects).into_iter().flat_map(|claim| objects.pods_using_claim(&claim.object));
        for id in pods.flat_map(|pod| images_in_use(&pod.object.unparsed(), architecture, objects)) {
            let is_loaded = loaded.contains(&id);
            if is_loaded || is_member {
                needed.insert(StandbyImage { id, is_loaded, missing: 1, candidates: vec![node.name().to_owned()] });
            }
        }
    }
    needed
}

/// Groups the active pods on ready nodes. A pod without a controller has no pin, so it matters only
/// if images are loaded.
fn group_pods(objects: &Snapshot, has_loaded_images: bool) -> BTreeMap<GroupKey<'_>, Group<'_>> {
    let mut groups: BTreeMap<GroupKey<'_>, Group<'_>> = BTreeMap::new();
    for stored in objects.list(&PODS).filter(|pod| pod.object.as_pod().is_active()) {
        let pod = &stored.object;
        let Some(name) = pod.as_pod().node_name() else { continue };
        let Some(node) = objects.find(&NODES, None, name).map(|node| &node.object) else { continue };
        let Some(architecture) = node.as_node().architecture().filter(|_| node.as_node().is_ready()) else { continue };
        let owner = match pod.controller_id() {
            Some(controller) => controller.as_str().to_owned(),
            None if has_loaded_images => stored.key.as_str().to_owned(),
            None => continue,
        };
        // Unlike `label`, this does not parse the pod.
        let revision = pod.labels().get(REVISION).copied();
        let group = groups.entry(GroupKey { owner, revision, architecture }).or_default();
        group.nodes.insert(name, node_role::role(node));
        if group.pod.is_none_or(|known| !known.object.as_pod().is_ready()) {
            group.pod = Some(stored);
        }
    }
    groups
}

/// Returns the IDs of the pinned and loaded images that a pod's node has obtained for it.
fn images_in_use(pod: &Object, architecture: &str, objects: &Snapshot) -> Vec<String> {
    let template = template_owner(pod, objects);
    let mut ids = Vec::new();
    for spec in pod.as_pod().spec().all_containers() {
        let (Some(container), Some(image)) = (spec.name(), spec.image()) else { continue };
        let status = pod.as_pod().status().all_container_statuses().find(|status| status.name() == Some(container));
        let Some(status) = status else { continue };
        let Some(running) = status.image_id().filter(|id| !id.is_empty()) else { continue };
        let slot = PinSlot { container, image, architecture };
        let pins = template.map(|template| slot.find(&template.object, objects)).unwrap_or_default();
        // The status only confirms an ID and never supplies one, because clients can write it.
        let id = match (pins.own, pins.first) {
            (Some(own), _) => Some(own.id),
            (None, Some(first)) if first.id == running => Some(first.id),
            (None, _) => loaded_id(pod, image, architecture, objects),
        };
        ids.extend(id);
    }
    // The status has no ID for a volume's image, but a ready pod has obtained it.
    if pod.as_pod().is_ready() {
        for PodImage { pin_name, reference } in volume_images(pod.as_pod().spec()) {
            let slot = PinSlot { container: &pin_name, image: reference, architecture };
            let pinned = template.and_then(|template| slot.find(&template.object, objects).own);
            ids.extend(pinned.map(|pin| pin.id).or_else(|| loaded_id(pod, reference, architecture, objects)));
        }
    }
    ids
}

/// Returns the ID of the image that is loaded under a name for a pod and an architecture.
fn loaded_id(pod: &Object, image: &str, architecture: &str, objects: &Snapshot) -> Option<String> {
    let name: ImageName = image.parse().ok()?;
    Variants::find(&name, pod.namespace()?, objects)?.id_for(architecture).map(str::to_owned)
}

/// Orders the nodes for an image: members first, and then by the distance between the two IDs, which
/// spreads the images and does not change when other nodes come and go.
fn preference(node: &Object, image: &str) -> (bool, u128) {
    let digits = image.trim_start_matches("sha256:").get(..32);
    let image = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok()).unwrap_or_default();
    let own = node.as_node().id().map_or(0, |id| id.0);
    (node_role::role(node) != NodeRole::Member, own ^ image)
}
