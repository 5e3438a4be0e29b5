//! Scheduler cache: the pods on each node and the pending pods.
//!
//! Built from one snapshot and updated incrementally from the differences to the next.
//!
//! Invariant: apart from slot numbers, the cache depends only on the snapshot and not on the
//! sequence of updates.

pub(crate) mod interner;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter::successors,
    mem,
    sync::Arc,
};

use quorate_objects::{
    backstop::{self, Component},
    kinds::{
        CLUSTERS, CSIDRIVERS, CSINODES, CSISTORAGECAPACITIES, DEPLOYMENTS, DEVICECLASSES, IMAGES, Kind, NAMESPACES,
        NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, PRIORITYCLASSES, REPLICASETS, REPLICATEDVOLUMES,
        RESOURCECLAIMS, RESOURCESLICES, SERVICES, STORAGECLASSES,
    },
    node_role,
    object::{ControllerId, Object},
    pod::{features::PodFeatures, resources::is_best_effort},
    snapshot::{Difference, Snapshot, Stored},
};
use quorate_proto::kv::key::Key;
use serde_json::Value;

use self::interner::Interner;
use super::{
    device_index::DeviceIndex,
    equivalence_class::{self, EquivalenceClass, NodeCounts, Presence},
    filter::{
        node_constraints::{self, NodeConstraints},
        topology::Topology,
    },
    image_locality::{self, ImageIndex},
    node_info::{NodeInfo, NodeOrderKey, RegisteredNode},
    pod_info::{PodInfo, is_relevant},
    queue::{Blocker, SchedulingQueue},
    resources::Resources,
};
use crate::object::image_architecture::ImageArchitectures;

/// The kinds other than pods and nodes that a verdict can depend on.
const SCHEDULING_INPUTS: [&Kind; 10] = [
    &CLUSTERS,
    &CSIDRIVERS,
    &CSINODES,
    &CSISTORAGECAPACITIES,
    &NAMESPACES,
    &PERSISTENTVOLUMECLAIMS,
    &PERSISTENTVOLUMES,
    &REPLICATEDVOLUMES,
    &SERVICES,
    &STORAGECLASSES,
];

/// The kinds that only the verdicts of pods with resource claims depend on.
const DEVICE_INPUTS: [&Kind; 3] = [&DEVICECLASSES, &RESOURCECLAIMS, &RESOURCESLICES];

/// The kinds whose metadata and spec determine whether a verdict mentions a deadlocked rollout.
const ROLLOUT_INPUTS: [&Kind; 2] = [&DEPLOYMENTS, &REPLICASETS];

/// All state that scheduling a pod needs.
#[derive(Debug, Default)]
pub(super) struct SchedulerCache {
    /// The snapshot that the cache reflects.
    pub(super) objects: Snapshot,
    /// Nodes, interned by name.
    pub(super) nodes: Interner<NodeInfo>,
    pub(super) classes: Interner<EquivalenceClass>,
    /// Incremented when the set of classes or a namespace changes.
    pub(super) class_generation: u64,
    pub(super) constraints: Interner<NodeConstraints>,
    /// The images on each node.
    pub(super) images: ImageIndex,
    /// The devices of dynamic resource allocation.
    pub(super) devices: DeviceIndex,
    /// Topologies by label, computed on demand. Cleared when nodes or their labels change.
    pub(super) topologies: BTreeMap<String, Arc<Topology>>,
    /// The pending pods.
    pub(super) queue: SchedulingQueue,
    /// The pods that the backstop skips. They are in no other field, so they take no room on a node.
    pub(super) skipped: BTreeSet<Key>,
    /// All pods, with the slots of their nodes.
    pods: HashMap<Key, (Arc<PodInfo>, Option<usize>)>,
    order: BTreeSet<NodeOrderKey>,
}

impl SchedulerCache {
    /// Applies the changes between the last snapshot and `objects`.
    pub(super) fn apply_changes(&mut self, objects: &Snapshot) {
        let last = mem::replace(&mut self.objects, objects.clone());
        let mut are_pending_pods_outdated = false;
        for difference @ Difference { key, before, after } in objects.changes_since(&last) {
            if self.queue.waits_for_cluster() && can_change_verdicts(difference) {
                self.queue.unpark(Blocker::Cluster);
                self.queue.unpark(Blocker::Devices);
            }
            let is = |kind: &Kind| kind.matches_key(key);
            if self.queue.waits_for_devices() && DEVICE_INPUTS.into_iter().any(is) {
                self.queue.unpark(Blocker::Devices);
            }
            if is(&PODS) {
                self.update_pod(key, after);
            } else if is(&NODES) {
                let runs_pods = |node: &Object| !node_role::is_witness(node) && !node_role::is_placeholder(node);
                self.update_node(key.name(), after.filter(|node| runs_pods(&node.object)));
            } else if is(&IMAGES) {
                self.images.update_imported(before.map(|image| &image.object), after.map(|image| &image.object));
            } else if is(&NAMESPACES) {
                self.class_generation += 1;
            } else if is(&RESOURCECLAIMS) {
                self.devices.update_claim(difference);
            } else if is(&RESOURCESLICES) {
                self.devices.update_slice(difference);
            }
            are_pending_pods_outdated |= is(&PRIORITYCLASSES) || is(&IMAGES);
        }
        if are_pending_pods_outdated {
            for pod in self.queue.pods().cloned().collect::<Vec<_>>() {
                self.update_pod(&pod.stored.key, Some(&pod.stored));
            }
        }
    }

    /// Returns whether [`Self::apply_changes`] has more to do than to skip a few objects.
    pub(super) fn is_outdated(&self, objects: &Snapshot) -> bool {
        let is_input = |change: Difference<'_>| {
            [&PODS, &NODES, &PRIORITYCLASSES, &IMAGES, &RESOURCESLICES].iter().any(|kind| kind.matches_key(change.key))
                || self.queue.waits_for_cluster() && can_change_verdicts(change)
                || self.queue.waits_for_devices() && DEVICE_INPUTS.iter().any(|kind| kind.matches_key(change.key))
        };
        objects.differs_widely_from(&self.objects) || objects.changes_since(&self.objects).any(is_input)
    }

    fn update_pod(&mut self, key: &Key, stored: Option<&Arc<Stored>>) {
        self.skipped.remove(key);
        let Some(pod) = stored else { return self.replace_pod(key, None) };
        if backstop::run_on(Component::Scheduler, pod, || self.replace_pod(key, stored)).is_none() {
            self.replace_pod(key, None);
            self.skipped.insert(key.clone());
        }
    }

    fn replace_pod(&mut self, key: &Key, stored: Option<&Arc<Stored>>) {
        // Read a copy, so that the snapshot does not keep the parsed form of every pod. Unlike
        // `unparsed`, a clone shares a parsed form that exists already, which saves parsing it again.
        let stored = stored.map(|stored| Stored::clone(stored));
        // Intern the new version before releasing the old one, so that shared entries stay cached.
        let next = stored.filter(|stored| is_relevant(&stored.object)).map(|stored| Arc::new(self.parse_pod(&stored)));
        if let Some((pod, slot)) = self.pods.remove(key) {
            match slot {
                Some(slot) => {
                    self.remove_from_node(&pod, slot, pod.presence());
                    self.nodes.release(slot);
                }
                None => self.queue.remove(&pod),
            }
            self.constraints.release(pod.constraints);
            if self.classes.release(pod.class) {
                self.class_generation += 1;
            }
        }
        let Some(pod) = next else { return };
        let slot = pod.stored.object.as_pod().node_name().map(|name| self.nodes.acquire(name, NodeInfo::default).0);
        match slot {
            Some(slot) => self.add_to_node(&pod, slot, pod.presence()),
            None => self.queue.push(Arc::clone(&pod)),
        }
        self.pods.insert(key.clone(), (pod, slot));
    }

    /// Parses a pod, and interns its class and its node constraints.
    pub(super) fn parse_pod(&mut self, stored: &Stored) -> PodInfo {
        let pod = &stored.object;
        let controller = pod.controller_id();
        let controller = controller.as_ref().map_or("", ControllerId::as_str);
        let mut class_key = intern_key(equivalence_class::key_fields(pod), controller);
        image_locality::image_names(pod).for_each(|image| class_key.extend(["\n", image]));
        let (class, new) = self.classes.acquire(&class_key, || EquivalenceClass::from_pod(pod));
        self.class_generation += u64::from(new);
        let qos = if is_best_effort(pod) { "best effort" } else { "" };
        let mut constraints_key = intern_key(node_constraints::key_fields(pod), qos);
        constraints_key.extend(["\n", PodFeatures::required_by(pod.as_pod().spec()).encode().as_str()]);
        let images = ImageArchitectures::from_pod(pod, &self.objects);
        for ImageArchitectures { image, architectures } in &images {
            constraints_key.extend(["\n", image.as_str(), " ", architectures.join(" ").as_str()]);
        }
        let (constraints, _) = self.constraints.acquire(&constraints_key, || NodeConstraints::from_pod(pod, images));
        PodInfo::new(stored, &self.objects, class, constraints)
    }

    fn update_node(&mut self, name: &str, stored: Option<&Arc<Stored>>) {
        let slot = match stored {
            Some(_) => Some(self.nodes.acquire(name, NodeInfo::default).0),
            None => self.nodes.find(name),
        };
        let Some(slot) = slot else { return };
        let last = mem::replace(&mut self.nodes[slot].registered, stored.map(RegisteredNode::new));
        let versions = last.as_ref().zip(self.nodes[slot].registered.as_ref());
        if !versions.is_some_and(|(last, next)| last.has_same_labels(next)) {
            self.topologies.clear();
        }
        if !versions.is_some_and(|(last, next)| last.filters_like(next)) {
            self.constraints.values_mut().for_each(|constraints| constraints.invalidate(slot));
            self.queue.unpark(Blocker::Nodes);
        }
        let [before, after] = [last.as_ref(), self.nodes[slot].registered.as_ref()];
        self.images.update_node(slot, before.map(RegisteredNode::object), after.map(RegisteredNode::object));
        self.reorder(slot);
        if last.is_some() {
            self.nodes.release(slot);
        }
    }

    /// Adds a pod to a node's accounting.
    pub(super) fn add_to_node(&mut self, pod: &Arc<PodInfo>, slot: usize, presence: Presence) {
        let node = &mut self.nodes[slot];
        node.requested.add(&pod.resources);
        node.pods.insert(pod.queue_key(), Arc::clone(pod));
        *self.classes[pod.class].per_node.entry(slot).or_default().count_mut(presence) += 1;
        self.reorder(slot);
    }

    /// Removes a pod from a node's accounting.
    pub(super) fn remove_from_node(&mut self, pod: &PodInfo, slot: usize, presence: Presence) {
        let node = &mut self.nodes[slot];
        node.requested.remove(&pod.resources);
        node.pods.remove(&pod.queue_key());
        let on = &mut self.classes[pod.class].per_node;
        let counts = on.entry(slot).or_default();
        *counts.count_mut(presence) -= 1;
        if *counts == NodeCounts::default() {
            on.remove(&slot);
        }
        self.reorder(slot);
    }

    /// Updates a node's position in the utilisation order.
    fn reorder(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        let order_key = node.current_order_key(slot);
        if order_key == node.order_key {
            return;
        }
        if let Some(last) = mem::replace(&mut node.order_key, order_key.clone()) {
            self.order.remove(&last);
        }
        self.order.extend(order_key);
    }

    /// Returns all node slots by ascending or descending utilisation. Ties are ordered by name.
    pub(super) fn in_order(&self, fullest_first: bool) -> Box<dyn Iterator<Item = usize> + '_> {
        if !fullest_first {
            return Box::new(self.order.iter().map(|order_key| order_key.slot));
        }
        let first = |utilization| NodeOrderKey { utilization, name: "".into(), slot: 0 };
        let fuller = successors(self.order.last().map(|order_key| order_key.utilization), move |utilization| {
            self.order.range(..first(*utilization)).next_back().map(|order_key| order_key.utilization)
        });
        let equally = move |utilization: u32| self.order.range(first(utilization)..first(utilization + 1));
        Box::new(fuller.flat_map(equally).map(|order_key| order_key.slot))
    }

    /// Returns the number of nodes.
    pub(super) fn node_count(&self) -> usize {
        self.order.len()
    }

    /// Returns the topology of a label.
    pub(super) fn topology(&mut self, label: &str) -> Arc<Topology> {
        if let Some(topology) = self.topologies.get(label) {
            return Arc::clone(topology);
        }
        let topology = Arc::new(Topology::from_label(label, &self.nodes));
        self.topologies.insert(label.to_owned(), Arc::clone(&topology));
        topology
    }
}

/// Returns whether a change can alter the verdict of a pod that is [`Blocker::Cluster`].
fn can_change_verdicts(Difference { key, before, after }: Difference<'_>) -> bool {
    let is = |kind: &Kind| kind.matches_key(key);
    let differs = |part: &str| before.map(|old| old.object.at(&[part])) != after.map(|new| new.object.at(&[part]));
    if is(&PODS) {
        let pods = [before, after].map(|stored| stored.map(|stored| &stored.object));
        let pods = pods.map(|pod| pod.filter(|pod| pod.as_pod().node_name().is_some() && is_relevant(pod)));
        let [had, has] = pods.map(|pod| pod.map(Resources::from_pod));
        return pods.iter().any(Option::is_some) && (differs("metadata") || differs("spec") || had != has);
    }
    if ROLLOUT_INPUTS.into_iter().any(is) {
        return differs("metadata") || differs("spec");
    }
    is(&NODES) || SCHEDULING_INPUTS.into_iter().any(is)
}

/// Builds an interning key from `more` and the given fields of a pod.
fn intern_key<'a>(fields: impl IntoIterator<Item = Option<&'a Value>>, more: &str) -> String {
    let mut text = more.to_owned();
    for field in fields {
        text.push('\n');
        if let Some(value) = field {
            text.push_str(&value.to_string());
        }
    }
    text
}
