//! Which persistent volumes pods use here, and which are to be removed (pure).
//!
//! Several pods may use the same one. But a pod that is to end is mostly followed by one that is to do the same, and two databases on the same
//! data would ruin it.
//!
//! Invariant: a volume is used or removed only on the node whose uid it names; this node's own is known from the snapshot alone. No pod begins
//! with the data of one that is to end and has not.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    persistent_volume,
    snapshot::{Snapshot, Stored},
};

use crate::{pod::BoundPod, runtime::PodRef};

/// The volume that a claim holds.
///
/// # Errors
/// With what keeps a pod on this node from using it.
pub(crate) fn of_claim(snapshot: &Snapshot, node: &str, namespace: &str, name: &str) -> Result<String, String> {
    let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name);
    let claim = &claim.ok_or_else(|| format!("persistentvolumeclaim {name:?} not found"))?.object;
    let Some(held) = claim.text(&["spec", "volumeName"]).filter(|name| !name.is_empty()) else {
        // The scheduler makes the volume when it chooses the node.
        return Err(format!(
            "persistentvolumeclaim {name:?} has no volume yet: a pod that is the first to use it must not name its node by nodeName"
        ));
    };
    let volume = snapshot.find(&PERSISTENTVOLUMES, None, held).map(|stored| &stored.object);
    let Some(volume) = volume.filter(|volume| persistent_volume::is_held_by(volume, claim)) else {
        return Err(format!("persistentvolumeclaim {name:?} does not hold volume {held}"));
    };
    let own = snapshot.find(&NODES, None, node);
    if !own.is_some_and(|own| persistent_volume::is_on(volume, &own.object)) {
        let there = persistent_volume::node_name(volume).unwrap_or_default();
        return Err(format!("the data of persistentvolumeclaim {name:?} is on node {there}"));
    }
    Ok(held.to_owned())
}

/// A pod that is to end here, and has not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Predecessor {
    namespace: String,
    /// By name; `None`: the cluster has forgotten the pod, and nobody knows them.
    claims: Option<BTreeSet<String>>,
}

impl Predecessor {
    /// `bound`: nothing, if the cluster has forgotten it.
    pub(crate) fn new(pod: &PodRef, bound: Option<&BoundPod>) -> Self {
        Self { namespace: pod.namespace.clone(), claims: bound.map(claims) }
    }

    /// Whether a pod is to have data that this one uses, or may use.
    pub(crate) fn has_data_of(&self, bound: &BoundPod) -> bool {
        let wanted = claims(bound);
        self.namespace == bound.reference.namespace
            && self.claims.as_ref().map_or(!wanted.is_empty(), |claims| !claims.is_disjoint(&wanted))
    }
}

fn claims(bound: &BoundPod) -> BTreeSet<String> {
    let claims = bound.spec.volumes.iter().flatten().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    claims.map(|claim| claim.claim_name.clone()).collect()
}

/// The volumes that this node is to remove.
pub(crate) fn leaving<'a>(snapshot: &'a Snapshot, node: &str) -> impl Iterator<Item = &'a Stored> {
    let own = snapshot.find(&NODES, None, node);
    let volumes = own.into_iter().flat_map(|own| persistent_volume::on(snapshot, &own.object));
    volumes.filter(|stored| persistent_volume::is_to_be_removed(&stored.object))
}
