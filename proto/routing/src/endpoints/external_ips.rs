//! The addresses that a Service names itself: its `externalIPs`, and those that the controller of
//! another `loadBalancerClass` publishes.
//!
//! Every node translates the connections of all pods to such an address (CVE-2020-8554). The API
//! server therefore requires a permission for a new one, and these rules apply even with it.
//!
//! Invariant: no Service gets an address of the pod network, a port of the API or of the Ingress
//! controller, or a port that another namespace had first.

use std::net::IpAddr;

use quorate_objects::{
    address_request::requested_addresses,
    daemon_ports::is_daemon_port,
    kinds::{INGRESSES, SERVICES},
    object::Object,
    ports::{Protocol, protocol},
    snapshot::Snapshot,
};
use quorate_proto::kv::txn::Revision;
use serde_json::Value;
use thiserror::Error;

use super::{PortHolder, is_builtin_load_balancer, number, port_claimable, published_addresses};
use crate::{
    addresses::{AddressClass, classify},
    claims::{claim_of, ingress_controller_record},
    ingress,
    network_settings::NetworkSettings,
};

/// Maximum number of a Service's `externalIPs`.
/// Manual: limits/services
pub const MAX_EXTERNAL_IPS: usize = 256;

/// Maximum product of the numbers of a Service's ports and `externalIPs`.
/// Manual: limits/services
pub const MAX_EXTERNAL_PORTS: usize = 16 << 10;

/// A port of a Service on one of its `externalIPs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExternalPort {
    /// The external IP.
    pub address: IpAddr,
    /// The port's protocol.
    pub protocol: Protocol,
    /// The port's number.
    pub number: u16,
}

/// The reason why a Service cannot have an address, or a port on it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum ExternalIpError {
    #[error("it is not a routable address")]
    NotRoutable,
    #[error("it is in the cluster's pod range")]
    PodRange,
    #[error("it is in the cluster's service range")]
    ServiceRange,
    #[error("it is one of the cluster's floating addresses")]
    Floating,
    #[error("the API uses its port {0}")]
    ApiPort(u16),
    #[error("the Ingress controller uses its port {0}")]
    IngressPort(u16),
    #[error("a Service of the namespace `{namespace}` uses its port {port}")]
    InUse { port: u16, namespace: String },
}

impl ExternalIpError {
    pub(crate) const fn hint(&self) -> &'static str {
        match self {
            Self::NotRoutable | Self::PodRange | Self::ServiceRange => "use an address that is routed to the nodes",
            Self::Floating => "request an address of the pool with the type `LoadBalancer` and `loadBalancerIP`",
            Self::ApiPort(_) | Self::InUse { .. } => "use another address or port",
            Self::IngressPort(_) => "use an Ingress or another port, or change the Ingress controller's ports",
        }
    }
}

/// Returns the ports that a Service requests on its `externalIPs`.
#[must_use]
pub fn external_ports(service: &Object) -> Vec<ExternalPort> {
    // The nodes translate nothing for a Service without a cluster IP.
    if service.as_service().is_external_name() || service.as_service().is_headless() {
        return Vec::new();
    }
    addresses(service).into_iter().flat_map(|address| ports_on(service, address)).collect()
}

/// Returns the `externalIPs` within the limits, which only a Service of an earlier release can exceed.
pub(super) fn addresses(service: &Object) -> Vec<IpAddr> {
    let listed = service.as_service().external_ips();
    let limit = MAX_EXTERNAL_IPS.min(MAX_EXTERNAL_PORTS / service.as_service().ports().len().max(1));
    listed.iter().take(limit).filter_map(|entry| entry.as_str()?.parse().ok()).collect()
}

fn ports_on(service: &Object, address: IpAddr) -> Vec<ExternalPort> {
    let parse = |port: &Value| {
        let protocol = protocol(port["protocol"].as_str())?;
        Some(ExternalPort { address, protocol, number: number(port["port"].as_u64())? })
    };
    service.as_service().ports().iter().filter_map(parse).collect()
}

/// Checks that a Service can have one of its [`external_ports`]. The Service need not be stored yet.
pub(crate) fn check_external_port(
    service: &Object,
    port: ExternalPort,
    snapshot: &Snapshot,
) -> Result<(), ExternalIpError> {
    let is_api_port = |node: &Object| is_daemon_port(node, port.number);
    match classify(port.address, snapshot) {
        AddressClass::Local => return Err(ExternalIpError::NotRoutable),
        AddressClass::Pods(_) => return Err(ExternalIpError::PodRange),
        AddressClass::Services(_) => return Err(ExternalIpError::ServiceRange),
        AddressClass::Pool => return check_pool_address(service, port.address, snapshot),
        AddressClass::ClusterAddress => {
            if snapshot.members().any(|member| is_api_port(&member.object)) {
                return Err(ExternalIpError::ApiPort(port.number));
            }
            if is_ingress_port(service, port, snapshot) {
                return Err(ExternalIpError::IngressPort(port.number));
            }
        }
        AddressClass::Node(node) => {
            if is_api_port(node) {
                return Err(ExternalIpError::ApiPort(port.number));
            }
            if is_ingress_port(service, port, snapshot) && has_builtin_ingress(snapshot) {
                return Err(ExternalIpError::IngressPort(port.number));
            }
            check_port_holder(service, port, snapshot)?;
        }
        AddressClass::Outside => {}
    }
    check_first_claimant(service, port, snapshot)
}

/// Returns whether the built-in Ingress controller has an Ingress to serve.
#[must_use]
pub fn has_builtin_ingress(snapshot: &Snapshot) -> bool {
    // A worker that serves no Ingress has only the record. The leader writes that after the first Ingress.
    ingress_controller_record(snapshot).is_some()
        || snapshot.list(&INGRESSES).any(|stored| ingress::is_builtin(&stored.object, snapshot))
}

/// Returns whether a port is one of the Ingress controller's, unless the Service has it instead.
fn is_ingress_port(service: &Object, port: ExternalPort, snapshot: &Snapshot) -> bool {
    let settings = NetworkSettings::read(snapshot);
    if port.protocol != Protocol::Tcp || !settings.ingress_ports().contains(&port.number) {
        return false;
    }
    // The designated Service becomes the holder only when it is stored.
    let designated = settings.ingress_ports_service.as_ref();
    let is_designated =
        designated.is_some_and(|key| key.namespace() == service.namespace() && key.name() == service.name());
    let will_hold = is_designated && is_builtin_load_balancer(service, snapshot) && settings.address_pool.is_empty();
    let holds = PortHolder::of(snapshot, port.protocol, port.number).is_some_and(|holder| holder.is(service));
    !will_hold && !holds
}

/// Fails if a `LoadBalancer` Service of another namespace had the port on all nodes first.
fn check_port_holder(service: &Object, port: ExternalPort, snapshot: &Snapshot) -> Result<(), ExternalIpError> {
    let Some(holder) = PortHolder::of(snapshot, port.protocol, port.number).and_then(PortHolder::service) else {
        return Ok(());
    };
    let held_since = claim_of(snapshot, holder, port_claimable(port.protocol, port.number)).since;
    if holder.object.namespace() == service.namespace() || claimed_at(service, port, snapshot) < held_since {
        return Ok(());
    }
    let namespace = holder.object.namespace().unwrap_or_default().to_owned();
    Err(ExternalIpError::InUse { port: port.number, namespace })
}

/// Returns whether a port is among a Service's [`external_ports`], without listing those of all addresses.
fn requests(service: &Object, port: ExternalPort) -> bool {
    let has_cluster_ip = !service.as_service().is_external_name() && !service.as_service().is_headless();
    has_cluster_ip && addresses(service).contains(&port.address) && ports_on(service, port.address).contains(&port)
}

/// Returns the date of a Service's request. An edit that adds the port comes after all others, however
/// old the Service is.
fn claimed_at(service: &Object, port: ExternalPort, snapshot: &Snapshot) -> Revision {
    let stored = snapshot.find(&SERVICES, service.namespace(), service.name());
    let requesting = stored.filter(|stored| requests(&stored.object, port));
    requesting.map_or(Revision(u64::MAX), |stored| stored.created)
}

/// Allows only a floating address of the same namespace. Some charts repeat it in `externalIPs`.
fn check_pool_address(service: &Object, address: IpAddr, snapshot: &Snapshot) -> Result<(), ExternalIpError> {
    let mut services = snapshot.with_address(&SERVICES, address).into_iter();
    let is_own = match services.find(|other| is_published(&other.object, address)) {
        Some(holder) => holder.object.namespace() == service.namespace(),
        None => is_builtin_load_balancer(service, snapshot) && requested_addresses(service).contains(&address),
    };
    if is_own { Ok(()) } else { Err(ExternalIpError::Floating) }
}

/// Fails if another namespace has the port. Among stored Services, the oldest has it.
fn check_first_claimant(service: &Object, port: ExternalPort, snapshot: &Snapshot) -> Result<(), ExternalIpError> {
    let services = snapshot.with_address(&SERVICES, port.address);
    for other in services.into_iter().filter(|other| other.object.namespace() != service.namespace()) {
        let is_assigned =
            is_published(&other.object, port.address) && ports_on(&other.object, port.address).contains(&port);
        if is_assigned || (requests(&other.object, port) && other.created < claimed_at(service, port, snapshot)) {
            let namespace = other.object.namespace().unwrap_or_default().to_owned();
            return Err(ExternalIpError::InUse { port: port.number, namespace });
        }
    }
    Ok(())
}

fn is_published(service: &Object, address: IpAddr) -> bool {
    published_addresses(service).any(|published| published == address)
}

/// Checks an address that the controller of another `loadBalancerClass` has published.
pub(crate) fn check_foreign_address(address: IpAddr, snapshot: &Snapshot) -> Result<(), ExternalIpError> {
    match classify(address, snapshot) {
        AddressClass::Local => Err(ExternalIpError::NotRoutable),
        AddressClass::Pods(_) => Err(ExternalIpError::PodRange),
        AddressClass::Services(_) => Err(ExternalIpError::ServiceRange),
        AddressClass::Pool | AddressClass::ClusterAddress => Err(ExternalIpError::Floating),
        AddressClass::Node(_) | AddressClass::Outside => Ok(()),
    }
}
