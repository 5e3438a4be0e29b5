//! Detection of deadlocked rolling updates.
//!
//! A rollout deadlocks when a new pod needs capacity held by old pods that wait for it to become
//! available. The hint is given only if deleting an old pod first would help. The simulation leaves
//! the cache unchanged.

use std::{collections::BTreeSet, sync::Arc};

use quorate_objects::{
    kinds::{DEPLOYMENTS, Kind, REPLICASETS},
    object::Object,
    snapshot::Snapshot,
    workload::rollout::revision,
};

use super::{cache::SchedulerCache, pod_info::PodInfo, volume_binding::PodVolumes};
use crate::{controllers::deployment, object::edit::number};

/// The hint that is appended to the `Unschedulable` message.
pub(super) const ADVICE: &str = "the rollout is deadlocked because this pod does not fit until an old pod is \
    deleted: set `maxSurge: 0, maxUnavailable: 1` in the deployment's strategy";

/// Maximum number of old pods to simulate. They are alike, so a sample is enough.
const MAX_SIMULATED_PODS: usize = 16;

/// Returns whether an unschedulable pod would fit without one old pod of its Deployment, while the
/// Deployment deletes none before it is ready.
pub(super) fn is_deadlocked(
    cache: &mut SchedulerCache,
    objects: &Snapshot,
    pod: &PodInfo,
    volumes: &PodVolumes<'_>,
) -> bool {
    let Some(sets) = blocking_sets(objects, &pod.stored.object) else { return false };
    let mut old: Vec<(Arc<PodInfo>, usize)> = Vec::new();
    for slot in cache.feasible_nodes(pod) {
        let on_node = cache.nodes[slot].pods.values().filter(|on_node| {
            let on_node = &on_node.stored.object;
            // Skip pods that this pass has only assumed onto the node.
            on_node.as_pod().node_name().is_some() && on_node.controller_uid().is_some_and(|set| sets.contains(set))
        });
        old.extend(on_node.map(|on_node| (Arc::clone(on_node), slot)));
    }
    // While an old pod is terminating, the rollout is still progressing.
    !old.iter().any(|(old, _)| old.is_terminating())
        && old.iter().take(MAX_SIMULATED_PODS).any(|(old, slot)| {
            cache.remove_from_node(old, *slot, old.presence());
            let fits = cache.volume_conflict(volumes, *slot).is_none() && cache.fit_error(pod, *slot).is_none();
            cache.add_to_node(old, *slot, old.presence());
            fits
        })
}

/// Returns the UIDs of the earlier, non-empty ReplicaSets of a pod's Deployment. Returns `None` if
/// there are none, or if the Deployment may delete old pods first.
fn blocking_sets<'a>(objects: &'a Snapshot, pod: &Object) -> Option<BTreeSet<&'a str>> {
    let own = controller(objects, &REPLICASETS, pod)?;
    let deployment = controller(objects, &DEPLOYMENTS, own)?;
    let sets = objects.controlled_by(&REPLICASETS, deployment).into_iter().map(|set| &set.object);
    let has_pods = |set: &Object| number(set, &["spec", "replicas"]) != Some(0);
    let earlier = sets.filter(|set| revision(set) < revision(own) && has_pods(set));
    let earlier: BTreeSet<&str> = earlier.map(Object::uid).collect();
    (!earlier.is_empty() && deployment::keeps_old_pods(deployment, objects)).then_some(earlier)
}

/// Returns an object's controller if it is of this kind.
fn controller<'a>(objects: &'a Snapshot, kind: &Kind, managed: &Object) -> Option<&'a Object> {
    let found = objects.find(kind, managed.namespace(), &managed.controller()?.name)?;
    managed.is_controlled_by(&found.object).then_some(&found.object)
}
