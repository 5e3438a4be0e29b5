//! Endpoints from the EndpointSlices of a Service without a selector.
//!
//! Invariant: only a node's pod CIDR assigns an endpoint to that node. The `nodeName` in a slice is
//! ignored, so a slice cannot make a node dial addresses on behalf of the others.
//!
//! Invariant: a pod of another namespace is an endpoint only if that namespace allows it (CVE-2021-25740).

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    dual_stack::DualStack,
    kinds::ENDPOINTSLICES,
    meta::selector::Selector,
    object::Object,
    ports::protocol,
    snapshot::{Snapshot, Stored},
};
use serde_json::Value;

use super::{Endpoint, PodPort, ServiceEndpoints, endpoints_per_port, number};
use crate::addresses::check_pod_address;

/// The label that links an EndpointSlice to its Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Returns the EndpointSlices of a Service.
#[must_use]
pub fn slices_of<'a>(snapshot: &'a Snapshot, service: &Object) -> Vec<&'a Stored> {
    let selector = Selector::from_labels([(SERVICE_NAME, service.name())]);
    snapshot.select(&ENDPOINTSLICES, service.namespace().unwrap_or_default(), &selector)
}

/// Adds the endpoints in the slices of `service`. Ports are matched by name and protocol. An IPv6
/// endpoint counts only if it is in the pod range.
pub(super) fn add_endpoints(
    derived: &mut ServiceEndpoints,
    service: &Object,
    snapshot: &Snapshot,
    dual_stack: &DualStack,
) {
    let (mut addresses, mut targets) = (BTreeSet::new(), BTreeSet::new());
    let limit = endpoints_per_port(derived.ports.len());
    for slice in slices_of(snapshot, service).into_iter().map(|stored| &stored.object) {
        let mut endpoints: Vec<_> =
            slice.items(&["endpoints"]).iter().filter_map(|entry| parse(entry, snapshot, dual_stack)).collect();
        // Only an address in a node's pod CIDR has a node.
        endpoints.retain(|endpoint| {
            endpoint.node.is_empty() || check_pod_address(&derived.namespace, endpoint.address, snapshot).is_ok()
        });
        let mut listed = BTreeSet::new();
        endpoints.retain(|endpoint| listed.insert(endpoint.address));
        if endpoints.len() > limit {
            endpoints.sort_by_key(|endpoint| !endpoint.ready);
        }
        let mut numbers = BTreeMap::new();
        for target in slice.items(&["ports"]) {
            let name = target["name"].as_str().unwrap_or_default();
            numbers.entry((name, protocol(target["protocol"].as_str()))).or_insert(number(target["port"].as_u64()));
        }
        for (index, port) in derived.ports.iter_mut().enumerate() {
            let target = numbers.get(&(port.name.as_deref().unwrap_or_default(), Some(port.protocol)));
            let Some(target) = target.copied().flatten() else { continue };
            let room = limit - port.endpoints.len();
            // An endpoint can be in two slices while it moves between them.
            let new = endpoints.iter().filter(|endpoint| targets.insert((index, endpoint.address, target)));
            port.endpoints.extend(new.take(room).map(|endpoint| PodPort { endpoint: endpoint.clone(), port: target }));
        }
        derived.pods.extend(endpoints.into_iter().filter(|endpoint| addresses.insert(endpoint.address)));
    }
}

fn parse(entry: &Value, snapshot: &Snapshot, dual_stack: &DualStack) -> Option<Endpoint> {
    let address = dual_stack.to_ipv4(entry["addresses"][0].as_str()?.parse().ok()?)?;
    let node = snapshot.node_by_pod_address(address).map(|node| &node.object);
    let terminating = entry["conditions"]["terminating"] == true;
    Some(Endpoint {
        pod: String::new(),
        address,
        ipv6: node.and(dual_stack.to_ipv6(address)),
        node: node.map(Object::name).unwrap_or_default().to_owned(),
        ready: entry["conditions"]["ready"] != false && !terminating,
        terminating,
        serving: entry["conditions"]["serving"].as_bool().unwrap_or(entry["conditions"]["ready"] != false),
        hostname: entry["hostname"].as_str().map(str::to_owned),
    })
}
