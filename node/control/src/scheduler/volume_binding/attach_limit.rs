//! The limit on the number of volumes that a CSI driver can attach to a node, from its CSINode.
//!
//! A volume counts once, however many pods use it. It counts from the moment that its pod is placed
//! until it is detached.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{CSINODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_storage::csi;

use crate::{
    controllers::persistent_volume::storage_class,
    scheduler::{filter::FitError, node_info::NodeInfo},
};

/// A volume that counts against the limit of its driver.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DriverVolume<'a> {
    driver: &'a str,
    /// The volume's unique name, or its claim's key while it does not exist.
    id: String,
}

impl<'a> DriverVolume<'a> {
    /// Identifies a PersistentVolume. Returns `None` if it is not a CSI volume.
    pub(super) fn existing(volume: &'a Object) -> Option<Self> {
        Some(Self { driver: csi::driver_of(volume)?, id: csi::unique_name_of(volume)? })
    }

    /// Identifies the volume that the provisioner of a class will create for a claim.
    pub(super) fn planned(claim: &Stored, class: &'a Object) -> Option<Self> {
        Some(Self { driver: class.text(&["provisioner"])?, id: claim.key.as_str().to_owned() })
    }

    fn of_claim(objects: &'a Snapshot, namespace: Option<&str>, name: &str) -> Option<Self> {
        let claim = objects.find(&PERSISTENTVOLUMECLAIMS, namespace, name)?;
        match claim.object.as_claim().bound_volume() {
            Some(volume) => Self::existing(&objects.find(&PERSISTENTVOLUMES, None, volume)?.object),
            None => Self::planned(claim, &storage_class(objects, &claim.object).ok()?.object),
        }
    }
}

/// Returns an error if the `wanted` volumes would exceed a driver's limit on a node.
pub(super) fn fit_error(objects: &Snapshot, node: &NodeInfo, wanted: &BTreeSet<DriverVolume<'_>>) -> Option<FitError> {
    let object = node.registered.as_ref()?.object();
    let csi_node = objects.find(&CSINODES, None, object.name())?;
    for entry in csi_node.object.items(&["spec", "drivers"]) {
        let Some(driver) = entry["name"].as_str() else { continue };
        let Some(limit) = entry["allocatable"]["count"].as_u64() else { continue };
        let own: Vec<&DriverVolume<'_>> = wanted.iter().filter(|volume| volume.driver == driver).collect();
        if own.is_empty() {
            continue;
        }
        let present = present_volumes(objects, node, object, driver);
        let added = own.iter().filter(|volume| !present.contains(&volume.id)).count();
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        if added > 0 && present.len() + added > limit {
            return Some(FitError::VolumeLimit { driver: driver.to_owned() });
        }
    }
    None
}

/// Returns the IDs of a driver's volumes that a node's pods need, or that are still attached to it.
fn present_volumes(objects: &Snapshot, node: &NodeInfo, object: &Object, driver: &str) -> BTreeSet<String> {
    let prefix = csi::unique_name(driver, "");
    let attached = object.as_node().granted_volumes();
    let mut present: BTreeSet<String> = attached.filter(|name| name.starts_with(&prefix)).map(str::to_owned).collect();
    for pod in node.pods.values() {
        for name in &pod.claims {
            let volume = DriverVolume::of_claim(objects, pod.stored.key.namespace(), name);
            present.extend(volume.filter(|volume| volume.driver == driver).map(|volume| volume.id));
        }
    }
    present
}
