//! The progress of the node's data plane, for the subsystems that must wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use quorate_proto::kv::txn::Revision;
use quorate_routing::endpoints::ServiceEndpoints;

/// The state whose network policies the kernel enforces, and the pods whose DNS settings apply.
#[derive(Debug, Default)]
pub struct Enforced {
    /// The revision of the snapshot that the rules were derived from.
    pub revision: Revision,
    /// The address of each local pod, by UID.
    pub pods: BTreeMap<String, Ipv4Addr>,
    /// The nodes to which the ports of replicated volumes are open. While it has one, they are closed to all else.
    pub replication_peers: BTreeSet<String>,
    /// The address of each pod with its own DNS settings in the published zone, by UID. It
    /// does not depend on the kernel.
    pub dns_clients: BTreeMap<String, Ipv4Addr>,
    /// The Services of the last pass, whether or not the kernel has accepted them. `None` before the first.
    pub services: Option<Arc<[Arc<ServiceEndpoints>]>>,
}
