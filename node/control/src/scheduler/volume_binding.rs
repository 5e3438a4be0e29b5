//! Volume binding for pending pods.
//!
//! Restricts a pod to the node that holds its persistent volumes. Volumes that do not exist yet are
//! provisioned on the node that the pod is bound to.
//!
//! Invariant: the binding compares the pod's claims, so it is stale if one of them has changed or
//! been deleted.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    persistent_volume,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Txn};

use super::filter::FitError;
use crate::{
    controllers::persistent_volume::{claim_users, data_loss_reason, provision, storage_class},
    decision::ReconcileContext,
};

/// The claims of one pod.
#[derive(Debug, Default)]
pub(super) struct PodVolumes<'a>(Vec<Claim<'a>>);

/// A claim with its volume, or with the storage class to provision one from.
#[derive(Debug)]
struct Claim<'a> {
    claim: &'a Stored,
    /// Whether the claim is `ReadWriteOncePod`.
    exclusive: bool,
    volume: Result<&'a Object, &'a Object>,
}

impl<'a> PodVolumes<'a> {
    /// Looks up the claims that a pod mounts.
    ///
    /// # Errors
    /// Returns a message if a claim makes the pod unschedulable on every node.
    pub(super) fn from_pod(objects: &'a Snapshot, pod: &'a Object) -> Result<Self, String> {
        // A pod may mount the same claim under several volume names.
        let names: BTreeSet<&str> = persistent_volume::claims(pod).collect();
        let claims = names.into_iter().map(|name| {
            Claim::resolve(objects, pod, name).map_err(|reason| format!("persistentvolumeclaim \"{name}\" {reason}"))
        });
        claims.collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether the pod mounts no claims.
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys of the claims.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().map(|claim| &claim.claim.key)
    }

    /// Returns an error if one of the pod's volumes is on another node.
    pub(super) fn fit_error(&self, node: &Object) -> Option<FitError> {
        let elsewhere = |claim: &&Claim<'_>| claim.volume.is_ok_and(|volume| !persistent_volume::is_on(volume, node));
        self.0.iter().find(elsewhere).map(|claim| FitError::VolumeNodeConflict(claim.claim.object.name().to_owned()))
    }

    /// Adds the compares on the claims, and the provisioning of missing volumes, to a pod's
    /// binding.
    pub(super) fn bind(&self, txn: Txn, node: &Object, context: &ReconcileContext<'_>) -> Txn {
        self.0.iter().fold(txn, |txn, Claim { claim, exclusive, volume }| match volume {
            // Write the claim unchanged, so that a concurrent binding of a second pod fails its
            // compare.
            Ok(_) if *exclusive => txn.update(claim.key.clone(), claim.modified, claim.object.to_document()),
            Ok(_) => txn.expect(claim.key.clone(), Some(claim.modified)),
            Err(class) => provision(txn, claim, class, node, context),
        })
    }
}

impl<'a> Claim<'a> {
    fn resolve(objects: &'a Snapshot, pod: &Object, name: &str) -> Result<Self, String> {
        let claim: &Stored = objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name).ok_or("not found")?;
        let object = &claim.object;
        if object.is_terminating() {
            return Err("is being deleted".to_owned());
        }
        let exclusive = object.items(&["spec", "accessModes"]).iter().any(|mode| mode == "ReadWriteOncePod");
        if exclusive
            && let Some(other) = claim_users(objects, object).iter().find(|user| user.as_pod().node_name().is_some())
        {
            return Err(format!("has access mode ReadWriteOncePod and is already used by pod {}", other.name()));
        }
        let Some(volume) = object.text(&["spec", "volumeName"]).filter(|name| !name.is_empty()) else {
            let class = storage_class(objects, object).map_err(|reason| format!("is not bound: {reason}"))?;
            return Ok(Self { claim, exclusive, volume: Err(&class.object) });
        };
        let volume = objects.find(&PERSISTENTVOLUMES, None, volume).map(|volume| &volume.object);
        match volume.filter(|volume| persistent_volume::is_bound_to(volume, object)) {
            None => Err("is not bound to the volume that it names".to_owned()),
            Some(volume) => match data_loss_reason(objects, volume) {
                None => Ok(Self { claim, exclusive, volume: Ok(volume) }),
                Some(reason) => Err(format!(
                    "is lost: {reason}; join a machine that has the data, or delete the claim and the pod to \
                         start with an empty volume"
                )),
            },
        }
    }
}
