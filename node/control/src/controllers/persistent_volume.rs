//! Keeps persistent volume claims and the volumes they hold: says how each stands, and lets go of what nobody uses.
//!
//! A claim waits for its first pod; the scheduler makes its volume on the node it chooses (`schedule/volume.rs`). A claim that was deleted
//! stays while a pod uses it, a volume while a claim holds it. After that the volume is deleted or kept, as its policy says; the data is
//! removed by its node.
//!
//! Invariant: nothing is removed for want of knowledge: a volume is let go only if the snapshot has no claim of the uid that holds it.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, STORAGECLASSES},
    object::Object,
    persistent_volume::{self, DEFAULT_CLASS},
    snapshot::{self, Stored},
};

pub(crate) use self::{claim::lost, provision::bind};
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::pod::is_finished,
};

mod claim;
mod provision;
mod reclaim;

/// Keeps all claims and volumes.
pub(crate) fn keep_volumes(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut claims = snapshot.objects.list(&PERSISTENTVOLUMECLAIMS).peekable();
    if claims.peek().is_some() {
        let users = Users::of(snapshot.objects);
        for claim in claims {
            claim::keep(snapshot.objects, claim, users.of_claim(&claim.object), moment, &mut decision);
        }
    }
    for volume in snapshot.objects.list(&PERSISTENTVOLUMES) {
        reclaim::keep(snapshot.objects, volume, moment, &mut decision);
    }
    decision
}

/// The pods that use claims and have not ended, by namespace and claim.
#[derive(Debug)]
pub(crate) struct Users<'a>(BTreeMap<(&'a str, &'a str), Vec<&'a Object>>);

impl<'a> Users<'a> {
    /// All there are.
    pub(crate) fn of(objects: &'a snapshot::Snapshot) -> Self {
        let mut users: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pod in objects.list(&PODS).map(|pod| &pod.object).filter(|pod| !is_finished(pod)) {
            for claim in persistent_volume::claims(pod) {
                users.entry((pod.namespace().unwrap_or_default(), claim)).or_default().push(pod);
            }
        }
        Self(users)
    }

    /// The pods that use a claim.
    pub(crate) fn of_claim<'s>(&'s self, claim: &'s Object) -> &'s [&'s Object] {
        self.0.get(&(claim.namespace().unwrap_or_default(), claim.name())).map_or(&[], Vec::as_slice)
    }
}

/// The class of the volume that a claim is to get: the one it names, or the default.
///
/// # Errors
/// In words, if there is none.
pub(crate) fn class_of<'a>(objects: &'a snapshot::Snapshot, claim: &Object) -> Result<&'a Stored, String> {
    match claim.text(&["spec", "storageClassName"]) {
        Some("") => Err("it wants no storage class, and names no volume".to_owned()),
        Some(name) => {
            let class = objects.find(&STORAGECLASSES, None, name).map(AsRef::as_ref);
            class.ok_or_else(|| {
                format!(
                    "there is no storage class `{name}`: make one of that name, or the claim anew without `storageClassName`"
                )
            })
        }
        None => {
            let defaults = objects.list(&STORAGECLASSES).map(AsRef::as_ref);
            let defaults = defaults.filter(|class: &&Stored| class.object.annotation(DEFAULT_CLASS) == Some("true"));
            let newest = defaults.max_by_key(|class| (class.created, class.key.clone()));
            newest.ok_or_else(|| "it names no storage class, and none is the default".to_owned())
        }
    }
}

#[cfg(test)]
mod tests;
