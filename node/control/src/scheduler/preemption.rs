//! Makes room for a pod that fits nowhere, by ending less important ones.
//!
//! As in Kubernetes (`plugins/defaultpreemption`): of each node as many pods as possible stay, first those whom a disruption budget guards,
//! then the most important; of all nodes that is chosen where the fewest go against a budget, then that whose most important victim
//! matters least, then that with the least sum of priorities, then that with the fewest. Pods that end anyway cost nothing: while enough of
//! them do, nobody else is preempted. What a budget allows is for the least important pods: it never makes a more important one go.
//!
//! Invariant: nobody is preempted by a pod of the same or a lower priority, nor where the pod would not fit afterwards.

use std::{cell::OnceCell, collections::BTreeSet, sync::Arc};

use quorate_objects::{snapshot::Snapshot, workload::disruption_budget::Budgets};
use quorate_proto::kv::key::Key;

use super::{NOMINATED, cache::Index, node_info::Node, pod_info::Pod, volume_binding::Volumes};

/// Room that is being made.
#[derive(Debug)]
pub(super) struct Room {
    /// The place of the node.
    pub(super) place: usize,
    /// Who is to end for it, the last one first.
    pub(super) victims: Vec<Arc<Pod>>,
}

/// What it costs to end pods: the less, the better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// How many go against a disruption budget.
    guarded: usize,
    /// The priority of the most important; `None` if there is nobody.
    highest: Option<i32>,
    /// Priorities counted from the lowest there is, so that everybody counts.
    sum: i64,
    count: usize,
}

/// Who was asked to end a moment ago, and how disruption budgets stand without them.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    pods: BTreeSet<Key>,
    /// Read when they are first asked for.
    budgets: OnceCell<Budgets>,
}

impl Leaving {
    /// Counts a pod as one that ends.
    pub(super) fn add(&mut self, pod: &Pod) {
        if let Some(budgets) = self.budgets.get_mut() {
            budgets.end(&pod.stored.object);
        }
        self.pods.insert(pod.stored.key.clone());
    }

    fn has(&self, pod: &Pod) -> bool {
        pod.is_ending() || self.pods.contains(&pod.stored.key)
    }

    fn budgets(&self, objects: &Snapshot) -> &Budgets {
        self.budgets.get_or_init(|| Budgets::of(objects))
    }
}

/// Finds where a pod fits once less important ones are gone.
pub(super) fn make_room(index: &mut Index, pod: &Arc<Pod>, volumes: &Volumes<'_>, leaving: &Leaving) -> Option<Room> {
    if pod.priority.only_waits {
        return None;
    }
    let nominated = pod.stored.object.text(&["status", NOMINATED]).unwrap_or_default();
    let mut candidates: Vec<_> = index
        .open_to(pod)
        .into_iter()
        .filter(|place| index.without_volume(volumes, *place).is_none())
        .filter_map(|place| {
            let node = &index.nodes[place];
            let name = Arc::clone(&node.machine.as_ref()?.name);
            Some((cost(node, pod, leaving, &index.objects)?, *name != *nominated, name, place))
        })
        .collect();
    candidates.sort();
    // By room alone the order is right. Where company matters too, the first that can be had is taken.
    candidates.into_iter().find_map(|(.., place)| Some(Room { place, victims: victims(index, pod, place, leaving)? }))
}

/// A pod that is less important than the one that needs room.
struct Lesser {
    pod: Arc<Pod>,
    /// It ends anyway.
    is_going: bool,
    /// A disruption budget speaks against its end.
    is_guarded: bool,
}

/// The pods on a node that are less important than another, in the order in which they may stay.
fn lesser(node: &Node, pod: &Pod, leaving: &Leaving, objects: &Snapshot) -> Vec<Lesser> {
    let mut others = node.pods.values().rev().take_while(|other| other.priority.value < pod.priority.value).peekable();
    if others.peek().is_none() {
        return Vec::new();
    }
    // What budgets allow is for the least important.
    let mut budgets = leaving.budgets(objects).clone();
    let judge = |other: &Arc<Pod>| {
        let is_going = leaving.has(other);
        Lesser { pod: Arc::clone(other), is_going, is_guarded: !is_going && budgets.end(&other.stored.object) }
    };
    let mut lesser: Vec<_> = others.map(judge).collect();
    lesser.reverse();
    lesser.sort_by_key(|other| !other.is_guarded);
    lesser
}

/// What it costs at least to have room on a node; `None` if there is none even without all less important pods.
fn cost(node: &Node, pod: &Pod, leaving: &Leaving, objects: &Snapshot) -> Option<Cost> {
    let allocatable = &node.machine.as_ref()?.allocatable;
    let lesser = lesser(node, pod, leaving, objects);
    let mut taken = node.taken.clone();
    lesser.iter().for_each(|other| taken.remove(&other.pod.resources));
    if lesser.is_empty() || allocatable.short_of(&taken, &pod.resources).is_some() {
        return None;
    }
    let mut cost = Cost::default();
    for other in lesser.iter().filter(|other| !other.is_going) {
        let priority = other.pod.priority.value;
        taken.add(&other.pod.resources);
        if allocatable.short_of(&taken, &pod.resources).is_some() {
            taken.remove(&other.pod.resources);
            cost.guarded += usize::from(other.is_guarded);
            cost.highest = cost.highest.max(Some(priority));
            cost.sum += i64::from(priority) - i64::from(i32::MIN);
            cost.count += 1;
        }
    }
    Some(cost)
}

/// Who has to leave a node for a pod to fit there; `None` if it does not even if all less important ones do. Tried out on the index, which
/// is afterwards as it was.
fn victims(index: &mut Index, pod: &Pod, place: usize, leaving: &Leaving) -> Option<Vec<Arc<Pod>>> {
    let lesser = lesser(&index.nodes[place], pod, leaving, &index.objects);
    lesser.iter().for_each(|other| index.leave(&other.pod, place, other.pod.presence()));
    let fits = index.misfit(pod, place).is_none();
    let (mut gone, mut victims) = (Vec::new(), Vec::new());
    for Lesser { pod: other, is_going, .. } in lesser {
        if fits && !is_going {
            index.enter(&other, place, other.presence());
            if index.misfit(pod, place).is_none() {
                continue;
            }
            index.leave(&other, place, other.presence());
            victims.push(Arc::clone(&other));
        }
        gone.push(other);
    }
    gone.iter().for_each(|other| index.enter(other, place, other.presence()));
    fits.then_some(victims)
}
