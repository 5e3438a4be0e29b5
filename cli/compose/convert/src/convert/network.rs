//! Networks as isolation: a pod has a label for each of its networks, and its NetworkPolicy admits
//! the pods with one of these labels. An annotation tells cluster DNS the same networks.

use std::collections::BTreeSet;

use quorate_objects::dns_names::{DNS_NETWORKS, MAX_ENTRIES, SHARED_PREFIX};
use serde_json::{Value, json};

use super::{
    context::{Context, push},
    external::external_name,
    graph::Group,
    pod::Pod,
    ports::{MAX_LISTED_PORTS, Port, Publication},
    traefik_labels,
};
use crate::{diagnostic::Result, names::dns_label, node::Node, project::Resource};

/// The prefix of the label that marks the members of a network.
const LABEL_PREFIX: &str = "network.compose.quorate.dev/";

/// A network that a service is attached to.
pub(super) struct Network {
    /// Its key in the file.
    key: String,
    /// Its name in Docker, as a DNS label.
    name: String,
    /// Whether pods of other namespaces can join.
    is_shared: bool,
    is_internal: bool,
}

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
        push(&mut peers, peer);
    }
    let mut spec = json!({"podSelector": {"matchLabels": context.selector(group.name())}, "policyTypes": ["Ingress"]});
    if !networks.is_empty() {
        push(&mut spec["ingress"], json!({"from": peers}));
    }
    let published = ports.iter().filter(|port| port.publication != Publication::None);
    let published: BTreeSet<_> = published.map(|port| (port.target, port.protocol)).collect();
    if !published.is_empty() {
        push(&mut spec["ingress"], json!({"ports": policy_ports(published)}));
    }
    if networks.iter().all(|network| network.is_internal) {
        push(&mut spec["policyTypes"], json!("Egress"));
        if !networks.is_empty() {
            let dns = json!({
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
                "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
            });
            spec["egress"] = json!([{"to": peers}, {"to": [dns]}]);
        }
    }
    context
        .object("NetworkPolicy", group.name(), Some(group.name()), &service.location, json!({"spec": spec}))
        .map(Some)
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

/// Returns the networks of a service, or `None` if it is on the host's network.
pub(super) fn networks(context: &Context<'_>, service: &Node) -> Result<Option<Vec<Network>>> {
    let mut keys = service.entries_of("networks")?;
    match (service.get("network_mode"), service.text_of("network_mode")?) {
        (Some(mode), Some(_)) if !keys.is_empty() => return Err(mode.problem("cannot be combined with `networks`")),
        (_, Some("host")) => return Ok(None),
        (_, Some("none")) => {}
        (_, None | Some("bridge" | "default")) if keys.is_empty() => keys.push(("default", service)),
        (Some(mode), Some(_)) => return Err(mode.problem("must be `host`, `none`, `bridge` or `service:NAME`")),
        _ => {}
    }
    if keys.len() > MAX_ENTRIES {
        return Err(service.problem(format!("exceeds the limit of {MAX_ENTRIES} networks per service")));
    }
    keys.into_iter().map(|(key, reference)| network(context, key, reference)).collect()
}

/// Returns the value of [`DNS_NETWORKS`].
pub(super) fn dns_networks(networks: &[Network]) -> String {
    let entry = |network: &Network| {
        let prefix = if network.is_shared { SHARED_PREFIX } else { "" };
        format!("{prefix}{}", network.name)
    };
    networks.iter().map(entry).collect::<Vec<_>>().join(",")
}

/// Resolves a service's reference to a network. Returns `None` for the host's network.
fn network(context: &Context<'_>, key: &str, reference: &Node) -> Result<Option<Network>> {
    let name = dns_label(&format!("{}_{key}", context.id.name));
    let mut network = Network { key: key.to_owned(), name, is_shared: false, is_internal: false };
    match context.root.definition("networks", key) {
        None if key == "default" => {}
        None => return Err(reference.report(format!("network `{key}` is not defined under the top-level `networks`"))),
        Some(definition) => {
            let external = external_name(key, definition)?;
            let given_name = external.or(definition.text_of("name")?);
            network.is_shared = definition.flag("attachable")? || given_name.is_some();
            network.is_internal = definition.flag("internal")?;
            if external == Some("host") {
                return Ok(None);
            }
            if let Some(name) = given_name {
                network.name = dns_label(name);
            }
        }
    }
    Ok(Some(network))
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
