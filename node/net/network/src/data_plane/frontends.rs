//! Decides which Service ports the kernel translates, and to which addresses (pure).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::Ipv4Net;
use quorate_objects::{dual_stack::Family, ports::Protocol};
use quorate_proto::ids::NodeId;
use quorate_routing::endpoints::{Endpoint, PodPort};

use crate::{
    ruleset::{Frontend, Frontends},
    service_table::{ListenAddr, ServicePort, ServiceTable},
    topology::{Mode, NodeInfo},
};

/// The addresses to which each UDP port may deliver. Port 0 stands for all unlisted ports.
pub(super) type UdpTargets = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

/// Returns whether a UDP flow from a client of `frontend` to `target` has to be removed. `changed` has the
/// current targets of the ports whose targets have changed.
pub(super) fn is_stale_flow(changed: &UdpTargets, frontend: SocketAddr, target: SocketAddr) -> bool {
    if let Some(current) = changed.get(&frontend) {
        return !current.contains(&target);
    }
    let all_ports = |address: SocketAddr| ListenAddr::all_ports(address.ip()).address;
    changed.get(&all_ports(frontend)).is_some_and(|current| !current.contains(&all_ports(target)))
}

type Ports = BTreeMap<ListenAddr, Arc<ServicePort>>;

/// The daemon's own listeners, to which the kernel translates well-known addresses.
#[derive(Debug, Clone)]
pub struct DaemonListeners {
    /// The Service addresses of DNS and the API server, each with its listener.
    pub builtin: BTreeMap<ListenAddr, SocketAddr>,
    /// The daemon's listen address, unless it is a wildcard, which covers a floating address anyway.
    pub api: Option<SocketAddr>,
    /// The port of the API and the mesh.
    pub port: u16,
}

/// The translations of the kernel.
#[derive(Clone, Default)]
pub(super) struct Translations {
    pub(super) frontends: Frontends,
    /// The targets that existing UDP flows may keep, which include terminating endpoints.
    pub(super) udp_targets: UdpTargets,
}

impl Translations {
    pub(super) fn extend(&mut self, other: Self) {
        self.frontends.extend(other.frontends);
        self.udp_targets.extend(other.udp_targets);
    }

    pub(super) fn remove(&mut self, listen: &ListenAddr) {
        self.frontends.remove(listen);
        if listen.protocol == Protocol::Udp {
            self.udp_targets.remove(&listen.address);
        }
    }

    /// Adds the well-known addresses of the daemon.
    pub(super) fn add_daemon(&mut self, listeners: &DaemonListeners, floating: Option<IpAddr>) {
        let api = floating.zip(listeners.api).filter(|(floating, listener)| floating.is_ipv4() == listener.is_ipv4());
        let floating_api = api.into_iter().flat_map(|(floating, listener)| {
            let address = SocketAddr::new(floating, listener.port());
            [Protocol::Tcp, Protocol::Udp].map(|protocol| (ListenAddr { protocol, address }, listener))
        });
        for (listen, listener) in listeners.builtin.clone().into_iter().chain(floating_api) {
            self.frontends.insert(listen, Frontend { endpoints: [listener].into(), ..Frontend::default() });
            self.udp_targets.extend((listen.protocol == Protocol::Udp).then(|| (listen.address, [listener].into())));
        }
    }
}

/// The endpoints that this node's kernel can reach.
pub(super) struct Routing<'a> {
    node_addresses: BTreeSet<IpAddr>,
    pod_range: Ipv4Net,
    /// The other nodes that only the userspace proxy reaches.
    relaying: BTreeSet<&'a str>,
}

impl<'a> Routing<'a> {
    pub(super) fn new(own: NodeId, pod_range: Ipv4Net, nodes: &'a [NodeInfo]) -> Self {
        let relaying = nodes.iter().filter(|node| node.id != own && node.mode == Mode::Relay);
        let node_addresses = nodes.iter().flat_map(|node| &node.addresses).copied().collect();
        Self { node_addresses, pod_range, relaying: relaying.map(|node| &*node.name).collect() }
    }

    /// Takes the ports whose ready endpoints the kernel can all reach out of `table`.
    pub(super) fn take_kernel_ports(&self, table: &mut ServiceTable) -> Ports {
        // Another node serves its own address. Translating it here could divert the daemons' traffic.
        table.virtual_ports.retain(|listen, _| !self.node_addresses.contains(&listen.address.ip()));
        let mut ports: Ports =
            table.virtual_ports.extract_if(.., |listen, _| listen.family() == Family::Ipv4).collect();
        table.ports.append(&mut table.virtual_ports);
        ports.extend(table.ports.extract_if(.., |listen, port| {
            // The proxy cannot serve SCTP, so such a port uses the endpoints that the kernel reaches.
            listen.protocol == Protocol::Sctp
                || port.endpoints.iter().all(|end| !end.endpoint.ready || self.target(listen, end).is_some())
        }));
        // The proxy cannot serve these, so they use the endpoints that the kernel reaches.
        ports.append(&mut table.all_ports);
        ports
    }

    /// Returns whether every other node uses the kernel data plane.
    pub(super) fn is_all_kernel(&self) -> bool {
        self.relaying.is_empty()
    }

    /// Returns the translations of `ports`.
    pub(super) fn translate(&self, ports: &Ports) -> Translations {
        let (mut frontends, mut udp_targets) = (Frontends::new(), UdpTargets::new());
        for (listen, port) in ports {
            let targets = |ends: &[PodPort], is_wanted: fn(&Endpoint) -> bool| -> BTreeSet<_> {
                let wanted = ends.iter().filter(|end| is_wanted(&end.endpoint));
                wanted.filter_map(|end| self.target(listen, end)).collect()
            };
            if listen.protocol == Protocol::Udp {
                let all = [port.endpoints.as_slice(), &port.internal_endpoints].concat();
                udp_targets.insert(listen.address, targets(&all, |endpoint| endpoint.ready || endpoint.terminating));
            }
            let frontend = Frontend {
                endpoints: targets(&port.endpoints, |endpoint| endpoint.ready).into_iter().collect(),
                internal_endpoints: targets(&port.internal_endpoints, |endpoint| endpoint.ready).into_iter().collect(),
                affinity: port.affinity,
                source_ranges: port.source_ranges.clone(),
            };
            frontends.insert(*listen, frontend);
        }
        Translations { frontends, udp_targets }
    }

    /// Returns the address at which the kernel reaches an endpoint for the clients of `listen`.
    fn target(&self, listen: &ListenAddr, PodPort { endpoint, port }: &PodPort) -> Option<SocketAddr> {
        // A pod in the host network is reached at its node's address, whatever the node's mode.
        let is_routable = !self.relaying.contains(&*endpoint.node) || !self.pod_range.contains(&endpoint.address);
        let address = match listen.address.ip() {
            IpAddr::V4(_) => Some(endpoint.address.into()),
            // The kernel does not route from `::1`.
            IpAddr::V6(own) => endpoint.ipv6.filter(|_| !own.is_loopback()).map(IpAddr::V6),
        };
        address.filter(|_| is_routable).map(|address| SocketAddr::new(address, *port))
    }
}
