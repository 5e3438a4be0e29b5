//! Networks as isolation: a pod has a label for each of its networks, and its NetworkPolicy admits
//! the pods with one of these labels. An annotation tells cluster DNS the same networks.

use std::collections::BTreeSet;

use quorate_objects::{
    compose::{INTERNAL_NETWORKS, name_hash},
    dns_names::DNS_NETWORKS,
};
use quorate_routing::network_policy::HOST_PORT_RULE;
use serde_json::{Value, json};

use super::{
    attachments::{are_internal, dns_networks, networks},
    context::{Context, push},
    external::external_name,
    graph::Group,
    pod::Pod,
    ports::{MAX_LISTED_PORTS, Port, Publication},
    traefik_labels,
};
use crate::{
    diagnostic::Result,
    project::{Project, Resource, Service},
};

/// The prefix of the label that marks the members of a network.
const LABEL_PREFIX: &str = "network.compose.quorate.dev/";

/// Attaches a pod to its networks, and returns its policy. A pod on the host's network has none.
pub(super) fn policy(
    context: &mut Context<'_>,
    pod: &mut Pod,
    group: &Group<'_>,
    groups: &[Group<'_>],
    ports: &[Port<'_>],
) -> Result<Option<Resource>> {
    let service = group.node();
    let Some(networks) = networks(context, service)? else {
        pod.spec["hostNetwork"] = json!(true);
        pod.spec["dnsPolicy"] = json!("ClusterFirstWithHostNet");
        return Ok(None);
    };
    if !networks.is_empty() {
        pod.metadata["annotations"][DNS_NETWORKS] = json!(dns_networks(&networks));
    }

    let mut peers = Value::Null;
    for network in &networks {
        warn_about_definition(context, &network.key, groups)?;
        let label = format!("{LABEL_PREFIX}{}", network.name);
        pod.metadata["labels"][&label] = json!("true");
        let mut peer = json!({"podSelector": {"matchLabels": {&label: "true"}}});
        if network.is_shared {
            peer["namespaceSelector"] = json!({});
        }
        if network.connects_members {
            push(&mut peers, peer);
        }
    }
    let mut spec = json!({"podSelector": {"matchLabels": context.selector(group.name())}, "policyTypes": ["Ingress"]});
    // A rule without peers would admit everyone.
    if !peers.is_null() {
        push(&mut spec["ingress"], json!({"from": peers}));
    }
    let (mut open, mut on_one_address) = (BTreeSet::new(), BTreeSet::new());
    for port in ports {
        let admitted = match port.publication {
            Publication::None => continue,
            // Policies always admit the node's own processes, and no other client has its loopback.
            Publication::Host { address: Some(address), .. } if address.is_loopback() => continue,
            Publication::Host { address: Some(_), .. } => &mut on_one_address,
            Publication::Host { address: None, .. } | Publication::Cluster(_) | Publication::Random => &mut open,
        };
        admitted.insert((port.target, port.protocol));
    }
    if !open.is_empty() {
        push(&mut spec["ingress"], json!({"ports": policy_ports(open)}));
    }
    let mut body = json!({});
    if !on_one_address.is_empty() {
        let index = spec["ingress"].as_array().map_or(0, Vec::len);
        body["metadata"]["annotations"][HOST_PORT_RULE] = json!(index.to_string());
        push(&mut spec["ingress"], json!({"ports": policy_ports(on_one_address)}));
    }
    let closed = networks.iter().filter(|network| network.is_internal);
    let closed: Vec<&str> = closed.map(|network| network.name.as_str()).collect();
    if !closed.is_empty() {
        body["metadata"]["annotations"][INTERNAL_NETWORKS] = json!(closed.join(","));
    }
    if are_internal(&networks) {
        push(&mut spec["policyTypes"], json!("Egress"));
        if !peers.is_null() {
            push(&mut spec["egress"], json!({"to": peers}));
        }
        if !networks.is_empty() {
            let dns = json!({
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
                "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
            });
            push(&mut spec["egress"], json!({"to": [dns]}));
        }
    }
    body["spec"] = spec;
    context.object("NetworkPolicy", group.name(), Some(group.name()), &service.location, body).map(Some)
}

/// Returns a service that can connect to the outside although all its networks are `internal` in the cluster, which a
/// conversion without one does not know. `internal` has the hashes of their names.
#[must_use]
pub fn opened_service<'a>(project: &'a Project, internal: &BTreeSet<u32>) -> Option<&'a str> {
    let is_opened = |service: &&Service| {
        let labels = service.workload.object["spec"]["template"]["metadata"]["labels"].as_object();
        let keys = labels.into_iter().flat_map(|labels| labels.keys());
        let mut networks = keys.filter_map(|key| key.strip_prefix(LABEL_PREFIX)).peekable();
        let is_closed = service.resources.iter().any(|resource| resource.object["spec"]["egress"].is_array());
        !is_closed && networks.peek().is_some() && networks.all(|name| internal.contains(&name_hash(name)))
    };
    project.services.iter().find(is_opened).map(|service| service.name.as_str())
}

/// Returns the entries of a policy for these ports. Too many for a list become ranges.
fn policy_ports(ports: BTreeSet<(u16, &str)>) -> Vec<Value> {
    if ports.len() <= MAX_LISTED_PORTS {
        return ports.into_iter().map(|(port, protocol)| json!({"port": port, "protocol": protocol})).collect();
    }
    let mut sorted: Vec<(&str, u16)> = ports.into_iter().map(|(port, protocol)| (protocol, port)).collect();
    sorted.sort_unstable();
    let ranges = sorted.chunk_by(|(left, port), (right, next)| left == right && next - port == 1);
    let entry = |range: &[(&str, u16)]| {
        let ((protocol, first), (_, last)) = (range.first()?, range.last()?);
        Some(json!({"port": first, "endPort": last, "protocol": protocol}))
    };
    ranges.filter_map(entry).collect()
}

/// Warns about the parts of a network's definition that do not work as in Docker.
fn warn_about_definition(context: &mut Context<'_>, key: &str, groups: &[Group<'_>]) -> Result<()> {
    let root = context.root;
    let Some(definition) = root.definition("networks", key) else { return Ok(()) };
    if let Some(driver) = definition.get("driver")
        && !matches!(driver.text()?, "bridge" | "overlay")
    {
        context.ignore(driver, "every pod is on the pod network");
    }
    let Some(external) = external_name(key, definition)? else { return Ok(()) };
    // A project's networks are closed to other namespaces unless its file says otherwise.
    if external.ends_with("_default") && !only_reaches_proxy(key, groups)? {
        let warning =
            definition.problem("is another project's default network, which is closed unless it has a `name`");
        context.warn(warning.hint(format!("set `networks.default.name: {external}` in that project")));
    }
    Ok(())
}

/// Returns whether every member of a network has Traefik labels. The Ingress controller, which
/// replaces Traefik, reaches all pods.
fn only_reaches_proxy(network: &str, groups: &[Group<'_>]) -> Result<bool> {
    for service in groups.iter().map(Group::node) {
        if service.definition("networks", network).is_some() && traefik_labels::labels(service)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
