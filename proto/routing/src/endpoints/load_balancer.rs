//! Addresses and ports of `LoadBalancer` Services.
//!
//! If the cluster has an address pool, each Service gets a floating address from each family in it.
//! Otherwise the Service claims its ports on the addresses of all nodes, as in k3s.

use std::net::IpAddr;

use ipnet::IpNet;
use quorate_objects::{
    compose::SERVICE_LABEL,
    object::Object,
    ports::{Protocol, protocol},
    snapshot::{Snapshot, Stored},
};

use super::{PortHolder, external_ips::check_foreign_address, floating_addresses, number};
use crate::{address_conflict::cluster_address, claims::metallb_record};

/// Label that excludes a node from load balancers, regardless of its value.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The annotation that preceded `loadBalancerSourceRanges`.
pub(crate) const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// `"true"` also opens the ports that a `LoadBalancer` Service has on all nodes on the setting `cluster-address`.
/// Manual: annotations/quorate; on: Service
pub const ON_CLUSTER_ADDRESS: &str = "quorate.dev/cluster-address";

/// The settings of a `LoadBalancer` Service. They are empty for other types.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LoadBalancer {
    /// The Service's addresses from the pool, each of which one node announces.
    pub floating_addresses: Vec<IpAddr>,
    /// The addresses that are not its own: the `cluster-address`, or those that MetalLB or the controller of another
    /// `loadBalancerClass` has assigned.
    pub foreign_addresses: Vec<IpAddr>,
    /// The clients that may connect (`loadBalancerSourceRanges`). `None` allows all.
    pub source_ranges: Option<Vec<IpNet>>,
    /// The port on which nodes report whether they have endpoints (`healthCheckNodePort`).
    pub health_check_port: Option<u16>,
}

impl LoadBalancer {
    pub(super) fn of(stored: &Stored, snapshot: &Snapshot) -> Self {
        let service = &stored.object;
        if !service.as_service().is_load_balancer() {
            return Self::default();
        }
        let ranges = source_ranges(service);
        let parsed = ranges.iter().filter_map(|range| range.trim().parse().ok());
        let is_foreign = !is_builtin_load_balancer(service, snapshot);
        let is_usable = |address: &IpAddr| is_foreign && check_foreign_address(*address, snapshot).is_ok();
        let assigned = published_addresses(service).filter(is_usable);
        Self {
            floating_addresses: floating_addresses(snapshot)
                .remove(&stored.key)
                .and_then(Result::ok)
                .unwrap_or_default(),
            foreign_addresses: assigned.chain(shared_cluster_address(service, snapshot)).collect(),
            source_ranges: (!ranges.is_empty()).then(|| parsed.collect()),
            health_check_port: number(service.as_service().health_check_node_port()),
        }
    }
}

/// Returns the `cluster-address` if a Service asks for it, and has all its ports on the nodes. It so takes no port that
/// another Service or the Ingress controller has.
#[must_use]
pub fn shared_cluster_address(service: &Object, snapshot: &Snapshot) -> Option<IpAddr> {
    service.annotation(ON_CLUSTER_ADDRESS).filter(|value| *value == "true")?;
    let address = cluster_address(snapshot)?.ok()?;
    let is_own = |(protocol, port): &(Protocol, u16)| {
        PortHolder::of(snapshot, *protocol, *port).is_some_and(|holder| holder.is(service))
    };
    let ports = load_balancer_ports(service);
    (!ports.is_empty() && ports.iter().all(is_own)).then_some(address)
}

/// Returns `loadBalancerSourceRanges`, or else the annotation that preceded it, as Kubernetes does.
fn source_ranges(service: &Object) -> Vec<&str> {
    let listed = service.as_service().load_balancer_source_ranges();
    if !listed.is_empty() {
        return listed.iter().map(|range| range.as_str().unwrap_or_default()).collect();
    }
    let annotation = service.annotation(SOURCE_RANGES_ANNOTATION).unwrap_or_default();
    annotation.split(',').filter(|range| !range.trim().is_empty()).collect()
}

/// Returns whether the cluster itself assigns and publishes the addresses of a Service.
#[must_use]
pub fn is_builtin_load_balancer(service: &Object, snapshot: &Snapshot) -> bool {
    has_default_class(service) && metallb_record(snapshot).is_none()
}

/// Returns the reason why a Service that is left to MetalLB has no address.
#[must_use]
pub fn pending_on_metallb(service: &Object, snapshot: &Snapshot) -> Option<&'static str> {
    let is_pending = has_default_class(service) && service.as_service().load_balancer_ingress().is_empty();
    let reason = "MetalLB manages the Service and has assigned no address; it needs an IPAddressPool with a free one";
    (is_pending && metallb_record(snapshot).is_some()).then_some(reason)
}

/// Returns whether a Service has the type `LoadBalancer` and names no `loadBalancerClass`.
fn has_default_class(service: &Object) -> bool {
    service.as_service().is_load_balancer() && service.as_service().load_balancer_class().is_none_or(str::is_empty)
}

/// Returns whether a Service publishes ports of a Compose service. Programs that are set up for Docker
/// often trust private addresses, so their clients must not appear with one of the cluster's.
#[must_use]
pub fn keeps_client_address(service: &Object) -> bool {
    let is_published = matches!(service.as_service().type_(), Some("LoadBalancer" | "NodePort"));
    is_published && service.label(SERVICE_LABEL).is_some()
}

/// Returns whether a node has the label that keeps external traffic away from it.
#[must_use]
pub fn is_excluded_from_load_balancers(node: &Object) -> bool {
    node.label(EXCLUDED).is_some() || quorate_objects::node_role::is_witness(node)
}

/// Returns the ports of a `LoadBalancer` Service without a class.
#[must_use]
pub fn load_balancer_ports(service: &Object) -> Vec<(Protocol, u16)> {
    let ports = service.as_service().ports().iter().filter(|_| has_default_class(service));
    ports.filter_map(|port| Some((protocol(port["protocol"].as_str())?, number(port["port"].as_u64())?))).collect()
}

/// Returns the addresses in a Service's status whose traffic arrives at nodes unchanged.
pub(crate) fn published_addresses(service: &Object) -> impl Iterator<Item = IpAddr> {
    let entries = service.as_service().load_balancer_ingress().iter();
    entries.filter(|entry| entry["ipMode"] != "Proxy").filter_map(|entry| entry["ip"].as_str()?.parse().ok())
}
