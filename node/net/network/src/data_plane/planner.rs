//! Derives the ruleset from the cluster's state, and the ports that are left to the proxy (pure).

use std::{
    collections::BTreeSet,
    net::{Ipv6Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use quorate_objects::ports::Protocol;
use quorate_proto::ids::NodeId;
use quorate_routing::endpoints::{HostPort, ServiceEndpoints};

use super::{
    Desired,
    frontends::{DaemonListeners, Routing, Translations, UdpTargets},
    service_cache::ServiceCache,
};
use crate::{
    pod_network::PodNetwork,
    ruleset::{self, HostGuard, Inputs, Ruleset},
    service_table::{ListenAddr, ServiceConfig, ServiceTable, Sources},
};

/// The settings of a node, and the results of its previous plan.
pub(super) struct Planner {
    pub(super) node: NodeId,
    pub(super) network: PodNetwork,
    /// The proxy's listener for connections to the pods of relaying nodes.
    redirect: SocketAddrV4,
    listeners: DaemonListeners,
    cache: ServiceCache,
    /// The ports that the previous plan left to the proxy.
    pub(super) relayed: BTreeSet<ListenAddr>,
}

/// The state that implements one [`Desired`] state.
pub(super) struct Planned {
    pub(super) ruleset: Vec<Ruleset>,
    pub(super) udp_targets: UdpTargets,
    /// The ports that are left to the proxy.
    pub(super) relayed: ServiceTable,
}

impl Planner {
    pub(super) fn new(node: NodeId, network: PodNetwork, redirect: SocketAddrV4, listeners: DaemonListeners) -> Self {
        Self { node, network, redirect, listeners, cache: ServiceCache::default(), relayed: BTreeSet::new() }
    }

    /// Plans a state. `find_taken` receives the ports that the kernel would translate on the node's own
    /// addresses, and those that the proxy has so far. It returns those that a host process has.
    pub(super) fn plan(
        &mut self,
        config: &ServiceConfig,
        desired: &Desired,
        find_taken: impl FnOnce(Vec<ListenAddr>, &BTreeSet<ListenAddr>) -> Vec<ListenAddr>,
    ) -> Planned {
        let zones = desired.zones();
        let build_table = |services: &[Arc<ServiceEndpoints>], host_ports: &[HostPort]| {
            ServiceTable::build(config, &Sources { addresses: &desired.addresses, services, host_ports, zones: &zones })
        };
        let routing = Routing::new(self.node, self.network.range, &desired.nodes);
        let uncached =
            self.cache.update(&desired.services, &desired.nodes, &routing, |services| build_table(services, &[]));

        // What the kernel does not take remains in the table, for the proxy.
        let mut table = build_table(&uncached, &desired.host_ports);
        let mut kernel_ports = routing.take_kernel_ports(&mut table);
        let on_host = kernel_ports.keys().filter(|listen| desired.addresses.contains(&listen.address.ip()));
        let mut guard = self.guard(desired);
        let proxied: Vec<ListenAddr> =
            table.ports.keys().filter(|listen| guard.floating.contains(&listen.address.ip())).copied().collect();
        let taken = find_taken(on_host.copied().chain(proxied.iter().map(on_loopback)).collect(), &self.relayed);
        for listen in &taken {
            kernel_ports.remove(listen);
        }
        guard.open_ports.extend(proxied.into_iter().filter(|listen| !taken.contains(&on_loopback(listen))));
        self.relayed = table.ports.keys().copied().collect();

        let mut translations = self.cache.merge(routing.translate(&kernel_ports));
        translations.add_daemon(&self.listeners, desired.cluster_address);
        let ruleset = self.build_ruleset(desired, &translations, &guard);
        Planned { ruleset, udp_targets: translations.udp_targets, relayed: table }
    }

    /// Returns the floating addresses, and the ports of the `cluster-address` that lead to the daemon.
    fn guard(&self, desired: &Desired) -> HostGuard {
        let of_services = desired.services.iter().flat_map(|service| &service.load_balancer.floating_addresses);
        let floating = of_services.copied().chain(desired.cluster_address);
        let floating = floating.filter(|address| !desired.addresses.contains(address)).collect();
        let mut open_ports = BTreeSet::new();
        if let Some(address) = desired.cluster_address {
            let listen = |protocol, port| ListenAddr { protocol, address: SocketAddr::new(address, port) };
            open_ports.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| listen(protocol, self.listeners.port)));
            let served = desired.ingress_ports.iter().filter(|port| !desired.blocked_ingress_ports.contains(*port));
            open_ports.extend(served.map(|port| listen(Protocol::Tcp, *port)));
        }
        HostGuard { floating, open_ports, mesh_port: Some(self.listeners.port) }
    }

    fn build_ruleset(&self, desired: &Desired, translations: &Translations, guard: &HostGuard) -> Vec<Ruleset> {
        let mut builtin: BTreeSet<_> = self.listeners.builtin.keys().copied().collect();
        // A Service that publishes cluster DNS also leads to the daemon, and would bypass egress policies.
        for (listen, frontend) in &translations.frontends {
            if frontend.endpoints.first().is_some_and(|target| target.ip() == self.network.redirect_address) {
                builtin.insert(*listen);
            }
        }
        let builtin = Vec::from_iter(builtin);
        ruleset::build(&Inputs {
            network: &self.network,
            nodes: &desired.nodes,
            local_pods: &desired.local_pods,
            frontends: &translations.frontends,
            relayed: &self.relayed,
            redirect: self.redirect,
            builtin: &builtin,
            policies: &desired.policies,
            guard,
            replication_peers: &desired.replication_peers,
        })
    }
}

/// Returns the same port on `::1`. The proxy serves floating addresses only for IPv6, and cannot listen
/// if a host process has the port on all addresses. Such a process also has it on `::1`.
fn on_loopback(listen: &ListenAddr) -> ListenAddr {
    ListenAddr {
        protocol: listen.protocol,
        address: SocketAddr::new(Ipv6Addr::LOCALHOST.into(), listen.address.port()),
    }
}

#[cfg(test)]
mod tests;
