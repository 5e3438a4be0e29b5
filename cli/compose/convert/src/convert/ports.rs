//! Parser for `ports` and `expose`, in the short and the long syntax.

use std::{net::IpAddr, ops::RangeInclusive};

use super::{attachments, context::Context};
use crate::{diagnostic::Result, node::Node};

/// Maximum number of ports of a service. It has room for the 16,384 dynamic ports, which relays of media use.
/// Manual: limits/compose
const MAX_PORTS: usize = 17_408;

/// Maximum number of host ports or random ports of a service.
/// Manual: limits/compose
///
/// One object lists them, and each port of a range is a separate entry there.
pub(super) const MAX_LISTED_PORTS: usize = 1024;

/// Approximate size in memory of a port's entry in a Service, in bytes.
const PORT_SIZE: usize = 768;

/// The way in which clients outside the cluster reach a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Publication {
    /// The port is only listed in `expose`.
    None,
    /// This port of a load balancer.
    Cluster(u16),
    /// A node port that the cluster chooses.
    Random,
    /// A port of the pod's own node.
    Host { port: u16, address: Option<IpAddr> },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Port<'a> {
    /// The port in the container.
    pub(super) target: u16,
    /// `TCP` or `UDP`.
    pub(super) protocol: &'static str,
    pub(super) publication: Publication,
    pub(super) node: &'a Node,
}

/// The parts of one entry, as text. An absent part is empty.
#[derive(Default)]
struct Entry<'a> {
    address: &'a str,
    published: &'a str,
    target: &'a str,
    protocol: &'a str,
    is_host_mode: bool,
}

/// Returns the ports of a service. `owner` is the service whose networks it uses, usually itself.
pub(super) fn parse<'a>(context: &mut Context<'_>, service: &'a Node, owner: &Node) -> Result<Vec<Port<'a>>> {
    let mut ports = Vec::new();
    let mut unsplit = 0;
    let mut published = service.items_of("ports")?;
    if let Some(node) = service.get("ports")
        && service.text_of("network_mode")? == Some("host")
    {
        context.ignore(node, "a service on the host's network listens on the node itself");
        published = &[];
    }
    let networks = attachments::networks(context, owner)?;
    let is_closed = networks.as_deref().is_some_and(attachments::are_internal);
    if let Some(node) = service.get("ports").filter(|_| is_closed && !published.is_empty()) {
        let warning = node.problem("publishes nothing, as in Docker: the service has no network that leads outside");
        context.warn(warning.hint("to publish them, add a network that is not `internal`"));
    }
    let default_address = networks.iter().flatten().find_map(|network| network.host_address.as_deref());
    let exposed = service.items_of("expose")?.iter().map(|node| (node, false));
    for (node, is_published) in published.iter().map(|node| (node, !is_closed)).chain(exposed) {
        let mut entry = if node.is_map() { long_syntax(node)? } else { short_syntax(node.text()?.trim()) };
        if let Some(address) = default_address.filter(|_| entry.address.is_empty()) {
            entry.address = address;
        }
        let protocol = match entry.protocol.to_ascii_lowercase().as_str() {
            "" | "tcp" => "TCP",
            "udp" => "UDP",
            _ => return Err(node.problem("must use the protocol `tcp` or `udp`")),
        };
        let targets = range(node, entry.target)?;
        // Host ports are listed in the pod, and the others must be in one Service.
        let is_balanced =
            matches!(entry.address, "" | "0.0.0.0" | "[::]") && !entry.is_host_mode && !entry.published.is_empty();
        let can_split = is_balanced || !is_published;
        unsplit += if can_split { 0 } else { targets.len() };
        if ports.len() + targets.len() > MAX_PORTS || unsplit > MAX_LISTED_PORTS {
            let limit = if can_split {
                format!("{MAX_PORTS} ports")
            } else {
                format!("{MAX_LISTED_PORTS} host or random ports")
            };
            let error = node.problem(format!("exceeds the limit of {limit} per service"));
            return Err(error.hint("use `network_mode: host` for a large range"));
        }
        // Services that share a pod put all their ports in one object, which is measured only once it exists.
        context.charge(targets.len() * PORT_SIZE, &node.location)?;
        for target in targets.clone() {
            let publication = match is_published {
                true => publication(context, node, &entry, &targets, target)?,
                false => Publication::None,
            };
            ports.push(Port { target, protocol, publication, node });
        }
    }
    // The order of the entries must not affect the objects, because a change replaces the pods.
    let key = |port: &Port<'_>| (port.target, port.protocol, port.publication);
    ports.sort_by_key(key);
    ports.dedup_by_key(|port| key(port));
    Ok(ports)
}

/// Splits `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
fn short_syntax(text: &str) -> Entry<'_> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let mut parts = ports.rsplitn(3, ':');
    let mut next = || parts.next().unwrap_or_default();
    Entry { target: next(), published: next(), address: next(), protocol, is_host_mode: false }
}

fn long_syntax(node: &Node) -> Result<Entry<'_>> {
    let text = |key| node.text_of(key).map(Option::unwrap_or_default);
    // These two only describe the port.
    text("name")?;
    text("app_protocol")?;
    Ok(Entry {
        address: text("host_ip")?,
        published: text("published")?,
        target: node.require("target")?.text()?,
        protocol: text("protocol")?,
        is_host_mode: text("mode")? == "host",
    })
}

fn range(node: &Node, text: &str) -> Result<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err(node.problem(format!("has `{text}`, which is not a port from 1 to 65535 or a range of them"))),
    }
}

fn publication(
    context: &mut Context<'_>,
    node: &Node,
    entry: &Entry<'_>,
    targets: &RangeInclusive<u16>,
    target: u16,
) -> Result<Publication> {
    let address = match entry.address.trim_matches(['[', ']']) {
        "" => None,
        text => Some(
            text.parse::<IpAddr>().map_err(|_| node.problem(format!("has `{text}`, which is not an IP address")))?,
        ),
    };
    let address = address.map(|address| address.to_canonical()).filter(|address| !address.is_unspecified());
    let port = match entry.published {
        "" | "0" => None,
        text => {
            let published = range(node, text)?;
            if published.len() != targets.len() {
                if targets.len() > 1 {
                    return Err(node.problem("maps ranges of different lengths"));
                }
                context
                    .warn(node.problem(format!("publishes only {}, the first port of the range", published.start())));
            }
            Some(published.start() + (target - targets.start()))
        }
    };
    // A load balancer listens on all addresses, which would expose a port that is meant for loopback.
    Ok(match (address.is_some() || entry.is_host_mode, port) {
        (false, Some(port)) => Publication::Cluster(port),
        (false, None) => Publication::Random,
        (true, Some(port)) => Publication::Host { port, address },
        (true, None) => {
            context.warn(node.problem("publishes the container's port number, because host ports are not allocated"));
            Publication::Host { port: target, address }
        }
    })
}
