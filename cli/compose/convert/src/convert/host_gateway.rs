//! The address `host-gateway` of `extra_hosts`.

use quorate_objects::dns_names::{DNS_NAMES, is_valid_name};
use serde_json::json;

use super::context::Context;
use crate::{diagnostic::Result, names::dns_label, node::Node, project::Resource, site::Site};

/// Returns the Service that resolves a name of `extra_hosts` with the address `host-gateway` to the node on
/// which the client first ran. Warns if there is no such node.
pub(super) fn host_gateway(
    context: &mut Context<'_>,
    service: &str,
    name: &str,
    node: &Node,
) -> Result<Option<Resource>> {
    let site = context.site;
    let Some(host) = gateway_node(site).filter(|_| is_valid_name(name)) else {
        let warning = node.report(format!("host `{name}` is ignored: `host-gateway` differs between nodes"));
        context.warn(warning.hint("use the machine's address, or the name of its node"));
        return Ok(None);
    };
    context.host_gateway = Some(host.to_owned());
    if site.local_node.as_deref().is_some_and(|local| local != host) {
        let warning = node.report(format!("host `{name}` remains node {host}"));
        context.warn(warning.hint("to reach another machine, replace `host-gateway` with its address"));
    }
    let label = dns_label(&format!("{service}-{name}"));
    // Services that share a pod may repeat the entry.
    if context.has_object("Service", &label) {
        return Ok(None);
    }
    let body = json!({
        "metadata": {"annotations": {DNS_NAMES: name}},
        "spec": {"type": "ExternalName", "externalName": host},
    });
    context.object("Service", &label, Some(service), &node.location, body).map(Some)
}

/// Returns the recorded node of `host-gateway`, or the local node if the cluster has no such node.
fn gateway_node(site: &Site) -> Option<&str> {
    let recorded = site.cluster.as_ref().and_then(|cluster| {
        let node = cluster.record.as_ref()?.host_gateway.as_deref()?;
        let exists = cluster.nodes.is_empty() || cluster.nodes.contains_key(node);
        exists.then_some(node)
    });
    recorded.or(site.local_node.as_deref())
}
