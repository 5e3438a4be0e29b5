//! Incremental updates of the routing table, of its endpoints and of the ports to listen on.
//!
//! A pod change updates only the endpoints. The table is rebuilt only if an object that it was
//! built from has changed.

mod addresses;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use quorate_objects::{
    kinds::INGRESSES,
    ports::Protocol,
    snapshot::{DependencyTracker, Snapshot},
};
use quorate_routing::{
    endpoints::{Endpoints, PortHolder, host_ports},
    ingress::is_builtin,
    network_settings::NetworkSettings,
};

use self::addresses::{AddressSource, KnownPod, Resolved};
use crate::{
    table::{BackendKey, Table},
    tls::Tls,
};

/// A port to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub number: u16,
    pub is_tls: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Table,
    Ports,
    Targets,
    /// Reads the nodes of all endpoints, and the pods that get no new requests.
    Addresses,
}

/// The state that is derived from the latest snapshot.
#[derive(Default)]
pub(crate) struct Router {
    pub table: Arc<Table>,
    pub ports: BTreeSet<Port>,
    tracker: DependencyTracker<Task>,
    is_initialized: bool,
    endpoints: Endpoints,
    resolved: BTreeMap<BackendKey, Resolved>,
    known_pods: BTreeMap<BackendKey, BTreeSet<KnownPod>>,
    /// The nodes to which this one has no connection, while no leader could say so.
    disconnected: BTreeSet<String>,
    has_disconnected_changed: bool,
}

impl Router {
    /// Makes the next update avoid the pods on these nodes.
    pub(crate) fn set_disconnected(&mut self, nodes: &BTreeSet<String>) {
        self.has_disconnected_changed |= self.disconnected != *nodes;
        self.disconnected.clone_from(nodes);
    }

    /// Updates to a newer snapshot.
    pub(crate) fn update(&mut self, snapshot: &Snapshot, node: &str, tls: &dyn Tls) {
        let mut outdated = self.tracker.advance(snapshot, |_| {});
        if !mem::replace(&mut self.is_initialized, true) {
            outdated.extend([Task::Table, Task::Ports]);
        }
        if mem::take(&mut self.has_disconnected_changed) {
            outdated.insert(Task::Addresses);
        }
        if outdated.contains(&Task::Ports) {
            self.ports = self.tracker.run(&Task::Ports, |snapshot| ports(snapshot, node));
        }
        let is_rebuilt = outdated.contains(&Task::Table);
        if is_rebuilt {
            let table = self.tracker.run(&Task::Table, |snapshot| Table::build(snapshot, &self.table, tls));
            for problem in table.problems.difference(&self.table.problems) {
                tracing::warn!(
                    ingress = problem.ingress,
                    because = problem.because,
                    "an Ingress cannot be served as specified"
                );
            }
            self.table = Arc::new(table);
        }
        let is_retargeted = is_rebuilt || outdated.contains(&Task::Targets);
        if is_retargeted {
            self.resolved = self.tracker.run(&Task::Targets, |snapshot| resolve(&self.table, snapshot));
            self.known_pods.retain(|key, _| self.table.backends.contains_key(key));
        }
        if self.table.backends.is_empty() {
            self.endpoints = Endpoints::default();
            return;
        }
        if self.endpoints.update(snapshot) || is_retargeted || outdated.contains(&Task::Addresses) {
            self.tracker.run(&Task::Addresses, |snapshot| {
                let source =
                    AddressSource { snapshot, services: &self.endpoints, node, disconnected: &self.disconnected };
                for (key, backend) in &self.table.backends {
                    let known = self.known_pods.entry(key.clone()).or_default();
                    backend.set_addresses(source.addresses(self.resolved.get(key), known));
                }
            });
        }
    }
}

/// Returns the configured ports that no `LoadBalancer` Service or `hostPort` holds on this node.
fn ports(snapshot: &Snapshot, node: &str) -> BTreeSet<Port> {
    if !snapshot.list(&INGRESSES).any(|ingress| is_builtin(&ingress.object, snapshot)) {
        return BTreeSet::new();
    }
    let of_pods: BTreeSet<_> = host_ports(snapshot, node).iter().map(|port| (port.protocol, port.port)).collect();
    let is_taken = |number: u16| {
        let service = PortHolder::of(snapshot, Protocol::Tcp, number).and_then(PortHolder::service);
        service.is_some() || of_pods.contains(&(Protocol::Tcp, number))
    };
    let settings = NetworkSettings::read(snapshot);
    let ports = [(settings.ingress_http_port, false), (settings.ingress_https_port, true)].into_iter();
    let free = ports.filter(|(number, _)| !is_taken(*number));
    free.map(|(number, is_tls)| Port { number, is_tls }).collect()
}

/// Resolves each backend whose Service exists and is allowed.
fn resolve(table: &Table, snapshot: &Snapshot) -> BTreeMap<BackendKey, Resolved> {
    table.backends.keys().filter_map(|key| Some((key.clone(), Resolved::of(key, snapshot)?))).collect()
}
