//! The key `x-quorate.domain` of a service, which publishes it over HTTPS.

use std::{collections::BTreeSet, num::NonZeroU16};

use super::{build::image_config, context::Context, graph::Member, known_keys, ports::Port, traefik::Route};
use crate::{diagnostic::Result, names::is_host_name, node::Node};

/// Returns a route for each domain of a service.
pub(super) fn routes(context: &mut Context<'_>, member: &Member<'_>, ports: &[Port<'_>]) -> Result<Vec<Route>> {
    let Some(extension) = member.node.get("x-quorate") else { return Ok(Vec::new()) };
    known_keys::check_map(extension, "domain port schedule update")?;
    let mut hosts = BTreeSet::new();
    let mut routes = Vec::new();
    for node in extension.items_of("domain")? {
        let host = node.text()?.trim().trim_end_matches('.').to_ascii_lowercase();
        // An unset variable leaves the service without a domain.
        if host.is_empty() || !hosts.insert(host.clone()) {
            continue;
        }
        if !is_host_name(host.trim_start_matches("*.")) || host.parse::<std::net::IpAddr>().is_ok() {
            let error = node.problem("must be a DNS name such as `shop.example.com`");
            return Err(error.hint("omit the scheme, the port and the path; write other letters in Punycode"));
        }
        let port = port(context, member, extension, ports)?;
        routes.extend(port.map(|port| Route::for_domain(host, port, &node.location)));
    }
    Ok(routes)
}

/// Returns the port that gets the requests, or `None` while only the image can tell.
fn port(context: &mut Context<'_>, member: &Member<'_>, extension: &Node, ports: &[Port<'_>]) -> Result<Option<u16>> {
    if let Some(node) = extension.get("port") {
        return Ok(Some(node.number::<NonZeroU16>()?.get()));
    }
    let mut candidates: BTreeSet<u16> = ports.iter().filter(|it| it.protocol == "TCP").map(|it| it.target).collect();
    if candidates.is_empty() {
        let image = image_config(context, member)?;
        // `up` converts the project again once it has the image, and prints only the warnings of that second
        // conversion.
        if image.is_none() && context.site.cluster.is_some() {
            context.ignore(extension, "the ports of its image are unknown, so it needs `port`");
            return Ok(None);
        }
        let exposed = image.iter().flat_map(|image| &image.exposed_ports);
        candidates = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
    }
    let because = match Vec::from_iter(candidates).as_slice() {
        [only] => return Ok(Some(*only)),
        [] => "no TCP port".to_owned(),
        [first, second, ..] => format!("several ports, such as {first} and {second}"),
    };
    let error = extension.problem(format!("needs `port`, because the service has {because}"));
    Err(error.hint("name the container's HTTP port, as in `x-quorate: {domain: shop.example.com, port: 8080}`"))
}
