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
