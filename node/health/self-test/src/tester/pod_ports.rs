//! Observes whether the TCP ports of this node's ready pods serve their clients.
//!
//! The kernel tells which ports real clients have tried, and which have answered. The node tries only the others
//! itself. A failure is one of a pod, so this is no check of the self-test and has no say in an upgrade.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use quorate_agent::PodStats;
use quorate_network::Handshakes;
use quorate_objects::{
    compose::{PLACEHOLDER_PORT, PROJECT_LABEL, SERVICE_LABEL},
    diagnosis::Inspector,
    kinds::PODS,
    node_fault::NodeFault,
    object::Object,
    ports::Protocol,
    snapshot::Snapshot,
    unserved::{self, FailingPort, Symptom},
};
use quorate_problems::ingress::{Backend, follow, routes};
use quorate_proto::{clock::Timestamp, ids::NodeId};
use quorate_routing::{
    endpoints::{Endpoint, PodPort, ServiceEndpoints, host_ports},
    ingress::builtin_ingresses,
};

use super::Tester;
use crate::{
    handshake::{self, Answer},
    pod_routes::{RouteHistory, RouteSample},
    port_history::{Exposure, Observation, PodName, PortHistory},
};

/// Maximum number of ports that are observed in each namespace, and of those that no object lists in each pod.
const MAX_PORTS_PER_NAMESPACE: usize = 128;
const MAX_UNLISTED_PORTS: usize = 8;

/// This many consecutive ports are a range, such as that of an FTP server, of which most are closed at any time.
const RANGE_LENGTH: u16 = 3;

const PARALLEL_HANDSHAKES: usize = 16;

/// The ports that objects list for one pod.
struct ListedPorts {
    address: Ipv4Addr,
    ports: BTreeMap<u16, Exposure>,
    /// Whether a Service forwards its other ports too, as that of a Compose service does.
    has_unlisted: bool,
}

/// Returns the ready pods of a node to which a host port or a Service leads.
fn listed_ports(snapshot: &Snapshot, services: &[Arc<ServiceEndpoints>], node: &str) -> BTreeMap<PodName, ListedPorts> {
    let mut pods = BTreeMap::new();
    let mut add = |namespace: &str, endpoint: &Endpoint, port: Option<(u16, Exposure)>| {
        if endpoint.node != node || !endpoint.ready {
            return;
        }
        let pod = snapshot.find(&PODS, Some(namespace), &endpoint.pod).map(|stored| &stored.object);
        let Some(pod) = pod.filter(|pod| pod.as_pod().is_ready()) else { return };
        let empty = || ListedPorts { address: endpoint.address, ports: BTreeMap::new(), has_unlisted: false };
        let listed = pods.entry(pod_name(&pod.unparsed())).or_insert_with(empty);
        match port {
            Some((number, exposure)) => {
                listed.ports.entry(number).and_modify(|known| *known = exposure.max(*known)).or_insert(exposure);
            }
            None => listed.has_unlisted = true,
        }
    };
    for mapping in host_ports(snapshot, node).iter().filter(|mapping| mapping.protocol == Protocol::Tcp) {
        add(&mapping.namespace, &mapping.endpoint.endpoint, Some((mapping.endpoint.port, Exposure::Published)));
    }
    let backends = ingress_backends(snapshot);
    for service in services {
        if service.routing.all_ports {
            service.pods.iter().for_each(|endpoint| add(&service.namespace, endpoint, None));
        }
        let is_floating = !service.load_balancer.floating_addresses.is_empty();
        for port in service.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            let own = ServicePort { namespace: &service.namespace, service: &service.name, number: port.port.into() };
            let exposure = if is_floating || port.on_nodes || port.node_port.is_some() || backends.contains(&own) {
                Exposure::Published
            } else if service.routing.all_ports && port.port == PLACEHOLDER_PORT {
                continue;
            } else {
                Exposure::Listed
            };
            for PodPort { endpoint, port } in &port.endpoints {
                add(&service.namespace, endpoint, Some((*port, exposure)));
            }
        }
    }
    pods
}

/// Names a pod and its workload. A worker has no ReplicaSets, so the pod's own fields must do.
fn pod_name(pod: &Object) -> PodName {
    let workload = match (pod.label(PROJECT_LABEL).zip(pod.label(SERVICE_LABEL)), pod.controller()) {
        (Some((project, service)), _) => format!("{project}/{service}"),
        (None, Some(owner)) => {
            let revision = pod.label("pod-template-hash").unwrap_or_default();
            owner.name.strip_suffix(revision).unwrap_or(&owner.name).to_owned()
        }
        (None, None) => pod.name().to_owned(),
    };
    PodName { namespace: pod.namespace().unwrap_or_default().to_owned(), workload, pod: pod.name().to_owned() }
}

/// What the node remembers of its pods.
#[derive(Default)]
pub(super) struct PodHistory {
    ports: PortHistory,
    routes: RouteHistory,
}

impl PodHistory {
    /// Returns a history with the failures that the node's status lists.
    pub(super) fn reported(snapshot: &Snapshot, own: NodeId, now: Timestamp) -> Self {
        let mut history = Self::default();
        let node = snapshot.node_by_id(own).map(|node| node.object.unparsed());
        for failure in node.iter().flat_map(FailingPort::reported_by) {
            if failure.symptom == Symptom::RouteLost {
                history.routes.resume(failure);
            } else if let Some(stored) = snapshot.find(&PODS, Some(&failure.namespace), &failure.pod) {
                let since = failure.since.and_then(|second| Timestamp::from_second(second).ok()).unwrap_or(now);
                history.ports.resume(&pod_name(&stored.object.unparsed()), failure.port, since);
            }
        }
        history
    }
}

impl ListedPorts {
    /// Returns the ports to observe. `of_interest` are those that have served or are failing.
    fn select(&self, seen: &Handshakes, of_interest: &BTreeSet<u16>) -> Vec<(u16, Exposure)> {
        let starts_range =
            |first: u16| (0..RANGE_LENGTH).all(|step| self.ports.contains_key(&first.wrapping_add(step)));
        let is_in_range = |port: u16| (0..RANGE_LENGTH).any(|step| starts_range(port.wrapping_sub(step)));
        let listed = self.ports.iter().map(|(port, exposure)| (*port, *exposure));
        let (in_ranges, mut selected): (Vec<_>, Vec<_>) = listed.partition(|(port, _)| is_in_range(*port));
        if selected.is_empty() {
            selected = in_ranges;
        }
        if self.has_unlisted {
            let own = SocketAddrV4::new(self.address, 0)..=SocketAddrV4::new(self.address, u16::MAX);
            let in_use = seen.answered.range(own.clone()).chain(seen.attempted.range(own)).map(SocketAddrV4::port);
            // In this order, a scan displaces no port that matters.
            let mut taken = BTreeSet::new();
            let unlisted = of_interest.iter().copied().chain(in_use);
            let unlisted = unlisted.filter(|port| !self.ports.contains_key(port) && taken.insert(*port));
            selected.extend(unlisted.take(MAX_UNLISTED_PORTS).map(|port| (port, Exposure::Unlisted)));
        }
        selected
    }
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

/// Returns how a port fails, if it does. Returns `None` if the node cannot open a socket.
async fn observe(pod: PodName, address: SocketAddrV4, exposure: Exposure, seen: &Handshakes) -> Option<Observation> {
    let is_answered = seen.answered.contains(&address);
    let has_clients = is_answered || seen.attempted.contains(&address);
    let symptom = match if is_answered { Answer::Open } else { handshake::from_host(address).await? } {
        Answer::Open if has_clients && !is_answered => Some(Symptom::OnlyLocal),
        Answer::Open => None,
        Answer::Refused => Some(Symptom::Refused),
        Answer::Silent | Answer::Unreachable => Some(Symptom::Silent),
    };
    Some(Observation { pod, port: address.port(), exposure, has_clients, symptom })
}

impl Tester {
    /// Observes one period, and updates [`NodeFault::PortsNotListening`].
    pub(super) async fn observe_pod_ports(&self, seen: &Handshakes, history: &mut PodHistory) {
        let services = self.node.enforced.borrow().services.clone().unwrap_or_default();
        let pods = listed_ports(&self.snapshot(), &services, &self.node.own.name);
        drop(services);
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut pending = Vec::new();
        for (pod, listed) in &pods {
            let count = counts.entry(&pod.namespace).or_default();
            let selected = listed.select(seen, &history.ports.ports_of_interest(pod));
            for (port, exposure) in selected.into_iter().take(MAX_PORTS_PER_NAMESPACE.saturating_sub(*count)) {
                *count += 1;
                pending.push(observe(pod.clone(), SocketAddrV4::new(listed.address, port), exposure, seen));
            }
        }
        let observed: Vec<Option<Observation>> = stream::iter(pending).buffered(PARALLEL_HANDSHAKES).collect().await;
        let mut observed: Vec<Observation> = observed.into_iter().flatten().collect();
        if self.has_network_fault() {
            // The node's fault explains new silence. It does not end a failure that has begun before.
            let is_silent =
                |observation: &Observation| observation.symptom.is_some_and(|symptom| symptom != Symptom::Refused);
            observed.retain(|observation| {
                !is_silent(observation) || history.ports.is_failing(&observation.pod, observation.port)
            });
        }
        let now = self.node.clock.wall();
        let mut failing = history.routes.record(self.sample_routes().await, now);
        // The lost route is the cause of such a pod's failing ports.
        let has_route = |port: &FailingPort| {
            failing.iter().all(|lost| (&lost.namespace, &lost.pod) != (&port.namespace, &port.pod))
        };
        let ports: Vec<FailingPort> = history.ports.record(&observed, now).into_iter().filter(has_route).collect();
        failing.extend(ports);
        self.node.faults.set(NodeFault::PortsNotListening, unserved::encode(failing));
    }

    async fn sample_routes(&self) -> Vec<RouteSample> {
        let pods = self.node.agent.pod_stats().await.unwrap_or_else(|error| {
            // The agent reports a runtime that does not respond.
            tracing::debug!(%error, "failed to read the routes of the pods");
            Vec::new()
        });
        let sample = |PodStats { pod, network, .. }| {
            Some(RouteSample { namespace: pod.namespace, pod: pod.name, has_default_route: network?.has_default_route })
        };
        pods.into_iter().filter_map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_gives_way_to_other_ports_and_a_scan_to_known_ones() {
        let address = Ipv4Addr::new(10, 214, 0, 2);
        let select = |ports: Vec<u16>, seen: &Handshakes| {
            let ports = ports.into_iter().map(|port| (port, Exposure::Published)).collect();
            let selected = ListedPorts { address, ports, has_unlisted: true }.select(seen, &BTreeSet::from([5432]));
            selected.into_iter().map(|(port, _)| port).collect::<Vec<_>>()
        };
        let attempted = (1..100).chain([30_003]).map(|port| SocketAddrV4::new(address, port)).collect();
        let scan = Handshakes { attempted, ..Handshakes::default() };
        assert_eq!(select((30_000..30_010).chain([21]).collect(), &scan), [21, 5432, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(select((80..85).collect(), &Handshakes::default()), [80, 81, 82, 83, 84, 5432]);
    }
}
