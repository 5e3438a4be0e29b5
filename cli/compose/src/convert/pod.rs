//! The pod template of a service, and the keys that apply to the whole pod.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::{
    context::{Context, push},
    graph::Group,
};
use crate::{
    diagnostic::Result,
    names::{dns_label, is_host_name, is_qualified_name},
    node::Node,
    project::Resource,
    units,
};

/// Docker's default time between the stop signal and SIGKILL, in seconds.
const DEFAULT_GRACE_PERIOD: u32 = 10;

/// A pod template under construction.
pub(super) struct Pod {
    /// The name of the service that owns the pod.
    pub(super) service: String,
    pub(super) metadata: Value,
    pub(super) spec: Value,
    /// The ConfigMaps and Secrets that the pod uses.
    pub(super) resources: Vec<Resource>,
}

impl Pod {
    pub(super) fn new(context: &mut Context<'_>, group: &Group<'_>) -> Result<Self> {
        let mut pod = Self {
            service: group.name().to_owned(),
            metadata: json!({"labels": context.selector(group.name())}),
            // Service links would define variables such as `DB_PORT`, which applications use too.
            spec: json!({"automountServiceAccountToken": false, "enableServiceLinks": false}),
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
        if let Some(node) = group.node().get("hostname") {
            pod.set_hostname(context, node)?;
        }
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

    fn set_hostname(&mut self, context: &mut Context<'_>, node: &Node) -> Result<()> {
        let given = node.text()?.to_ascii_lowercase();
        if given.contains("{{") {
            context.ignore(node, "Swarm templates are not evaluated");
        } else if !given.is_empty() {
            let first = given.split('.').next().unwrap_or_default();
            let hostname = if is_host_name(first) { first.to_owned() } else { dns_label(first) };
            if hostname != given {
                context.warn(node.problem(format!("becomes `{hostname}`, because a pod's host name is a DNS label")));
            }
            self.spec["hostname"] = json!(hostname);
        }
        Ok(())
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
                    let warning =
                        node.report(format!("host `{name}` is ignored: `host-gateway` differs between nodes"));
                    context.warn(warning.hint("use the machine's address, or the name of its node"));
                }
                Err(_) => return Err(node.report(format!("host `{name}` needs an IP address"))),
            }
        }
        Ok(())
    }

    fn configure_dns(&mut self, context: &mut Context<'_>, service: &Node) -> Result<()> {
        if let Some(node) = service.get("dns") {
            node.mark_read();
            let warning = node.problem("is ignored: pods use the cluster's DNS, which resolves the services");
            context.warn(warning.hint("add the servers to the cluster's `dns-stub-domains`"));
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
}

/// Copies a service's labels to annotations, whose values are unrestricted. Traefik's labels are
/// left to the Ingress conversion.
pub(super) fn annotate(context: &mut Context<'_>, metadata: &mut Value, service: &Node, path: &[&str]) -> Result<()> {
    let entries = service.at(path).map_or(Ok(Vec::new()), Node::entries)?;
    for (key, node) in entries.into_iter().filter(|(key, _)| !key.starts_with("traefik.")) {
        match is_qualified_name(key) {
            true => metadata["annotations"][key] = json!(if node.is_null() { "" } else { node.text()? }),
            false => context.ignore(node, "it is not valid as the key of an annotation"),
        }
    }
    Ok(())
}
