//! Service table: listen addresses and their endpoints (pure).
//!
//! Invariant: the table contains no address reserved for another component of this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use ipnet::IpNet;
use quorate_objects::{
    dual_stack::Family,
    endpoints::{
        DEFAULT_AFFINITY_SECONDS, HostPort, PodPort, PortEndpoints, Preference, Protocol, ServiceAddress,
        ServiceEndpoints,
    },
};
use tokio_util::task::TaskTracker;

use crate::proxy::{balancer::address, config::Config};

/// A protocol and address to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenAddr {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The service's address, or the node's own.
    pub address: SocketAddr,
}

impl ListenAddr {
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
    /// Addresses that are rejected before any attempt to bind them, with the reasons.
    pub(crate) rejected: BTreeMap<ListenAddr, String>,
    /// Endpoints of local pods, ready or terminating, which other nodes may dial.
    local_endpoints: BTreeSet<(Protocol, SocketAddrV4)>,
    /// In-flight dials to endpoints selected from this table.
    pub(crate) dials: TaskTracker,
}

impl ServiceTable {
    /// Builds the table.
    pub(crate) fn build(config: &Config, sources: &Sources<'_>) -> Self {
        let Sources { addresses, services, host_ports, .. } = *sources;
        let mut table = Self::default();
        let (mut on_nodes, mut on_external_ips) = (Vec::new(), Vec::new());
        for service in services {
            for port in &service.ports {
                if !table.add(config, sources, service, port) {
                    continue;
                }
                let entry = |exposure| service_port(config, sources, service, port, exposure);
                on_nodes.extend(
                    port.on_nodes.then(|| (service, port, entry(Exposure { is_balanced: true, is_own: true }))),
                );
                let balancer = &service.load_balancer;
                let balanced =
                    balancer.floating_addresses.iter().chain(&balancer.foreign_addresses).map(|ip| (ip, true));
                for (ip, is_balanced) in balanced.chain(service.external_ips.iter().map(|ip| (ip, false))) {
                    let listen = ListenAddr { protocol: port.protocol, address: SocketAddr::new(*ip, port.port) };
                    let is_own = addresses.contains(ip);
                    let entry = entry(Exposure { is_balanced, is_own });
                    if is_own {
                        on_external_ips.push((listen, entry));
                    } else if !config.is_service_address(*ip) {
                        table.virtual_ports.entry(listen).or_insert(entry);
                    }
                }
            }
        }
        // Allocated node ports take precedence over ports that are only requested. Among those, a
        // pod's host port wins over a service's port, because the pod had it first. If the pod is
        // an endpoint of that service, the service wins and sends it connections while it is ready.
        let (behind, first): (Vec<_>, Vec<_>) = host_ports.iter().partition(|port| {
            on_nodes.iter().any(|(_, service, entry)| {
                let mut pods = service.endpoints.iter().map(|end| &end.endpoint.pod);
                (service.protocol, service.port, &entry.namespace) == (port.protocol, port.port, &port.namespace)
                    && pods.any(|pod| *pod == port.endpoint.endpoint.pod)
            })
        });
        first.into_iter().for_each(|port| table.add_host_port(addresses, port));
        for (service, port, entry) in on_nodes {
            table.claim(&node_addresses(addresses, service), (port.protocol, port.port), &entry, "service");
        }
        behind.into_iter().for_each(|port| table.add_host_port(addresses, port));
        for (listen, entry) in on_external_ips {
            // A `LoadBalancer` Service may already have the port.
            let is_same = |owner: &Arc<ServicePort>| (&owner.namespace, &owner.name) == (&entry.namespace, &entry.name);
            if !table.ports.get(&listen).is_some_and(is_same) {
                table.claim(&[listen.address.ip()], (listen.protocol, listen.address.port()), &entry, "service");
            }
        }
        table
    }

    /// Adds a pod's host port.
    fn add_host_port(&mut self, addresses: &[IpAddr], port: &HostPort) {
        let entry = Arc::new(ServicePort {
            namespace: port.namespace.clone(),
            name: port.endpoint.endpoint.pod.clone(),
            port: port.port,
            endpoints: vec![port.endpoint.clone()],
            affinity: None,
            source_ranges: None,
        });
        let on = port.address.as_ref().map_or(addresses, std::slice::from_ref);
        self.claim(on, (port.protocol, port.port), &entry, "pod");
    }

    /// Claims a port of the node for a service or a pod, unless it is already taken.
    fn claim(&mut self, on: &[IpAddr], port: (Protocol, u16), entry: &Arc<ServicePort>, what: &str) {
        for address in on {
            let listen = ListenAddr { protocol: port.0, address: SocketAddr::new(*address, port.1) };
            if let Some(taken) = self.ports.get(&listen) {
                let ServicePort { namespace, name, .. } = &**entry;
                let because = format!(
                    "port is already used by {}/{}, so {what} {namespace}/{name} receives no traffic on it",
                    taken.namespace, taken.name
                );
                self.rejected.insert(listen, because);
            } else {
                self.ports.insert(listen, Arc::clone(entry));
            }
        }
    }

    /// Returns `true` if the endpoint belongs to a local pod.
    pub(crate) fn is_local_endpoint(&self, protocol: Protocol, endpoint: SocketAddrV4) -> bool {
        self.local_endpoints.contains(&(protocol, endpoint))
    }

    /// Returns `true` if the endpoint still backs the port and is ready or terminating.
    pub(crate) fn has_endpoint(&self, listen: &ListenAddr, endpoint: SocketAddrV4) -> bool {
        let serves = |end: &PodPort| address(end) == endpoint && (end.endpoint.ready || end.endpoint.terminating);
        self.ports.get(listen).is_some_and(|port| port.endpoints.iter().any(serves))
    }

    /// Returns `true` if the port should be open: it has a ready endpoint or, for UDP, a
    /// terminating one that may still have sessions.
    pub(crate) fn is_open(&self, listen: &ListenAddr) -> bool {
        let serves =
            |end: &PodPort| end.endpoint.ready || (end.endpoint.terminating && listen.protocol == Protocol::Udp);
        self.ports.get(listen).is_some_and(|port| port.endpoints.iter().any(serves))
    }

    /// Adds a service's cluster IP port and node port. Returns `false` if it has no cluster IP.
    fn add(
        &mut self,
        config: &Config,
        sources: &Sources<'_>,
        service: &ServiceEndpoints,
        port: &PortEndpoints,
    ) -> bool {
        let ours = port.endpoints.iter().filter(|end| end.endpoint.node == config.node);
        self.local_endpoints.extend(ours.map(|end| (port.protocol, address(end))));
        let ServiceAddress::Cluster(cluster) = service.address else { return false };
        let listen = |ip, number| ListenAddr { protocol: port.protocol, address: SocketAddr::new(ip, number) };
        if !config.service_range.contains(&cluster) {
            let because = format!("{cluster} is outside the service range {}", config.service_range);
            self.rejected.insert(listen(cluster.into(), port.port), because);
        } else if !config.reserved.contains(&SocketAddrV4::new(cluster, port.port)) {
            let endpoints = select_endpoints(config, sources, service, port, service.routing.internal_local);
            let entry = Arc::new(ServicePort::new(service, port, endpoints));
            let own = service.families.iter().filter_map(|family| config.dual_stack.in_family(*family, cluster));
            self.ports.extend(own.map(|ip| (listen(ip, port.port), Arc::clone(&entry))));
        }
        if let Some(node_port) = port.node_port {
            let entry = service_port(config, sources, service, port, Exposure { is_balanced: false, is_own: true });
            let own = node_addresses(sources.addresses, service).into_iter();
            self.ports.extend(own.map(|ip| (listen(ip, node_port), Arc::clone(&entry))));
        }
        true
    }
}

/// Returns the node's addresses on which a Service is exposed. Every Service accepts IPv6 clients,
/// because the proxy can pass them on by IPv4.
fn node_addresses(all: &[IpAddr], service: &ServiceEndpoints) -> Vec<IpAddr> {
    all.iter().copied().filter(|address| address.is_ipv6() || service.families.contains(&Family::Ipv4)).collect()
}

/// The kind of address on which a port receives external traffic.
#[derive(Clone, Copy)]
struct Exposure {
    /// Whether `loadBalancerSourceRanges` applies.
    is_balanced: bool,
    /// Whether the address belongs to this node permanently.
    is_own: bool,
}

/// Returns the entry for a port's external traffic.
fn service_port(
    config: &Config,
    sources: &Sources<'_>,
    service: &ServiceEndpoints,
    port: &PortEndpoints,
    exposure: Exposure,
) -> Arc<ServicePort> {
    // Outside clients reach a floating address only at a node with endpoints. The other nodes serve
    // it for their own pods.
    let has_local = || port.endpoints.iter().any(|end| end.endpoint.node == config.node && end.endpoint.ready);
    let local_only = service.routing.external_local && (exposure.is_own || has_local());
    let entry = ServicePort::new(service, port, select_endpoints(config, sources, service, port, local_only));
    let source_ranges = service.load_balancer.source_ranges.clone().filter(|_| exposure.is_balanced);
    Arc::new(ServicePort { source_ranges, ..entry })
}

impl ServicePort {
    fn new(service: &ServiceEndpoints, port: &PortEndpoints, endpoints: Vec<PodPort>) -> Self {
        let affinity = |seconds| Affinity { seconds, is_hashed: seconds >= DEFAULT_AFFINITY_SECONDS };
        let (namespace, name) = (service.namespace.clone(), service.name.clone());
        let affinity = service.routing.affinity_seconds.map(affinity);
        Self { namespace, name, port: port.port, endpoints, affinity, source_ranges: None }
    }
}

/// Returns a port's endpoints, and marks as ready those that receive new connections.
fn select_endpoints(
    config: &Config,
    sources: &Sources<'_>,
    service: &ServiceEndpoints,
    port: &PortEndpoints,
    local_only: bool,
) -> Vec<PodPort> {
    let is_local = |end: &PodPort| end.endpoint.node == config.node;
    let zone = |node: &str| sources.zones.get(node).copied();
    let is_in_zone = |end: &PodPort| zone(&config.node).is_some_and(|own| zone(&end.endpoint.node) == Some(own));
    // An endpoint in the service range would lead back to this table.
    let is_valid =
        |end: &PodPort| !end.endpoint.node.is_empty() || !config.service_range.contains(&end.endpoint.address);
    // The endpoints with the lowest rank are used.
    let rank = |end: &PodPort| {
        let pod = &end.endpoint;
        let distance = match service.routing.preference {
            Preference::SameNode if is_local(end) => 0,
            Preference::SameNode | Preference::SameZone if is_in_zone(end) => 1,
            _ => 2,
        };
        let is_usable = if pod.terminating { pod.serving } else { pod.ready || service.publish_not_ready };
        is_usable.then_some((pod.terminating, distance))
    };
    let candidates = port.endpoints.iter().filter(|end| is_valid(end) && (!local_only || is_local(end)));
    let mut endpoints: Vec<PodPort> = candidates.cloned().collect();
    let best = endpoints.iter().filter_map(rank).min();
    for end in &mut endpoints {
        end.endpoint.ready = best.is_some() && rank(end) == best;
    }
    endpoints
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
        };
        write!(formatter, "{}/{protocol}", self.address)
    }
}
