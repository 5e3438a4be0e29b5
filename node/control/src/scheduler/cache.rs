//! Who is where and who waits, derived from one state of the store and carried on to the next by what differs between them.
//!
//! Invariant: the index of a state is the same however it came about, but for the numbers of places.

pub(crate) mod interner;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter::successors,
    mem,
    sync::Arc,
};

use quorate_objects::{
    kinds::{IMAGES, Kind, NAMESPACES, NODES, PODS, PRIORITYCLASSES},
    object::Object,
    pod::resources::is_best_effort,
    snapshot::{Difference, Snapshot, Stored},
};
use quorate_proto::kv::key::Key;

use self::interner::Shared;
use super::{
    equivalence_class::{self, Cohort, Here, Presence},
    filter::{
        node_constraints::{self, Ground},
        topology::Topology,
    },
    image_locality::{self, Images},
    node_info::{Machine, Node, Spot},
    pod_info::{Pod, Turn, matters},
};
use crate::object::pod::node_name;

/// All that is needed to place a pod.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The state this is the index of.
    pub(super) objects: Snapshot,
    /// By name.
    pub(super) nodes: Shared<Node>,
    pub(super) cohorts: Shared<Cohort>,
    /// Rises when there are other cohorts than before, or other namespaces.
    pub(super) cohorts_as_of: u64,
    pub(super) grounds: Shared<Ground>,
    /// Which nodes have which images.
    pub(super) images: Images,
    /// By label, as far as anybody asked; empty after nodes or their labels changed.
    pub(super) topologies: BTreeMap<String, Arc<Topology>>,
    /// Those that wait for a node, in the order of their turns.
    pub(super) waiting: BTreeMap<Turn, Arc<Pod>>,
    /// All pods, with the places of their nodes.
    pods: HashMap<Key, (Arc<Pod>, Option<usize>)>,
    order: BTreeSet<Spot>,
}

impl Index {
    /// Takes in what a newer state has that the last one had not.
    pub(super) fn follow(&mut self, objects: &Snapshot) {
        let last = mem::replace(&mut self.objects, objects.clone());
        let mut ranked_anew = false;
        for Difference { before, after } in objects.changes_since(&last) {
            let Some(stored) = after.or(before) else { continue };
            let key = &stored.key;
            let is = |kind: &Kind| kind.is_at(key);
            if is(&PODS) {
                self.take_in_pod(key, after);
            } else if is(&NODES) {
                self.take_in_node(key.name(), after);
            } else if is(&IMAGES) {
                self.images.load(before.map(|image| &image.object), after.map(|image| &image.object));
            } else if is(&NAMESPACES) {
                self.cohorts_as_of += 1;
            }
            ranked_anew |= is(&PRIORITYCLASSES);
        }
        if ranked_anew {
            for pod in self.waiting.values().cloned().collect::<Vec<_>>() {
                self.take_in_pod(&pod.stored.key, Some(&pod.stored));
            }
        }
    }

    fn take_in_pod(&mut self, key: &Key, stored: Option<&Arc<Stored>>) {
        // Read before the last state of it is let go: what the two have in common is kept.
        let next = stored.filter(|stored| matters(&stored.object)).map(|stored| Arc::new(self.read(stored)));
        if let Some((pod, place)) = self.pods.remove(key) {
            match place {
                Some(place) => {
                    self.leave(&pod, place, pod.presence());
                    self.nodes.release(place);
                }
                None => drop(self.waiting.remove(&pod.turn())),
            }
            self.grounds.release(pod.ground);
            if self.cohorts.release(pod.cohort) {
                self.cohorts_as_of += 1;
            }
        }
        let Some(pod) = next else { return };
        let place = node_name(&pod.stored.object).map(|name| self.nodes.hold(name, Node::default).0);
        match place {
            Some(place) => self.enter(&pod, place, pod.presence()),
            None => drop(self.waiting.insert(pod.turn(), Arc::clone(&pod))),
        }
        self.pods.insert(key.clone(), (pod, place));
    }

    fn read(&mut self, stored: &Arc<Stored>) -> Pod {
        let pod = &stored.object;
        let mut company = text(pod, &equivalence_class::DISTINCTIONS, pod.controller_uid().unwrap_or_default());
        image_locality::named(pod).for_each(|image| company.extend(["\n", image]));
        let (cohort, new) = self.cohorts.hold(&company, || Cohort::of(pod));
        self.cohorts_as_of += u64::from(new);
        let quality = if is_best_effort(pod) { "best effort" } else { "" };
        let (ground, _) = self.grounds.hold(&text(pod, &node_constraints::DISTINCTIONS, quality), || Ground::of(pod));
        Pod::of(stored, &self.objects, cohort, ground)
    }

    fn take_in_node(&mut self, name: &str, stored: Option<&Arc<Stored>>) {
        let place = match stored {
            Some(_) => Some(self.nodes.hold(name, Node::default).0),
            None => self.nodes.find(name),
        };
        let Some(place) = place else { return };
        let last = mem::replace(&mut self.nodes[place].machine, stored.map(Machine::of));
        let machines = last.as_ref().zip(self.nodes[place].machine.as_ref());
        if !machines.is_some_and(|(last, next)| last.is_labelled_like(next)) {
            self.topologies.clear();
        }
        if !machines.is_some_and(|(last, next)| last.is_open_like(next)) {
            self.grounds.values_mut().for_each(|ground| ground.forget(place));
        }
        let [before, after] = [last.as_ref(), self.nodes[place].machine.as_ref()];
        self.images.follow(place, before.map(Machine::object), after.map(Machine::object));
        self.stand(place);
        if last.is_some() {
            self.nodes.release(place);
        }
    }

    /// Counts a pod on a node.
    pub(super) fn enter(&mut self, pod: &Arc<Pod>, place: usize, presence: Presence) {
        let node = &mut self.nodes[place];
        node.taken.add(&pod.resources);
        node.pods.insert(pod.turn(), Arc::clone(pod));
        *self.cohorts[pod.cohort].on.entry(place).or_default().of(presence) += 1;
        self.stand(place);
    }

    /// Counts a pod on a node no longer.
    pub(super) fn leave(&mut self, pod: &Pod, place: usize, presence: Presence) {
        let node = &mut self.nodes[place];
        node.taken.remove(&pod.resources);
        node.pods.remove(&pod.turn());
        let on = &mut self.cohorts[pod.cohort].on;
        let here = on.entry(place).or_default();
        *here.of(presence) -= 1;
        if *here == Here::default() {
            on.remove(&place);
        }
        self.stand(place);
    }

    /// Puts a node where it belongs in the order.
    fn stand(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        let spot = node.spot(place);
        if spot == node.spot {
            return;
        }
        if let Some(last) = mem::replace(&mut node.spot, spot.clone()) {
            self.order.remove(&last);
        }
        self.order.extend(spot);
    }

    /// The places of all nodes, the emptiest first, or the fullest; those that are equally full by name.
    pub(super) fn in_order(&self, fullest_first: bool) -> Box<dyn Iterator<Item = usize> + '_> {
        if !fullest_first {
            return Box::new(self.order.iter().map(|spot| spot.place));
        }
        let first = |fullness| Spot { fullness, name: "".into(), place: 0 };
        let fuller = successors(self.order.last().map(|spot| spot.fullness), move |fullness| {
            self.order.range(..first(*fullness)).next_back().map(|spot| spot.fullness)
        });
        let equally = move |fullness: u32| self.order.range(first(fullness)..first(fullness + 1));
        Box::new(fuller.flat_map(equally).map(|spot| spot.place))
    }

    /// How many nodes there are.
    pub(super) fn machines(&self) -> usize {
        self.order.len()
    }

    /// The domains of a label.
    pub(super) fn topology(&mut self, label: &str) -> Arc<Topology> {
        if let Some(topology) = self.topologies.get(label) {
            return Arc::clone(topology);
        }
        let topology = Arc::new(Topology::of_label(label, &self.nodes));
        self.topologies.insert(label.to_owned(), Arc::clone(&topology));
        topology
    }
}

/// What a pod says at these paths, as one text: equal if it says the same.
fn text(pod: &Object, paths: &[&[&str]], more: &str) -> String {
    let mut text = more.to_owned();
    for path in paths {
        text.push('\n');
        if let Some(value) = pod.at(path) {
            text.push_str(&value.to_string());
        }
    }
    text
}
