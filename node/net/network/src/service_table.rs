//! Service table: listen addresses and their endpoints (pure).
//!
//! The kernel data plane and the userspace proxy each serve a part of the same table.
//!
//! Invariant: the table contains no address reserved for another component of this node.

mod builder;
mod endpoint_selection;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use ipnet::{IpNet, Ipv4Net};
use quorate_objects::{
    dual_stack::{DualStack, Family},
    ports::Protocol,
};
use quorate_routing::endpoints::{HostPort, PodPort, ServiceEndpoints};
use thiserror::Error;

use crate::topology::Mode;

/// The settings of a node that determine its service table.
#[derive(Debug, Clone)]
pub struct ServiceConfig {
    /// This node's name, as it appears in endpoints.
    pub node: String,
    /// This node's mode.
    pub mode: Mode,
    /// The service CIDR. Services with addresses outside it are not served.
    pub service_range: Ipv4Net,
    /// The IPv6 ranges of pods and Services.
    pub dual_stack: DualStack,
    /// Service addresses and ports that other components of this node listen on: DNS and the API
    /// server.
    pub reserved: Vec<SocketAddrV4>,
}

impl ServiceConfig {
    /// Returns whether an address is in the service range of its family.
    pub(crate) fn is_service_address(&self, address: IpAddr) -> bool {
        self.dual_stack.to_ipv4(address).is_some_and(|address| self.service_range.contains(&address))
    }
}

/// A protocol and address to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenAddr {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The service's address, or the node's own.
    pub address: SocketAddr,
}

impl ListenAddr {
    /// Returns the key for all ports and protocols of an address that have no entry of their own. No
    /// Service can have port 0. It counts as UDP, so that stale flows are removed as for a UDP port.
    pub(crate) const fn all_ports(address: IpAddr) -> Self {
        Self { protocol: Protocol::Udp, address: SocketAddr::new(address, 0) }
    }

    /// Returns whether this is a key of [`Self::all_ports`].
    pub(crate) const fn is_all_ports(&self) -> bool {
        self.address.port() == 0
    }

    pub(crate) const fn family(&self) -> Family {
        Family::of(self.address.ip())
    }
}

/// A service port or a pod's host port, with its endpoints.
#[derive(Debug)]
pub(crate) struct ServicePort {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: u16,
    /// The endpoints. Those that are marked as ready receive new connections.
    pub(crate) endpoints: Vec<PodPort>,
    /// With `externalTrafficPolicy: Local`, the endpoints for this node's own processes and pods, whose traffic
    /// is not external. Only the kernel data plane uses them.
    pub(crate) internal_endpoints: Vec<PodPort>,
    pub(crate) affinity: Option<Affinity>,
    /// The only clients that may connect.
    pub(crate) source_ranges: Option<Vec<IpNet>>,
}

/// `ClientIP` session affinity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Affinity {
    /// The idle time after which a client is forgotten.
    pub(crate) seconds: u32,
    /// Whether a new client's endpoint follows from its address, so that all nodes select the same
    /// one. A Service with a short timeout expects clients to move, so its choice is random.
    pub(crate) is_hashed: bool,
}

impl ServicePort {
    /// Returns whether a client may connect.
    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        self.source_ranges.as_ref().is_none_or(|ranges| ranges.iter().any(|range| range.contains(&client)))
    }
}

/// The inputs from which a table is built.
pub(crate) struct Sources<'a> {
    /// This node's own addresses, for node ports and host ports.
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) services: &'a [Arc<ServiceEndpoints>],
    pub(crate) host_ports: &'a [HostPort],
    /// The zone of each node that has one, by node name.
    pub(crate) zones: &'a BTreeMap<&'a str, &'a str>,
}

/// All ports that this node serves.
#[derive(Debug, Default)]
pub(crate) struct ServiceTable {
    /// The ports on addresses that a socket can be bound to.
    pub(crate) ports: BTreeMap<ListenAddr, Arc<ServicePort>>,
    /// The ports on floating and external addresses, which are not this node's own.
    pub(crate) virtual_ports: BTreeMap<ListenAddr, Arc<ServicePort>>,
    /// The cluster IPs that forward their unlisted ports, by [`ListenAddr::all_ports`]. Only the kernel can
    /// serve them.
    pub(crate) all_ports: BTreeMap<ListenAddr, Arc<ServicePort>>,
    /// The requested ports that are not served.
    pub(crate) rejected: BTreeMap<ListenAddr, Rejection>,
    /// Endpoints of local pods, ready or terminating, which other nodes may dial.
    pub(crate) local_endpoints: BTreeSet<LocalEndpoint>,
}

impl ServiceTable {
    /// Builds the table.
    pub(crate) fn build(config: &ServiceConfig, sources: &Sources<'_>) -> Self {
        builder::build(config, sources)
    }
}

/// A port of a local pod that backs a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LocalEndpoint {
    pub(crate) protocol: Protocol,
    pub(crate) address: SocketAddrV4,
}

/// The reason why a requested port is not served.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Rejection {
    /// `owner` and `claimant` have the form `namespace/name`, and `kind` is `service` or `pod`.
    #[error("port is already used by {owner}, so {kind} {claimant} receives no traffic on it")]
    PortTaken { owner: String, kind: &'static str, claimant: String },
    #[error("{address} is outside the service range {range}")]
    OutsideServiceRange { address: Ipv4Addr, range: Ipv4Net },
    #[error("the `hostIP` of pod {pod} is not an address of this node; use one that is, or omit it")]
    ForeignHostIp { pod: String },
    #[error("the userspace proxy cannot forward SCTP; this node needs the kernel data plane")]
    SctpRelayed,
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
            Protocol::Sctp => "SCTP",
        };
        write!(formatter, "{}/{protocol}", self.address)
    }
}
