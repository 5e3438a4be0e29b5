//! Compares a machine with the host requirements, and names the repair of each violation (pure).
//!
//! A repair can enable others: a new device needs an address before it can have routes. The caller
//! therefore checks again until nothing is left to try.

mod forwarding;
mod links;
mod routes;
mod settings;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use ipnet::IpNet;
use quorate_proto::ids::NodeId;

pub(crate) use self::settings::BRIDGE_NETFILTER;
pub(super) use self::{
    forwarding::{ForwardingRules, ForwardingState},
    links::KnownBridge,
    routes::{cluster_ranges, contested_address, sample_addresses},
    settings::{IPV4_FORWARDING, IPV6_FORWARDING, forwarding_setting},
};
use super::requirement::Requirement;
use crate::{
    kernel::{
        netlink::{Link, MAIN_TABLE, NextHop, Route},
        sysctl,
    },
    pod_network::PodNetwork,
    topology::{Mode, NodeInfo},
};

/// The settings of a node that determine its requirements.
#[derive(Debug, Clone)]
pub struct HostConfig {
    /// The address ranges and the bridge.
    pub network: PodNetwork,
    /// The mode in which the node runs.
    pub mode: Mode,
    /// The MTU of new pods.
    pub mtu: u16,
    /// The node's first address.
    pub address: Option<IpAddr>,
}

/// The part of the cluster's state that determines a node's requirements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topology {
    pub(crate) node: NodeId,
    /// All nodes, including this one.
    pub(crate) nodes: Vec<NodeInfo>,
    /// This machine's addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// A new pod's containers wait for a check, which makes sure that the bridge filters their traffic.
    pub(crate) local_pods: BTreeSet<Ipv4Addr>,
}

/// The observed state of the kernel.
#[derive(Debug, Default)]
pub(super) struct HostState {
    pub(super) links: Vec<Link>,
    /// Default routes, Quorate's routes, and those within the cluster's ranges.
    pub(super) routes: Vec<Route>,
    /// The interface that the kernel selects for each of the [`sample_addresses`], and each [`contested_address`].
    pub(super) lookups: BTreeMap<IpAddr, Option<u32>>,
}

impl HostState {
    fn link_named(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    fn link_name(&self, index: u32) -> &str {
        self.links.iter().find(|link| link.index == index).map_or("an unknown interface", |link| link.name.as_str())
    }
}

/// A way in which the machine fails to meet a requirement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The requirement.
    pub requirement: Requirement,
    /// What is wrong.
    pub message: String,
    /// `None` if the node must leave it to the operator.
    pub(super) repair: Option<Repair>,
}

impl Violation {
    pub(super) fn without_repair(requirement: Requirement, message: String) -> Self {
        Self { requirement, message, repair: None }
    }

    fn with_repair(requirement: Requirement, message: String, repair: Repair) -> Self {
        Self { requirement, message, repair: Some(repair) }
    }
}

/// One change to the kernel. Links are given by their indices.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Repair {
    Set { setting: String, value: &'static str },
    SetForwardingRules(ForwardingRules),
    LoadBridgeNetfilter,
    EnableBridgeNetfilter,
    CreateBridge { mac: Vec<u8> },
    CreateTunnel,
    SetUp { link: u32 },
    SetMtu { link: u32, mtu: u32 },
    Attach { port: u32, bridge: u32 },
    EnableHairpin { port: u32 },
    AddAddress { link: u32, address: IpNet },
    RemoveAddress { link: u32, address: IpNet },
    AddServiceRoute,
    AddRoute { network: IpNet, hop: NextHop },
    RemoveRoute { network: IpNet, hop: Option<NextHop> },
}

/// Everything that a check reads.
pub(super) struct Check<'a> {
    pub(super) config: &'a HostConfig,
    /// `None` outside the daemon. The routes to `direct` nodes are then not checked.
    pub(super) topology: Option<&'a Topology>,
    /// `None` outside the daemon. The rules for forwarded traffic are then not checked.
    pub(super) forwarding: Option<&'a ForwardingState>,
    /// `None` until the container runtime has set up the bridge.
    pub(super) bridge: Option<&'a KnownBridge>,
    pub(super) state: &'a HostState,
    /// Reads a setting by its path below `/proc/sys/net`.
    pub(super) read_setting: &'a dyn Fn(&str) -> Option<String>,
}

impl Check<'_> {
    /// Returns the violations, in the order in which to repair them. The ruleset and the firewall are not
    /// part of the state, because listing them is slow.
    pub(super) fn violations(&self) -> Vec<Violation> {
        let mut found = Vec::from_iter(forwarding::check(self));
        found.extend(settings::check(self));
        found.extend(links::check(self));
        found.extend(routes::check(self));
        found
    }

    fn is_relaying(&self) -> bool {
        self.config.mode == Mode::Relay
    }

    /// Returns whether the node uses IPv6, and the machine has it.
    fn has_ipv6(&self) -> bool {
        let is_disabled = (self.read_setting)(sysctl::IPV6_DISABLED);
        self.config.network.dual_stack.is_enabled() && is_disabled.as_deref() == Some("0")
    }

    /// Returns whether the node can use the family of an address.
    fn can_use(&self, address: IpAddr) -> bool {
        address.is_ipv4() || self.has_ipv6()
    }

    /// Returns the pod bridge, once the container runtime has set it up.
    fn bridge_link(&self) -> Option<&Link> {
        self.bridge?;
        self.state.link_named(&self.config.network.bridge)
    }

    /// Returns the indices of the link with the node's address, and of those with an IPv4 default route.
    fn uplinks(&self) -> BTreeSet<u32> {
        let mut indices = BTreeSet::from_iter(self.uplink().map(|link| link.index));
        for route in &self.state.routes {
            if route.table == MAIN_TABLE && route.network.prefix_len() == 0 && route.network.addr().is_ipv4() {
                indices.extend(route.hop.map(|hop| hop.interface));
            }
        }
        indices
    }

    /// Returns the link that has the node's address.
    fn uplink(&self) -> Option<&Link> {
        let address = self.config.address.filter(|address| !address.is_loopback())?;
        self.state.links.iter().find(|link| link.has_address(address))
    }
}
