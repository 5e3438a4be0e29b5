//! Ownership of the ports that are open on the addresses of all nodes.
//!
//! `LoadBalancer` Services without a floating address and the built-in Ingress controller compete for
//! them. The earliest claim wins, unless the settings hand the controller's ports to one Service.
//!
//! Invariant: the holder is derived only from objects that every worker receives.

use quorate_objects::{
    daemon_ports::is_daemon_port,
    kinds::{ADDRESSES, SERVICES},
    object::Object,
    ports::{Protocol, protocol},
    snapshot::{Claimable, Snapshot, Stored},
};
use thiserror::Error;

use super::{is_builtin_load_balancer, load_balancer_ports};
use crate::{
    claims::{claim_of, ingress_controller_claims},
    network_settings::NetworkSettings,
};

/// The user of a port on all nodes.
#[derive(Debug, Clone, Copy)]
pub enum PortHolder<'a> {
    /// A `LoadBalancer` Service.
    Service(&'a Stored),
    /// The built-in Ingress controller.
    IngressController,
}

/// The reason why a port is not available.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PortConflict {
    /// A `LoadBalancer` Service holds the port.
    #[error("port {port} is used on all nodes by service {service}")]
    Service {
        /// The port.
        port: u16,
        /// The holder, as `namespace/name`.
        service: String,
    },
    /// The built-in Ingress controller holds the port.
    #[error(
        "port {0} is used on all nodes by the built-in Ingress controller (`ingress-ports-service` in the ConfigMap \
         kube-system/quorate-network hands it to a Service)"
    )]
    IngressController(u16),
    /// The port is allocated to another Service.
    #[error("port {port} is a node port of service {service}")]
    NodePort {
        /// The port.
        port: u16,
        /// The holder, as `namespace/name`.
        service: String,
    },
}

impl<'a> PortHolder<'a> {
    /// Returns the holder of a port, or `None` if nothing claims it.
    #[must_use]
    pub fn of(snapshot: &'a Snapshot, protocol: Protocol, number: u16) -> Option<Self> {
        let settings = NetworkSettings::read(snapshot);
        let port = port_claimable(protocol, number);
        let mut services: Vec<&Stored> = Vec::new();
        // With a pool, each Service has its ports on an address of its own.
        if settings.address_pool.is_empty() {
            services.extend(
                snapshot.requesters(port).filter(|service| is_builtin_load_balancer(&service.object, snapshot)),
            );
        }
        let mut controller_since = None;
        if protocol == Protocol::Tcp && settings.ingress_ports().contains(&number) {
            let designated = settings.ingress_ports_service.as_ref();
            if let Some(service) = services.iter().copied().find(|service| Some(&service.key) == designated) {
                return Some(Self::Service(service));
            }
            controller_since = ingress_controller_claims(snapshot).get(&port.to_string()).map(|claim| claim.since);
        }
        let since = |service: &Stored| claim_of(snapshot, service, port).since;
        let first = services.into_iter().min_by_key(|service| (since(service), service.created));
        match first {
            Some(service) if controller_since.is_none_or(|revision| since(service) < revision) => {
                Some(Self::Service(service))
            }
            _ => controller_since.map(|_| Self::IngressController),
        }
    }

    /// Returns the holder if it is a Service.
    #[must_use]
    pub const fn service(self) -> Option<&'a Stored> {
        match self {
            Self::Service(service) => Some(service),
            Self::IngressController => None,
        }
    }

    /// Returns whether the holder is this Service.
    #[must_use]
    pub fn is(self, service: &Object) -> bool {
        self.service().is_some_and(|holder| is_same_service(&holder.object, service))
    }

    /// Returns the reason why others cannot have the holder's port.
    #[must_use]
    pub fn conflict(self, port: u16) -> PortConflict {
        match self {
            Self::Service(service) => PortConflict::Service { port, service: service.object.namespaced_name() },
            Self::IngressController => PortConflict::IngressController(port),
        }
    }
}

/// Returns the name under which a port is claimed.
pub(crate) const fn port_claimable(protocol: Protocol, number: u16) -> Claimable<'static> {
    let protocol = match protocol {
        Protocol::Tcp => "TCP",
        Protocol::Udp => "UDP",
        Protocol::Sctp => "SCTP",
    };
    Claimable::Port { protocol, number }
}

/// Returns the reason why a `LoadBalancer` Service without a floating address lacks one of its ports.
#[must_use]
pub fn service_port_conflict(snapshot: &Snapshot, service: &Object) -> Option<PortConflict> {
    for (protocol, port) in load_balancer_ports(service) {
        if let Some(holder) = PortHolder::of(snapshot, protocol, port).filter(|holder| !holder.is(service)) {
            return Some(holder.conflict(port));
        }
        // Nodes always serve a node port first. The allocator hands out none that has a holder.
        if let Some(owner) = node_port_owner(snapshot, protocol, port).filter(|owner| !is_same_service(owner, service))
        {
            return Some(PortConflict::NodePort { port, service: owner.namespaced_name() });
        }
    }
    None
}

/// Returns the reason why the built-in Ingress controller lacks one of its ports.
#[must_use]
pub fn ingress_port_conflict(snapshot: &Snapshot) -> Option<PortConflict> {
    NetworkSettings::read(snapshot).ingress_ports().into_iter().find_map(|port| {
        let holder = PortHolder::of(snapshot, Protocol::Tcp, port)?;
        holder.service().map(|_| holder.conflict(port))
    })
}

/// Returns a node's API port if a `LoadBalancer` Service requests it. The daemon binds that port for
/// TCP and UDP before it serves any Service, so the node keeps it. The port of the kubelet API counts too.
#[must_use]
pub fn requested_api_port(node: &Object, requested: &[(Protocol, u16)]) -> Option<u16> {
    let competing = requested.iter().filter(|(protocol, _)| *protocol != Protocol::Sctp);
    competing.map(|(_, port)| *port).find(|port| is_daemon_port(node, *port))
}

/// Returns the name of the [`ADDRESSES`] record that allocates a node port.
#[must_use]
pub fn node_port_record(number: u64) -> String {
    format!("nodeport-{number}")
}

/// Returns the Service that serves a port as a node port, or as that of its health check.
fn node_port_owner(snapshot: &Snapshot, wanted: Protocol, number: u16) -> Option<&Object> {
    let record = &snapshot.find(&ADDRESSES, None, &node_port_record(number.into()))?.object;
    let namespace = record.text(&["spec", "owner", "namespace"]);
    let owner = &snapshot.find(&SERVICES, namespace, record.text(&["spec", "owner", "name"])?)?.object;
    // A record allocates the number for both protocols, but the Service may use only one.
    let mut ports = owner.as_service().ports().iter();
    let is_node_port =
        ports.any(|port| port["nodePort"] == number && protocol(port["protocol"].as_str()) == Some(wanted));
    let is_health_check = owner.as_service().health_check_node_port() == Some(number.into());
    (is_node_port || (is_health_check && wanted == Protocol::Tcp)).then_some(owner)
}

fn is_same_service(one: &Object, other: &Object) -> bool {
    one.namespace() == other.namespace() && one.name() == other.name()
}
