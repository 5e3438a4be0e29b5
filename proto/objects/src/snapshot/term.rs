//! Terms: the hashed names of the sets of objects that can be read from a snapshot.
//!
//! Terms key the secondary indexes, and record what a computation has read. They exist only in
//! memory.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    net::{IpAddr, Ipv4Addr},
};

use quorate_proto::{ids::NodeId, kv::key::Key};

/// The hash of a description of a set of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Term(u64);

impl Term {
    fn new(description: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        description.hash(&mut hasher);
        Self(hasher.finish())
    }

    /// The object under a key.
    pub(super) fn key(key: &Key) -> Self {
        Self::new(("key", key.as_str()))
    }

    /// The existence and UID of the object under a key.
    pub(super) fn identity(key: &Key) -> Self {
        Self::new(("identity", key.as_str()))
    }

    /// The zone of the Node under a key.
    pub(super) fn zone(key: &Key) -> Self {
        Self::new(("zone", key.as_str()))
    }

    /// The objects whose keys start with a prefix that ends in `/`.
    pub(super) fn prefix(prefix: &str) -> Self {
        Self::new(("prefix", prefix))
    }

    /// The objects with an owner reference to a UID.
    pub(super) fn owner(uid: &str) -> Self {
        Self::new(("owner", uid))
    }

    /// The namespaced objects that have a UID.
    pub(super) fn uid(uid: &str) -> Self {
        Self::new(("uid", uid))
    }

    /// The pods that are bound to a node.
    pub(super) fn node(name: &str) -> Self {
        Self::new(("node", name))
    }

    /// The Node with an ID.
    pub(super) fn node_id(id: NodeId) -> Self {
        Self::new(("node-id", id))
    }

    /// The Node whose pod range starts at an address.
    pub(super) fn pod_range(network: Ipv4Addr) -> Self {
        Self::new(("pod-range", network))
    }

    /// The pods, Nodes and Services that have an address.
    pub(super) fn address(address: IpAddr) -> Self {
        Self::new(("address", address))
    }

    /// The pods that mount a claim.
    pub(super) fn claim(namespace: &str, name: &str) -> Self {
        Self::new(("claim", namespace, name))
    }

    /// The PersistentVolumes that refer to a CSI volume.
    pub(super) fn volume_handle(driver: &str, handle: &str) -> Self {
        Self::new(("volume-handle", driver, handle))
    }

    /// The Nodes that list a CSI volume in their status.
    pub(super) fn node_volume(unique_name: &str) -> Self {
        Self::new(("node-volume", unique_name))
    }

    /// The VolumeAttachments that name a PersistentVolume.
    pub(super) fn attachment_source(volume: &str) -> Self {
        Self::new(("attachment-source", volume))
    }

    /// The objects of a resource in a namespace that have a label value.
    pub(super) fn label(resource: &str, namespace: &str, label: &str, value: &str) -> Self {
        Self::new(("label", resource, namespace, label, value))
    }

    /// The Ingresses or Services that request a host, a port or an address.
    pub(super) fn request(item: impl Hash) -> Self {
        Self::new(("request", item))
    }

    /// The Ingresses that request an exact host under a wildcard.
    pub(super) fn covered_by(wildcard: &str) -> Self {
        Self::new(("covered-by", wildcard))
    }

    /// The objects that have a flag.
    pub(super) fn flag(flag: impl Hash) -> Self {
        Self::new(("flag", flag))
    }
}
