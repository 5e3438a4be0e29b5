//! Addresses that must not float: those of nodes, of other machines and of the cluster's own ranges.
//!
//! The store knows only the addresses that nodes advertise. A node reports what else it finds on its
//! LAN in the condition [`CONDITION`], whose message is a list such as `192.168.1.1=Gateway`.
//!
//! Invariant: only a member's report takes an address from a Service. A worker's report explains why
//! that worker does not announce it.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use quorate_objects::{kinds::NODES, object::Object, snapshot::Snapshot};
use thiserror::Error;

use crate::{
    network_settings::{NetworkSettings, is_routable},
    node_address::RANGE_FIELDS,
};

/// The type of the Node condition, which exists only while the node has something to report.
pub const CONDITION: &str = "FloatingAddressesInUse";

/// The start of the warning about a `cluster-address` with a conflict, which follows.
pub const UNUSED_CLUSTER_ADDRESS: &str = "the `cluster-address` is not used: ";

/// Maximum number of addresses that one node reports.
const MAX_REPORTED: usize = 512;

/// What a node has found at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AddressUse {
    /// One of the node's interfaces has the address.
    #[error("is one of its own addresses")]
    Own,
    /// One of the node's routes leads through the address.
    #[error("is one of its gateways")]
    Gateway,
    /// The address is the first or the last of one of the node's subnets.
    #[error("is the network or broadcast address of its subnet")]
    Subnet,
    /// Another machine answers ARP or NDP for the address.
    #[error("is used by another machine")]
    OtherMachine,
    /// The node could serve the address, but only nodes that cannot are in its subnet. This is no conflict.
    #[error("is outside its subnets, while no node in that subnet can serve it")]
    OffSubnet,
}

impl AddressUse {
    const ALL: [Self; 5] = [Self::Own, Self::Gateway, Self::Subnet, Self::OtherMachine, Self::OffSubnet];

    /// The name in the condition. It is stored, so it must not change.
    const fn name(self) -> &'static str {
        match self {
            Self::Own => "Own",
            Self::Gateway => "Gateway",
            Self::Subnet => "Subnet",
            Self::OtherMachine => "OtherMachine",
            Self::OffSubnet => "OffSubnet",
        }
    }
}

/// The findings of one node.
pub type AddressUses = BTreeMap<IpAddr, AddressUse>;

/// Returns the message of the condition, or `None` if there is nothing to report.
#[must_use]
pub fn encode(uses: &AddressUses) -> Option<String> {
    let entries = uses.iter().take(MAX_REPORTED).map(|(address, found)| format!("{address}={}", found.name()));
    (!uses.is_empty()).then(|| Vec::from_iter(entries).join(" "))
}

/// Returns what a node reports. The report of a lost node is out of date, and counts as empty.
#[must_use]
pub fn reported_by(node: &Object) -> AddressUses {
    let condition = node.condition(CONDITION).filter(|_| node.as_node().ready_status() != Some("Unknown"));
    let message = condition.and_then(|condition| condition["message"].as_str()).unwrap_or_default();
    let decode = |entry: &str| -> Option<(IpAddr, AddressUse)> {
        let (address, name) = entry.split_once('=')?;
        Some((address.parse().ok()?, AddressUse::ALL.into_iter().find(|found| found.name() == name)?))
    };
    message.split(' ').take(MAX_REPORTED).filter_map(decode).collect()
}

/// The reason why an address must not float.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AddressConflict {
    /// A node advertises the address.
    #[error("{address} is an address of node {node}")]
    Node {
        /// The address.
        address: IpAddr,
        /// The node's name.
        node: String,
    },
    /// A node has found the address in use.
    #[error("node {node} reports that {address} {found}")]
    Reported {
        /// The address.
        address: IpAddr,
        /// The name of the reporting node.
        node: String,
        /// The finding.
        found: AddressUse,
    },
    /// The address is in the pod range or the service range.
    #[error("{0} is in the cluster's range {1}")]
    ClusterRange(IpAddr, IpNet),
    /// Other machines cannot reach the address.
    #[error("{0} is not a routable address")]
    NotRoutable(IpAddr),
}

/// The state of a cluster that decides which addresses may float.
#[derive(Debug)]
pub struct ConflictCheck<'a> {
    snapshot: &'a Snapshot,
    ranges: Vec<IpNet>,
    reported: BTreeMap<IpAddr, AddressConflict>,
}

impl<'a> ConflictCheck<'a> {
    /// Reads the cluster's ranges and its members' reports.
    #[must_use]
    pub fn read(snapshot: &'a Snapshot) -> Self {
        let cluster = snapshot.cluster().map(|stored| &stored.object);
        let ranges = RANGE_FIELDS.iter().filter_map(|path| cluster?.text(path)?.parse().ok()).collect();
        let mut reported = BTreeMap::new();
        for member in snapshot.members() {
            let in_use = reported_by(&member.object).into_iter().filter(|(_, found)| *found != AddressUse::OffSubnet);
            for (address, found) in in_use {
                let node = member.key.name().to_owned();
                reported.entry(address).or_insert(AddressConflict::Reported { address, node, found });
            }
        }
        Self { snapshot, ranges, reported }
    }

    /// Returns the reason, if any, why an address must not float.
    #[must_use]
    pub fn conflict(&self, address: IpAddr) -> Option<AddressConflict> {
        if !is_routable(address) {
            return Some(AddressConflict::NotRoutable(address));
        }
        if let Some(range) = self.ranges.iter().find(|range| range.contains(&address)) {
            return Some(AddressConflict::ClusterRange(address, *range));
        }
        if let Some(node) = self.snapshot.with_address(&NODES, address).first() {
            return Some(AddressConflict::Node { address, node: node.key.name().to_owned() });
        }
        self.reported.get(&address).cloned()
    }
}

/// Returns the `cluster-address` if one is set, or the reason why it is not used.
#[must_use]
pub fn cluster_address(snapshot: &Snapshot) -> Option<Result<IpAddr, AddressConflict>> {
    let address = NetworkSettings::read(snapshot).cluster_address?;
    Some(ConflictCheck::read(snapshot).conflict(address).map_or(Ok(address), Err))
}

/// Returns warnings about the floating addresses of new settings that will not be used.
#[must_use]
pub fn settings_warnings(settings: &NetworkSettings, snapshot: &Snapshot) -> Vec<String> {
    const MAX_WARNINGS: usize = 8;
    let check = ConflictCheck::read(snapshot);
    let mut warnings = Vec::new();
    if let Some(conflict) = settings.cluster_address.and_then(|address| check.conflict(address)) {
        warnings.push(format!("{UNUSED_CLUSTER_ADDRESS}{conflict}"));
    }
    let pool = &settings.address_pool;
    for range in &check.ranges {
        if pool.iter().any(|part| *part.start() <= range.broadcast() && range.network() <= *part.end()) {
            warnings.push(format!("the part of the `address-pool` in the cluster's range {range} is skipped"));
        }
    }
    let of_nodes = snapshot.nodes().flat_map(|node| node.object.as_node().addresses());
    for address in of_nodes.filter(|address| pool.iter().any(|part| part.contains(address))).take(MAX_WARNINGS) {
        warnings.extend(check.conflict(address).map(|conflict| format!("{conflict}, so the `address-pool` skips it")));
    }
    warnings
}
