//! Networks as isolation: a pod has a label for each of its networks, and its NetworkPolicy admits
//! the pods with one of these labels.

use serde_json::{Value, json};

use super::{
    context::{Context, push},
    graph::Group,
    pod::Pod,
    ports::{Port, Publication},
};
use crate::{diagnostic::Result, names::dns_label, node::Node, project::Resource};

/// The prefix of the label that marks the members of a network.
const LABEL_PREFIX: &str = "network.compose.quorate.dev/";

struct Network {
    /// The key of its label.
    label: String,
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
    let mut networks = Vec::new();
    let mut names = service.entries_of("networks")?;
    match (service.get("network_mode"), service.text_of("network_mode")?) {
        (Some(mode), Some(_)) if !names.is_empty() => return Err(mode.problem("cannot be combined with `networks`")),
        (_, Some("host")) => return Ok(use_host_network(pod)),
        (_, Some("none")) => {}
        (_, None | Some("bridge" | "default")) if names.is_empty() => names.push(("default", service)),
        (Some(mode), Some(_)) => return Err(mode.problem("must be `host`, `none`, `bridge` or `service:NAME`")),
        _ => {}
    }
    for (name, node) in names {
        match network(context, name, node, groups)? {
            Some(network) => networks.push(network),
            None => return Ok(use_host_network(pod)),
        }
    }

    let mut peers = Value::Null;
    for network in &networks {
        pod.metadata["labels"][&network.label] = json!("true");
        let mut peer = json!({"podSelector": {"matchLabels": {&network.label: "true"}}});
        if network.is_shared {
            peer["namespaceSelector"] = json!({});
        }
        push(&mut peers, peer);
    }
    let mut spec = json!({"podSelector": {"matchLabels": context.selector(group.name())}, "policyTypes": ["Ingress"]});
    if !networks.is_empty() {
        push(&mut spec["ingress"], json!({"from": peers}));
    }
    let mut published = Value::Null;
    for port in ports.iter().filter(|port| port.publication != Publication::None) {
        push(&mut published, json!({"port": port.target, "protocol": port.protocol}));
    }
    if !published.is_null() {
        push(&mut spec["ingress"], json!({"ports": published}));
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

fn use_host_network(pod: &mut Pod) -> Option<Resource> {
    pod.spec["hostNetwork"] = json!(true);
    pod.spec["dnsPolicy"] = json!("ClusterFirstWithHostNet");
    None
}

/// Resolves a service's reference to a network. Returns `None` for the host's network.
fn network(context: &mut Context<'_>, key: &str, reference: &Node, groups: &[Group<'_>]) -> Result<Option<Network>> {
    let mut name = format!("{}_{key}", context.id.name);
    let (mut is_shared, mut is_internal) = (false, false);
    match context.root.definition("networks", key) {
        None if key == "default" => {}
        None => return Err(reference.report(format!("network `{key}` is not defined under the top-level `networks`"))),
        Some(definition) => {
            let (external, own) = (external_name(key, definition)?, definition.text_of("name")?);
            is_shared = definition.flag("attachable")? || external.or(own).is_some();
            is_internal = definition.flag("internal")?;
            name = external.or(own).map_or(name, str::to_owned);
            if external == Some("host") {
                return Ok(None);
            }
            if external.is_some() && !only_reaches_proxy(key, groups)? {
                let warning = definition.problem("admits other projects, but does not resolve their names");
                context.warn(warning.hint("a service of another project is reachable as SERVICE.PROJECT"));
            }
            if let Some(driver) = definition.get("driver")
                && !matches!(driver.text()?, "bridge" | "overlay")
            {
                context.ignore(driver, "every pod is on the pod network");
            }
        }
    }
    Ok(Some(Network { label: format!("{LABEL_PREFIX}{}", dns_label(&name)), is_shared, is_internal }))
}

/// Returns the name of a network, volume, config or secret that exists outside the project.
pub(super) fn external_name<'a>(key: &'a str, definition: &'a Node) -> Result<Option<&'a str>> {
    match definition.get("external") {
        Some(external) if external.is_map() => Ok(Some(external.text_of("name")?.unwrap_or(key))),
        Some(external) if external.boolean()? => Ok(Some(definition.text_of("name")?.unwrap_or(key))),
        _ => Ok(None),
    }
}

/// Returns whether every member of a network has Traefik labels. The Ingress controller, which
/// replaces Traefik, reaches all pods.
fn only_reaches_proxy(network: &str, groups: &[Group<'_>]) -> Result<bool> {
    for service in groups.iter().map(Group::node) {
        if service.definition("networks", network).is_some() && super::traefik::labels(service)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
