//! The Services of a Compose service: one for its names, and those that publish its ports.
//!
//! In Docker, a name reaches every port of a container, and may contain `_` and `.`. Annotations give
//! both properties to a Service with a cluster IP.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    compose::PLACEHOLDER_PORT,
    dns_names::{DNS_NAMES, DNS_NETWORKS, MAX_ENTRIES, is_valid_name},
};
use quorate_routing::endpoints::ALL_PORTS;
use serde_json::{Value, json};

use super::{
    attachments,
    context::Context,
    graph::{Group, Member},
    ports::{MAX_LISTED_PORTS, Port, Publication},
};
use crate::{diagnostic::Result, names::dns_label, node::Node, project::Resource};

/// The way in which a service's names resolve.
pub(super) struct Endpoints<'a> {
    pub(super) ports: &'a [Port<'a>],
    /// The TCP ports that Ingresses use.
    pub(super) routed_ports: Vec<u16>,
    pub(super) is_headless: bool,
    /// Whether its names and published ports also lead to a container that is starting or unhealthy.
    pub(super) includes_unready: bool,
}

/// A name under which Docker resolves a service.
struct Name<'a> {
    /// The name in lowercase.
    text: String,
    /// The place that defines it.
    node: &'a Node,
}

impl<'a> Name<'a> {
    fn new(text: &str, node: &'a Node) -> Self {
        Self { text: text.trim().trim_end_matches('.').to_ascii_lowercase(), node }
    }
}

/// Returns whether a service's names resolve to the addresses of its pods instead of a cluster IP.
pub(super) fn is_headless(context: &mut Context<'_>, group: &Group<'_>) -> Result<bool> {
    let mode = group.node().at(&["deploy", "endpoint_mode"]);
    let parse = |text: &str| ["dnsrr", "vip"].contains(&text).then_some(text == "vip");
    let is_vip = mode.map(|mode| mode.parse("`vip` or `dnsrr`", parse)).transpose()?;
    // A process in the host network can only bind to its name if that is the node's address.
    let is_on_host = attachments::networks(context, group.node())?.is_none();
    Ok(!is_vip.unwrap_or(!is_on_host))
}

pub(super) fn services(
    context: &mut Context<'_>,
    group: &Group<'_>,
    groups: &[Group<'_>],
    endpoints: &Endpoints<'_>,
) -> Result<Vec<Resource>> {
    let mut spec = json!({"selector": context.selector(group.name())});
    // The name reaches all ports, listed or not.
    let declared = endpoints.ports.iter().map(|port| (port.target, port.protocol)).take(MAX_LISTED_PORTS);
    let mut ports: BTreeSet<_> = declared.chain(endpoints.routed_ports.iter().map(|port| (*port, "TCP"))).collect();
    if ports.is_empty() && !endpoints.is_headless {
        ports.insert((PLACEHOLDER_PORT, "TCP"));
    }
    if !ports.is_empty() {
        spec["ports"] = ports.into_iter().map(|(port, protocol)| service_port(port, port, protocol)).collect();
    }
    if endpoints.is_headless {
        spec["clusterIP"] = json!("None");
    }
    if endpoints.includes_unready {
        spec["publishNotReadyAddresses"] = json!(true);
    }

    let aliases = aliases(context, group, groups)?;
    let mut resources = Vec::new();
    for (index, member) in group.members.iter().enumerate() {
        let mut body = json!({"spec": spec});
        if !endpoints.is_headless {
            body["metadata"]["annotations"][ALL_PORTS] = json!("true");
        }
        // The names of all members lead to one address, as they do in Docker.
        if index == 0 {
            annotate_names(context, group, &aliases, &mut body["metadata"]["annotations"])?;
        }
        resources.push(context.object("Service", &member.label, Some(group.name()), &member.node.location, body)?);
    }
    resources.extend(published_services(context, group, endpoints)?);
    Ok(resources)
}

/// Lists a group's names and networks in the annotations of its Service.
fn annotate_names(
    context: &mut Context<'_>,
    group: &Group<'_>,
    aliases: &[Name<'_>],
    annotations: &mut Value,
) -> Result<()> {
    let own: Vec<_> = group.members.iter().map(|member| Name::new(member.name, member.node)).collect();
    let mut names = BTreeSet::new();
    for Name { text, node } in own.iter().chain(aliases) {
        if !is_valid_name(text) {
            let warning = node.report(format!("`{text}` is not a DNS name, so it does not resolve"));
            context.warn(warning.hint(format!("connect to `{}` instead", group.name())));
            continue;
        }
        // A project that was adapted to release 0.2 connects to the label.
        names.extend([text.clone(), dns_label(text)]);
    }
    // Docker Compose gives a container without a `container_name` this name.
    for member in group.members.iter().filter(|member| member.node.get("container_name").is_none()) {
        let container = format!("{}-{}-1", context.id.name, member.name).to_ascii_lowercase();
        if is_valid_name(&container) {
            names.insert(container);
        }
    }
    if names.len() > MAX_ENTRIES {
        let error = group.node().problem(format!("exceeds the limit of {MAX_ENTRIES} names per service"));
        return Err(error.hint("remove aliases; a name with `_` or `.` counts twice"));
    }
    annotations[DNS_NAMES] = json!(Vec::from_iter(names).join(","));
    if let Some(networks) = attachments::networks(context, group.node())? {
        annotations[DNS_NETWORKS] = json!(attachments::dns_networks(&networks));
    }
    Ok(())
}

fn warn_about_taken_name(context: &mut Context<'_>, name: &Name<'_>) {
    context.warn(name.node.report(format!("the name `{}` is ignored: it belongs to another service", name.text)));
}

/// Returns the Services that publish ports outside the cluster.
fn published_services(
    context: &mut Context<'_>,
    group: &Group<'_>,
    endpoints: &Endpoints<'_>,
) -> Result<Vec<Resource>> {
    let (service, selector) = (Some(group.name()), context.selector(group.name()));
    let mut resources = Vec::new();
    let (mut balanced, mut random) = (Vec::new(), Vec::new());
    for port in endpoints.ports {
        match port.publication {
            Publication::Cluster(published) => {
                balanced.push((service_port(published, port.target, port.protocol), port.node));
            }
            Publication::Random => random.push((service_port(port.target, port.target, port.protocol), port.node)),
            Publication::None | Publication::Host { .. } => {}
        }
    }
    for (suffix, mut spec, ports) in [
        ("published", json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false}), balanced),
        ("node-ports", json!({"type": "NodePort"}), random),
    ] {
        let Some((_, first)) = ports.first() else { continue };
        let mut seen = BTreeSet::new();
        if let Some((port, node)) = ports.iter().find(|(port, _)| !seen.insert(port["name"].as_str())) {
            return Err(node.problem(format!("publishes port {} twice", port["port"])));
        }
        spec["selector"] = selector.clone();
        if endpoints.includes_unready {
            spec["publishNotReadyAddresses"] = json!(true);
        }
        for (index, part) in ports.chunks(MAX_LISTED_PORTS).enumerate() {
            spec["ports"] = part.iter().map(|(port, _)| port.clone()).collect();
            let number = if index == 0 { String::new() } else { format!("-{}", index + 1) };
            let name = dns_label(&format!("{}-{suffix}{number}", group.name()));
            resources.push(context.object("Service", &name, service, &first.location, json!({"spec": spec}))?);
        }
    }
    Ok(resources)
}

fn service_port(port: u16, target: u16, protocol: &str) -> Value {
    let name = format!("{}-{port}", protocol.to_ascii_lowercase());
    json!({"name": name, "port": port, "targetPort": target, "protocol": protocol})
}

/// Returns the names of a group besides those of its services. Omits those that belong to another service.
fn aliases<'a>(context: &mut Context<'_>, group: &Group<'a>, groups: &[Group<'a>]) -> Result<Vec<Name<'a>>> {
    let mut aliases = Vec::new();
    for member in &group.members {
        aliases.extend(declared_aliases(member)?);
    }
    aliases.extend(link_aliases(context, group, groups)?);
    // A Swarm template has a different value in each container, and `localhost` resolves anyway.
    aliases.retain(|alias| !alias.text.is_empty() && !alias.text.contains("{{") && alias.text != "localhost");

    let others = groups.iter().filter(|other| other.name() != group.name()).flat_map(|other| &other.members);
    let taken: BTreeSet<&str> = others.map(|member| member.label.as_str()).collect();
    let mut usable = Vec::new();
    for alias in aliases {
        if taken.contains(dns_label(&alias.text).as_str()) {
            warn_about_taken_name(context, &alias);
        } else {
            usable.push(alias);
        }
    }
    Ok(usable)
}

/// Returns the service that Docker resolves a name to.
pub(super) fn find_by_name<'a>(groups: &'a [Group<'a>], name: &str) -> Result<Option<&'a Member<'a>>> {
    let members = || groups.iter().flat_map(|group| &group.members);
    if let Some(member) = members().find(|member| member.name.eq_ignore_ascii_case(name)) {
        return Ok(Some(member));
    }
    for member in members() {
        if declared_aliases(member)?.iter().any(|alias| alias.text.eq_ignore_ascii_case(name)) {
            return Ok(Some(member));
        }
    }
    Ok(None)
}

/// Returns the names that a service's own keys give it.
fn declared_aliases<'a>(member: &Member<'a>) -> Result<Vec<Name<'a>>> {
    let service = member.node;
    let mut nodes: Vec<&Node> = ["container_name", "hostname"].iter().filter_map(|key| service.get(key)).collect();
    for (_, network) in service.entries_of("networks")? {
        nodes.extend(network.items_of("aliases")?);
    }
    let mut aliases = Vec::new();
    for node in nodes {
        aliases.push(Name::new(node.text()?, node));
    }
    if let Some(hostname) = service.text_of("hostname")?
        && let Some(domain) = service.text_of("domainname")?
    {
        aliases.push(Name::new(&format!("{hostname}.{domain}"), service.require("domainname")?));
    }
    Ok(aliases)
}

/// Returns the aliases that `links` give to a group. Docker shows each only to the linking service. Here all
/// services see it, so it stays with its first target.
fn link_aliases<'a>(context: &mut Context<'_>, group: &Group<'a>, groups: &[Group<'a>]) -> Result<Vec<Name<'a>>> {
    let own: BTreeSet<&str> = group.members.iter().map(|member| member.name).collect();
    let mut first_targets: BTreeMap<&str, &str> = BTreeMap::new();
    let mut aliases = Vec::new();
    for member in groups.iter().flat_map(|group| &group.members) {
        let service: &'a Node = member.node;
        for link in service.items_of("links")? {
            let Some((target, alias)) = link.text()?.split_once(':') else { continue };
            let first_target = *first_targets.entry(alias).or_insert(target);
            if !own.contains(target) {
                continue;
            }
            let name = Name::new(alias, link);
            if own.contains(first_target) {
                aliases.push(name);
            } else {
                warn_about_taken_name(context, &name);
            }
        }
    }
    Ok(aliases)
}
