//! The networks to which a service is attached.

use quorate_objects::{
    compose::name_hash,
    dns_names::{MAX_ENTRIES, SHARED_PREFIX},
};

use super::{context::Context, external::external_name};
use crate::{diagnostic::Result, names::dns_label, node::Node};

/// The options of Docker's bridge driver that restrict access.
const HOST_BINDING_OPTION: &str = "com.docker.network.bridge.host_binding_ipv4";
const CONNECTIVITY_OPTION: &str = "com.docker.network.bridge.enable_icc";

/// A network that a service is attached to.
pub(super) struct Network {
    /// Its key in the file.
    pub(super) key: String,
    /// Its name in Docker, as a DNS label.
    pub(super) name: String,
    /// Whether pods of other namespaces can join.
    pub(super) is_shared: bool,
    /// Whether it has no connection to the outside.
    pub(super) is_internal: bool,
    /// Whether its members may connect to each other.
    pub(super) connects_members: bool,
    /// The address of the node on which a port is published, unless its entry names one.
    pub(super) host_address: Option<String>,
}

/// Returns whether a service with these networks has no connection to the outside.
pub(super) fn are_internal(networks: &[Network]) -> bool {
    networks.iter().all(|network| network.is_internal)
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
    let mut network = Network {
        key: key.to_owned(),
        name,
        is_shared: false,
        is_internal: false,
        connects_members: true,
        host_address: None,
    };
    match context.root.definition("networks", key) {
        None if key == "default" => {}
        None => return Err(reference.report(format!("network `{key}` is not defined under the top-level `networks`"))),
        Some(definition) => {
            let external = external_name(key, definition)?;
            let given_name = external.or(definition.text_of("name")?);
            network.is_shared = definition.flag("attachable")? || given_name.is_some();
            if let Some(option) = definition.at(&["driver_opts", CONNECTIVITY_OPTION]) {
                network.connects_members = match option.text()? {
                    "0" => false,
                    "1" => true,
                    _ => option.boolean()?,
                };
            }
            if let Some(option) = definition.at(&["driver_opts", HOST_BINDING_OPTION]) {
                network.host_address = Some(option.text()?.to_owned());
            }
            if external == Some("host") {
                return Ok(None);
            }
            if let Some(name) = given_name {
                network.name = dns_label(name);
            }
            // The project's own policies count too, so the network stays closed while its defining project is down.
            let is_joined_as_internal =
                external.is_some() && context.site.internal_networks.contains(&name_hash(&network.name));
            network.is_internal = definition.flag("internal")? || is_joined_as_internal;
        }
    }
    Ok(Some(network))
}
