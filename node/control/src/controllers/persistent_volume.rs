//! PersistentVolume and PersistentVolumeClaim controller.
//!
//! A claim stays pending until its first pod is scheduled, and the scheduler provisions the volume
//! on the chosen node. A deleted claim remains while a pod uses it, and a volume remains while it
//! is bound to a claim. The volume is then deleted or retained according to its reclaim policy. Its
//! node removes the data.
//!
//! A volume of a replicated class also gets a copy on a second node. The `replicated_volume`
//! controllers then look after both.
//!
//! A claim can instead bind to a static volume, or wait for an external provisioner to create one.
//! The sidecars of a CSI driver also delete, expand and modify its volumes.
//!
//! If another scheduler selects the node, or a pod names it, this controller binds or provisions the
//! volume for that node.
//!
//! A claim whose data source is another claim gets its volume from a clone operation. A deleted
//! claim also remains until its backups and clones have read it.
//!
//! Invariant: a volume is released only if the snapshot has no claim with the UID that it is bound
//! to.

use quorate_objects::{
    kinds::STORAGECLASSES,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_storage::persistent_volume::default_class;

pub(crate) use self::{
    claim::{data_loss_reason, reconcile as reconcile_claim},
    error::ProvisionError,
    matching::{Provisioner, matching_volumes, requested_bytes, waits_for_consumer},
    provision::{PROVISIONED_BY, bind_static, provision},
    reclaim::reconcile as reconcile_volume,
    replicas::{ReplicaError, ReplicaPlacer, create_replicated},
    selected_node::{SELECTED_NODE, select_node, was_tried},
};

mod claim;
mod error;
mod matching;
mod provision;
mod reclaim;
mod replicas;
mod selected_node;

/// Returns the unfinished pods that use a claim.
pub(crate) fn claim_users<'a>(objects: &'a Snapshot, claim: &Object) -> Vec<&'a Object> {
    objects.pods_using_claim(claim).map(|pod| &pod.object).filter(|pod| !pod.as_pod().is_finished()).collect()
}

/// Returns the storage class that a claim names, or the default class.
///
/// # Errors
/// Fails if there is no such class.
pub(crate) fn storage_class<'a>(objects: &'a Snapshot, claim: &Object) -> Result<&'a Stored, ProvisionError> {
    match claim.as_storage().class_name() {
        Some("") => Err(ProvisionError::EmptyClassName),
        Some(name) => {
            let class = objects.find(&STORAGECLASSES, None, name).map(AsRef::as_ref);
            class.ok_or_else(|| ProvisionError::ClassNotFound { class: name.to_owned() })
        }
        None => default_class(objects).ok_or(ProvisionError::NoDefaultClass),
    }
}

#[cfg(test)]
mod tests;
