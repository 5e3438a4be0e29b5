//! What a node reports about CSI drivers and volumes. These are wire types, so append new variants only.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A CSI driver that is registered on a node, with its response to `NodeGetInfo`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiDriverReport {
    /// The driver's name.
    pub name: String,
    /// The driver's ID of the node.
    pub node_id: String,
    /// The topology segments of the node, which become its labels.
    pub topology: BTreeMap<String, String>,
    /// The number of the driver's volumes that the node can use, if it is limited.
    pub max_volumes: Option<u32>,
}

impl CsiDriverReport {
    /// Returns whether a label is recognizably the driver's: its prefix has the part `topology` or
    /// `csi`, or is in the driver's domain. The domains of Kubernetes never belong to a driver.
    ///
    /// The node chooses the driver's name, so its domain counts only if the driver `is_installed`,
    /// which means that it has a CSIDriver object.
    #[must_use]
    pub fn owns_label(&self, key: &str, is_installed: bool) -> bool {
        let Some((prefix, _)) = key.split_once('/') else { return false };
        let domain = base_domain(prefix);
        if ["kubernetes.io", "k8s.io"].contains(&domain) {
            return false;
        }
        let is_own_domain = is_installed && domain == base_domain(&self.name);
        is_own_domain || prefix.split('.').any(|part| part == "topology" || part == "csi")
    }
}

/// Returns the last two parts of a domain name.
fn base_domain(name: &str) -> &str {
    name.rmatch_indices('.').nth(1).map_or(name, |(dot, _)| &name[dot + 1..])
}

/// The progress of `NodeExpandVolume`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpansionStep {
    /// The node is about to call the driver.
    Started,
    /// The volume has its new size.
    Finished,
    /// The driver has returned an error.
    Failed {
        /// The driver's message.
        message: String,
        /// Whether another attempt with the same size cannot succeed.
        is_final: bool,
    },
}

/// A measurement of the space of local volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceReport {
    /// The file system that holds the node's volumes.
    Free {
        /// The free space.
        bytes: u64,
    },
    /// A volume on the node.
    Used {
        /// The PersistentVolume's name.
        volume: String,
        /// The PersistentVolume's UID.
        uid: String,
        /// The used space, or `None` if the volume is within its request again.
        bytes: Option<u64>,
    },
}
