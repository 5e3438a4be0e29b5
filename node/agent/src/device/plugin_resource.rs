//! An extended resource that a device plugin provides, and the limits on its name and devices (pure).

use std::collections::{BTreeMap, BTreeSet};

use quorate_plugins::device_plugin::{Device, HEALTHY};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum number of devices of one plugin. Some plugins list a device per unit of GPU memory.
/// Manual: limits/device-plugins
const MAX_DEVICES: usize = 131_072;
/// Maximum length of a device ID in bytes.
const MAX_ID_BYTES: usize = 256;
/// Maximum number of NUMA nodes of one device.
const MAX_NUMA_NODES: usize = 64;
/// Maximum lengths in bytes of the two parts of a resource name, as in Kubernetes.
const MAX_DOMAIN_BYTES: usize = 253;
const MAX_NAME_BYTES: usize = 63;

/// The resources of the plugins that have listed their devices, by name.
pub(super) type PluginResources = BTreeMap<String, PluginResource>;

/// What a plugin last told the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PluginResource {
    /// The devices, by [`device_name`].
    pub(super) devices: BTreeMap<String, PluginDevice>,
    /// Whether the plugin wants to choose the devices of a container.
    pub(super) has_preferences: bool,
    /// Whether the plugin must be called before each start of a container.
    pub(super) needs_pre_start: bool,
    /// The kinds of the CDI devices that the plugin has given to containers.
    pub(super) cdi_kinds: BTreeSet<String>,
}

/// A device of a plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PluginDevice {
    pub(super) is_healthy: bool,
    pub(super) numa_nodes: Vec<i64>,
}

/// A list of devices that exceeds a limit.
#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum InvalidList {
    #[error("it lists {0} devices, and the limit is {MAX_DEVICES}")]
    DeviceCount(usize),
    #[error("it lists a device ID of {0} bytes, expected 1 to {MAX_ID_BYTES}")]
    IdLength(usize),
    #[error("it lists a device with {0} NUMA nodes, and the limit is {MAX_NUMA_NODES}")]
    NumaNodeCount(usize),
}

/// Checks the devices that a plugin lists, and returns them by [`device_name`].
pub(super) fn parse_list(resource: &str, listed: Vec<Device>) -> Result<BTreeMap<String, PluginDevice>, InvalidList> {
    if listed.len() > MAX_DEVICES {
        return Err(InvalidList::DeviceCount(listed.len()));
    }
    let mut devices = BTreeMap::new();
    for device in listed {
        if !(1..=MAX_ID_BYTES).contains(&device.id.len()) {
            return Err(InvalidList::IdLength(device.id.len()));
        }
        let nodes = device.topology.unwrap_or_default().nodes;
        if nodes.len() > MAX_NUMA_NODES {
            return Err(InvalidList::NumaNodeCount(nodes.len()));
        }
        let numa_nodes = nodes.iter().map(|node| node.id).collect();
        let parsed = PluginDevice { is_healthy: device.health == HEALTHY, numa_nodes };
        devices.insert(device_name(resource, &device.id), parsed);
    }
    Ok(devices)
}

/// Returns the name of a device as `resource=id`. Spaces are escaped, because they separate the
/// devices in a container's label.
pub(super) fn device_name(resource: &str, id: &str) -> String {
    format!("{resource}={}", id.replace('%', "%25").replace(' ', "%20"))
}

/// Returns the ID in the name of a device.
pub(super) fn device_id(name: &str) -> String {
    let escaped = name.split_once('=').map_or(name, |(_, id)| id);
    escaped.replace("%20", " ").replace("%25", "%")
}

/// Returns whether `resource` is the name of an extended resource, which excludes those of
/// Kubernetes itself and those that quotas use.
pub(super) fn is_extended_resource(resource: &str) -> bool {
    let Some((domain, name)) = resource.split_once('/') else { return false };
    let is_word = |text: &str, between: &str| {
        let is_plain = |character: char| character.is_ascii_alphanumeric();
        let is_allowed = |character: char| is_plain(character) || between.contains(character);
        text.starts_with(is_plain) && text.ends_with(is_plain) && text.chars().all(is_allowed)
    };
    let is_lowercase = !domain.contains(|character: char| character.is_ascii_uppercase());
    let is_domain = domain.len() <= MAX_DOMAIN_BYTES && domain.split('.').all(|label| is_word(label, "-"));
    let is_reserved = domain.ends_with("kubernetes.io") || domain.starts_with("requests.");
    is_domain && is_lowercase && !is_reserved && name.len() <= MAX_NAME_BYTES && is_word(name, "-_.")
}

#[cfg(test)]
mod tests {
    use quorate_plugins::device_plugin::{NumaNode, TopologyInfo};

    use super::*;

    #[test]
    fn only_extended_resources_are_accepted() {
        for name in ["nvidia.com/gpu", "nvidia.com/mig-1g.5gb", "gpu.intel.com/i915_monitoring", "rdma/hca"] {
            assert!(is_extended_resource(name), "{name}");
        }
        for name in ["cpu", "kubernetes.io/x", "requests.a.b/c", "a.b/", "a..b/c", "a.b/c=d", "a.b/c/d", "A.b/c"] {
            assert!(!is_extended_resource(name), "{name}");
        }
    }

    #[test]
    fn ids_survive_the_container_label() {
        for id in ["GPU-1::0", "usb 1", "100%", "%20", "%25 %", "a=b"] {
            let name = device_name("a.b/c", id);
            assert!(!name.contains(' '), "{name}");
            assert_eq!(device_id(&name), id);
        }
    }

    #[test]
    fn lists_beyond_a_limit_are_rejected() {
        let device = |id: &str| Device { id: id.to_owned(), ..Device::default() };
        let topology = Some(TopologyInfo { nodes: vec![NumaNode::default(); 65] });
        for (list, expected) in [
            (vec![Device::default(); MAX_DEVICES + 1], InvalidList::DeviceCount(MAX_DEVICES + 1)),
            (vec![device("")], InvalidList::IdLength(0)),
            (vec![device(&"x".repeat(257))], InvalidList::IdLength(257)),
            (vec![Device { topology, ..device("x") }], InvalidList::NumaNodeCount(65)),
        ] {
            assert_eq!(parse_list("a.b/c", list), Err(expected));
        }
        assert_eq!(parse_list("a.b/c", vec![device("x"), device("x")]).unwrap().len(), 1);
    }
}
