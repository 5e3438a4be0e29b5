//! The Services of a Compose service: one for each of its names, and those that publish its ports.
//!
//! In Docker, a name reaches every port of a container. Only a headless Service does that, so a
//! service gets a cluster IP only if it lists its ports in `expose` or requests one.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    context::Context,
    graph::Group,
    ports::{Port, Publication},
};
use crate::{diagnostic::Result, names::dns_label, node::Node, project::Resource};

/// The way in which a service's names resolve.
pub(super) struct Endpoints<'a> {
    pub(super) ports: &'a [Port<'a>],
    /// The TCP ports that Ingresses use.
    pub(super) routed_ports: Vec<u16>,
    pub(super) is_headless: bool,
    pub(super) includes_unready: bool,
}

pub(super) fn is_headless(context: &mut Context<'_>, group: &Group<'_>, ports: &[Port<'_>]) -> Result<bool> {
    let Some(mode) = group.node().at(&["deploy", "endpoint_mode"]) else {
        // Each service in a shared network namespace can have undeclared ports.
        let is_exposed = ports.iter().any(|port| port.publication == Publication::None);
        return Ok(!is_exposed || group.members.iter().any(|member| member.node.get("expose").is_none()));
    };
    let is_vip = mode.parse("`vip` or `dnsrr`", |text| ["dnsrr", "vip"].contains(&text).then_some(text == "vip"))?;
    if is_vip && ports.is_empty() {
        context.ignore(mode, "a virtual IP needs the service's ports in `expose`");
    }
    Ok(!is_vip || ports.is_empty())
}

pub(super) fn services(
    context: &mut Context<'_>,
    group: &Group<'_>,
    groups: &[Group<'_>],
    endpoints: &Endpoints<'_>,
) -> Result<Vec<Resource>> {
    let (service, selector) = (Some(group.name()), context.selector(group.name()));
    let mut spec = json!({"selector": selector});
    let declared = endpoints.ports.iter().map(|port| (port.target, port.protocol));
    let ports: BTreeSet<_> = declared.chain(endpoints.routed_ports.iter().map(|port| (*port, "TCP"))).collect();
    if !ports.is_empty() {
        spec["ports"] = ports.into_iter().map(|(port, protocol)| service_port(port, port, protocol)).collect();
    }
    if endpoints.is_headless {
        spec["clusterIP"] = json!("None");
    }
    if endpoints.includes_unready {
        spec["publishNotReadyAddresses"] = json!(true);
    }

    let (mut resources, mut own) = (Vec::new(), BTreeSet::new());
    for (name, node) in names(group, groups)? {
        let label = dns_label(name);
        // The name of a service takes precedence over an alias.
        let is_alias = group.members.iter().all(|member| member.label != label);
        let is_service = || groups.iter().flat_map(|group| &group.members).any(|member| member.label == label);
        if is_alias && !own.contains(&label) && (is_service() || context.has_object("Service", &label)) {
            context.warn(node.report(format!("the name `{name}` is ignored: it belongs to another service")));
            continue;
        }
        if !label.eq_ignore_ascii_case(name) && is_mentioned(name, group, groups) {
            let warning = node.report(format!("`{name}` is not a DNS label, so it does not resolve"));
            context.warn(warning.hint(format!("connect to `{label}` instead")));
        }
        if own.insert(label.clone()) {
            resources.push(context.object("Service", &label, service, &node.location, json!({"spec": spec}))?);
        }
    }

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
        spec["ports"] = ports.iter().map(|(port, _)| port.clone()).collect();
        let name = dns_label(&format!("{}-{suffix}", group.name()));
        resources.push(context.object("Service", &name, service, &first.location, json!({"spec": spec}))?);
    }
    Ok(resources)
}

fn service_port(port: u16, target: u16, protocol: &str) -> Value {
    let name = format!("{}-{port}", protocol.to_ascii_lowercase());
    json!({"name": name, "port": port, "targetPort": target, "protocol": protocol})
}

/// Returns the names under which Docker resolves the services of a group.
fn names<'a>(group: &Group<'a>, groups: &[Group<'a>]) -> Result<Vec<(&'a str, &'a Node)>> {
    let mut names: Vec<_> = group.members.iter().map(|member| (member.name, member.node)).collect();
    for member in &group.members {
        let mut aliases: Vec<_> =
            ["container_name", "hostname"].iter().filter_map(|key| member.node.get(key)).collect();
        for (_, network) in member.node.entries_of("networks")? {
            aliases.extend(network.items_of("aliases")?);
        }
        for node in aliases {
            names.push((node.text()?, node));
        }
        for other in groups.iter().flat_map(|group| &group.members) {
            for link in other.node.items_of("links")? {
                let alias = link.text()?.split_once(':').filter(|(target, _)| *target == member.name);
                names.extend(alias.map(|(_, alias)| (alias, link)));
            }
        }
    }
    names.retain(|(name, _)| !name.is_empty() && !name.contains("{{"));
    Ok(names)
}

/// Returns whether another service may connect to `name`. An alias counts only if that service
/// mentions it or has an env file.
fn is_mentioned(name: &str, group: &Group<'_>, groups: &[Group<'_>]) -> bool {
    let others = groups.iter().filter(|other| other.name() != group.name()).flat_map(|other| &other.members);
    let is_service = group.members.iter().any(|member| member.name == name);
    others.map(|other| other.node).any(|other| is_service || other.get("env_file").is_some() || other.mentions(name))
}
