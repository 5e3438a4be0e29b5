//! Service sync: publishes endpoints and DNS records to this node's service proxy and DNS server.
//!
//! It runs on every node, whenever the store or the state of the node's own pods changes.
//!
//! Invariant: the DNS server and the proxy see states in store order, and unchanged data is not
//! published again.

use std::{net::Ipv4Addr, sync::Arc};

use quorate_dns::{Responder, Settings, Sources, Zone};
use quorate_network::proxy::{PodAddresses, Proxy};
use quorate_objects::{
    endpoints::{self, Endpoints, HostPort, ServiceEndpoints},
    kinds::{NODES, PODS},
    snapshot::Snapshot,
};
use quorate_proto::{clock::Clock, kv::txn::Revision, limits::duty_cycle::DutyCycle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{cache::local_overlay::LocalOverlay, membership::registration, reconcile_loop::sleep_until};

/// The sync task and its consumers.
pub(crate) struct ServiceSync {
    /// This node's name.
    pub node: String,
    /// The DNS responder. A node with simulated pods still serves DNS over QUIC.
    pub responder: Responder,
    /// The DNS zone settings.
    pub settings: Arc<Settings>,
    /// The service proxy. `None` on a node with simulated pods.
    pub proxy: Option<Proxy>,
    /// Reports the revision through which everything has been published.
    pub routed: watch::Sender<Revision>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// The data that was last published.
#[derive(Default, PartialEq, Eq)]
struct PublishedState {
    services: Arc<[ServiceEndpoints]>,
    host_ports: Vec<HostPort>,
    addresses: PodAddresses,
    pods: Vec<(String, Ipv4Addr)>,
    nodes: Vec<(String, Ipv4Addr)>,
}

impl ServiceSync {
    /// Publishes the data derived from each new state, until `shutdown` is cancelled. It starts
    /// only once `known` reports that the cluster knows this node, because earlier negative
    /// responses could be wrong.
    pub(crate) async fn run(
        self,
        mut state: LocalOverlay,
        known: impl Future<Output = bool>,
        shutdown: CancellationToken,
    ) {
        if shutdown.run_until_cancelled(known).await != Some(true) {
            return;
        }
        let mut services = Endpoints::default();
        let (mut last, mut duty): (Option<PublishedState>, _) = (None, DutyCycle::default());
        loop {
            let begun = self.clock.now();
            let snapshot = state.latest();
            let next = derive(&snapshot, &mut services, &self.node);
            if last.as_ref() != Some(&next) {
                self.publish(&next, &snapshot);
                last = Some(next);
            }
            self.routed.send_replace(snapshot.revision());
            let resume_at = duty.record_work(begun, self.clock.now());
            let changed = async {
                sleep_until(&*self.clock, Some(resume_at)).await;
                state.changed().await
            };
            if shutdown.run_until_cancelled(changed).await != Some(true) {
                return;
            }
        }
    }

    fn publish(&self, next: &PublishedState, snapshot: &Snapshot) {
        if let Some(proxy) = &self.proxy {
            proxy.publish(Arc::clone(&next.services), next.host_ports.clone());
            proxy.publish_pods(next.addresses.clone());
        }
        let sources = Sources { services: &next.services, pods: &next.pods, nodes: &next.nodes };
        self.responder.publish(Arc::new(Zone::build(&self.settings, &sources, snapshot.revision().0)));
    }
}

fn derive(snapshot: &Snapshot, services: &mut Endpoints, node: &str) -> PublishedState {
    let pods = snapshot.list(&PODS).map(|stored| &stored.object).filter(|pod| !pod.as_pod().is_finished());
    let pods = pods.filter_map(|pod| {
        let address = pod.as_pod().ip()?;
        Some((pod.namespace()?.to_owned(), address))
    });
    let nodes = snapshot
        .list(&NODES)
        .filter_map(|stored| Some((stored.object.name().to_owned(), registration::ipv4(&stored.object)?)));
    PublishedState {
        services: services.apply_changes(snapshot),
        host_ports: endpoints::host_ports(snapshot, node),
        addresses: pod_addresses(snapshot, node),
        pods: pods.collect(),
        nodes: nodes.collect(),
    }
}

/// Returns the data for routing by pod IP: each node's pod range, and the addresses of this node's
/// pods.
fn pod_addresses(snapshot: &Snapshot, node: &str) -> PodAddresses {
    let nodes = snapshot.list(&NODES).map(|stored| &stored.object);
    let nodes = nodes.filter_map(|node| Some((node.name().to_owned(), registration::pod_range(node)?)));
    let pods = snapshot.list(&PODS).map(|stored| &stored.object);
    let own = pods
        .filter(|pod| pod.as_pod().node_name() == Some(node) && !pod.as_pod().is_finished())
        .filter_map(|pod| pod.as_pod().ip());
    PodAddresses { nodes: nodes.collect(), local: own.collect() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ipnet::Ipv4Net;
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn pod_addresses_list_node_ranges_and_local_running_pods() {
        let mut snapshot = Snapshot::default();
        let mut create = |kind: &Kind, object: Value| {
            let object = Object::from_value(object).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        };
        for (name, part) in [("n1", "10.214.1.0/24"), ("n2", "10.214.2.0/24")] {
            let metadata = json!({"name": name});
            let spec = json!({"podCIDR": part});
            create(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec}));
        }
        let pods = [
            ("db-0", "n2", "Running", "10.214.2.2"),
            ("done", "n2", "Succeeded", "10.214.2.3"),
            ("db-1", "n1", "Running", "10.214.1.2"),
        ];
        for (name, node, phase, address) in pods {
            let metadata = json!({"name": name, "namespace": "shop"});
            let (spec, status) = (json!({"nodeName": node}), json!({"phase": phase, "podIP": address}));
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status});
            create(&PODS, pod);
        }
        let known = pod_addresses(&snapshot, "n2");
        let parts = [("n1", "10.214.1.0/24"), ("n2", "10.214.2.0/24")];
        assert_eq!(known.nodes, parts.map(|(name, part)| (name.to_owned(), part.parse::<Ipv4Net>().unwrap())));
        assert_eq!(known.local, BTreeSet::from([Ipv4Addr::new(10, 214, 2, 2)]));
    }
}
