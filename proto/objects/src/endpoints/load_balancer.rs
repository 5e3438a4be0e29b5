//! Addresses and ports of `LoadBalancer` Services.
//!
//! If the cluster has an address pool, each Service gets a floating address from it. Otherwise the
//! Service claims its ports on the addresses of all nodes, as in k3s.
//!
//! Invariant: no two Services get the same floating address or node port.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use ipnet::Ipv4Net;
use quorate_proto::kv::key::Key;
use serde_json::Value;
use thiserror::Error;

use super::{Protocol, number, protocol};
use crate::{
    network_settings::NetworkSettings,
    object::Object,
    snapshot::{Flag, Snapshot, Stored},
};

/// Label that excludes a node from load balancers, regardless of its value.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The settings of a `LoadBalancer` Service. They are empty for other types.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LoadBalancer {
    /// The Service's address from the pool, which one node announces.
    pub floating_address: Option<Ipv4Addr>,
    /// The addresses that the controller of another `loadBalancerClass` has assigned.
    pub foreign_addresses: Vec<Ipv4Addr>,
    /// The clients that may connect (`loadBalancerSourceRanges`). `None` allows all.
    pub source_ranges: Option<Vec<Ipv4Net>>,
    /// The port on which nodes report whether they have endpoints (`healthCheckNodePort`).
    pub health_check_port: Option<u16>,
}

/// The reason why a Service has no floating address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FloatingAddressError {
    /// `loadBalancerIP` is outside the pool.
    #[error("`loadBalancerIP` is not in the cluster's `address-pool`")]
    NotInPool,
    /// `loadBalancerIP` is taken.
    #[error("`loadBalancerIP` {0} is already in use")]
    InUse(Ipv4Addr),
    /// The pool has no free address.
    #[error("all addresses of the cluster's `address-pool` are in use")]
    PoolExhausted,
}

impl LoadBalancer {
    pub(super) fn of(stored: &Stored, snapshot: &Snapshot) -> Self {
        let service = &stored.object;
        if service.text(&["spec", "type"]) != Some("LoadBalancer") {
            return Self::default();
        }
        let ranges = service.items(&["spec", "loadBalancerSourceRanges"]);
        let ipv4_ranges = ranges.iter().filter_map(|range| range.as_str()?.trim().parse().ok());
        Self {
            floating_address: floating_addresses(snapshot).get(&stored.key).and_then(|assigned| assigned.ok()),
            foreign_addresses: published_addresses(service).filter(|_| !is_builtin_load_balancer(service)).collect(),
            source_ranges: (!ranges.is_empty()).then(|| ipv4_ranges.collect()),
            health_check_port: number(service.at(&["spec", "healthCheckNodePort"]).and_then(Value::as_u64)),
        }
    }
}

/// Returns whether a Service has the type `LoadBalancer` and names no other `loadBalancerClass`.
#[must_use]
pub fn is_builtin_load_balancer(service: &Object) -> bool {
    service.text(&["spec", "type"]) == Some("LoadBalancer")
        && service.text(&["spec", "loadBalancerClass"]).is_none_or(str::is_empty)
}

/// Returns whether a node has the label that keeps external traffic away from it.
#[must_use]
pub fn is_excluded_from_load_balancers(node: &Object) -> bool {
    node.label(EXCLUDED).is_some()
}

/// Returns the ports of a Service that the built-in load balancer exposes.
#[must_use]
pub fn load_balancer_ports(service: &Object) -> Vec<(Protocol, u16)> {
    let ports = service.items(&["spec", "ports"]).iter().filter(|_| is_builtin_load_balancer(service));
    ports.filter_map(|port| Some((protocol(port["protocol"].as_str())?, number(port["port"].as_u64())?))).collect()
}

/// Maps each port that is claimed on all nodes to its Service. The oldest Service wins a conflict.
/// The map is empty if the cluster has an address pool.
#[must_use]
pub fn load_balancer_port_owners(snapshot: &Snapshot) -> BTreeMap<(Protocol, u16), &Stored> {
    let mut owners = BTreeMap::new();
    if NetworkSettings::read(snapshot).address_pool.is_empty() {
        for service in oldest_first(snapshot) {
            for port in load_balancer_ports(&service.object) {
                owners.entry(port).or_insert(service);
            }
        }
    }
    owners
}

/// Assigns a floating address to each Service of the built-in load balancer. The map is empty if
/// the cluster has no address pool.
///
/// A Service keeps the address in its status. Requested addresses are assigned next, and then the
/// lowest free ones, so every node computes the same result.
#[must_use]
pub fn floating_addresses(snapshot: &Snapshot) -> BTreeMap<&Key, Result<Ipv4Addr, FloatingAddressError>> {
    let NetworkSettings { address_pool, cluster_address, .. } = NetworkSettings::read(snapshot);
    let mut assigned = BTreeMap::new();
    if address_pool.is_empty() {
        return assigned;
    }
    let in_pool = |address: &Ipv4Addr| address_pool.iter().any(|range| range.contains(address));
    let (services, mut taken) = (oldest_first(snapshot), BTreeSet::from_iter(cluster_address));
    for service in &services {
        let is_wanted = |address: &Ipv4Addr| requested(&service.object).is_none_or(|text| text.parse() == Ok(*address));
        let current = published_addresses(&service.object).find(|address| in_pool(address) && is_wanted(address));
        assigned.extend(current.filter(|address| taken.insert(*address)).map(|address| (&service.key, Ok(address))));
    }
    for service in &services {
        let Some(text) = requested(&service.object) else { continue };
        assigned.entry(&service.key).or_insert_with(|| match text.parse().ok().filter(in_pool) {
            None => Err(FloatingAddressError::NotInPool),
            Some(address) if taken.insert(address) => Ok(address),
            Some(address) => Err(FloatingAddressError::InUse(address)),
        });
    }
    let pool = address_pool.iter().flat_map(|range| range.start().to_bits()..=range.end().to_bits());
    let mut free = pool.map(Ipv4Addr::from_bits).filter(|address| taken.insert(*address));
    for service in &services {
        assigned.entry(&service.key).or_insert_with(|| free.next().ok_or(FloatingAddressError::PoolExhausted));
    }
    assigned
}

fn oldest_first(snapshot: &Snapshot) -> Vec<&Stored> {
    let services = snapshot.flagged(Flag::LoadBalancer).map(|stored| &**stored);
    let mut services: Vec<_> = services.filter(|stored| is_builtin_load_balancer(&stored.object)).collect();
    services.sort_by_key(|stored| stored.created);
    services
}

fn requested(service: &Object) -> Option<&str> {
    service.text(&["spec", "loadBalancerIP"]).filter(|text| !text.is_empty())
}

/// Returns the addresses in a Service's status whose traffic arrives at nodes unchanged.
fn published_addresses(service: &Object) -> impl Iterator<Item = Ipv4Addr> {
    let entries = service.items(&["status", "loadBalancer", "ingress"]).iter();
    entries.filter(|entry| entry["ipMode"] != "Proxy").filter_map(|entry| entry["ip"].as_str()?.parse().ok())
}
