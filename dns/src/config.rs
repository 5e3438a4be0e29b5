//! DNS server configuration: listen addresses, limits and the authoritative zones, which are the
//! cluster domain and the reverse zones of the service and pod ranges.
//!
//! The server is authoritative for both reverse zones in full, so queries about the cluster's
//! private addresses are never forwarded.
//!
//! Invariant: every name belongs to at most one of these zones, and the settings alone determine
//! which.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use hickory_proto::{
    ProtoError,
    rr::{LowerName, Name},
};
use ipnet::{IpNet, Ipv4Net};
use quorate_objects::dual_stack::DualStack;
use quorate_proto::limits::budget::{Budget, BudgetSize};
use quorate_task::TaskRegistry;
use thiserror::Error;

/// Configuration of the DNS server.
#[derive(Debug, Clone)]
pub struct Config {
    /// The zone and address ranges that the server is authoritative for.
    pub settings: Arc<Settings>,
    /// Addresses to listen on over UDP and TCP. Do not use the wildcard address, or responses may
    /// leave from a different address than the one queried. Port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
    /// The address to which the Services that publish cluster DNS lead. It answers any client over UDP
    /// and TCP, but only with the cluster's names.
    pub published: Option<SocketAddr>,
    /// The host's upstream servers for external names. This server's own addresses are ignored.
    pub upstreams: Vec<SocketAddr>,
    /// Public networks that may query the server. Private networks are always allowed.
    pub clients: Vec<Ipv4Net>,
    /// Resource limits.
    pub limits: Limits,
    /// Receives the health of the listeners.
    pub task_registry: TaskRegistry,
}

/// Limits on the resources that clients can consume.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum forwarded queries in flight, apart from those that each client is guaranteed. Further queries
    /// fail immediately.
    pub forwards: usize,
    /// Maximum forwarded queries in flight per client address.
    pub forwards_per_client: usize,
    /// Number of cached responses per upstream server. A response counts once per 512 bytes.
    pub cache: u64,
    /// Maximum open TCP connections per listen address, apart from those that each client is guaranteed. Further
    /// connections are closed immediately.
    pub connections: usize,
    /// Maximum open TCP connections per client address.
    pub connections_per_client: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { forwards: 1024, forwards_per_client: 256, cache: 8192, connections: 256, connections_per_client: 16 }
    }
}

/// Number of clients that get their guaranteed share at one time. It exceeds the number of a node's pods, so
/// those of one namespace cannot leave the others with nothing.
const GUARANTEED_CLIENTS: usize = 128;

impl Limits {
    pub(crate) fn forward_budget(&self) -> Budget<IpAddr> {
        budget(self.forwards, self.forwards_per_client)
    }

    pub(crate) fn connection_budget(&self) -> Budget<IpAddr> {
        budget(self.connections, self.connections_per_client)
    }
}

/// Returns a budget whose guaranteed part is as large as its shared part.
fn budget(shared: usize, max_per_client: usize) -> Budget<IpAddr> {
    let guaranteed = max_per_client.min(shared / GUARANTEED_CLIENTS);
    let size = BudgetSize { shared, guaranteed, guaranteed_clients: GUARANTEED_CLIENTS, reserved: 0 };
    Budget::new(size).with_max_shared(max_per_client - guaranteed)
}

/// The cluster's DNS settings.
#[derive(Debug, Clone)]
pub struct Settings {
    pub(crate) origin: Name,
    pub(crate) apex: LowerName,
    pub(crate) service_range: Ipv4Net,
    pub(crate) pod_range: Ipv4Net,
    pub(crate) dual_stack: DualStack,
    pub(crate) server: Ipv4Addr,
    pub(crate) node: String,
}

/// Invalid DNS settings.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// The zone is not a valid domain name.
    #[error("the cluster zone {zone:?} is not a domain name")]
    Zone {
        /// The configured value.
        zone: String,
        /// The parse error.
        #[source]
        source: ProtoError,
    },
    /// The zone needs at least one label, because the server cannot be authoritative for the root.
    #[error("the cluster zone must not be empty or the root zone")]
    Root,
    /// The range is too large to have its own reverse zone.
    #[error("range {0} is too large: the prefix length must be at least 8")]
    Range(Ipv4Net),
}

impl Settings {
    /// Creates the settings for one node from the zone (`cluster.local`), the two ranges, the DNS
    /// server address and the node's name. That node's pods are listed first for a Service with a
    /// `trafficDistribution`.
    ///
    /// # Errors
    /// Fails if the zone is not a domain name or a range is too large.
    pub fn new(
        zone: &str,
        service_range: Ipv4Net,
        pod_range: Ipv4Net,
        server: Ipv4Addr,
        node: &str,
    ) -> Result<Self, SettingsError> {
        let mut origin =
            Name::from_ascii(zone).map_err(|source| SettingsError::Zone { zone: zone.to_owned(), source })?;
        origin.set_fqdn(true);
        if origin.is_root() {
            return Err(SettingsError::Root);
        }
        for range in [service_range, pod_range] {
            if range.prefix_len() < 8 {
                return Err(SettingsError::Range(range));
            }
        }
        let (apex, dual_stack) = (LowerName::new(&origin), DualStack::default());
        Ok(Self { apex, origin, service_range, pod_range, dual_stack, server, node: node.to_owned() })
    }

    /// Adds the cluster's IPv6 ranges.
    #[must_use]
    pub fn with_dual_stack(self, dual_stack: DualStack) -> Self {
        Self { dual_stack, ..self }
    }

    /// Returns whether `name` is the full name of a Service or pod with a search domain appended, such as
    /// `db.shop.svc.cluster.local.lan`. With `ndots:5`, a resolver tries those before the name itself.
    pub(crate) fn is_search_expansion(&self, name: &Name) -> bool {
        let labels: Vec<&[u8]> = name.iter().collect();
        // A search domain has at least one label.
        let Some((_, leading)) = labels.split_last() else { return false };
        leading.windows(1 + self.origin.iter().len()).any(|window| {
            let is_subzone = window[0].eq_ignore_ascii_case(b"svc") || window[0].eq_ignore_ascii_case(b"pod");
            is_subzone && window[1..].iter().zip(self.origin.iter()).all(|(label, own)| label.eq_ignore_ascii_case(own))
        })
    }

    /// Returns the apex of the authoritative zone that contains `name`, or `None` for an external
    /// name.
    #[must_use]
    pub fn apex(&self, name: &LowerName) -> Option<LowerName> {
        if self.apex.zone_of(name) {
            return Some(self.apex.clone());
        }
        let network = name.parse_arpa_name().ok()?;
        let address = self.dual_stack.to_ipv4(network.addr())?;
        let range = [self.service_range, self.pod_range].into_iter().find(|range| range.contains(&address))?;
        // Reverse zones are delegated at labels, which stand for 8 bits in IPv4 and for 4 in IPv6.
        let (length, bits) = match network {
            IpNet::V4(_) => (range.prefix_len(), 8),
            IpNet::V6(_) => (self.dual_stack.to_ipv6_network(range)?.prefix_len(), 4),
        };
        let labels = length.div_ceil(bits);
        (network.prefix_len() >= labels * bits).then(|| LowerName::new(&name.trim_to(2 + usize::from(labels))))
    }
}
