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
    endpoints::{SERVICE_NAME, named_port, slices_of},
    kinds::{ENDPOINTS, ENDPOINTSLICES, Kind, PODS},
    meta::selector::Selector,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use serde_json::{Map, Value, json};

use crate::{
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

/// One address behind a Service.
struct Backend {
    /// An `EndpointAddress`.
    address: Value,
    is_serving: bool,
    is_ready: bool,
    is_terminating: bool,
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
    let (objects, service) = (state.objects, &service.object);
    if service.is_terminating() || !namespace_accepts_objects(objects, service) {
        return;
    }
    let publisher = Publisher { objects, context, service };
    let selector = Selector::from_labels(service.strings(&["spec", "selector"]));
    let mut steps = Vec::new();
    let slices = if service.text(&["spec", "type"]) == Some("ExternalName") {
        BTreeMap::new()
    } else if selector.is_empty() {
        let source = objects.find(&ENDPOINTS, service.namespace(), service.name()).map(|stored| &stored.object);
        let source = source.filter(|endpoints| endpoints.label(SKIP_MIRROR) != Some("true"));
        source.map_or_else(BTreeMap::new, |source| slices(service, source, MIRRORING_CONTROLLER, &mirrored(source)))
    } else {
        let pods = objects.select(&PODS, service.namespace().unwrap_or_default(), &selector);
        let mut all = Vec::new();
        for family in Family::of_service(service) {
            let mut groups = selected(objects, service, family, &pods);
            // An Endpoints object has only the primary family.
            if all.is_empty() {
                steps.extend(publisher.write(&ENDPOINTS, service.name(), &endpoints(service, &groups)));
            }
            if groups.is_empty() {
                groups.push(Group { ports: Vec::new(), address_type: family.name(), backends: Vec::new() });
            }
            all.append(&mut groups);
        }
        slices(service, service, SLICE_CONTROLLER, &all)
    };
    steps.extend(slices.iter().filter_map(|(name, slice)| publisher.write(&ENDPOINTSLICES, name, slice)));
    let obsolete = slices_of(objects, service)
        .into_iter()
        .filter(|slice| is_managed(&slice.object) && !slices.contains_key(slice.object.name()));
    steps.extend(obsolete.map(|slice| delete(Txn::new(), slice, context.wall)));
    decision.propose_each(steps.into_iter().filter(|step| !step.writes.is_empty()));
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
    let publishes_unready = service.at(&["spec", "publishNotReadyAddresses"]) == Some(&Value::Bool(true));
    let service_ports = service.items(&["spec", "ports"]);
    let mut by_numbers = BTreeMap::<Vec<Option<u64>>, Vec<Backend>>::new();
    for object in pods.iter().map(|pod| &pod.object) {
        let pod = object.as_pod();
        let ip = match &dual_stack {
            Some(dual_stack) => dual_stack.pod_ipv6(object).map(IpAddr::V6),
            None => pod.ip().map(IpAddr::V4),
        };
        let (Some(ip), Some(node), false) = (ip, pod.node_name(), pod.is_finished()) else { continue };
        let target_port = |port: &Value| match &port["targetPort"] {
            Value::String(name) => named_port(object, name).map(u64::from),
            number => number.as_u64().or_else(|| port["port"].as_u64()),
        };
        let target =
            json!({"kind": "Pod", "namespace": object.namespace(), "name": object.name(), "uid": object.uid()});
        let mut address = json!({"ip": ip.to_string(), "nodeName": node, "targetRef": target});
        if let Some(hostname) = pod.spec().hostname().filter(|_| pod.spec().subdomain() == Some(service.name())) {
            address["hostname"] = hostname.into();
        }
        let (is_serving, is_terminating) = (pod.is_ready(), object.is_terminating());
        let is_ready = publishes_unready || is_serving && !is_terminating;
        let backend = Backend { address, is_serving, is_ready, is_terminating };
        by_numbers.entry(service_ports.iter().map(target_port).collect()).or_default().push(backend);
    }
    let group = |(numbers, backends): (Vec<Option<u64>>, _)| {
        let ports = service_ports.iter().zip(numbers).filter_map(|(port, number)| {
            let mut port = pick(port, &["name", "protocol", "appProtocol"]);
            port.insert("port".to_owned(), number?.into());
            Some(Value::Object(port))
        });
        Group { ports: ports.collect(), address_type: family.name(), backends }
    };
    by_numbers.into_iter().map(group).filter(|group| service_ports.is_empty() || !group.ports.is_empty()).collect()
}

/// Converts the subsets of user-written Endpoints.
fn mirrored(endpoints: &Object) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for subset in endpoints.items(&["subsets"]) {
        let items = |field: &str| subset[field].as_array().map_or(&[][..], Vec::as_slice);
        let addresses = [("addresses", true), ("notReadyAddresses", false)]
            .into_iter()
            .flat_map(|(field, is_ready)| items(field).iter().map(move |address| (address, is_ready)));
        for (address, is_ready) in addresses.take(MAX_ADDRESSES) {
            let address_type = if address["ip"].as_str().is_some_and(|ip| ip.contains(':')) { "IPv6" } else { "IPv4" };
            let backend = Backend { address: address.clone(), is_serving: is_ready, is_ready, is_terminating: false };
            match groups.iter_mut().find(|group| group.ports == items("ports") && group.address_type == address_type) {
                Some(group) => group.backends.push(backend),
                None => groups.push(Group { ports: items("ports").to_vec(), address_type, backends: vec![backend] }),
            }
        }
    }
    groups
}

/// Builds the Endpoints of a Service with a selector.
fn endpoints(service: &Object, groups: &[Group]) -> Value {
    let (mut subsets, mut budget) = (Vec::new(), MAX_ADDRESSES);
    for group in groups {
        let mut subset = Map::new();
        for (field, is_ready) in [("addresses", true), ("notReadyAddresses", false)] {
            let listed = |backend: &&Backend| backend.is_ready == is_ready && (is_ready || !backend.is_terminating);
            let backends = group.backends.iter().filter(listed).take(budget);
            let addresses: Vec<_> = backends.map(|backend| backend.address.clone()).collect();
            budget -= addresses.len();
            subset.extend((!addresses.is_empty()).then(|| (field.to_owned(), addresses.into())));
        }
        if !subset.is_empty() {
            subset.extend((!group.ports.is_empty()).then(|| ("ports".to_owned(), group.ports.clone().into())));
            subsets.push(subset);
        }
    }
    let labels = labels(service, service, [("endpoints.kubernetes.io/managed-by", "endpoint-controller")]);
    json!({"labels": labels, "subsets": (!subsets.is_empty()).then_some(subsets)})
}

/// Builds the slices of a Service, by name. They inherit the labels of `source`. A hash of the
/// address selects the slice, so a change of one backend rewrites only that slice.
fn slices(service: &Object, source: &Object, manager: &str, groups: &[Group]) -> BTreeMap<String, Value> {
    let labels = labels(service, source, [(SERVICE_NAME, service.name()), (SLICE_MANAGED_BY, manager)]);
    let mut slices = BTreeMap::new();
    for Group { ports, address_type, backends } in groups {
        let mut shards = vec![Vec::new(); backends.len().div_ceil(ENDPOINTS_PER_SLICE).next_power_of_two()];
        for backend in backends {
            let ip = backend.address["ip"].as_str().unwrap_or_default();
            let index = ip.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
            let mut endpoint = pick(&backend.address, &["hostname", "nodeName", "targetRef"]);
            let conditions = json!({"ready": backend.is_ready, "serving": backend.is_serving, "terminating": backend.is_terminating});
            endpoint.extend([("addresses".to_owned(), json!([ip])), ("conditions".to_owned(), conditions)]);
            let count = shards.len();
            shards[index % count].push(endpoint);
        }
        let mut ports = ports.clone();
        for port in ports.iter_mut().filter_map(Value::as_object_mut) {
            port.entry("name").or_insert_with(|| "".into());
        }
        let identity = json!([service.uid(), manager, address_type, ports]);
        for (index, endpoints) in (0..).zip(shards) {
            let slice = json!({"labels": labels, "addressType": address_type, "ports": ports, "endpoints": endpoints});
            slices.insert(format!("{}-{}", service.name(), hash(&identity, index)), slice);
        }
    }
    slices
}

fn labels<'a, const N: usize>(service: &Object, source: &'a Object, own: [(&'a str, &'a str); N]) -> Value {
    let mut labels = source.labels();
    labels.extend(own);
    labels.extend(
        (service.text(&["spec", "clusterIP"]) == Some("None")).then_some(("service.kubernetes.io/headless", "")),
    );
    json!(labels)
}

/// Copies those of `fields` that are set.
fn pick(source: &Value, fields: &[&str]) -> Map<String, Value> {
    fields.iter().filter_map(|field| Some(((*field).to_owned(), source.get(field)?.clone()))).collect()
}

#[cfg(test)]
mod tests;
