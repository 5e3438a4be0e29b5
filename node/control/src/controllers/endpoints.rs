//! Endpoints controller: publishes the backends of each Service as Endpoints and EndpointSlices.
//!
//! For a Service with a selector, these objects exist for API clients such as ingress controllers.
//! DNS and the service proxy derive the same backends directly from the pods, so routing never waits
//! for this controller. For a Service without a selector, the controller mirrors the user's
//! Endpoints to EndpointSlices, which DNS and the proxy then read.
//!
//! Invariant: the controller never changes an EndpointSlice that has another manager.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_objects::{
    dual_stack::{DualStack, Family},
    identity::API_SERVICE,
    kinds::{ENDPOINTS, ENDPOINTSLICES, Kind, PODS},
    meta::selector::Selector,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use quorate_routing::endpoints::{Preference, SERVICE_NAME, endpoints_per_port, named_port, slices_of};
use serde_json::{Map, Value, json};

use crate::{
    admission::propose_separably,
    decision::{Decision, ReconcileContext},
    object::edit::{delete, update},
    state::ClusterState,
    workload::{
        ownership::{controlled_by, namespace_accepts_objects},
        pod_template::hash,
    },
};

const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";
const MIRRORING_CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";

/// The average number of endpoints above which a slice is split.
const ENDPOINTS_PER_SLICE: usize = 100;

/// Maximum number of addresses in an Endpoints object, as in Kubernetes.
const MAX_ADDRESSES: usize = 1000;

/// Maximum number of distinct lists of ports that are mirrored from one Endpoints object.
const MAX_MIRRORED_GROUPS: usize = 256;

/// Maximum size of the labels that a slice inherits, in bytes. Each slice repeats them.
const MAX_INHERITED_LABEL_BYTES: usize = 16 << 10;

/// One address behind a Service.
struct Backend {
    /// An `EndpointAddress`.
    address: Value,
    /// The zone of a pod's node.
    zone: Option<String>,
    is_serving: bool,
    is_ready: bool,
    is_terminating: bool,
}

impl Backend {
    /// Converts an address of user-written Endpoints, which says nothing about termination.
    fn mirrored(address: &Value, is_ready: bool) -> Self {
        Self { address: address.clone(), zone: None, is_serving: is_ready, is_ready, is_terminating: false }
    }

    fn ip(&self) -> &str {
        self.address["ip"].as_str().unwrap_or_default()
    }

    /// Returns the backend as an entry of an EndpointSlice.
    fn to_endpoint(&self, preference: Preference) -> Map<String, Value> {
        let conditions =
            json!({"ready": self.is_ready, "serving": self.is_serving, "terminating": self.is_terminating});
        let mut endpoint = pick(&self.address, &["hostname", "nodeName", "targetRef"]);
        endpoint.insert("addresses".to_owned(), json!([self.ip()]));
        endpoint.insert("conditions".to_owned(), conditions);
        let mut hints = Map::new();
        if let Some(zone) = &self.zone {
            endpoint.insert("zone".to_owned(), json!(zone));
            if preference != Preference::None {
                hints.insert("forZones".to_owned(), json!([{"name": zone}]));
            }
        }
        if let Some(node) = self.address.get("nodeName").filter(|_| preference == Preference::SameNode) {
            hints.insert("forNodes".to_owned(), json!([{"name": node}]));
        }
        if self.is_ready && !hints.is_empty() {
            endpoint.insert("hints".to_owned(), Value::Object(hints));
        }
        endpoint
    }
}

/// The backends that share their ports and address family.
struct Group {
    ports: Vec<Value>,
    address_type: &'static str,
    backends: Vec<Backend>,
}

/// Reconciles the Endpoints and EndpointSlices of a Service.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    service: &Stored,
    decision: &mut Decision,
) {
    let objects = state.objects;
    let service = &service.object;
    if service.is_terminating() || !namespace_accepts_objects(objects, service) {
        return;
    }
    let publisher = Publisher { objects, context, service };
    let selector = Selector::from_labels(service.as_service().selector());
    let mut steps = Vec::new();
    let slices = if service.as_service().is_external_name() {
        // The Service is only a DNS alias, and has no backends.
        BTreeMap::new()
    } else if selector.is_empty() {
        mirrored_slices(objects, service, decision)
    } else {
        let pods = objects.select(&PODS, service.namespace().unwrap_or_default(), &selector);
        let mut all_groups = Vec::new();
        for (index, family) in Family::of_service(service).into_iter().enumerate() {
            let mut groups = selected(objects, service, family, &pods);
            // An Endpoints object has only the primary family.
            if index == 0 {
                steps.extend(publisher.write(&ENDPOINTS, service.name(), &endpoints(service, &groups)));
            }
            // As in Kubernetes, a family without backends gets an empty placeholder slice.
            if groups.is_empty() {
                groups.push(Group { ports: Vec::new(), address_type: family.name(), backends: Vec::new() });
            }
            all_groups.append(&mut groups);
        }
        slices(service, service, SLICE_CONTROLLER, &all_groups)
    };
    for (name, slice) in &slices {
        steps.extend(publisher.write(&ENDPOINTSLICES, name, slice));
    }
    for slice in slices_of(objects, service) {
        let is_obsolete = !slices.contains_key(slice.object.name());
        if is_obsolete && is_managed(&slice.object) {
            steps.push(delete(Txn::new(), slice, context.wall));
        }
    }
    propose_separably(decision, steps.into_iter().filter(|step| !step.writes.is_empty()), objects);
}

/// Builds the slices of a Service without a selector from the Endpoints of the same name.
fn mirrored_slices(objects: &Snapshot, service: &Object, decision: &mut Decision) -> BTreeMap<String, Value> {
    let Some(stored) = objects.find(&ENDPOINTS, service.namespace(), service.name()) else { return BTreeMap::new() };
    let endpoints = &stored.object;
    if endpoints.label(SKIP_MIRROR) == Some("true") {
        return BTreeMap::new();
    }
    let mut groups = mirrored(endpoints);
    if groups.len() > MAX_MIRRORED_GROUPS {
        groups.truncate(MAX_MIRRORED_GROUPS);
        let reason = format!("only the subsets with the first {MAX_MIRRORED_GROUPS} distinct lists of ports are used");
        decision.explain(&stored.key, reason);
    }
    let mut slices = slices(service, endpoints, MIRRORING_CONTROLLER, &groups);
    // Charts look up the API server's slice by its name. A user may have created one for that purpose.
    let is_api_service = service.namespace() == Some("default") && service.name() == API_SERVICE;
    if is_api_service
        && objects.find(&ENDPOINTSLICES, service.namespace(), API_SERVICE).is_none_or(|slice| is_managed(&slice.object))
        && let Some((_, first)) = slices.pop_first()
    {
        slices.insert(API_SERVICE.to_owned(), first);
    }
    slices
}

fn is_managed(slice: &Object) -> bool {
    matches!(slice.label(SLICE_MANAGED_BY), Some(SLICE_CONTROLLER | MIRRORING_CONTROLLER))
}

/// Writes the objects that belong to one Service.
struct Publisher<'a> {
    objects: &'a Snapshot,
    context: &'a ReconcileContext<'a>,
    service: &'a Object,
}

impl Publisher<'_> {
    /// Creates or updates an object. `desired` holds its `labels` and its top-level fields.
    fn write(&self, kind: &Kind, name: &str, desired: &Value) -> Option<Txn> {
        let key = kind.key(self.service.namespace(), name).ok()?;
        let stored = self.objects.get(&key);
        let mut object = match stored {
            Some(stored) if kind == &ENDPOINTSLICES && !is_managed(&stored.object) => return None,
            Some(stored) => stored.object.clone(),
            None => Object::from_value(json!({
                "apiVersion": kind.api_version(), "kind": kind.kind,
                "metadata": {
                    "name": name, "namespace": self.service.namespace(), "uid": self.context.random.uid(),
                    "creationTimestamp": rfc3339(self.context.wall),
                },
            }))
            .ok()?,
        };
        object.set(&["metadata", "ownerReferences"], vec![controlled_by(self.service)]);
        for (field, value) in desired.as_object()? {
            let path: &[&str] = if field == "labels" { &["metadata", "labels"] } else { &[field] };
            if value.is_null() { object.unset(path) } else { object.set(path, value.clone()) }
        }
        Some(match stored {
            Some(stored) => update(Txn::new(), stored, &object),
            None => Txn::new().create(key, object.to_document()),
        })
    }
}

/// Groups the pods of a Service by their ports. A named port can have another number in each pod.
fn selected(objects: &Snapshot, service: &Object, family: Family, pods: &[&Stored]) -> Vec<Group> {
    let dual_stack = (family == Family::Ipv6).then(|| DualStack::read(objects));
    let publishes_unready = service.as_service().publish_not_ready_addresses();
    let service_ports = service.as_service().ports();
    let mut by_numbers = BTreeMap::<Vec<Option<u64>>, Vec<Backend>>::new();
    for object in pods.iter().map(|pod| &pod.object) {
        let pod = object.as_pod();
        // A finished pod still shows its last address, which another pod may have by now.
        if pod.is_finished() {
            continue;
        }
        let ip = match &dual_stack {
            Some(dual_stack) => dual_stack.pod_ipv6(object).map(IpAddr::V6),
            None => pod.ip().map(IpAddr::V4),
        };
        let Some(ip) = ip else { continue };
        let Some(node) = pod.node_name() else { continue };
        let target =
            json!({"kind": "Pod", "namespace": object.namespace(), "name": object.name(), "uid": object.uid()});
        let mut address = json!({"ip": ip.to_string(), "nodeName": node, "targetRef": target});
        // A pod has a DNS name only under the Service that its `subdomain` names.
        if pod.spec().subdomain() == Some(service.name())
            && let Some(hostname) = pod.spec().hostname()
        {
            address["hostname"] = hostname.into();
        }
        let is_serving = pod.is_ready();
        let is_terminating = object.is_terminating();
        let takes_new_traffic = is_serving && !is_terminating;
        let is_ready = takes_new_traffic || publishes_unready;
        let numbers: Vec<_> = service_ports.iter().map(|port| target_port(port, object)).collect();
        // Each group repeats the Service's ports.
        if by_numbers.len() == endpoints_per_port(service_ports.len()) && !by_numbers.contains_key(&numbers) {
            continue;
        }
        let zone = objects.node_zone(node).map(str::to_owned);
        by_numbers.entry(numbers).or_default().push(Backend { address, zone, is_serving, is_ready, is_terminating });
    }

    let mut groups = Vec::new();
    for (numbers, backends) in by_numbers {
        let mut ports = Vec::new();
        for (service_port, number) in service_ports.iter().zip(numbers) {
            let Some(number) = number else { continue };
            let mut port = pick(service_port, &["name", "protocol", "appProtocol"]);
            port.insert("port".to_owned(), number.into());
            ports.push(Value::Object(port));
        }
        // Pods that have none of the ports are left out. A headless Service may have no ports at all,
        // and then lists every pod.
        if service_ports.is_empty() || !ports.is_empty() {
            groups.push(Group { ports, address_type: family.name(), backends });
        }
    }
    groups
}

/// Returns the number of a Service's port in a pod, or `None` if the pod lacks the named port.
fn target_port(service_port: &Value, pod: &Object) -> Option<u64> {
    match &service_port["targetPort"] {
        Value::String(name) => named_port(pod, name).map(u64::from),
        number => number.as_u64().or_else(|| service_port["port"].as_u64()),
    }
}

/// Converts the subsets of user-written Endpoints.
fn mirrored(endpoints: &Object) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    let mut positions = BTreeMap::new();
    for subset in endpoints.items(&["subsets"]) {
        let items = |field: &str| subset[field].as_array().map_or(&[][..], Vec::as_slice);
        let ports = items("ports");
        let ready = items("addresses").iter().map(|address| Backend::mirrored(address, true));
        let unready = items("notReadyAddresses").iter().map(|address| Backend::mirrored(address, false));
        // The ready addresses come first, so that the limit drops unready ones.
        let backends = ready.chain(unready).take(MAX_ADDRESSES);
        // A subset may mix address families, but a slice cannot.
        let (ipv6, ipv4): (Vec<_>, Vec<_>) = backends.partition(|backend| backend.ip().contains(':'));
        for (address_type, backends) in [("IPv4", ipv4), ("IPv6", ipv6)] {
            if backends.is_empty() {
                continue;
            }
            let position = *positions.entry((address_type, json!(ports).to_string())).or_insert_with(|| {
                groups.push(Group { ports: ports.to_vec(), address_type, backends: Vec::new() });
                groups.len() - 1
            });
            groups[position].backends.extend(backends);
        }
    }
    groups
}

/// Builds the Endpoints of a Service with a selector.
fn endpoints(service: &Object, groups: &[Group]) -> Value {
    let mut subsets = Vec::new();
    let mut remaining = MAX_ADDRESSES;
    for group in groups {
        let mut subset = Map::new();
        let mut add_addresses = |field: &str, is_listed: fn(&Backend) -> bool| {
            let backends = group.backends.iter().filter(|backend| is_listed(backend)).take(remaining);
            let addresses: Vec<Value> = backends.map(|backend| backend.address.clone()).collect();
            remaining -= addresses.len();
            if !addresses.is_empty() {
                subset.insert(field.to_owned(), addresses.into());
            }
        };
        add_addresses("addresses", |backend| backend.is_ready);
        // Unlike a slice, an Endpoints object cannot mark an address as terminating, and omits it.
        add_addresses("notReadyAddresses", |backend| !backend.is_ready && !backend.is_terminating);
        if subset.is_empty() {
            continue;
        }
        if !group.ports.is_empty() {
            subset.insert("ports".to_owned(), group.ports.clone().into());
        }
        subsets.push(subset);
    }
    let labels = labels(service, service, [("endpoints.kubernetes.io/managed-by", "endpoint-controller")]);
    // A null makes the publisher remove the field.
    let subsets = if subsets.is_empty() { Value::Null } else { json!(subsets) };
    json!({"labels": labels, "subsets": subsets})
}

/// Builds the slices of a Service, by name. They inherit the labels of `source`. A hash of the
/// address selects the slice, so a change of one backend rewrites only that slice.
fn slices(service: &Object, source: &Object, manager: &str, groups: &[Group]) -> BTreeMap<String, Value> {
    let labels = labels(service, source, [(SERVICE_NAME, service.name()), (SLICE_MANAGED_BY, manager)]);
    let preference = Preference::parse(service.text(&["spec", "trafficDistribution"]));
    let mut slices = BTreeMap::new();
    for Group { ports, address_type, backends } in groups {
        // With a power of two, the backends are redistributed only when their number doubles or halves.
        let shard_count = backends.len().div_ceil(ENDPOINTS_PER_SLICE).next_power_of_two();
        let mut shards = vec![Vec::new(); shard_count];
        for backend in backends {
            shards[address_hash(backend.ip()) % shard_count].push(backend.to_endpoint(preference));
        }
        let mut ports = ports.clone();
        for port in ports.iter_mut().filter_map(Value::as_object_mut) {
            port.entry("name").or_insert_with(|| "".into());
        }
        // The name leaves out the backends, so that a slice is updated in place when they change.
        let identity = json!([service.uid(), manager, address_type, ports]);
        for (index, endpoints) in (0..).zip(shards) {
            let slice = json!({"labels": labels, "addressType": address_type, "ports": ports, "endpoints": endpoints});
            slices.insert(format!("{}-{}", service.name(), hash(&identity, index)), slice);
        }
    }
    slices
}

fn address_hash(ip: &str) -> usize {
    ip.bytes().fold(0, |hash: usize, byte| hash.wrapping_mul(31).wrapping_add(byte.into()))
}

/// Returns the labels of `source` with the controller's `own` labels added.
fn labels<'a, const N: usize>(service: &Object, source: &'a Object, own: [(&'a str, &'a str); N]) -> Value {
    let mut labels = source.labels();
    if labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > MAX_INHERITED_LABEL_BYTES {
        labels.clear();
    }
    labels.extend(own);
    if service.as_service().is_headless() {
        labels.insert("service.kubernetes.io/headless", "");
    }
    json!(labels)
}

/// Copies those of `fields` that are set.
fn pick(source: &Value, fields: &[&str]) -> Map<String, Value> {
    fields.iter().filter_map(|field| Some(((*field).to_owned(), source.get(field)?.clone()))).collect()
}

#[cfg(test)]
mod tests;
