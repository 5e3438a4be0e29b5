//! Accessors for nodes.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_proto::{clock::Timestamp, ids::NodeId};
use serde_json::Value;

use super::{Condition, Items, field::Field};
use crate::object::field_cache::NodeFields;

/// The annotation that lists the extended resources that users have added to a node's capacity,
/// separated by commas. The node removes all others that are not its devices.
pub const EXTENDED_RESOURCES: &str = "quorate.dev/extended-resources";

/// Prefix length of each node's share of the pod range.
pub const POD_CIDR_PREFIX_LEN: u8 = 24;

object_views! {
    /// A view of an object as a node.
    struct Node = as_node: Node {
        spec: NodeSpec<'a> = ["spec"];
        status: NodeStatus<'a> = ["status"];
    }
}

impl<'a> Node<'a> {
    /// Returns the node ID in `spec.providerID`, unless the node [is retired](Self::is_retired).
    #[must_use]
    pub fn id(self) -> Option<NodeId> {
        self.cached()?.id
    }

    /// Returns whether the node has been deleted, and only finalizers retain its object. Its machine
    /// no longer belongs to the cluster. A node that is leaving still does. A placeholder counts as retired.
    #[must_use]
    pub fn is_retired(self) -> bool {
        self.cached().is_some_and(|node| node.is_retired)
    }

    /// Returns the time at which the node joined.
    #[must_use]
    pub fn created(self) -> Option<Timestamp> {
        self.cached()?.created
    }

    /// Returns the CPU architecture, once the node has reported it.
    #[must_use]
    pub fn architecture(self) -> Option<&'a str> {
        self.cached()?.architecture.as_deref()
    }

    /// Returns `docker` or `native`, unless the node is simulated or has not reported its runtime yet.
    #[must_use]
    pub fn runtime(self) -> Option<&'static str> {
        self.cached()?.runtime
    }

    /// Returns `spec.taints`, without parsing a node that has none.
    pub fn taints(self) -> Items<'a, Taint<'a>> {
        if self.cached().is_some_and(|node| !node.has_taints) { Field::read(None) } else { self.spec().taints() }
    }

    /// Returns whether the node reports `DiskPressure` or `MemoryPressure`.
    #[must_use]
    pub fn has_pressure(self) -> bool {
        self.cached().is_some_and(|node| node.has_pressure)
    }

    fn cached(self) -> Option<&'a NodeFields> {
        self.0.cached().node_fields.as_deref()
    }

    /// Returns the unique names of the volumes that the node is granted.
    pub fn granted_volumes(self) -> impl Iterator<Item = &'a str> {
        self.status().volumes_attached().iter().filter_map(|grant| grant["name"].as_str())
    }

    /// Returns the unique names of the volumes that the node lists as in use.
    pub fn volumes_in_use(self) -> impl Iterator<Item = &'a str> {
        self.status().volumes_in_use().iter().filter_map(Value::as_str)
    }

    /// Returns the well-formed addresses of type `InternalIP`, the primary one first.
    pub fn addresses(self) -> impl Iterator<Item = IpAddr> + use<'a> {
        self.status().internal_ips().filter_map(|text| text.parse().ok())
    }

    /// Returns whether a resource is one of the node's [`EXTENDED_RESOURCES`], which are only counted.
    #[must_use]
    pub fn has_extended_resource(self, resource: &str) -> bool {
        self.0.annotation(EXTENDED_RESOURCES).is_some_and(|listed| listed.split(',').any(|name| name == resource))
    }

    /// Returns whether the `Ready` condition is `True`, from the object's field cache.
    #[must_use]
    pub fn is_ready(self) -> bool {
        self.0.cached().ready
    }

    /// Returns the status of the `Ready` condition: `True`, `False` or `Unknown`.
    #[must_use]
    pub fn ready_status(self) -> Option<&'a str> {
        if self.is_ready() { Some("True") } else { self.status().condition("Ready")?.status() }
    }
}

views! {
    /// The spec of a node.
    struct NodeSpec: NodeSpec {
        provider_id: Option<&'a str> = ["providerID"];
        pod_cidr: Option<&'a str> = ["podCIDR"];
        unschedulable: bool = ["unschedulable"];
        taints: Items<'a, Taint<'a>> = ["taints"];
    }

    /// A taint of a node.
    struct Taint: Taint {
        key: Option<&'a str> = ["key"];
        value: Option<&'a str> = ["value"];
        effect: Option<&'a str> = ["effect"];
        time_added: Option<&'a str> = ["timeAdded"];
    }

    /// The status of a node.
    struct NodeStatus: NodeStatus {
        conditions: Items<'a, Condition<'a>> = ["conditions"];
        addresses: Items<'a, NodeAddress<'a>> = ["addresses"];
        kubelet_port: Option<u64> = ["daemonEndpoints", "kubeletEndpoint", "Port"];
        capacity: BTreeMap<&'a str, &'a str> = ["capacity"];
        allocatable: BTreeMap<&'a str, &'a str> = ["allocatable"];
        allocatable_json: Option<&'a Value> = ["allocatable"];
        images: Items<'a, ContainerImage<'a>> = ["images"];
        volumes_attached: &'a [Value] = ["volumesAttached"];
        volumes_in_use: &'a [Value] = ["volumesInUse"];
        /// It is absent until the node first reports its status.
        node_info: Option<&'a Value> = ["nodeInfo"];
        architecture: Option<&'a str> = ["nodeInfo", "architecture"];
        container_runtime_version: Option<&'a str> = ["nodeInfo", "containerRuntimeVersion"];
        kubelet_version: Option<&'a str> = ["nodeInfo", "kubeletVersion"];
    }

    /// An address of a node.
    struct NodeAddress: NodeAddress {
        type_: Option<&'a str> = ["type"];
        address: Option<&'a str> = ["address"];
    }

    /// An image that is present on a node.
    struct ContainerImage: ContainerImage {
        names: &'a [Value] = ["names"];
        size_bytes: Option<u64> = ["sizeBytes"];
    }
}

impl<'a> NodeStatus<'a> {
    /// Returns the condition of a type.
    #[must_use]
    pub fn condition(self, type_: &str) -> Option<Condition<'a>> {
        self.conditions().find(|condition| condition.type_() == Some(type_))
    }

    /// Returns the addresses of type `InternalIP`.
    pub fn internal_ips(self) -> impl Iterator<Item = &'a str> {
        self.addresses().filter(|address| address.type_() == Some("InternalIP")).filter_map(NodeAddress::address)
    }
}
