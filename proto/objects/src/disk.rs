//! Volumes on block devices, which nodes mount with built-in drivers.
//!
//! Each driver is named after its directory in the kubelet's paths. No CSI driver can have such a name,
//! so a `csi` volume cannot reach a built-in driver. An `iscsi` or `fc` volume counts as a CSI volume
//! that needs no attachment, which subjects it to the rule of one writer.

use std::{
    fmt, iter,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{flex_volume, object::Object};

/// The driver of `local` volumes whose path is a block device.
pub const LOCAL_DRIVER: &str = "kubernetes.io~local-volume";
const ISCSI_DRIVER: &str = "kubernetes.io~iscsi";
const FC_DRIVER: &str = "kubernetes.io~fc";

/// The built-in drivers of block devices.
pub const DRIVERS: [&str; 3] = [LOCAL_DRIVER, ISCSI_DRIVER, FC_DRIVER];

/// The default of `iscsiInterface`, which is plain TCP.
pub const DEFAULT_INTERFACE: &str = "default";

const ISCSI_PORT: u16 = 3260;
const MAX_HOST_LENGTH: usize = 253;

/// Returns whether a driver is part of every node.
#[must_use]
pub fn is_built_in(driver: &str) -> bool {
    DRIVERS.contains(&driver) || driver == flex_volume::DRIVER
}

/// Returns the built-in driver and the handle of an `iscsi`, `fc` or `flexVolume` PersistentVolume.
#[must_use]
pub fn built_in_source(volume: &Object) -> Option<(&'static str, String)> {
    if let Some(disk) = SanDisk::of_volume(volume) {
        return Some((disk.driver(), disk.handle()));
    }
    Some((flex_volume::DRIVER, flex_volume::handle_of(volume)?))
}

/// Returns the namespace and the name of the CHAP Secret of an `iscsi` PersistentVolume.
#[must_use]
pub fn chap_secret(volume: &Object) -> Option<(&str, &str)> {
    let volume = volume.as_volume();
    volume.resolve_secret(volume.iscsi_secret()).filter(|_| volume.iscsi_chap_auth_session())
}

/// A disk in a storage area network. Nodes store it in their records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SanDisk {
    /// A logical unit of an iSCSI target.
    Iscsi(IscsiLun),
    /// A logical unit behind Fibre Channel ports.
    FcLun {
        /// The names of the target's ports, sorted and in lower case.
        wwns: Vec<String>,
        /// The number of the unit.
        lun: u64,
    },
    /// A Fibre Channel disk that is known by its identifiers.
    FcId {
        /// The identifiers as udev writes them, sorted.
        wwids: Vec<String>,
    },
}

/// A logical unit of an iSCSI target, and how to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IscsiLun {
    /// The name of the target.
    pub iqn: String,
    /// The number of the unit.
    pub lun: u64,
    /// The addresses of the target, sorted.
    pub portals: Vec<Portal>,
    /// The name of an interface record of `iscsiadm`.
    pub interface: String,
    /// The initiator name that replaces the node's.
    pub initiator: Option<String>,
    /// Whether sessions authenticate with CHAP.
    pub uses_chap: bool,
}

impl SanDisk {
    /// Returns the disk of a PersistentVolume, if it is an `iscsi` or `fc` volume.
    #[must_use]
    pub fn of_volume(volume: &Object) -> Option<Self> {
        Self::find(volume.at(&["spec"])?)
    }

    /// Reads the disk from the spec of a PersistentVolume, or from a volume of a pod.
    #[must_use]
    pub fn find(source: &Value) -> Option<Self> {
        let (iscsi, fc) = (&source["iscsi"], &source["fc"]);
        if iscsi.is_object() {
            let text = |field: &str| iscsi[field].as_str().filter(|text| !text.is_empty());
            let portals = iter::once(text("targetPortal")?).chain(texts(&iscsi["portals"]));
            return Some(Self::Iscsi(IscsiLun {
                iqn: text("iqn")?.to_owned(),
                lun: iscsi["lun"].as_u64().unwrap_or(0),
                portals: sorted(portals.filter_map(Portal::parse)),
                interface: text("iscsiInterface").unwrap_or(DEFAULT_INTERFACE).to_owned(),
                initiator: text("initiatorName").map(str::to_owned),
                uses_chap: iscsi["chapAuthSession"] == true,
            }));
        }
        let wwns = sorted(texts(&fc["targetWWNs"]).map(str::to_ascii_lowercase));
        if !wwns.is_empty() {
            return Some(Self::FcLun { wwns, lun: fc["lun"].as_u64()? });
        }
        let wwids = sorted(texts(&fc["wwids"]).map(|wwid| wwid.replace(' ', "_")));
        (!wwids.is_empty()).then_some(Self::FcId { wwids })
    }

    /// Returns the name of the disk's built-in driver.
    #[must_use]
    pub const fn driver(&self) -> &'static str {
        match self {
            Self::Iscsi(_) => ISCSI_DRIVER,
            Self::FcLun { .. } | Self::FcId { .. } => FC_DRIVER,
        }
    }

    /// Returns the identity of the disk. It omits the portals, because all of them lead to one disk.
    #[must_use]
    pub fn handle(&self) -> String {
        match self {
            Self::Iscsi(IscsiLun { iqn, lun, .. }) => format!("{}:{lun}", iqn.to_ascii_lowercase()),
            Self::FcLun { wwns, lun } => format!("{}:{lun}", wwns.join(",")),
            Self::FcId { wwids } => wwids.join(","),
        }
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort();
    items.dedup();
    items
}

/// An address of an iSCSI target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Portal {
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Portal {
    /// Parses a host name or an IP address with an optional port.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(Self { host: address.ip().to_string(), port: address.port() });
        }
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return Some(Self { host: address.to_string(), port: ISCSI_PORT });
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (text, ISCSI_PORT),
        };
        let is_name = host.starts_with(|first: char| first.is_ascii_alphanumeric())
            && host.len() <= MAX_HOST_LENGTH
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        is_name.then(|| Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Portal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(formatter, "[{host}]:{port}") } else { write!(formatter, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn portal_is_normalized_and_cannot_be_an_option_or_a_path() {
        for (text, expected) in [
            ("10.0.0.1", Some("10.0.0.1:3260")),
            ("san.example.com:860", Some("san.example.com:860")),
            ("fd00:0::1", Some("[fd00::1]:3260")),
            ("[fd00::1]", Some("[fd00::1]:3260")),
            ("[fd00::1]:860", Some("[fd00::1]:860")),
            ("", None),
            ("-o", None),
            ("a/../b", None),
            ("san:65536", None),
            ("san:3260,1", None),
        ] {
            let portal = Portal::parse(text);
            assert_eq!(portal.as_ref().map(Portal::to_string).as_deref(), expected, "{text}");
            assert_eq!(expected.and_then(Portal::parse), portal, "{text}");
        }
    }

    #[test]
    fn handle_does_not_depend_on_the_route_or_the_spelling() {
        let handle = |source: Value| SanDisk::find(&source).map(|disk| disk.handle());
        for (portal, iqn) in [("a", "iqn.2001-04.com.example:db"), ("b:860", "iqn.2001-04.com.Example:DB")] {
            let source = json!({"iscsi": {"targetPortal": portal, "iqn": iqn, "lun": 2}});
            assert_eq!(handle(source).unwrap(), "iqn.2001-04.com.example:db:2");
        }
        assert_eq!(handle(json!({"fc": {"targetWWNs": ["5B", "5a"], "lun": 0}})).unwrap(), "5a,5b:0");
        assert_eq!(handle(json!({"fc": {"wwids": ["ACME 7"]}})).unwrap(), "ACME_7");
        assert_eq!(handle(json!({"local": {"path": "/dev/sdb"}})), None);
    }
}
