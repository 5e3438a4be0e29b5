//! The parts of objects that every worker may see (pure).
//!
//! Invariant: fields are copied by name, so a field that is added to an object stays hidden.

use quorate_objects::{
    daemon_ports,
    node_role::{self, INGRESS_LABEL, NodeRole, ROLE_LABEL},
    object::Object,
};
use quorate_routing::address_conflict;
use serde_json::{Value, json};

/// The labels of a Node that the data plane reads.
const NODE_LABELS: [&str; 4] = [
    ROLE_LABEL,
    INGRESS_LABEL,
    "topology.kubernetes.io/zone",
    "node.kubernetes.io/exclude-from-external-load-balancers",
];

/// Returns an object's identity and the fields at `paths`.
pub(super) fn only(object: &Object, paths: &[&[&str]]) -> Object {
    let mut part = object.clone();
    object
        .as_map()
        .keys()
        .filter(|field| !["apiVersion", "kind", "metadata"].contains(&field.as_str()))
        .for_each(|field| part.unset(&[field]));
    part.set(&["metadata"], json!({"name": object.name(), "uid": object.uid()}));
    for path in [&["metadata", "namespace"][..]].iter().chain(paths) {
        if let Some(value) = object.at(path) {
            part.set(path, value.clone());
        }
    }
    part
}

/// Copies the named fields of each item of a list.
fn items<'a>(list: impl IntoIterator<Item = &'a Value>, fields: &[&str]) -> Value {
    let pick = |item: &Value| {
        fields.iter().filter_map(|field| Some(((*field).to_owned(), item.get(field)?.clone()))).collect()
    };
    list.into_iter().map(|item| Value::Object(pick(item))).collect()
}

/// Returns the address, labels, ports and readiness of a pod. Its environment and commands may be
/// confidential.
pub(super) fn pod(pod: &Object) -> Object {
    let mut part = only(
        pod,
        &[
            &["metadata", "labels"],
            &["metadata", "deletionTimestamp"],
            &["spec", "nodeName"],
            &["spec", "hostname"],
            &["spec", "subdomain"],
            &["spec", "hostNetwork"],
            &["status", "phase"],
            &["status", "podIP"],
            &["status", "podIPs"],
        ],
    );
    for list in ["containers", "initContainers"] {
        let with_ports: Vec<_> =
            pod.items(&["spec", list]).iter().filter(|container| container.get("ports").is_some()).collect();
        if !with_ports.is_empty() {
            part.set(&["spec", list], items(with_ports, &["name", "ports", "restartPolicy"]));
        }
    }
    part.set(&["status", "conditions"], items(pod.condition("Ready"), &["type", "status"]));
    part
}

/// Returns the addresses, pod range, version and readiness of a node.
pub(super) fn node(node: &Object) -> Object {
    let [role, ingress, zone, excluded] = NODE_LABELS.map(|label| ["metadata", "labels", label]);
    let mut part = only(
        node,
        &[
            &role,
            &ingress,
            &zone,
            &excluded,
            &["spec", "providerID"],
            &["spec", "podCIDR"],
            &["status", "daemonEndpoints"],
            &["status", "nodeInfo", "architecture"],
        ],
    );
    // A worker of the previous release reports its plugins and tests its peers only if it knows their versions.
    if let Some(version) = node_role::version(node).filter(|_| node_role::role(node) != NodeRole::Worker) {
        part.set(&["status", "nodeInfo", "kubeletVersion"], format!("v{version}"));
    }
    let addresses = node.items(&["status", "addresses"]).iter().filter(|address| address["type"] == "InternalIP");
    part.set(&["status", "addresses"], items(addresses, &["type", "address"]));
    let conditions = ["Ready", "PodNetworkRelayed"].into_iter().filter_map(|kind| node.condition(kind));
    let mut conditions = items(conditions, &["type", "status", "reason"]);
    // Workers assign floating addresses themselves, so they need the whole list.
    if let (Value::Array(conditions), Some(in_use)) = (&mut conditions, node.condition(address_conflict::CONDITION)) {
        conditions.push(json!({"type": in_use["type"], "status": in_use["status"], "message": in_use["message"]}));
    }
    // No Service gets the port of the kubelet API on a node's address.
    if let (Value::Array(conditions), Some(ports)) = (&mut conditions, node.condition(daemon_ports::CONDITION)) {
        conditions.push(json!({"type": ports["type"], "status": ports["status"], "message": ports["message"]}));
    }
    part.set(&["status", "conditions"], conditions);
    part
}

/// Returns the cluster's settings and CA certificates, without any sealed key, or the record of an upgrade.
pub(super) fn cluster(cluster: &Object) -> Object {
    only(
        cluster,
        &[
            &["spec", "clusterId"],
            &["spec", "serviceRange"],
            &["spec", "podRange"],
            &["spec", "ipv6"],
            &["spec", "zone"],
            &["spec", "authority", "certificate"],
            &["spec", "bridges"],
            &["spec", "rotation", "previousCertificate"],
            &["spec", "rotation", "notBefore"],
            &["spec", "upgrade"],
            &["spec", "release"],
        ],
    )
}

/// Returns the image pins and the template of a pod's owner, which change far less than its status.
pub(super) fn template_owner(owner: &Object) -> Object {
    only(
        owner,
        &[
            &["metadata", "labels"],
            &["metadata", "annotations"],
            &["metadata", "ownerReferences"],
            &["spec", "template"],
            &["data"],
        ],
    )
}

/// Returns a volume operation without its progress, for which the worker would rewrite its local copy.
pub(super) fn volume_operation(record: &Object) -> Object {
    let mut part = only(record, &[&["spec", "operation"]]);
    part.unset(&["spec", "operation", "progress"]);
    part.unset(&["spec", "operation", "waiting"]);
    part
}

/// Returns an object without the records of its writers, which are often most of its size.
pub(super) fn without_history(object: &Object) -> Object {
    let mut object = object.clone();
    object.unset(&["metadata", "managedFields"]);
    object.unset(&["metadata", "annotations", "kubectl.kubernetes.io/last-applied-configuration"]);
    object
}
