//! Service sync: publishes endpoints and DNS records to this node's service proxy and DNS server.
//!
//! It runs on every node, whenever a pod, a Service or a node changes.
//!
//! Invariant: the DNS server and the proxy see states in store order, and unchanged data is not
//! published again.

use std::{collections::BTreeMap, mem, net::Ipv4Addr, sync::Arc};

use quorate_dns::{Responder, Settings, Sources, Zone};
use quorate_network::proxy::{PodAddresses, Proxy};
use quorate_objects::{
    endpoints::{self, Endpoints, HostPort, ServiceEndpoints},
    kinds::{NODES, PODS},
    snapshot::{Difference, Snapshot},
};
use quorate_offload::offload;
use quorate_proto::{
    clock::Clock,
    kv::{key::Key, txn::Revision},
    limits::duty_cycle::DutyCycle,
};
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

/// The data to publish, updated incrementally.
#[derive(Default)]
struct DerivedState {
    snapshot: Arc<Snapshot>,
    endpoints: Endpoints,
    services: Arc<[ServiceEndpoints]>,
    /// The namespace and address of every pod that has one.
    pods: BTreeMap<Key, (String, Ipv4Addr)>,
    nodes: Vec<(String, Ipv4Addr)>,
    host_ports: Vec<HostPort>,
    addresses: PodAddresses,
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
        let (mut derived, mut duty, mut is_first) = (DerivedState::default(), DutyCycle::default(), true);
        loop {
            let begun = self.clock.now();
            offload(|| {
                if derived.update(state.latest(), &self.node) | mem::take(&mut is_first) {
                    self.publish(&derived);
                }
            });
            self.routed.send_replace(derived.snapshot.revision());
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

    fn publish(&self, derived: &DerivedState) {
        if let Some(proxy) = &self.proxy {
            proxy.publish(Arc::clone(&derived.services), derived.host_ports.clone());
            proxy.publish_pods(derived.addresses.clone());
        }
        let pods: Vec<_> = derived.pods.values().cloned().collect();
        let sources = Sources { services: &derived.services, pods: &pods, nodes: &derived.nodes };
        self.responder.publish(Arc::new(Zone::build(&self.settings, &sources, derived.snapshot.revision().0)));
    }
}

impl DerivedState {
    /// Updates to a newer snapshot, and returns whether anything that is published has changed.
    fn update(&mut self, snapshot: Arc<Snapshot>, node: &str) -> bool {
        let services = self.endpoints.apply_changes(&snapshot);
        let mut changed = !Arc::ptr_eq(&services, &self.services);
        for Difference { key, after, .. } in snapshot.changes_since(&self.snapshot) {
            let pod = after.map(|pod| &pod.object).filter(|pod| PODS.matches_key(key) && !pod.as_pod().is_finished());
            changed |= match pod.and_then(|pod| Some((pod.namespace()?.to_owned(), pod.as_pod().ip()?))) {
                Some(entry) => self.pods.insert(key.clone(), entry.clone()) != Some(entry),
                None => self.pods.remove(key).is_some(),
            };
        }
        let nodes = snapshot.list(&NODES).map(|stored| &stored.object);
        let nodes = nodes.filter_map(|node| Some((node.name().to_owned(), registration::ipv4(node)?))).collect();
        changed |= mem::replace(&mut self.nodes, nodes) != self.nodes;
        changed |= mem::replace(&mut self.host_ports, endpoints::host_ports(&snapshot, node)) != self.host_ports;
        changed |= mem::replace(&mut self.addresses, pod_addresses(&snapshot, node)) != self.addresses;
        (self.services, self.snapshot) = (services, snapshot);
        changed
    }
}

/// Returns the data for routing by pod IP: each node's pod range, and the addresses of this node's
/// pods.
fn pod_addresses(snapshot: &Snapshot, node: &str) -> PodAddresses {
    let nodes = snapshot.list(&NODES).map(|stored| &stored.object);
    let nodes = nodes.filter_map(|node| Some((node.name().to_owned(), registration::pod_range(node)?)));
    let pods = snapshot.pods_on_node(node).map(|stored| stored.object.as_pod());
    let own = pods.filter(|pod| !pod.is_finished()).filter_map(|pod| pod.ip());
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
