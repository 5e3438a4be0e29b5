//! The owner of an IP address, and whether a namespace may use the address as a backend.
//!
//! The Ingress controller connects from its node, and network policies admit all nodes. A backend
//! address would therefore lead past the policies of its owner.
//!
//! Invariant: a backend address inside the cluster belongs to the same namespace, or to one that has
//! agreed. A node's address needs an administrator's consent.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::Ipv4Net;
use quorate_objects::{
    dual_stack::DualStack,
    kinds::{NAMESPACES, NETWORKPOLICIES, NODES, PODS, SERVICES},
    object::Object,
    settings::words,
    snapshot::Snapshot,
};
use thiserror::Error;

use crate::network_settings::{NetworkSettings, is_routable};

/// The namespaces, or `*`, whose Ingresses and EndpointSlices [may send
/// traffic](ingress.md#backends-outside-the-namespace) to this Service or into this namespace.
/// Manual: annotations/quorate; on: Service, Namespace
pub const ALLOW_BACKENDS_FROM: &str = "quorate.dev/allow-backends-from";

/// `"true"` lets the Ingresses of this namespace connect to the addresses of nodes.
/// Manual: annotations/quorate; on: Namespace
pub const ALLOW_NODE_BACKENDS: &str = "quorate.dev/allow-node-backends";

/// The part of the cluster to which an address belongs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AddressClass<'a> {
    /// Loopback, link-local and other addresses that have a different meaning on each machine.
    Local,
    /// The pod range, with the address in its IPv4 form.
    Pods(Ipv4Addr),
    /// The service range, with the address in its IPv4 form.
    Services(Ipv4Addr),
    /// The `cluster-address`.
    ClusterAddress,
    /// An address that a node reports.
    Node(&'a Object),
    /// The `address-pool`.
    Pool,
    /// Any other address.
    Outside,
}

/// Returns the part of the cluster to which an address belongs.
pub(crate) fn classify(address: IpAddr, snapshot: &Snapshot) -> AddressClass<'_> {
    let address = address.to_canonical();
    if !is_routable(address) {
        return AddressClass::Local;
    }
    if let Some(ipv4) = DualStack::read(snapshot).to_ipv4(address) {
        if is_in_range(ipv4, "podRange", snapshot) {
            return AddressClass::Pods(ipv4);
        }
        if is_in_range(ipv4, "serviceRange", snapshot) {
            return AddressClass::Services(ipv4);
        }
    }
    let settings = NetworkSettings::read(snapshot);
    if settings.cluster_address == Some(address) {
        return AddressClass::ClusterAddress;
    }
    if let Some(node) = snapshot.with_address(&NODES, address).into_iter().next() {
        return AddressClass::Node(&node.object);
    }
    let is_in_pool = settings.address_pool.iter().any(|range| range.contains(&address));
    if is_in_pool { AddressClass::Pool } else { AddressClass::Outside }
}

fn is_in_range(address: Ipv4Addr, field: &str, snapshot: &Snapshot) -> bool {
    let cluster = snapshot.cluster();
    let range = cluster.and_then(|cluster| cluster.object.text(&["spec", field])?.parse::<Ipv4Net>().ok());
    range.is_some_and(|range| range.contains(&address))
}

/// The reason why a namespace may not use an address or a Service as a backend.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BackendAccessError {
    /// The address would reach the private services of the connecting node, or of its link.
    #[error("{0} is a loopback, link-local or multicast address")]
    Local(IpAddr),
    /// The address leads to the host's programs, and to the node ports of all namespaces.
    #[error("{0} is an address of a node")]
    Node(IpAddr),
    /// The address is that of a pod of another namespace.
    #[error("{address} belongs to a pod of the namespace `{namespace}`")]
    Pod {
        /// The pod's address.
        address: Ipv4Addr,
        /// The pod's namespace.
        namespace: String,
    },
    /// The backend is a Service of another namespace.
    #[error("the Service `{name}` belongs to the namespace `{namespace}`")]
    Service {
        /// The Service's namespace.
        namespace: String,
        /// The Service's name.
        name: String,
    },
    /// The address is the cluster's, and any namespace may get it next.
    #[error("{0} belongs to the cluster, and no pod or Service port uses it")]
    Unassigned(IpAddr),
}

impl BackendAccessError {
    /// Returns how the namespace `user` can get access.
    #[must_use]
    pub fn hint(&self, user: &str) -> String {
        match self {
            Self::Local(_) | Self::Unassigned(_) => {
                "use a Service of the same namespace, or a host outside the cluster".to_owned()
            }
            Self::Node(_) => {
                format!("an administrator can annotate the namespace `{user}` with `{ALLOW_NODE_BACKENDS}=true`")
            }
            Self::Pod { namespace, .. } => {
                format!("an administrator can annotate the namespace `{namespace}` with `{ALLOW_BACKENDS_FROM}={user}`")
            }
            Self::Service { .. } => format!("the Service's owner can annotate it with `{ALLOW_BACKENDS_FROM}={user}`"),
        }
    }
}

/// Checks that a node may open a TCP connection to `target` on behalf of the namespace `user`.
/// `is_own` tells whether the connecting machine has the address, because a node does not report all
/// of its addresses.
///
/// # Errors
/// Fails if the address is not the namespace's to use.
pub fn check_backend_address(
    user: &str,
    target: SocketAddr,
    is_own: bool,
    snapshot: &Snapshot,
) -> Result<(), BackendAccessError> {
    let address = target.ip().to_canonical();
    let services_at = |address: IpAddr| -> Vec<&Object> {
        let services = snapshot.with_address(&SERVICES, address).into_iter().map(|stored| &stored.object);
        services.filter(|service| has_tcp_port(service, target.port())).collect()
    };
    let services: Vec<&Object> = match classify(address, snapshot) {
        AddressClass::Local => return Err(BackendAccessError::Local(address)),
        AddressClass::Pods(ipv4) if is_gateway(ipv4) => return check_node(user, address, snapshot),
        AddressClass::Pods(ipv4) => return check_pod_address(user, ipv4, snapshot),
        AddressClass::ClusterAddress | AddressClass::Node(_) => return check_node(user, address, snapshot),
        AddressClass::Outside if is_own => return check_node(user, address, snapshot),
        // The node translates an external IP to the pods of its Service.
        AddressClass::Outside => {
            return services_at(address).into_iter().try_for_each(|service| check_service(user, service, snapshot));
        }
        AddressClass::Services(ipv4) => DualStack::read(snapshot).addresses(ipv4).flat_map(services_at).collect(),
        AddressClass::Pool => services_at(address),
    };
    // The other ports of a floating address are those of the node that holds it.
    if services.is_empty() {
        return Err(BackendAccessError::Unassigned(address));
    }
    services.into_iter().try_for_each(|service| check_service(user, service, snapshot))
}

/// Returns whether an address is local, or belongs to a node or to one of the cluster's ranges.
#[must_use]
pub fn is_in_cluster(address: IpAddr, snapshot: &Snapshot) -> bool {
    !matches!(classify(address, snapshot), AddressClass::Outside)
}

/// Checks that the namespace `user` may use a Service as a backend.
pub(crate) fn check_service(user: &str, service: &Object, snapshot: &Snapshot) -> Result<(), BackendAccessError> {
    let namespace = service.namespace().unwrap_or_default();
    if is_listed(service, user) || namespace_allows(namespace, user, snapshot) {
        return Ok(());
    }
    Err(BackendAccessError::Service { namespace: namespace.to_owned(), name: service.name().to_owned() })
}

/// Checks that the namespace `user` may use an address of the pod range as a backend.
pub(crate) fn check_pod_address(user: &str, address: Ipv4Addr, snapshot: &Snapshot) -> Result<(), BackendAccessError> {
    let mut pods = snapshot.with_address(&PODS, address.into());
    // A finished pod still shows its last address, which another pod may have by now.
    pods.retain(|pod| !pod.object.as_pod().is_finished());
    // A pod runs before its address is stored, so an unknown address may be that of an isolated pod.
    // Without policies no pod is isolated, and a worker does not know every pod.
    if pods.is_empty() && snapshot.list(&NETWORKPOLICIES).next().is_some() {
        return Err(BackendAccessError::Unassigned(address.into()));
    }
    for pod in pods {
        let namespace = pod.key.namespace().unwrap_or_default();
        if !namespace_allows(namespace, user, snapshot) {
            return Err(BackendAccessError::Pod { address, namespace: namespace.to_owned() });
        }
    }
    Ok(())
}

fn check_node(user: &str, address: IpAddr, snapshot: &Snapshot) -> Result<(), BackendAccessError> {
    if allows_node_backends(user, snapshot) { Ok(()) } else { Err(BackendAccessError::Node(address)) }
}

pub(crate) fn allows_node_backends(user: &str, snapshot: &Snapshot) -> bool {
    let namespace = snapshot.find(&NAMESPACES, None, user);
    let annotation = namespace.and_then(|namespace| namespace.object.annotation(ALLOW_NODE_BACKENDS));
    annotation.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Returns whether the namespace `owner` lets `user` use all of its pods and Services.
fn namespace_allows(owner: &str, user: &str, snapshot: &Snapshot) -> bool {
    owner == user || snapshot.find(&NAMESPACES, None, owner).is_some_and(|owner| is_listed(&owner.object, user))
}

fn is_listed(target: &Object, user: &str) -> bool {
    words(target.annotation(ALLOW_BACKENDS_FROM).unwrap_or_default()).any(|listed| listed == user || listed == "*")
}

/// Returns whether an address of the pod range is a node's own. Each node has a /24.
const fn is_gateway(address: Ipv4Addr) -> bool {
    address.octets()[3] == 1
}

fn has_tcp_port(service: &Object, number: u16) -> bool {
    service.as_service().ports().iter().any(|port| {
        let is_tcp = port["protocol"].as_str().is_none_or(|protocol| protocol == "TCP");
        is_tcp && port["port"].as_u64() == Some(number.into())
    })
}

#[cfg(test)]
pub(crate) mod tests;
