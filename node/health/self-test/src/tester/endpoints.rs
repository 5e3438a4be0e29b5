//! Connects to the real ports of Services' pods, which a firewall can treat unlike those of the probe pods.
//!
//! A pod can cause the same failure, so this is no check of the self-test, and has no say in scheduling or upgrades.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use quorate_objects::{
    kinds::PODS,
    node_fault::NodeFault,
    node_role::{self, NodeRole},
    object::Object,
    ports::Protocol,
    snapshot::Snapshot,
};
use quorate_routing::{
    endpoints::{PodPort, ServiceEndpoints},
    network_policy::{Connection, PolicyTable},
};
use quorate_task::{Next, Pass, PassResult, Task};

use super::{
    NETWORK_INTERVAL, STALL_TIMEOUT, Tester,
    pod_ports::{ServicePort, ingress_backends},
    traffic::NETWORK_FAULTS,
};
use crate::{
    handshake::{self, Answer},
    probe_pod::ProbePod,
};

/// A port counts as blocked after this many failures in a row.
const FAILURES: u32 = 3;

const MAX_PORTS_PER_NODE: usize = 16;

/// A port number on a node. One pod stands for all that have it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    node: String,
    port: u16,
}

struct Sample {
    address: SocketAddrV4,
    /// Whether its policies admit the test pod.
    admits_test_pod: bool,
    /// Whether this node's Ingress proxy connects to it. Policies always admit the nodes themselves.
    is_ingress_backend: bool,
}

/// Chooses the pods on `nodes` that are tried.
fn samples(
    snapshot: &Snapshot,
    services: &[Arc<ServiceEndpoints>],
    nodes: &BTreeSet<String>,
    serves_ingress: bool,
    test_pod: Ipv4Addr,
) -> BTreeMap<Destination, Sample> {
    let backends = if serves_ingress { ingress_backends(snapshot) } else { BTreeSet::new() };
    let mut chosen = BTreeMap::<Destination, Sample>::new();
    let mut counts = BTreeMap::<&str, usize>::new();
    for service in services {
        for port in service.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            let own = ServicePort { namespace: &service.namespace, service: &service.name, number: port.port.into() };
            let is_ingress_backend = backends.contains(&own);
            let is_tried = |end: &&PodPort| end.endpoint.ready && nodes.contains(&end.endpoint.node);
            for end @ PodPort { endpoint, port } in port.endpoints.iter().filter(is_tried) {
                let destination = Destination { node: endpoint.node.clone(), port: *port };
                let count = counts.entry(&endpoint.node).or_default();
                let is_wanted = match chosen.get(&destination) {
                    Some(known) => is_ingress_backend && !known.is_ingress_backend,
                    None => *count < MAX_PORTS_PER_NODE,
                };
                let admits_test_pod = is_wanted && admits(snapshot, &service.namespace, end, test_pod);
                if admits_test_pod || (is_wanted && is_ingress_backend) {
                    let address = SocketAddrV4::new(endpoint.address, *port);
                    let sample = Sample { address, admits_test_pod, is_ingress_backend };
                    *count += usize::from(chosen.insert(destination, sample).is_none());
                }
            }
        }
    }
    chosen
}

/// Returns whether the policies of a pod admit a client to one of its ports.
pub(super) fn admits(snapshot: &Snapshot, namespace: &str, end: &PodPort, client: Ipv4Addr) -> bool {
    let Some(pod) = snapshot.find(&PODS, Some(namespace), &end.endpoint.pod) else { return false };
    // The address of cluster DNS matters only to rules for outgoing connections.
    let policies = PolicyTable::build(snapshot, [&pod.object.unparsed()], Ipv4Addr::UNSPECIFIED);
    let connection = Connection {
        source: client.into(),
        destination: end.endpoint.address.into(),
        transport: Protocol::Tcp,
        port: end.port,
        is_to_host_port: false,
    };
    policies.blocker(connection).is_none()
}

/// A refusal has come from the pod, whose own node reports it.
async fn is_blocked(client: &ProbePod, sample: &Sample) -> bool {
    let is_lost = |answer: Answer| matches!(answer, Answer::Silent | Answer::Unreachable);
    (sample.admits_test_pod && client.handshake(sample.address).await.is_ok_and(is_lost))
        || (sample.is_ingress_backend && handshake::from_host(sample.address).await.is_some_and(is_lost))
}

fn describe(blocked: &[&Destination]) -> Option<String> {
    let Destination { node, port } = blocked.first()?;
    let others =
        if blocked.len() > 1 { format!(", nor from {} other ports", blocked.len() - 1) } else { String::new() };
    Some(format!("its pods or its Ingress proxy get no answer from TCP port {port} of a ready pod on {node}{others}"))
}

/// Keeps [`NodeFault::EndpointsUnreachable`] current.
pub(super) struct EndpointWatch {
    tester: Arc<Tester>,
    /// The number of periods in a row for which each destination has been blocked.
    failures: BTreeMap<Destination, u32>,
}

impl EndpointWatch {
    pub(super) const fn new(tester: Arc<Tester>) -> Self {
        Self { tester, failures: BTreeMap::new() }
    }
}

impl Task for EndpointWatch {
    const STALL_TIMEOUT: Duration = STALL_TIMEOUT;

    async fn start(&mut self) -> Next {
        self.tester.wait_for_node().await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let before = std::mem::take(&mut self.failures);
        for destination in Box::pin(self.tester.find_blocked()).await {
            let count = before.get(&destination).map_or(1, |count| count.saturating_add(1));
            self.failures.insert(destination, count);
        }
        let lasting = self.failures.iter().filter(|(_, count)| **count >= FAILURES);
        let blocked: Vec<&Destination> = lasting.map(|(destination, _)| destination).collect();
        self.tester.node.faults.set(NodeFault::EndpointsUnreachable, describe(&blocked));
        Ok(Next::After(NETWORK_INTERVAL))
    }
}

impl Tester {
    async fn find_blocked(&self) -> Vec<Destination> {
        if self.has_network_fault() || self.node.upstream.borrow().is_none() {
            return Vec::new();
        }
        // The check of Services reports their absence.
        let Ok(pods) = self.probe_pods().await else { return Vec::new() };
        let snapshot = self.snapshot();
        let own = snapshot.node_by_id(self.node.own.node);
        let mut nodes = BTreeSet::from([self.node.own.name.clone()]);
        // A worker may not know the policies of other nodes' pods.
        if own.is_some_and(|node| node_role::role(&node.object) != NodeRole::Worker) {
            let has_cause = |node: &Object| NETWORK_FAULTS.into_iter().any(|cause| cause.condition(node).is_some());
            let peers = self.peers().into_iter();
            let peers = peers
                .filter(|peer| snapshot.node_by_id(peer.id).is_some_and(|node| !has_cause(&node.object.unparsed())));
            nodes.extend(peers.map(|peer| peer.name));
        }
        let serves_ingress = own.is_some_and(|node| node_role::serves_ingress(&node.object));
        let services = self.node.enforced.borrow().services.clone().unwrap_or_default();
        let samples = samples(&snapshot, &services, &nodes, serves_ingress, pods.client.address);
        drop((snapshot, services));
        let results = join_all(samples.values().map(|sample| is_blocked(&pods.client, sample))).await;
        samples
            .into_keys()
            .zip(results)
            .filter_map(|(destination, is_blocked)| is_blocked.then_some(destination))
            .collect()
    }
}
