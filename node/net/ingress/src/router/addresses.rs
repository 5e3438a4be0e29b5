//! The addresses of a backend: those that get new requests, and those that may finish theirs.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use quorate_objects::{
    compose::PROJECT_LABEL,
    kinds::{NODES, PODS, SERVICES},
    ports::Protocol,
    snapshot::Snapshot,
};
use quorate_routing::{
    endpoints::{Endpoints, PodPort, ServiceAddress},
    ingress::backend::{resolve_auth_service, resolve_backend},
};

use crate::{
    external::ExternalHost,
    table::{BackendKey, Destination, ServicePort},
    upstream::{Address, Addresses},
};

/// What a backend stands for, after following the aliases of Services.
pub(super) enum Resolved {
    Service { namespace: String, name: String, port: ServicePort },
    Host(ExternalHost),
}

impl Resolved {
    /// Returns `None` if the Service is missing or not allowed. The leader reports that as an event.
    pub(super) fn of(key: &BackendKey, snapshot: &Snapshot) -> Option<Self> {
        let (service, port) = match &key.destination {
            Destination::Service { name, port } => {
                let service = snapshot.find(&SERVICES, Some(&key.namespace), name)?;
                (resolve_backend(&service.object, snapshot).ok()?, port.clone())
            }
            Destination::AuthService { namespace, name, port } => {
                (resolve_auth_service(&key.namespace, namespace, name, snapshot).ok()?, ServicePort::Number(*port))
            }
            Destination::Host { name, port } => {
                let host = ExternalHost { namespace: key.namespace.clone(), name: name.clone(), port: *port };
                return Some(Self::Host(host));
            }
        };
        Some(Self::Service { namespace: service.namespace()?.to_owned(), name: service.name().to_owned(), port })
    }
}

/// A pod that has been an endpoint of a backend, and may have requests in progress.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KnownPod {
    namespace: String,
    name: String,
    address: SocketAddr,
}

/// The state from which one node derives addresses.
pub(super) struct AddressSource<'a> {
    pub snapshot: &'a Snapshot,
    pub services: &'a Endpoints,
    /// The name of this node.
    pub node: &'a str,
    /// The nodes that it cannot reach, which its Services avoid too.
    pub disconnected: &'a BTreeSet<String>,
}

impl AddressSource<'_> {
    /// Returns the addresses of a backend, and updates the pods that are known for it. A pod that its Service
    /// no longer selects keeps its requests for as long as it runs.
    pub(super) fn addresses(&self, resolved: Option<&Resolved>, known: &mut BTreeSet<KnownPod>) -> Addresses {
        let mut addresses = match resolved {
            Some(Resolved::Service { namespace, name, port }) => {
                self.of_service(namespace, name, port, known).unwrap_or_default()
            }
            Some(Resolved::Host(host)) => only(Address::AuthHost(host.clone())),
            None => Addresses::default(),
        };
        let active: BTreeSet<&Address> = addresses.active.iter().collect();
        let mut draining: BTreeSet<Address> = addresses.draining.into_iter().collect();
        known.retain(|pod| {
            let address = Address::Pod(pod.address);
            if active.contains(&address) {
                return true;
            }
            let Some(node) = self.node_of_running(pod) else { return false };
            if self.is_live(node) {
                draining.insert(address);
            }
            true
        });
        addresses.draining = draining.into_iter().filter(|address| !active.contains(address)).collect();
        addresses
    }

    /// Returns the addresses of a Service's port, except its draining pods. Adds its pods to `known`.
    fn of_service(
        &self,
        namespace: &str,
        name: &str,
        wanted: &ServicePort,
        known: &mut BTreeSet<KnownPod>,
    ) -> Option<Addresses> {
        let service = self.services.get(namespace, name)?;
        let external = |name: String, port: u16| ExternalHost { namespace: namespace.to_owned(), name, port };
        let port = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp).find(|port| match wanted {
            ServicePort::Number(number) => port.port == *number,
            ServicePort::Name(name) => port.name == *name,
        });
        if let ServiceAddress::Name(name) = &service.address {
            let number = match wanted {
                ServicePort::Number(number) => *number,
                ServicePort::Name(_) => port?.port,
            };
            return Some(only(Address::External(external(name.trim_end_matches('.').to_owned(), number))));
        }
        let endpoints = &port?.endpoints;
        let standings: Vec<Option<Standing>> = endpoints.iter().map(|entry| self.standing(namespace, entry)).collect();
        let best = standings.iter().flatten().min().copied();
        let stored = self.snapshot.find(&SERVICES, Some(namespace), name);
        let holds_requests = stored.is_some_and(|stored| stored.object.label(PROJECT_LABEL).is_some());
        let mut addresses = Addresses { holds_requests, ..Addresses::default() };
        for (entry, standing) in endpoints.iter().zip(standings) {
            let is_active = standing.is_some() && standing == best;
            // An endpoint without a pod comes from an EndpointSlice, whose writer chose the address.
            if entry.endpoint.pod.is_empty() {
                let address = Address::External(external(entry.endpoint.address.to_string(), entry.port));
                if is_active {
                    addresses.active.push(address);
                } else if self.is_live(&entry.endpoint.node) {
                    addresses.draining.push(address);
                }
                continue;
            }
            let address = SocketAddr::from((entry.endpoint.address, entry.port));
            known.insert(KnownPod { namespace: namespace.to_owned(), name: entry.endpoint.pod.clone(), address });
            if is_active {
                addresses.active.push(Address::Pod(address));
            }
        }
        Some(addresses)
    }

    /// Returns `None` for an endpoint that must get no new request.
    fn standing(&self, namespace: &str, entry: &PodPort) -> Option<Standing> {
        let endpoint = &entry.endpoint;
        if endpoint.ready {
            return Some(if self.is_live(&endpoint.node) { Standing::Ready } else { Standing::OnLostNode });
        }
        if endpoint.terminating {
            return (endpoint.serving && self.is_live(&endpoint.node)).then_some(Standing::Terminating);
        }
        // The leader marks the pods of a silent node as unready, whatever their probes say.
        let pod = self.snapshot.find(&PODS, Some(namespace), &endpoint.pod)?;
        pod.object.as_pod().is_lost().then_some(Standing::OnLostNode)
    }

    /// Returns the node of a pod, if the pod still runs at the same address.
    fn node_of_running(&self, known: &KnownPod) -> Option<&str> {
        let pod = self.snapshot.find(&PODS, Some(&known.namespace), &known.name)?.object.as_pod();
        let is_running = !pod.is_finished() && pod.ip().map(IpAddr::V4) == Some(known.address.ip());
        pod.node_name().filter(|_| is_running)
    }

    /// Returns whether a node is not known to be down. This node serves its pods even if the cluster has lost it.
    fn is_live(&self, node: &str) -> bool {
        if node.is_empty() || node == self.node {
            return true;
        }
        let status = self.snapshot.find(&NODES, None, node).and_then(|node| node.object.as_node().ready_status());
        status.is_none_or(|status| status == "True") && !self.disconnected.contains(node)
    }
}

/// The fitness of an endpoint for new requests, best first. Only the best that a backend has are used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Ready,
    /// The pod terminates, and still passes its readiness checks.
    Terminating,
    /// Only the node's daemon may be restarting, so an attempt is better than a certain 503.
    OnLostNode,
}

fn only(address: Address) -> Addresses {
    Addresses { active: vec![address], ..Addresses::default() }
}
