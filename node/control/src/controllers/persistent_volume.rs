//! PersistentVolume and PersistentVolumeClaim controller.
//!
//! A claim stays pending until its first pod is scheduled, and the scheduler provisions the volume
//! on the chosen node. A deleted claim remains while a pod uses it, and a volume remains while it
//! is bound to a claim. The volume is then deleted or retained according to its reclaim policy. Its
//! node removes the data.
//!
//! Invariant: a volume is released only if the snapshot has no claim with the UID that it is bound
//! to.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, STORAGECLASSES},
    object::Object,
    persistent_volume::{self, DEFAULT_CLASS},
    snapshot::{Snapshot, Stored},
};

pub(crate) use self::{claim::data_loss_reason, provision::provision};
use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

mod claim;
mod provision;
mod reclaim;

/// Reconciles all claims and volumes.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut claims = state.objects.list(&PERSISTENTVOLUMECLAIMS).peekable();
    if claims.peek().is_some() {
        let users = ClaimUsers::new(state.objects);
        for claim in claims {
            claim::reconcile(state.objects, claim, users.for_claim(&claim.object), context, &mut decision);
        }
    }
    for volume in state.objects.list(&PERSISTENTVOLUMES) {
        reclaim::reconcile(state.objects, volume, context, &mut decision);
    }
    decision
}

/// The unfinished pods that use each claim, by namespace and claim name.
#[derive(Debug)]
pub(crate) struct ClaimUsers<'a>(BTreeMap<(&'a str, &'a str), Vec<&'a Object>>);

impl<'a> ClaimUsers<'a> {
    /// Indexes all pods.
    pub(crate) fn new(objects: &'a Snapshot) -> Self {
        let mut users: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pod in objects.list(&PODS).map(|pod| &pod.object).filter(|pod| !pod.as_pod().is_finished()) {
            for claim in persistent_volume::claims(pod) {
                users.entry((pod.namespace().unwrap_or_default(), claim)).or_default().push(pod);
            }
        }
        Self(users)
    }

    /// Returns the pods that use a claim.
    pub(crate) fn for_claim<'s>(&'s self, claim: &'s Object) -> &'s [&'s Object] {
        self.0.get(&(claim.namespace().unwrap_or_default(), claim.name())).map_or(&[], Vec::as_slice)
    }
}

/// Returns the storage class that a claim names, or the default class.
///
/// # Errors
/// Returns a message if there is no such class.
pub(crate) fn storage_class<'a>(objects: &'a Snapshot, claim: &Object) -> Result<&'a Stored, String> {
    match claim.text(&["spec", "storageClassName"]) {
        Some("") => Err("the claim has an empty `storageClassName` and no `volumeName`".to_owned()),
        Some(name) => {
            let class = objects.find(&STORAGECLASSES, None, name).map(AsRef::as_ref);
            class.ok_or_else(|| {
                format!("storage class `{name}` not found: create it, or recreate the claim without `storageClassName`")
            })
        }
        None => {
            let defaults = objects.list(&STORAGECLASSES).map(AsRef::as_ref);
            let defaults = defaults.filter(|class: &&Stored| class.object.annotation(DEFAULT_CLASS) == Some("true"));
            let newest = defaults.max_by_key(|class| (class.created, class.key.clone()));
            newest.ok_or_else(|| "the claim has no `storageClassName` and there is no default storage class".to_owned())
        }
    }
}

#[cfg(test)]
mod tests;
