//! The host ports of pods, and conflicts between them.

use std::{collections::BTreeSet, net::Ipv4Addr};

use quorate_objects::{
    endpoints::{self, Protocol},
    object::Object,
};
use serde_json::Value;

/// A host port of a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostPort {
    pub(crate) number: u64,
    protocol: String,
    /// The `hostIP`, or `None` for all addresses.
    address: Option<Ipv4Addr>,
}

impl HostPort {
    /// Returns whether the two ports cannot be used on the same node.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let apart = matches!((self.address, other.address), (Some(one), Some(two)) if one != two);
        (self.number, &self.protocol) == (other.number, &other.protocol) && !apart
    }

    /// Returns the protocol and number for comparison with Service ports, or `None` if the port is
    /// bound to loopback.
    pub(crate) fn external_port(&self) -> Option<(Protocol, u16)> {
        let is_loopback = self.address.is_some_and(|address| address.is_loopback());
        let port = (endpoints::protocol(Some(&self.protocol))?, u16::try_from(self.number).ok()?);
        (!is_loopback).then_some(port)
    }
}

/// Returns the host ports of a pod's containers and sidecars. With `hostNetwork`, every container
/// port is a host port.
pub(crate) fn host_ports(pod: &Object) -> BTreeSet<HostPort> {
    let on_host = pod.at(&["spec", "hostNetwork"]).and_then(Value::as_bool) == Some(true);
    let is_sidecar = |init: &&Value| init.get("restartPolicy").and_then(Value::as_str) == Some("Always");
    let sidecars = pod.items(&["spec", "initContainers"]).iter().filter(is_sidecar);
    let containers = sidecars.chain(pod.items(&["spec", "containers"]));
    let ports = containers.filter_map(|container| container.get("ports").and_then(Value::as_array)).flatten();
    ports
        .filter_map(|port| {
            let number = |field: &str| port.get(field).and_then(Value::as_u64).filter(|number| *number > 0);
            let number = number("hostPort").or_else(|| number("containerPort").filter(|_| on_host))?;
            let text = |field: &str| port.get(field).and_then(Value::as_str);
            let address = text("hostIP").and_then(|address| address.parse().ok());
            Some(HostPort {
                number,
                protocol: text("protocol").unwrap_or("TCP").to_owned(),
                address: address.filter(|address: &Ipv4Addr| !address.is_unspecified()),
            })
        })
        .collect()
}
