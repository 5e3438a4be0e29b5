//! The facts about the cluster and the images that a conversion depends on.
//!
//! `quorate compose up` collects them. The default describes a conversion without a cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::rpc::image_config::ImageConfig;

use crate::cluster::{Cluster, ExistingClaim, MountRecord};

/// The place where a project is deployed.
#[derive(Debug, Clone, Default)]
pub struct Site {
    /// The node on which the client runs. `None` if it runs on another machine.
    pub local_node: Option<String>,
    /// The node on which the client runs, if Pod Security makes the project treat it as another machine.
    pub confined_node: Option<String>,
    /// Whether the namespace admits no pod with a host path.
    pub forbids_host_paths: bool,
    /// Whether the cluster is still being upgraded from a release that refuses the newest container options.
    pub lacks_confining_options: bool,
    /// Whether the cluster can give a volume in place a backup of its own.
    pub supports_separate_volumes: bool,
    /// Whether a node runs its pods on a Docker Engine, if that is known.
    pub has_docker_node: Option<bool>,
    /// The hashes of the names of the cluster's `internal` networks.
    pub internal_networks: BTreeSet<u32>,
    /// The nodes, and the storage that the project already has. `None` without a cluster.
    pub cluster: Option<Cluster>,
    /// The images that have been resolved, by their names in the file.
    pub images: BTreeMap<String, ResolvedImage>,
}

impl Site {
    /// Returns the claim of that name, if the cluster has one.
    #[must_use]
    pub fn claim(&self, name: &str) -> Option<&ExistingClaim> {
        self.cluster.as_ref()?.claims.get(name)
    }

    /// Returns whether this machine's Docker Engine may have the project's data. Once the project is deployed, that on a
    /// machine that is no node is a copy for development.
    #[must_use]
    pub fn may_take_over(&self) -> bool {
        self.record().is_none() || self.local_node.is_some() || self.confined_node.is_some()
    }

    /// Returns whether the project may get new volumes in place, and real paths in place of read-only copies.
    pub(crate) const fn allows_paths_in_place(&self) -> bool {
        !self.forbids_host_paths
    }

    /// Returns the record of the previous deployment, if the cluster has one.
    pub(crate) fn record(&self) -> Option<&MountRecord> {
        self.cluster.as_ref()?.record.as_ref()
    }
}

/// The image that a name refers to for one deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedImage {
    /// The reference for pod templates, which selects the same image on every node.
    pub reference: String,
    /// The parts of the image's configuration that Kubernetes ignores and Compose honours.
    pub config: ImageConfig,
}
