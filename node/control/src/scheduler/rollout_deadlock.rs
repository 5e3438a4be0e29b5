//! Whether a pod waits for the room of those that it is to replace, while these wait for it: a rolling update that can never proceed.
//!
//! Invariant: it is said only where it would help to let an old pod go first. What is tried out leaves the index as it was.

use std::{collections::BTreeSet, sync::Arc};

use quorate_objects::{
    kinds::{DEPLOYMENTS, Kind, REPLICASETS},
    object::Object,
    snapshot::Snapshot,
    workload::rollout::revision,
};

use super::{cache::Index, pod_info::Pod, volume_binding::Volumes};
use crate::{
    controllers::deployment,
    object::{edit::number, pod::node_name},
};

/// What its user can do about it.
pub(super) const ADVICE: &str = "the pods that it replaces are in the way, and wait for it: set `maxSurge: 0, maxUnavailable: 1` in the strategy of its deployment";

/// How many old pods are tried out: they are alike.
const MOST: usize = 16;

/// Whether a pod that fits nowhere would fit if one old pod of its deployment was gone, and none goes before it is ready.
pub(super) fn is_stuck(index: &mut Index, objects: &Snapshot, pod: &Pod, volumes: &Volumes<'_>) -> bool {
    let Some(sets) = staying(objects, &pod.stored.object) else { return false };
    let mut old: Vec<(Arc<Pod>, usize)> = Vec::new();
    for place in index.open_to(pod) {
        let here = index.nodes[place].pods.values().filter(|here| {
            let here = &here.stored.object;
            // One that was given its place a moment ago is not there yet.
            node_name(here).is_some() && here.controller_uid().is_some_and(|set| sets.contains(set))
        });
        old.extend(here.map(|here| (Arc::clone(here), place)));
    }
    // While one of them ends, the update proceeds.
    !old.iter().any(|(old, _)| old.is_ending())
        && old.iter().take(MOST).any(|(old, place)| {
            index.leave(old, *place, old.presence());
            let fits = index.without_volume(volumes, *place).is_none() && index.misfit(pod, *place).is_none();
            index.enter(old, *place, old.presence());
            fits
        })
}

/// The uids of the replica sets with earlier templates of a pod's deployment that still have pods; `None` if there are none, or these do not wait
/// for new ones.
fn staying<'a>(objects: &'a Snapshot, pod: &Object) -> Option<BTreeSet<&'a str>> {
    let own = controller(objects, &REPLICASETS, pod)?;
    let deployment = controller(objects, &DEPLOYMENTS, own)?;
    let sets = objects.list_in(&REPLICASETS, deployment.namespace()?).map(|set| &set.object);
    let has_pods = |set: &Object| number(set, &["spec", "replicas"]) != Some(0);
    let earlier = sets.filter(|set| set.is_controlled_by(deployment) && revision(set) < revision(own) && has_pods(set));
    let earlier: BTreeSet<&str> = earlier.map(Object::uid).collect();
    (!earlier.is_empty() && deployment::keeps_old_pods(deployment, objects)).then_some(earlier)
}

/// What manages an object, if it is of this kind.
fn controller<'a>(objects: &'a Snapshot, kind: &Kind, managed: &Object) -> Option<&'a Object> {
    let found = objects.find(kind, managed.namespace(), &managed.controller()?.name)?;
    managed.is_controlled_by(&found.object).then_some(&found.object)
}
