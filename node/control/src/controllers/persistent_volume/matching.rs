//! Matching of unbound claims to static volumes and to provisioners.
//!
//! Invariant: a provisioned volume is never matched. It holds another claim's data, so a claim must
//! name it explicitly.
//!
//! Invariant: a claim with a data source gets only a volume that is reserved for it or that it names.
//! Any other would lack the data.

use quorate_objects::{
    kinds::PERSISTENTVOLUMES,
    meta::{resource_list::ResourceList, selector::Selector},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_storage::{
    csi,
    persistent_volume::{self, PROVISIONER},
};
use serde_json::Value;

use super::error::ProvisionError;

/// The provisioner of a class that has only static volumes.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The source of a new volume for a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provisioner<'a> {
    Builtin,
    /// A controller with this name, which watches claims.
    External(&'a str),
}

impl<'a> Provisioner<'a> {
    /// Returns the provisioner of a claim's class.
    ///
    /// # Errors
    /// Fails if no volume can be provisioned for the claim.
    pub(crate) fn of(class: &'a Object, claim: &Object) -> Result<Self, ProvisionError> {
        let class_name = || class.name().to_owned();
        // Both built-in provisioners serve the same claims.
        let name = class.text(&["provisioner"]).filter(|_| !persistent_volume::is_replicated_class(class));
        match name.unwrap_or(PROVISIONER) {
            NO_PROVISIONER => Err(ProvisionError::NoProvisioner { class: class_name() }),
            PROVISIONER if claim.as_storage().is_shared() => Err(ProvisionError::SharedAccess { class: class_name() }),
            PROVISIONER if claim.as_claim().selector().is_some() => {
                Err(ProvisionError::Selector { class: class_name() })
            }
            PROVISIONER if claim.as_storage().is_block() => Err(ProvisionError::BlockMode { class: class_name() }),
            PROVISIONER if attributes_class(claim).is_some() => {
                Err(ProvisionError::AttributesClass { class: class_name() })
            }
            PROVISIONER if has_data_source(claim) => Err(match persistent_volume::clone_source(claim) {
                Some(source) => ProvisionError::AwaitsClone { claim: source.to_owned() },
                None => ProvisionError::DataSource { class: class_name() },
            }),
            PROVISIONER => Ok(Self::Builtin),
            name => Ok(Self::External(name)),
        }
    }
}

/// Returns whether the claims of a class stay unbound until the scheduler places their first pod.
pub(crate) fn waits_for_consumer(class: &Object) -> bool {
    class.text(&["volumeBindingMode"]) != Some("Immediate")
}

/// Returns whether a volume's `claimRef` names a claim. Without a UID, it reserves the volume for a
/// future claim of that name.
pub(super) fn is_reserved_for(volume: &Object, claim: &Object) -> bool {
    let reference = volume.as_volume().claim_ref();
    let [namespace, name, uid] =
        [reference.namespace(), reference.name(), reference.uid()].map(|text| text.filter(|text| !text.is_empty()));
    (namespace, name) == (claim.namespace(), Some(claim.name())) && uid.is_none_or(|uid| uid == claim.uid())
}

/// Returns the static volumes that satisfy a claim: those reserved for it, then the smallest.
pub(crate) fn matching_volumes<'a>(objects: &'a Snapshot, claim: &Object) -> Vec<&'a Stored> {
    let requested = requested_bytes(claim);
    let selector = Selector::from_value(claim.as_claim().selector().unwrap_or(&Value::Null));
    let class = claim.as_storage().class_name().unwrap_or_default();
    let is_available = |volume: &Object| {
        volume.as_volume().claim_ref_json().is_none()
            && !has_data_source(claim)
            && volume.as_storage().class_name().unwrap_or_default() == class
            && attributes_class(volume) == attributes_class(claim)
            && selector.as_ref().is_ok_and(|selector| selector.selects(volume))
            && has_access_modes(volume, claim)
    };
    let mut volumes: Vec<&Stored> = objects.list(&PERSISTENTVOLUMES).map(AsRef::as_ref).collect();
    volumes.retain(|volume| {
        let object = &volume.object;
        !persistent_volume::is_provisioned(object)
            && !object.is_terminating()
            && (is_reserved_for(object, claim) || is_available(object))
            && object.as_storage().is_block() == claim.as_storage().is_block()
            && capacity_bytes(object) >= requested
    });
    volumes.sort_by_key(|volume| (!is_reserved_for(&volume.object, claim), capacity_bytes(&volume.object)));
    volumes
}

/// Returns the field in which a volume does not satisfy the claim that names it.
pub(super) fn mismatched_field(volume: &Object, claim: &Object) -> Option<&'static str> {
    if volume.as_storage().is_block() != claim.as_storage().is_block() {
        return Some("volumeMode");
    }
    // The other fields have no effect on a directory.
    csi::driver_of(volume)?;
    if capacity_bytes(volume) < requested_bytes(claim) {
        Some("capacity")
    } else if !has_access_modes(volume, claim) {
        Some("accessModes")
    } else if attributes_class(volume) != attributes_class(claim) {
        Some("volumeAttributesClassName")
    } else {
        None
    }
}

/// Returns the size that a claim requests.
pub(crate) fn requested_bytes(claim: &Object) -> Option<i64> {
    ResourceList::from_quantities(claim.as_claim().requests()).get("storage")
}

fn capacity_bytes(volume: &Object) -> Option<i64> {
    ResourceList::from_quantities(volume.as_volume().capacity()).get("storage")
}

/// Returns the VolumeAttributesClass of a claim or a volume.
pub(super) fn attributes_class(object: &Object) -> Option<&str> {
    object.as_storage().attributes_class_name().filter(|name| !name.is_empty())
}

fn has_data_source(claim: &Object) -> bool {
    let sources = [claim.as_claim().data_source(), claim.as_claim().data_source_ref()];
    sources.into_iter().flatten().any(|source| source["name"].is_string())
}

fn has_access_modes(volume: &Object, claim: &Object) -> bool {
    let modes = volume.as_storage().access_modes();
    claim.as_storage().access_modes().iter().all(|mode| modes.contains(mode))
}
