//! Rebalancing plan: the pods to evict so that workloads are spread evenly again.
//!
//! The planner simulates the scheduler. It moves a stateless pod if another node has a better rank,
//! for example fewer replicas of the same ReplicaSet. Between equally ranked nodes, it moves the pod
//! if the target ends up no more utilised than the source. Image locality is ignored, because it
//! would keep pods off a new node.
//!
//! Invariant: a plan moves each pod at most once. A batch moves at most one pod per ReplicaSet and
//! stays within the disruption budgets.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use quorate_objects::{
    accessors::Volume,
    kinds::{DEPLOYMENTS, PODS, REPLICASETS},
    object::Object,
    resource_claim::pod_claims,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::workload::disruption_budget::Budgets;
use quorate_proto::kv::key::Key;

use super::{
    cache::SchedulerCache, device_allocation::PodDevices, equivalence_class::Presence, image_locality::ImageIndex,
    pod_info::PodInfo, select_node::select_node, volume_binding::PodVolumes,
};

/// Maximum number of pods that are evicted at the same time.
const MAX_BATCH_SIZE: usize = 8;

/// The cluster autoscaler's annotation. `false` pins a pod, and `true` allows its eviction despite
/// `emptyDir` and `hostPath` volumes.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

/// A pod to evict, with the node for its replacement.
#[derive(Debug, Clone)]
pub struct Move {
    /// The pod.
    pub pod: Arc<Stored>,
    /// The name of the target node.
    pub to: String,
}

/// The moves that even out a cluster.
#[derive(Debug, Default)]
pub struct Plan {
    /// The batches of moves. Each starts when the replacements of the previous one are available.
    pub batches: Vec<Vec<Move>>,
    /// The pods that the last planned batch omitted because of a disruption budget.
    pub blocked: Vec<Key>,
    /// The ReplicaSets that were skipped because they have unavailable pods or are being rolled out.
    pub unstable: Vec<Arc<Stored>>,
}

/// The movable pods of one ReplicaSet, by node slot.
type Candidates = BTreeMap<usize, Vec<Arc<PodInfo>>>;

impl Plan {
    /// Plans up to `max_batches` batches. Only pods that satisfy `may_move` are moved.
    #[must_use]
    pub fn new(objects: &Snapshot, max_batches: usize, may_move: impl Fn(&Object) -> bool) -> Self {
        let mut cache = SchedulerCache::default();
        cache.apply_changes(objects);
        cache.images = ImageIndex::default();

        let mut movable: BTreeMap<&Key, Candidates> = BTreeMap::new();
        for (slot, node) in cache.nodes.iter() {
            for pod in node.pods.values().filter(|pod| is_movable(pod) && may_move(&pod.stored.object)) {
                let Some(set) = objects.controller_of(&REPLICASETS, &pod.stored.object) else { continue };
                movable.entry(&set.key).or_default().entry(slot).or_default().push(Arc::clone(pod));
            }
        }
        let (mut plan, mut sets) = (Self::default(), Vec::new());
        for set in objects.list(&REPLICASETS) {
            if is_stable(&set.object, objects) {
                sets.extend(movable.remove(&set.key));
            } else {
                plan.unstable.push(Arc::clone(set));
            }
        }
        let budgets = Budgets::from_snapshot(objects);
        while plan.batches.len() < max_batches {
            let batch = plan.next_batch(&mut cache, &mut sets, budgets.clone());
            if batch.is_empty() {
                break;
            }
            plan.batches.push(batch);
        }
        plan
    }

    /// Plans one batch and applies it to the cache.
    fn next_batch(&mut self, cache: &mut SchedulerCache, sets: &mut [Candidates], mut budgets: Budgets) -> Vec<Move> {
        self.blocked.clear();
        let (mut batch, mut sources) = (Vec::new(), Vec::new());
        for candidates in sets {
            let Some((pod, source, target)) = best_move(cache, candidates) else { continue };
            // An evicted pod's resources become free only in the next batch.
            if sources.contains(&target) {
                continue;
            }
            let mut charged = budgets.clone();
            if charged.record_eviction(&pod.stored.object) {
                self.blocked.push(pod.stored.key.clone());
                continue;
            }
            budgets = charged;
            candidates.entry(source).or_default().pop();
            cache.remove_from_node(&pod, source, Presence::Active);
            cache.add_to_node(&pod, target, Presence::Active);
            batch.push(Move { pod: Arc::clone(&pod.stored), to: node_name(cache, target).to_owned() });
            sources.push(source);
            if batch.len() == MAX_BATCH_SIZE {
                break;
            }
        }
        batch
    }
}

/// Returns whether a pod is stateless and ready, and is meant to be spread.
fn is_movable(info: &PodInfo) -> bool {
    let pod = &info.stored.object;
    let is_local = |volume: Volume<'_>| volume.empty_dir().is_some() || volume.host_path().is_some();
    let is_safe = match pod.annotation(SAFE_TO_EVICT) {
        Some(value) => value == "true",
        None => !pod.as_pod().spec().volumes().any(is_local),
    };
    is_safe
        && pod.as_pod().claims().next().is_none()
        && pod_claims(pod).is_empty()
        && info.presence() == Presence::Active
        && pod.as_pod().is_ready()
        && !info.uses_bin_packing()
}

/// Returns whether a ReplicaSet has exactly its desired pods, all available, and its Deployment has
/// no other pods. Evicted pods on unreachable nodes are ignored, because they may never terminate.
fn is_stable(set: &Object, objects: &Snapshot) -> bool {
    let desired = set.as_workload().replicas().unwrap_or(1);
    let is_gone = |pod: &Object| pod.as_pod().is_finished() || pod.is_terminating() && pod.as_pod().is_lost();
    let pods = objects.controlled_by(&PODS, set);
    let pods: Vec<&Object> = pods.iter().map(|pod| &pod.object).filter(|pod| !is_gone(pod)).collect();
    let deployment = objects.controller_of(&DEPLOYMENTS, set);
    let is_only_set = deployment.is_none_or(|deployment| {
        let deployment = deployment.object.as_workload();
        deployment.replicas() == Some(desired) && deployment.status_replicas() == Some(desired)
    });
    usize::try_from(desired) == Ok(pods.len())
        && pods.iter().all(|pod| pod.as_pod().is_ready() && !pod.is_terminating() && !pod.as_pod().is_lost())
        && set.as_workload().available_replicas().unwrap_or_default() == desired
        && (is_only_set || desired == 0)
}

/// Returns a pod of one ReplicaSet that should move, with its source and target slots. It tries the
/// nodes with the most replicas first.
fn best_move(cache: &mut SchedulerCache, candidates: &Candidates) -> Option<(Arc<PodInfo>, usize, usize)> {
    let mut sources: Vec<_> = candidates.iter().filter_map(|(slot, pods)| Some((*slot, pods.last()?))).collect();
    sources.sort_by_cached_key(|(slot, pod)| {
        let replicas = cache.classes[pod.class].per_node.get(slot).map_or(0, |counts| counts.active);
        (Reverse((replicas, cache.nodes[*slot].utilization_score(false))), node_name(cache, *slot).to_owned())
    });
    sources.into_iter().find_map(|(source, pod)| {
        cache.remove_from_node(pod, source, Presence::Active);
        let target = better_node(cache, pod, source);
        cache.add_to_node(pod, source, Presence::Active);
        Some((Arc::clone(pod), source, target?))
    })
}

/// Returns the node that the scheduler prefers for a pod, if moving there is an improvement. The
/// cache must not count the pod. A pod on a cordoned or tainted node is left to `quorate drain`.
fn better_node(cache: &mut SchedulerCache, pod: &Arc<PodInfo>, source: usize) -> Option<usize> {
    let target = select_node(cache, pod, &PodVolumes::default(), &PodDevices::default())
        .ok()
        .filter(|target| *target != source)?;
    let affinity = cache.affinity_state(pod);
    let [source_fit, target_fit] = [source, target].map(|slot| cache.constraints[pod.constraints].node_fit(slot));
    let (source_rank, target_rank) = (affinity.rank(source, source_fit), affinity.rank(target, target_fit));
    if !source_fit.feasible || target_rank > source_rank {
        return None;
    }
    let target_before = cache.nodes[target].utilization_score(false);
    cache.add_to_node(pod, target, Presence::Active);
    let [source_after, target_after] = [source, target].map(|slot| cache.nodes[slot].utilization_score(false));
    cache.remove_from_node(pod, target, Presence::Active);
    (target_rank < source_rank || target_before < source_after && target_after <= source_after).then_some(target)
}

fn node_name(cache: &SchedulerCache, slot: usize) -> &str {
    cache.nodes[slot].registered.as_ref().map_or("", |registered| &registered.name)
}
