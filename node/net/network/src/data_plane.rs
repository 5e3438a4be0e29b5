//! The kernel data plane: plans the ruleset and the routes from the cluster's state, and sends the
//! differences to the kernel.
//!
//! It leaves a Service port to the userspace proxy only if a node of one of the port's endpoints uses
//! [`Mode::Relay`](crate::Mode::Relay), or if IPv6 clients need endpoints that have only IPv4.

mod backend;
mod floating_state;
mod frontends;
mod host_listeners;
mod planner;
mod rule_coverage;
mod service_cache;
mod setup;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    ops::RangeInclusive,
    sync::Arc,
};

use quorate_routing::{
    endpoints::{HostPort, ServiceEndpoints},
    network_policy::PolicyTable,
};

pub use self::{
    backend::KernelBackend,
    frontends::DaemonListeners,
    setup::{pod_mtu, probe},
};
pub(crate) use self::{backend::KernelPlan, setup::sample_ruleset};
use crate::{
    service_table::{ServiceConfig, ServiceTable, Sources},
    topology::NodeInfo,
};

/// The state of the cluster that the data plane implements.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// All nodes, including this one.
    pub nodes: Vec<NodeInfo>,
    /// All Services with their endpoints.
    pub services: Arc<[Arc<ServiceEndpoints>]>,
    /// The host ports of this node's pods.
    pub host_ports: Vec<HostPort>,
    /// The addresses of this node's pods.
    pub local_pods: BTreeSet<Ipv4Addr>,
    /// The policies that select this node's pods.
    pub policies: Arc<PolicyTable>,
    /// This machine's addresses, on which node ports are open.
    pub addresses: Vec<IpAddr>,
    /// The floating address of the API and the Ingress controller.
    pub cluster_address: Option<IpAddr>,
    /// The ports of the built-in Ingress controller. Empty while it has no Ingress.
    pub ingress_ports: Vec<u16>,
    /// Those of them that this node's controller cannot bind, because a host process has them.
    pub blocked_ingress_ports: BTreeSet<u16>,
    /// All addresses that are configured to float, whether or not they are usable.
    pub floating_ranges: Vec<RangeInclusive<IpAddr>>,
    /// The names of the nodes that have the other copies of this node's replicated volumes.
    pub replication_peers: BTreeSet<String>,
}

impl Desired {
    /// Returns the zone of each node that has one, by node name.
    fn zones(&self) -> BTreeMap<&str, &str> {
        self.nodes.iter().filter_map(|node| Some((node.name.as_str(), node.zone.as_deref()?))).collect()
    }

    /// Builds the table of all Services and host ports.
    pub(crate) fn service_table(&self, config: &ServiceConfig) -> ServiceTable {
        let zones = self.zones();
        let sources = Sources {
            addresses: &self.addresses,
            services: &self.services,
            host_ports: &self.host_ports,
            zones: &zones,
        };
        ServiceTable::build(config, &sources)
    }
}
