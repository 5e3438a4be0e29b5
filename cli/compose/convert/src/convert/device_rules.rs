//! A service's access to the node's devices: `devices` and `device_cgroup_rules`.

use std::{collections::BTreeMap, path::Path};

use quorate_objects::pod::container_options::{self, Device};

use super::{
    context::Context,
    graph::Member,
    pod::{Pod, invalid_option},
};
use crate::{diagnostic::Result, files::resolve, node::Node};

/// Maximum number of devices of a service.
/// Manual: limits/compose
const MAX_DEVICES: usize = 256;

/// Docker's default: read, write and mknod.
const DEFAULT_PERMISSIONS: &str = "rwm";

pub(super) fn apply(context: &mut Context<'_>, pod: &mut Pod, member: &Member<'_>) -> Result<()> {
    let service = member.node;
    let entries = service.items_of("devices")?;
    if entries.len() > MAX_DEVICES {
        return Err(service.problem(format!("exceeds the limit of {MAX_DEVICES} devices")));
    }
    // The last entry for a target wins, so that an override file can replace a device.
    let mut by_target = BTreeMap::new();
    for node in entries {
        match parse(node)? {
            Some(device) => {
                by_target.insert(device.container_path.clone(), device);
            }
            None => context.ignore(node, "a device must be a path; to use a GPU, set `gpus`"),
        }
    }
    pod.container_options(&member.label).devices = by_target.into_values().collect();

    for node in service.items_of("device_cgroup_rules")? {
        let rule = node.text()?;
        container_options::check_device_cgroup_rule(rule).map_err(|error| invalid_option(node, &error))?;
        pod.container_options(&member.label).device_cgroup_rules.push(rule.to_owned());
    }
    Ok(())
}

/// Parses `SOURCE[:TARGET][:PERMISSIONS]` or the long syntax. Returns `None` for a CDI name.
fn parse(node: &Node) -> Result<Option<Device>> {
    let (source, target, permissions) = if node.is_map() {
        (node.require("source")?.text()?, node.text_of("target")?, node.text_of("permissions")?)
    } else {
        match *node.text()?.trim().split(':').collect::<Vec<_>>() {
            [source] => (source, None, None),
            [source, target] if target.starts_with('/') => (source, Some(target), None),
            [source, permissions] => (source, None, Some(permissions)),
            [source, target, permissions] => (source, Some(target), Some(permissions)),
            _ => return Err(node.problem("must have the form SOURCE:TARGET:PERMISSIONS")),
        }
    };
    if !source.starts_with('/') {
        return Ok(None);
    }
    let normalize = |path: &str| resolve(Path::new("/"), path).display().to_string();
    let device = Device {
        host_path: normalize(source),
        container_path: normalize(target.unwrap_or(source)),
        permissions: permissions.unwrap_or(DEFAULT_PERMISSIONS).to_owned(),
    };
    device.check().map_err(|error| invalid_option(node, &error))?;
    Ok(Some(device))
}
