//! Where the persistent volumes of a waiting pod are. Those that are not made yet are made on the node it is bound to.
//!
//! Invariant: a pod is bound only together with its claims: one that was changed meanwhile, or deleted, makes the binding stale.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    persistent_volume,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Txn};

use super::filter::Misfit;
use crate::{
    controllers::persistent_volume::{Users, bind, class_of, lost},
    decision::Moment,
    object::pod::{is_terminating, node_name},
};

/// The claims of one pod.
#[derive(Debug, Default)]
pub(super) struct Volumes<'a>(Vec<Claim<'a>>);

/// A claim, and its volume; without one, the class of the volume it will get.
#[derive(Debug)]
struct Claim<'a> {
    claim: &'a Stored,
    /// It is for one pod at a time.
    alone: bool,
    volume: Result<&'a Object, &'a Object>,
}

impl<'a> Volumes<'a> {
    /// Looks up the claims that a pod mounts.
    ///
    /// # Errors
    /// In words, if the pod cannot be bound to any node because of one.
    pub(super) fn of(objects: &'a Snapshot, pod: &'a Object) -> Result<Self, String> {
        // A pod may mount the same claim by several names.
        let names: BTreeSet<&str> = persistent_volume::claims(pod).collect();
        let claims = names.into_iter().map(|name| {
            Claim::of(objects, pod, name).map_err(|reason| format!("persistentvolumeclaim \"{name}\" {reason}"))
        });
        claims.collect::<Result<_, _>>().map(Self)
    }

    /// Whether the pod mounts none.
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The claims that it mounts.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().map(|claim| &claim.claim.key)
    }

    /// Why a node cannot take the pod, if it has not the data of all claims.
    pub(super) fn misfit(&self, node: &Object) -> Option<Misfit> {
        let elsewhere = |claim: &&Claim<'_>| claim.volume.is_ok_and(|volume| !persistent_volume::is_on(volume, node));
        self.0.iter().find(elsewhere).map(|claim| Misfit::WithoutVolume(claim.claim.object.name().to_owned()))
    }

    /// Adds to the binding of the pod what its claims need on its node.
    pub(super) fn bind(&self, txn: Txn, node: &Object, moment: &Moment<'_>) -> Txn {
        self.0.iter().fold(txn, |txn, Claim { claim, alone, volume }| match volume {
            // Written although it stays as it is: the compare on it keeps a second pod from being bound with it.
            Ok(_) if *alone => txn.update(claim.key.clone(), claim.modified, claim.object.to_document()),
            Ok(_) => txn.expect(claim.key.clone(), Some(claim.modified)),
            Err(class) => bind(txn, claim, class, node, moment),
        })
    }
}

impl<'a> Claim<'a> {
    fn of(objects: &'a Snapshot, pod: &Object, name: &str) -> Result<Self, String> {
        let claim: &Stored = objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name).ok_or("not found")?;
        let object = &claim.object;
        if is_terminating(object) {
            return Err("is being deleted".to_owned());
        }
        let alone = object.items(&["spec", "accessModes"]).iter().any(|mode| mode == "ReadWriteOncePod");
        if alone && let Some(other) = Users::of(objects).of_claim(object).iter().find(|user| node_name(user).is_some())
        {
            return Err(format!("is used by pod {}, and is for one pod at a time", other.name()));
        }
        let Some(volume) = object.text(&["spec", "volumeName"]).filter(|name| !name.is_empty()) else {
            let class = class_of(objects, object).map_err(|reason| format!("has no volume: {reason}"))?;
            return Ok(Self { claim, alone, volume: Err(&class.object) });
        };
        let volume = objects.find(&PERSISTENTVOLUMES, None, volume).map(|volume| &volume.object);
        match volume.filter(|volume| persistent_volume::is_held_by(volume, object)) {
            None => Err("does not hold the volume it names".to_owned()),
            Some(volume) => match lost(objects, volume) {
                None => Ok(Self { claim, alone, volume: Ok(volume) }),
                Some(reason) => {
                    Err(format!("is lost: {reason}; to begin anew without it, delete the claim and the pod"))
                }
            },
        }
    }
}
