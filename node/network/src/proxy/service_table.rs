//! What to listen on, and who is behind it: pure, made anew whenever services or pods change.
//!
//! Invariant: what another part of this node listens on is never in the table, and no address outside the service range but the node's.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use quorate_objects::endpoints::{HostPort, PodPort, PortEndpoints, Protocol, ServiceAddress, ServiceEndpoints};
use tokio_util::task::TaskTracker;

use crate::proxy::{balancer::address, config::Config};

/// Something to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listen {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The service's address, or the node's own.
    pub address: SocketAddrV4,
}

/// A port of a service, or of this node for one of its pods, and who is behind it.
#[derive(Debug)]
pub(crate) struct ServicePort {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) endpoints: Vec<PodPort>,
    /// Whether a client stays with its pod.
    pub(crate) client_stays: bool,
}

/// All there is to listen on.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) ports: BTreeMap<Listen, Arc<ServicePort>>,
    /// What cannot be listened on, whatever the kernel says.
    pub(crate) refused: BTreeMap<Listen, String>,
    /// Where pods of this node listen, ready or about to leave: what other nodes may have dialled.
    ours: BTreeSet<(Protocol, SocketAddrV4)>,
    /// Dials to endpoints that were picked by this table.
    pub(crate) dials: TaskTracker,
}

impl Table {
    /// Makes the table. `addresses` are this node's own, for node ports and those of its pods.
    pub(crate) fn build(
        config: &Config,
        addresses: &[Ipv4Addr],
        services: &[ServiceEndpoints],
        host_ports: &[HostPort],
    ) -> Self {
        let mut table = Self::default();
        let mut on_nodes = Vec::new();
        for service in services {
            for port in &service.ports {
                let from_outside = table.add(config, addresses, service, port);
                on_nodes.extend(from_outside.filter(|_| port.on_nodes).map(|entry| (port, entry)));
            }
        }
        // Node ports were given out, and go before ports that are merely asked for. Of those, a pod that has one was there before the
        // service. One behind the service gets its connections from there, while it is ready.
        let (behind, first): (Vec<_>, Vec<_>) = host_ports.iter().partition(|port| {
            on_nodes.iter().any(|(service, entry)| {
                let mut pods = service.endpoints.iter().map(|end| &end.endpoint.pod);
                (service.protocol, service.port, &entry.namespace) == (port.protocol, port.port, &port.namespace)
                    && pods.any(|pod| *pod == port.endpoint.endpoint.pod)
            })
        });
        first.into_iter().for_each(|port| table.add_pod(addresses, port));
        for (port, entry) in on_nodes {
            table.claim(addresses, (port.protocol, port.port), &entry, "service");
        }
        behind.into_iter().for_each(|port| table.add_pod(addresses, port));
        table
    }

    /// Listens on a port of the node for one of its pods.
    fn add_pod(&mut self, addresses: &[Ipv4Addr], port: &HostPort) {
        let entry = Arc::new(ServicePort {
            namespace: port.namespace.clone(),
            name: port.endpoint.endpoint.pod.clone(),
            port: port.port,
            endpoints: vec![port.endpoint.clone()],
            client_stays: false,
        });
        let on = port.address.as_ref().map_or(addresses, std::slice::from_ref);
        self.claim(on, (port.protocol, port.port), &entry, "pod");
    }

    /// Listens on a port of the node for a service or a pod, unless another has it.
    fn claim(&mut self, on: &[Ipv4Addr], port: (Protocol, u16), entry: &Arc<ServicePort>, what: &str) {
        for address in on {
            let listen = Listen { protocol: port.0, address: SocketAddrV4::new(*address, port.1) };
            if let Some(taken) = self.ports.get(&listen) {
                let ServicePort { namespace, name, .. } = &**entry;
                let because =
                    format!("{}/{} has it, and {what} {namespace}/{name} gets nothing", taken.namespace, taken.name);
                self.refused.insert(listen, because);
            } else {
                self.ports.insert(listen, Arc::clone(entry));
            }
        }
    }

    /// Whether a pod of this node listens there.
    pub(crate) fn is_ours(&self, protocol: Protocol, endpoint: SocketAddrV4) -> bool {
        self.ours.contains(&(protocol, endpoint))
    }

    /// Whether the endpoint is still one of those behind a port, ready or leaving.
    pub(crate) fn has(&self, listen: &Listen, endpoint: SocketAddrV4) -> bool {
        let serves = |end: &PodPort| address(end) == endpoint && (end.endpoint.ready || end.endpoint.leaving);
        self.ports.get(listen).is_some_and(|port| port.endpoints.iter().any(serves))
    }

    /// Whether a port is to be open: for clients that find a ready pod there, and over UDP for those that stay with one that is leaving.
    pub(crate) fn is_open(&self, listen: &Listen) -> bool {
        let serves = |end: &PodPort| end.endpoint.ready || (end.endpoint.leaving && listen.protocol == Protocol::Udp);
        self.ports.get(listen).is_some_and(|port| port.endpoints.iter().any(serves))
    }

    /// Listens on a service's own address and on its node port. Returns who is behind it for connections from outside.
    fn add(
        &mut self,
        config: &Config,
        addresses: &[Ipv4Addr],
        service: &ServiceEndpoints,
        port: &PortEndpoints,
    ) -> Option<Arc<ServicePort>> {
        let ours = port.endpoints.iter().filter(|end| end.endpoint.node == config.node);
        self.ours.extend(ours.map(|end| (port.protocol, address(end))));
        let ServiceAddress::Cluster(cluster) = service.address else { return None };
        // What stays on its node has the endpoints of this one alone.
        let entry = |stays: bool| {
            let open = port.endpoints.iter().filter(|end| !stays || end.endpoint.node == config.node).cloned();
            // A pod that is leaving gets no new connections, whatever its service publishes.
            let open = open.map(|mut end| {
                end.endpoint.ready |= service.publish_not_ready && !end.endpoint.leaving;
                end
            });
            Arc::new(ServicePort {
                namespace: service.namespace.clone(),
                name: service.name.clone(),
                port: port.port,
                endpoints: open.collect(),
                client_stays: service.routing.client_stays,
            })
        };
        let own = Listen { protocol: port.protocol, address: SocketAddrV4::new(cluster, port.port) };
        if !config.service_range.contains(&cluster) {
            let because = format!("{cluster} is outside the service range {}", config.service_range);
            self.refused.insert(own, because);
        } else if !config.reserved.contains(&own.address) {
            self.ports.insert(own, entry(service.routing.inside_stays));
        }
        let from_outside = entry(service.routing.outside_stays);
        let on_nodes = port.node_port.into_iter().flat_map(|port| addresses.iter().map(move |at| (*at, port)));
        for (at, node_port) in on_nodes {
            let listen = Listen { protocol: port.protocol, address: SocketAddrV4::new(at, node_port) };
            self.ports.insert(listen, Arc::clone(&from_outside));
        }
        Some(from_outside)
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
        };
        write!(formatter, "{}/{protocol}", self.address)
    }
}
