//! Simulated scheduling, which binds nothing.
//!
//! [`fit_nodes`] is for pods that must share a node, because their volumes will be there. It applies all
//! filters except those for volumes and devices, and preempts nothing.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    kinds::{NODES, PODS},
    snapshot::{Snapshot, Stored},
};

use super::{cache::SchedulerCache, equivalence_class::Presence, filter::pod_affinity::Rank, pod_info::PodInfo};

/// The scheduler's order of the nodes that fit. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    rank: Rank,
    utilization: i64,
}

/// Returns for each node, by name, its place in the first pod's order of preference, or the reason why `pods` do not fit
/// there together. They leave their current nodes first. `assumed` are bound pods to add or replace.
pub(crate) fn fit_nodes(
    objects: &Snapshot,
    pods: &[Stored],
    assumed: Vec<Stored>,
) -> BTreeMap<String, Result<usize, String>> {
    // The cache reads a difference of snapshots, which a controller's dependencies do not include.
    for kind in [&NODES, &PODS] {
        drop(objects.list(kind));
    }
    let mut simulated = objects.clone();
    for pod in assumed {
        simulated.replace(&pod.key.clone(), Some(pod));
    }
    for pod in pods {
        simulated.replace(&pod.key, None);
    }
    let mut cache = SchedulerCache::default();
    cache.apply_changes(&simulated);
    let pods: Vec<Arc<PodInfo>> = pods.iter().map(|pod| Arc::new(cache.parse_pod(pod))).collect();
    let mut verdicts: BTreeMap<String, Result<Preference, String>> = BTreeMap::new();
    let Some(first) = pods.first() else { return BTreeMap::new() };
    cache.constraints[first.constraints].refresh(&cache.nodes);
    let affinity = cache.affinity_state(first);
    let slots: Vec<usize> = cache.in_order(false).collect();
    for slot in slots {
        let Some(name) = cache.nodes[slot].registered.as_ref().map(|node| node.name.to_string()) else { continue };
        let preference = Preference {
            rank: affinity.rank(slot, cache.constraints[first.constraints].node_fit(slot)),
            utilization: cache.nodes[slot].utilization_score(first.uses_bin_packing()),
        };
        verdicts.insert(name, fit_together(&mut cache, &pods, slot).map(|()| preference));
    }
    let mut order: Vec<Preference> = verdicts.values().flatten().copied().collect();
    order.sort_unstable();
    let place = |preference: Preference| order.partition_point(|other| *other < preference);
    verdicts.into_iter().map(|(name, verdict)| (name, verdict.map(place))).collect()
}

/// Adds the pods to a node one by one, and then leaves the cache as it was.
fn fit_together(cache: &mut SchedulerCache, pods: &[Arc<PodInfo>], slot: usize) -> Result<(), String> {
    let mut added = Vec::new();
    let mut result = Ok(());
    for pod in pods {
        if let Some(error) = cache.fit_error(pod, slot) {
            result = Err(format!("pod {} does not fit: {error}", pod.stored.object.name()));
            break;
        }
        cache.add_to_node(pod, slot, Presence::Active);
        added.push(pod);
    }
    for pod in added {
        cache.remove_from_node(pod, slot, Presence::Active);
    }
    result
}
