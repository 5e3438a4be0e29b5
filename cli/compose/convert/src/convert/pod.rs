//! The pod template of a service, and the keys that apply to the whole pod.

use std::net::IpAddr;

use quorate_objects::pod::container_options::{self, ContainerOptions, MAX_DNS_SERVERS, OptionsError, PodOptions};
use serde_json::{Value, json};

use super::{
    context::{Context, push},
    external::external_name,
    graph::Group,
    host_gateway::host_gateway,
    keys::is_text,
};
use crate::{
    diagnostic::{Diagnostic, Result},
    names::{dns_label, is_host_name, is_qualified_name},
    node::Node,
    project::Resource,
    units,
};

/// Docker's default time between the stop signal and SIGKILL, in seconds.
const DEFAULT_GRACE_PERIOD: u32 = 10;

/// The address of Docker's own DNS server, for which cluster DNS stands in.
const EMBEDDED_DNS: &str = "127.0.0.11";

/// A pod template under construction.
pub(super) struct Pod {
    /// The name of the service that owns the pod.
    pub(super) service: String,
    pub(super) metadata: Value,
    pub(super) spec: Value,
    /// The settings that `spec` cannot hold. They become an annotation.
    pub(super) options: PodOptions,
    pub(super) uses_host_network: bool,
    /// The ConfigMaps, Secrets and Services that the pod uses.
    pub(super) resources: Vec<Resource>,
}

impl Pod {
    pub(super) fn new(context: &mut Context<'_>, group: &Group<'_>) -> Result<Self> {
        let mut pod = Self {
            service: group.name().to_owned(),
            metadata: json!({"labels": context.selector(group.name())}),
            // Service links would define variables such as `DB_PORT`, which applications use too.
            spec: json!({"automountServiceAccountToken": false, "enableServiceLinks": false}),
            options: PodOptions::default(),
            uses_host_network: uses_host_network(context.root, group.node())?,
            resources: Vec::new(),
        };
        let mut grace_period = 0;
        for service in group.members.iter().map(|member| member.node) {
            let own = service.get("stop_grace_period").map_or(Ok(DEFAULT_GRACE_PERIOD), units::seconds)?;
            grace_period = grace_period.max(own);
            annotate(context, &mut pod.metadata, service, &["labels"])?;
            annotate(context, &mut pod.metadata, service, &["annotations"])?;
            pod.share_namespaces(context, service)?;
            pod.add_hosts(context, service)?;
            pod.configure_dns(context, service)?;
        }
        pod.spec["terminationGracePeriodSeconds"] = json!(grace_period);
        pod.set_hostname(context, group.node())?;
        Ok(pod)
    }

    /// Adds a volume unless the pod has one with this source, and returns its name.
    pub(super) fn add_volume(&mut self, name: &str, mut source: Value) -> String {
        let volumes = self.spec.get("volumes").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        // Two temporary directories are distinct although their sources are equal.
        let field = source.as_object().and_then(|source| source.keys().next()).filter(|field| *field != "emptyDir");
        let same = field.and_then(|field| volumes.iter().find(|volume| volume[field] == source[field]));
        if let Some(name) = same.and_then(|volume| volume["name"].as_str()) {
            return name.to_owned();
        }
        let mut unique = dns_label(name);
        if volumes.iter().any(|volume| volume["name"] == unique) {
            unique = dns_label(&format!("{name}-{}", volumes.len()));
        }
        source["name"] = json!(unique);
        push(&mut self.spec["volumes"], source);
        unique
    }

    /// Returns the options of a container, for the settings that its spec cannot hold.
    pub(super) fn container_options(&mut self, container: &str) -> &mut ContainerOptions {
        self.options.containers.entry(container.to_owned()).or_default()
    }

    /// Returns the finished template. `service` is the one that owns the pod.
    pub(super) fn into_template(mut self, service: &Node) -> Result<Value> {
        if self.uses_host_network && !self.options.dns_servers.is_empty() {
            // Cluster DNS cannot tell such a pod from its node. As in Docker, it asks only its servers.
            self.spec["dnsPolicy"] = json!("None");
            self.spec["dnsConfig"]["nameservers"] = json!(std::mem::take(&mut self.options.dns_servers));
        }
        if let Some(annotation) = self.options.to_annotation() {
            // Each value has been checked, but together they can exceed the size limit.
            PodOptions::parse(Some(&annotation)).map_err(|error| invalid_option(service, &error))?;
            self.metadata["annotations"][container_options::ANNOTATION] = json!(annotation);
        }
        let mut template = json!({});
        template["metadata"] = self.metadata;
        template["spec"] = self.spec;
        Ok(template)
    }

    fn set_hostname(&mut self, context: &mut Context<'_>, service: &Node) -> Result<()> {
        if let (Some(node), Some(given)) = (service.get("hostname"), service.text_of("hostname")?) {
            if given.contains("{{") {
                context.ignore(node, "Swarm templates are not evaluated");
            } else {
                // The field of the spec holds only a DNS label.
                let lowercase = given.to_ascii_lowercase();
                let first = lowercase.split('.').next().unwrap_or_default();
                let label = if is_host_name(first) { first.to_owned() } else { dns_label(first) };
                if label != given {
                    self.options.hostname = self.host_name_option(context, node, given);
                }
                self.spec["hostname"] = json!(label);
            }
        }
        if let (Some(node), Some(given)) = (service.get("domainname"), service.text_of("domainname")?) {
            self.options.domainname = self.host_name_option(context, node, given);
        }
        Ok(())
    }

    /// Returns a host name or a domain as an option, or warns that the pod cannot have it.
    fn host_name_option(&self, context: &mut Context<'_>, node: &Node, given: &str) -> Option<String> {
        let name = given.trim_end_matches('.');
        if self.uses_host_network {
            context.ignore(node, "a service on the host's network has the name of its node");
            return None;
        }
        if let Err(error) = container_options::check_host_name(name) {
            context.ignore(node, &error.to_string());
            return None;
        }
        Some(name.to_owned())
    }

    fn share_namespaces(&mut self, context: &mut Context<'_>, service: &Node) -> Result<()> {
        for (key, field) in [("pid", "hostPID"), ("ipc", "hostIPC")] {
            match (service.get(key), service.text_of(key)?) {
                (_, Some("host")) => self.spec[field] = json!(true),
                (_, Some("private" | "shareable")) | (None, _) | (_, None) => {}
                (Some(node), Some(_)) => context.ignore(node, "only `host` is supported"),
            }
        }
        // The sandbox's process then reaps orphans, and the service's process is not PID 1.
        if service.flag("init")? && self.spec.get("hostPID").is_none() {
            self.spec["shareProcessNamespace"] = json!(true);
        }
        Ok(())
    }

    fn add_hosts(&mut self, context: &mut Context<'_>, service: &Node) -> Result<()> {
        let Some(hosts) = service.get("extra_hosts") else { return Ok(()) };
        let mut entries = Vec::new();
        if hosts.is_map() {
            for (name, addresses) in hosts.entries()? {
                for node in addresses.items()? {
                    entries.push((name, node.text()?, node));
                }
            }
        } else {
            for node in hosts.items()? {
                let entry =
                    node.text()?.split_once(['=', ':']).ok_or_else(|| node.problem("must list NAME=ADDRESS"))?;
                entries.push((entry.0, entry.1, node));
            }
        }
        for (name, address, node) in entries {
            let name = name.to_ascii_lowercase();
            match address.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
                Ok(address) if is_host_name(&name) => {
                    push(&mut self.spec["hostAliases"], json!({"ip": address.to_string(), "hostnames": [name]}));
                }
                Ok(_) => context.warn(node.report(format!("host `{name}` is ignored: it is not a DNS name"))),
                Err(_) if address.trim() == "host-gateway" => {
                    self.resources.extend(host_gateway(context, &self.service, &name, node)?);
                }
                Err(_) => return Err(node.report(format!("host `{name}` needs an IP address"))),
            }
        }
        Ok(())
    }

    fn configure_dns(&mut self, context: &mut Context<'_>, service: &Node) -> Result<()> {
        for node in service.items_of("dns")? {
            self.add_dns_server(context, node)?;
        }
        for domain in service.texts_of("dns_search")?.into_iter().filter(|domain| *domain != ".") {
            push(&mut self.spec["dnsConfig"]["searches"], json!(domain));
        }
        for option in service.texts_of("dns_opt")? {
            let option = match option.split_once(':') {
                Some((name, value)) => json!({"name": name, "value": value}),
                None => json!({"name": option}),
            };
            push(&mut self.spec["dnsConfig"]["options"], option);
        }
        Ok(())
    }

    fn add_dns_server(&mut self, context: &mut Context<'_>, node: &Node) -> Result<()> {
        let text = node.text()?.trim();
        if text.is_empty() || text == EMBEDDED_DNS {
            return Ok(());
        }
        let server = node.parse("a list of IP addresses", |text| text.parse::<IpAddr>().ok())?;
        container_options::check_dns_server(server).map_err(|error| invalid_option(node, &error))?;
        // Docker too uses only the first servers.
        if self.options.dns_servers.contains(&server) || self.options.dns_servers.len() == MAX_DNS_SERVERS {
            return Ok(());
        }
        if let Some(owner) = service_with_address(context.root, text)? {
            // Nothing would answer there, so no external name would resolve.
            context.ignore(node, &format!("{text} is the fixed address of `{owner}`, which its pod does not get"));
        } else {
            self.options.dns_servers.push(server);
        }
        Ok(())
    }
}

/// Returns the error for a key whose value is invalid as a container option.
pub(super) fn invalid_option(node: &Node, error: &OptionsError) -> Diagnostic {
    node.problem(format!("is invalid: {error}"))
}

/// Returns whether a service is on the host's network, by its mode or through the external network
/// `host`.
fn uses_host_network(root: &Node, service: &Node) -> Result<bool> {
    if service.text_of("network_mode")? == Some("host") {
        return Ok(true);
    }
    for (key, _) in service.entries_of("networks")? {
        let Some(definition) = root.definition("networks", key) else { continue };
        if external_name(key, definition)? == Some("host") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the service that asks for a fixed address on one of its networks.
fn service_with_address<'a>(root: &'a Node, address: &str) -> Result<Option<&'a str>> {
    for (name, service) in root.entries_of("services")? {
        for (_, network) in service.entries_of("networks")? {
            if ["ipv4_address", "ipv6_address"]
                .into_iter()
                .filter_map(|key| network.get(key))
                .any(|node| is_text(node, address))
            {
                return Ok(Some(name));
            }
        }
    }
    Ok(None)
}

/// Returns whether a variable is named like a secret, or is a URL with credentials.
fn looks_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    ["CREDENTIAL", "KEY", "PASS", "_PW", "SECRET", "TOKEN"].iter().any(|word| name.contains(word))
        || value.split_once("://").is_some_and(|(_, rest)| rest.contains('@'))
}

/// Copies a service's labels to annotations, whose values are unrestricted. Traefik's labels are
/// left to the Ingress conversion.
pub(super) fn annotate(context: &mut Context<'_>, metadata: &mut Value, service: &Node, path: &[&str]) -> Result<()> {
    let entries = service.at(path).map_or(Ok(Vec::new()), Node::entries)?;
    for (key, node) in entries.into_iter().filter(|(key, _)| !key.starts_with("traefik.")) {
        if key == container_options::ANNOTATION {
            return Err(node.problem("is derived from the service's other keys").hint("remove it"));
        }
        if node.variables.iter().any(|(name, value)| looks_secret(name, value)) {
            context
                .ignore(node, "every viewer could read the password in it, and no program sees a container's labels");
        } else if is_qualified_name(key) {
            metadata["annotations"][key] = json!(if node.is_null() { "" } else { node.text()? });
        } else if path == ["annotations"] {
            context.ignore(node, "it is not valid as the key of an annotation");
        } else {
            // Such a label is meant for a program that reads it through Docker's API.
            node.mark_read();
        }
    }
    Ok(())
}
