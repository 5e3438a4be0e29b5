//! The facts about nodes that every user may know, whatever the user's roles.
//!
//! They are JSON so that fields can be added.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::ClusterId;

/// The response to [`super::Request::Summary`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSummary {
    /// The number of members and workers.
    pub node_count: usize,
    /// Always false. The CLI of release 0.5 reads it.
    pub has_legacy_nodes: bool,
    /// Always true. The CLI of release 0.5 reads it.
    #[serde(default)]
    pub supports_projects: bool,
    /// Whether one of them runs its pods on a Docker Engine. `None` until they have reported their runtimes.
    #[serde(default)]
    pub has_docker_node: Option<bool>,
    /// Always true. The CLI of release 0.5 reads it.
    pub supports_releases: bool,
    /// Whether all members apply the container options that the last release lacks.
    pub has_confining_options: bool,
    /// Whether a volume in place can have a backup of its own.
    pub supports_separate_volumes: bool,
    /// Whether the cluster performs the operations on Compose projects.
    pub owns_projects: bool,
    /// The hashes of the names of all `internal` Compose networks. A name would let any user join its network.
    #[serde(default)]
    pub internal_networks: BTreeSet<u32>,
    /// The name of the user who asks. The CLI of release 0.5 reads it.
    pub user: String,
}

/// The file next to the daemon's socket that tells any local user which node this machine is. Only a
/// node that runs pods has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeMarker {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The node's name.
    pub name: String,
}

impl NodeMarker {
    /// The name of the file.
    pub const FILE_NAME: &'static str = "local-node.json";
}
