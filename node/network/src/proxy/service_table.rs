//! Service table: listen addresses and their endpoints (pure). It is rebuilt whenever services or
//! pods change.
//!
//! Invariant: the table contains no address reserved for another component of this node, and none
//! outside the service range except the node's own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use quorate_objects::endpoints::{HostPort, PodPort, PortEndpoints, Protocol, ServiceAddress, ServiceEndpoints};
use tokio_util::task::TaskTracker;

use crate::proxy::{balancer::address, config::Config};

/// A protocol and address to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenAddr {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The service's address, or the node's own.
    pub address: SocketAddrV4,
}

/// A service port or a pod's host port, with its endpoints.
#[derive(Debug)]
pub(crate) struct ServicePort {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) endpoints: Vec<PodPort>,
    /// Whether the service has `ClientIP` session affinity.
    pub(crate) session_affinity: bool,
}

/// All ports that the proxy listens on.
#[derive(Debug, Default)]
pub(crate) struct ServiceTable {
    pub(crate) ports: BTreeMap<ListenAddr, Arc<ServicePort>>,
    /// Addresses that are rejected before any attempt to bind them, with the reasons.
    pub(crate) rejected: BTreeMap<ListenAddr, String>,
    /// Endpoints of local pods, ready or terminating, which other nodes may dial.
    local_endpoints: BTreeSet<(Protocol, SocketAddrV4)>,
    /// In-flight dials to endpoints selected from this table.
    pub(crate) dials: TaskTracker,
}

impl ServiceTable {
    /// Builds the table. `addresses` are this node's own, used for node ports and host ports.
    pub(crate) fn build(
        config: &Config,
        addresses: &[Ipv4Addr],
        services: &[ServiceEndpoints],
        host_ports: &[HostPort],
    ) -> Self {
        let mut table = Self::default();
        let (mut on_nodes, mut on_external_ips) = (Vec::new(), Vec::new());
        for service in services {
            for port in &service.ports {
                let from_outside = table.add(config, addresses, service, port);
                let own: Vec<_> = service.external_ips.iter().copied().filter(|ip| addresses.contains(ip)).collect();
                on_external_ips
                    .extend(from_outside.clone().filter(|_| !own.is_empty()).map(|entry| (own, port, entry)));
                on_nodes.extend(from_outside.filter(|_| port.on_nodes).map(|entry| (port, entry)));
            }
        }
        // Allocated node ports take precedence over ports that are only requested. Among those, a
        // pod's host port wins over a service's port, because the pod had it first. If the pod is
        // an endpoint of that service, the service wins and sends it connections while it is ready.
        let (behind, first): (Vec<_>, Vec<_>) = host_ports.iter().partition(|port| {
            on_nodes.iter().any(|(service, entry)| {
                let mut pods = service.endpoints.iter().map(|end| &end.endpoint.pod);
                (service.protocol, service.port, &entry.namespace) == (port.protocol, port.port, &port.namespace)
                    && pods.any(|pod| *pod == port.endpoint.endpoint.pod)
            })
        });
        first.into_iter().for_each(|port| table.add_host_port(addresses, port));
        for (port, entry) in on_nodes {
            table.claim(addresses, (port.protocol, port.port), &entry, "service");
        }
        behind.into_iter().for_each(|port| table.add_host_port(addresses, port));
        for (mut own, port, entry) in on_external_ips {
            // A `LoadBalancer` Service may already have the port.
            own.retain(|ip| {
                let listen = ListenAddr { protocol: port.protocol, address: SocketAddrV4::new(*ip, port.port) };
                !table.ports.get(&listen).is_some_and(|owner| Arc::ptr_eq(owner, &entry))
            });
            table.claim(&own, (port.protocol, port.port), &entry, "service");
        }
        table
    }

    /// Adds a pod's host port.
    fn add_host_port(&mut self, addresses: &[Ipv4Addr], port: &HostPort) {
        let entry = Arc::new(ServicePort {
            namespace: port.namespace.clone(),
            name: port.endpoint.endpoint.pod.clone(),
            port: port.port,
            endpoints: vec![port.endpoint.clone()],
            session_affinity: false,
        });
        let on = port.address.as_ref().map_or(addresses, std::slice::from_ref);
        self.claim(on, (port.protocol, port.port), &entry, "pod");
    }

    /// Claims a port of the node for a service or a pod, unless it is already taken.
    fn claim(&mut self, on: &[Ipv4Addr], port: (Protocol, u16), entry: &Arc<ServicePort>, what: &str) {
        for address in on {
            let listen = ListenAddr { protocol: port.0, address: SocketAddrV4::new(*address, port.1) };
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

    /// Adds a service's cluster IP port and node port. Returns the entry for external traffic.
    fn add(
        &mut self,
        config: &Config,
        addresses: &[Ipv4Addr],
        service: &ServiceEndpoints,
        port: &PortEndpoints,
    ) -> Option<Arc<ServicePort>> {
        let ours = port.endpoints.iter().filter(|end| end.endpoint.node == config.node);
        self.local_endpoints.extend(ours.map(|end| (port.protocol, address(end))));
        let ServiceAddress::Cluster(cluster) = service.address else { return None };
        // With a `Local` traffic policy, only this node's endpoints are used.
        let entry = |local_only: bool| {
            let open = port.endpoints.iter().filter(|end| !local_only || end.endpoint.node == config.node).cloned();
            // An endpoint in the service range would make the proxy connect to itself.
            let open = open
                .filter(|end| !end.endpoint.node.is_empty() || !config.service_range.contains(&end.endpoint.address));
            // A terminating pod gets no new connections, even with `publishNotReadyAddresses`.
            let open = open.map(|mut end| {
                end.endpoint.ready |= service.publish_not_ready && !end.endpoint.terminating;
                end
            });
            Arc::new(ServicePort {
                namespace: service.namespace.clone(),
                name: service.name.clone(),
                port: port.port,
                endpoints: open.collect(),
                session_affinity: service.routing.client_ip_affinity,
            })
        };
        let own = ListenAddr { protocol: port.protocol, address: SocketAddrV4::new(cluster, port.port) };
        if !config.service_range.contains(&cluster) {
            let because = format!("{cluster} is outside the service range {}", config.service_range);
            self.rejected.insert(own, because);
        } else if !config.reserved.contains(&own.address) {
            self.ports.insert(own, entry(service.routing.internal_local));
        }
        let from_outside = entry(service.routing.external_local);
        let on_nodes = port.node_port.into_iter().flat_map(|port| addresses.iter().map(move |at| (*at, port)));
        for (at, node_port) in on_nodes {
            let listen = ListenAddr { protocol: port.protocol, address: SocketAddrV4::new(at, node_port) };
            self.ports.insert(listen, Arc::clone(&from_outside));
        }
        Some(from_outside)
    }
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
