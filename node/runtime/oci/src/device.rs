//! Device files and device cgroup rules.
//!
//! The OCI runtime creates and allows the standard devices, such as `/dev/null`, by itself.

use std::{collections::BTreeMap, str::FromStr};

use serde_json::{Value, json};

use crate::{error::ConfigError, path::normalize};

/// The type of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub enum DeviceKind {
    /// A character device.
    #[serde(rename = "c")]
    Character,
    /// A block device.
    #[serde(rename = "b")]
    Block,
}

/// A device file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceNode {
    /// The path in the container.
    pub path: String,
    /// The type.
    pub kind: DeviceKind,
    /// The major number.
    pub major: u32,
    /// The minor number.
    pub minor: u32,
    /// The file's mode. Only the permission bits count.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

/// A device that a container may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// The file to create.
    pub node: DeviceNode,
    /// What the container may do with it.
    pub access: DeviceAccess,
}

/// Device cgroup permissions, parsed from any of `r` (read), `w` (write) and `m` (mknod).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceAccess(String);

impl FromStr for DeviceAccess {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let letters: String = "rwm".chars().filter(|letter| text.contains(*letter)).collect();
        if letters.is_empty() || letters.len() != text.len() {
            return Err(ConfigError::invalid("device permissions", text, "must be one or more of r, w and m"));
        }
        Ok(Self(letters))
    }
}

/// Access to a range of devices, parsed from the notation of `devices.allow`: `c 189:* rw`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceRule {
    /// `None` matches everything, here and for the numbers.
    kind: Option<DeviceKind>,
    major: Option<u32>,
    minor: Option<u32>,
    access: DeviceAccess,
}

impl FromStr for DeviceRule {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let invalid = || ConfigError::invalid("device cgroup rule", text, "must have the form `c 189:* rwm`");
        let (kind, rest) = text.split_once(' ').ok_or_else(invalid)?;
        let (numbers, access) = rest.split_once(' ').ok_or_else(invalid)?;
        let (major, minor) = numbers.split_once(':').ok_or_else(invalid)?;
        let kind = match kind {
            "a" => None,
            "b" => Some(DeviceKind::Block),
            "c" => Some(DeviceKind::Character),
            _ => return Err(invalid()),
        };
        let number = |digits: &str| match digits {
            "*" => Ok(None),
            // The kernel takes the largest number for a wildcard.
            _ => digits.parse().ok().filter(|number| *number != u32::MAX).map(Some).ok_or_else(invalid),
        };
        Ok(Self { kind, major: number(major)?, minor: number(minor)?, access: access.parse()? })
    }
}

impl DeviceRule {
    /// Returns one entry per device type, because cgroup v1 ignores the numbers and permissions of a
    /// rule for all types.
    fn documents(&self) -> Vec<Value> {
        let kinds = self.kind.map_or_else(|| vec![DeviceKind::Character, DeviceKind::Block], |kind| vec![kind]);
        let mut documents = Vec::new();
        for kind in kinds {
            let mut document = json!({ "allow": true, "type": kind, "access": self.access.0 });
            if let Some(major) = self.major {
                document["major"] = json!(major);
            }
            if let Some(minor) = self.minor {
                document["minor"] = json!(minor);
            }
            documents.push(document);
        }
        documents
    }
}

/// The part of a configuration that describes devices.
pub(crate) struct Devices {
    pub(crate) nodes: Vec<Value>,
    pub(crate) rules: Vec<Value>,
}

/// Returns a container's devices. `host_devices` is set for a privileged container.
pub(crate) fn resolve(
    devices: &[Device],
    extra_rules: &[DeviceRule],
    host_devices: Option<&[DeviceNode]>,
) -> Result<Devices, ConfigError> {
    let is_privileged = host_devices.is_some();
    let mut rules = vec![json!({ "allow": is_privileged, "access": "rwm" })];
    let mut nodes = BTreeMap::new();
    for Device { node, access } in devices {
        let previous = nodes.insert(normalize("device path", &node.path)?, node);
        if previous.is_some_and(|previous| previous != node) {
            return Err(ConfigError::invalid("device path", &node.path, "must be unique"));
        }
        if !is_privileged {
            let access = access.clone();
            let rule = DeviceRule { kind: Some(node.kind), major: Some(node.major), minor: Some(node.minor), access };
            rules.extend(rule.documents());
        }
    }
    if !is_privileged {
        // runc allows `/dev/net/tun` by itself, so VPN images create the file. It is useless without `NET_ADMIN`.
        rules.push(json!({ "allow": true, "type": "c", "major": 10, "minor": 200, "access": "rwm" }));
        rules.extend(extra_rules.iter().flat_map(DeviceRule::documents));
    }
    for node in host_devices.unwrap_or_default() {
        let path = normalize("device path", &node.path)?;
        // A container has terminals of its own.
        let is_terminal = path == "/dev/console" || path == "/dev/ptmx" || path.starts_with("/dev/pts/");
        if !is_terminal {
            // A volume at `/dev/sdb` must not turn into the host's disk of that name.
            nodes.entry(path).or_insert(node);
        }
    }
    let nodes = nodes.into_iter().map(|(path, node)| {
        json!({
            "path": path,
            "type": node.kind,
            "major": node.major,
            "minor": node.minor,
            "fileMode": node.mode & 0o777,
            "uid": node.uid,
            "gid": node.gid,
        })
    });
    Ok(Devices { nodes: nodes.collect(), rules })
}
