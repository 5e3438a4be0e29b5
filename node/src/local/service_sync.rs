//! Hands what is derived from the store, and from what this node sees of its own pods, to names and traffic, whenever it changes: on every
//! node, leader or not.
//!
//! Invariant: names and traffic see states in the store's order; what did not change is not handed on again.

use std::{net::Ipv4Addr, sync::Arc};

use quorate_dns::{Names, Settings, Sources, Zone};
use quorate_network::proxy::{PodAddresses, Traffic};
use quorate_objects::{
    endpoints::{self, Endpoints, HostPort, ServiceEndpoints},
    kinds::{NODES, PODS},
    pod::{address, is_finished, node_name},
    snapshot::Snapshot,
};
use quorate_proto::{clock::Clock, kv::txn::Revision, limits::duty_cycle::DutyCycle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{cache::local_overlay::Firsthand, membership::registration, reconcile_loop::sleep_until};

/// Who is handed what is derived.
pub(crate) struct Derived {
    /// This node's name.
    pub node: String,
    /// Answers names; a node whose pods are simulated still does, over QUIC.
    pub names: Names,
    /// How its answers are made.
    pub settings: Arc<Settings>,
    /// Carries connections; a node whose pods are simulated has none to carry.
    pub traffic: Option<Traffic>,
    /// Is told up to which revision all was handed on.
    pub routed: watch::Sender<Revision>,
    /// Time.
    pub clock: Arc<dyn Clock>,
}

/// What was handed on last.
#[derive(Default, PartialEq, Eq)]
struct Last {
    services: Arc<[ServiceEndpoints]>,
    host_ports: Vec<HostPort>,
    addresses: PodAddresses,
    pods: Vec<(String, Ipv4Addr)>,
    nodes: Vec<(String, Ipv4Addr)>,
}

impl Derived {
    /// Hands on what is derived from every newer state, until the token is cancelled; from when this node is `known` to the
    /// cluster, since before that nothing may be denied.
    pub(crate) async fn keep(
        self,
        mut state: Firsthand,
        known: impl Future<Output = bool>,
        shutdown: CancellationToken,
    ) {
        if shutdown.run_until_cancelled(known).await != Some(true) {
            return;
        }
        let mut services = Endpoints::default();
        let (mut last, mut duty): (Option<Last>, _) = (None, DutyCycle::default());
        loop {
            let begun = self.clock.now();
            let snapshot = state.newest();
            let next = derive(&snapshot, &mut services, &self.node);
            if last.as_ref() != Some(&next) {
                self.publish(&next, &snapshot);
                last = Some(next);
            }
            self.routed.send_replace(snapshot.revision());
            let rested = duty.worked(begun, self.clock.now());
            let changed = async {
                sleep_until(&*self.clock, Some(rested)).await;
                state.changed().await
            };
            if shutdown.run_until_cancelled(changed).await != Some(true) {
                return;
            }
        }
    }

    fn publish(&self, next: &Last, snapshot: &Snapshot) {
        if let Some(traffic) = &self.traffic {
            traffic.publish(Arc::clone(&next.services), next.host_ports.clone());
            traffic.publish_pods(next.addresses.clone());
        }
        let sources = Sources { services: &next.services, pods: &next.pods, nodes: &next.nodes };
        self.names.publish(Arc::new(Zone::build(&self.settings, &sources, snapshot.revision().0)));
    }
}

fn derive(snapshot: &Snapshot, services: &mut Endpoints, node: &str) -> Last {
    let pods = snapshot.list(&PODS).map(|stored| &stored.object).filter(|pod| !is_finished(pod));
    let pods = pods.filter_map(|pod| {
        let address = address(pod)?;
        Some((pod.namespace()?.to_owned(), address))
    });
    let nodes = snapshot
        .list(&NODES)
        .filter_map(|stored| Some((stored.object.name().to_owned(), registration::ipv4(&stored.object)?)));
    Last {
        services: services.follow(snapshot),
        host_ports: endpoints::host_ports(snapshot, node),
        addresses: addresses(snapshot, node),
        pods: pods.collect(),
        nodes: nodes.collect(),
    }
}

/// Which node has which pods, for whoever knows a pod by its own address: the part of the pod range of each, and the pods of this one.
fn addresses(snapshot: &Snapshot, node: &str) -> PodAddresses {
    let nodes = snapshot.list(&NODES).map(|stored| &stored.object);
    let nodes = nodes.filter_map(|node| Some((node.name().to_owned(), registration::pod_range(node)?)));
    let pods = snapshot.list(&PODS).map(|stored| &stored.object);
    let own = pods.filter(|pod| node_name(pod) == Some(node) && !is_finished(pod)).filter_map(address);
    PodAddresses { nodes: nodes.collect(), own: own.collect() }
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
    fn a_node_knows_whose_each_pod_is_and_which_of_its_own_run() {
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
        let known = addresses(&snapshot, "n2");
        let parts = [("n1", "10.214.1.0/24"), ("n2", "10.214.2.0/24")];
        assert_eq!(known.nodes, parts.map(|(name, part)| (name.to_owned(), part.parse::<Ipv4Net>().unwrap())));
        assert_eq!(known.own, BTreeSet::from([Ipv4Addr::new(10, 214, 2, 2)]));
    }
}
