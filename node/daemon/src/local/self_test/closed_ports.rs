//! Finds the published TCP ports of this node's ready pods on which nothing listens.
//!
//! That is a fault of a pod, so it is no check of the self-test and has no say in an upgrade.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddrV4,
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use quorate_objects::{
    closed_port::ClosedPort, diagnosis::Inspector, kinds::PODS, node_fault::NodeFault, ports::Protocol,
    snapshot::Snapshot,
};
use quorate_problems::ingress::{Backend, follow, routes};
use quorate_proto::clock::Timestamp;
use quorate_routing::{
    endpoints::{PodPort, ServiceEndpoints, host_ports},
    ingress::builtin_ingresses,
};
use tokio::time::sleep;

use super::{
    NETWORK_INTERVAL, Tester,
    handshake::{self, Answer},
};

/// A port counts as closed after this many refusals in a row, which lets a server without a probe start.
const REFUSALS: u32 = 3;

/// Maximum number of ports that are tested in each namespace. Compose can publish a range of thousands.
const MAX_PORTS_PER_NAMESPACE: usize = 64;

const PARALLEL_HANDSHAKES: usize = 16;

/// Returns the ports of a node's ready pods to which a host port, a node port, a load balancer or an
/// Ingress leads.
fn published_pod_ports(
    snapshot: &Snapshot,
    services: &[Arc<ServiceEndpoints>],
    node: &str,
) -> Vec<(ClosedPort, SocketAddrV4)> {
    let mut by_namespace = BTreeMap::<String, BTreeMap<ClosedPort, SocketAddrV4>>::new();
    let mut add = |namespace: &str, PodPort { endpoint, port }: &PodPort| {
        if endpoint.node != node {
            return;
        }
        let pod = snapshot.find(&PODS, Some(namespace), &endpoint.pod);
        let ports = by_namespace.entry(namespace.to_owned()).or_default();
        if pod.is_some_and(|pod| pod.object.as_pod().is_ready())
            && endpoint.ready
            && ports.len() < MAX_PORTS_PER_NAMESPACE
        {
            let name = ClosedPort { namespace: namespace.to_owned(), pod: endpoint.pod.clone(), port: *port };
            ports.insert(name, SocketAddrV4::new(endpoint.address, *port));
        }
    };
    for mapping in host_ports(snapshot, node).iter().filter(|mapping| mapping.protocol == Protocol::Tcp) {
        add(&mapping.namespace, &mapping.endpoint);
    }
    let backends = ingress_backends(snapshot);
    for service in services {
        let is_floating = !service.load_balancer.floating_addresses.is_empty();
        for port in service.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            let own = ServicePort { namespace: &service.namespace, service: &service.name, number: port.port.into() };
            let is_backend = backends.contains(&own);
            if is_floating || port.on_nodes || port.node_port.is_some() || is_backend {
                port.endpoints.iter().for_each(|endpoint| add(&service.namespace, endpoint));
            }
        }
    }
    by_namespace.into_values().flatten().collect()
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServicePort<'a> {
    pub(super) namespace: &'a str,
    pub(super) service: &'a str,
    pub(super) number: u64,
}

/// Returns the ports to which the built-in Ingress controller sends requests.
pub(super) fn ingress_backends(snapshot: &Snapshot) -> BTreeSet<ServicePort<'_>> {
    let inspector = Inspector::for_everyone(snapshot, Timestamp::UNIX_EPOCH);
    let mut backends = BTreeSet::new();
    for ingress in builtin_ingresses(snapshot) {
        for route in routes(ingress) {
            if let Backend::Service { service, port: Some(port) } = follow(inspector, ingress, &route)
                && let Some((namespace, number)) = service.namespace().zip(port["port"].as_u64())
            {
                backends.insert(ServicePort { namespace, service: service.name(), number });
            }
        }
    }
    backends
}

impl Tester {
    /// Keeps [`NodeFault::PortsNotListening`] current.
    pub(super) async fn watch_closed_ports(&self) {
        let mut refusals = BTreeMap::<ClosedPort, u32>::new();
        loop {
            let services = self.node.enforced.borrow().services.clone().unwrap_or_default();
            let ports = published_pod_ports(&self.snapshot(), &services, &self.node.own.name);
            drop(services);
            let test = |(name, address)| async move { (name, handshake::from_host(address).await) };
            let answers: Vec<_> = stream::iter(ports).map(test).buffer_unordered(PARALLEL_HANDSHAKES).collect().await;

            let before = std::mem::take(&mut refusals);
            for (port, _) in answers.into_iter().filter(|(_, answer)| *answer == Some(Answer::Refused)) {
                let count = before.get(&port).map_or(1, |count| count.saturating_add(1));
                refusals.insert(port, count);
            }
            let closed = refusals.iter().filter(|(_, count)| **count >= REFUSALS);
            let closed: BTreeSet<ClosedPort> = closed.map(|(port, _)| port.clone()).collect();
            self.node.faults.set(NodeFault::PortsNotListening, ClosedPort::encode(&closed));
            sleep(NETWORK_INTERVAL).await;
        }
    }
}
