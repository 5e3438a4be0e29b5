//! The Node service of the Container Storage Interface, version 1.
//!
//! Messages and fields have the names and numbers of the specification. Its nested types are in
//! modules that are named after the enclosing message. A message without fields is `()`.
//!
//! Invariant: `Debug` shows no secret. That includes the volume context, which carries service
//! account tokens, and the mount flags, which may carry passwords.

mod client;

use std::{collections::BTreeMap, fmt};

use prost::Message;

pub use self::client::NodeClient;

/// The method that makes a volume available on the node.
pub const NODE_STAGE_VOLUME: &str = "/csi.v1.Node/NodeStageVolume";
/// The method that undoes [`NODE_STAGE_VOLUME`].
pub const NODE_UNSTAGE_VOLUME: &str = "/csi.v1.Node/NodeUnstageVolume";
/// The method that makes a volume available to one pod.
pub const NODE_PUBLISH_VOLUME: &str = "/csi.v1.Node/NodePublishVolume";
/// The method that undoes [`NODE_PUBLISH_VOLUME`].
pub const NODE_UNPUBLISH_VOLUME: &str = "/csi.v1.Node/NodeUnpublishVolume";
/// The method that measures a volume.
pub const NODE_GET_VOLUME_STATS: &str = "/csi.v1.Node/NodeGetVolumeStats";
/// The method that grows a volume's file system or device.
pub const NODE_EXPAND_VOLUME: &str = "/csi.v1.Node/NodeExpandVolume";
/// The method that returns the optional features of the Node service.
pub const NODE_GET_CAPABILITIES: &str = "/csi.v1.Node/NodeGetCapabilities";
/// The method that returns the node's ID, topology and volume limit.
pub const NODE_GET_INFO: &str = "/csi.v1.Node/NodeGetInfo";

/// The way in which a volume is used.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VolumeCapability {
    /// As a device or as a file system.
    #[prost(oneof = "volume_capability::AccessType", tags = "1, 2")]
    pub access_type: Option<volume_capability::AccessType>,
    /// Who may use it at the same time.
    #[prost(message, optional, tag = "3")]
    pub access_mode: Option<volume_capability::AccessMode>,
}

/// The nested types of [`VolumeCapability`].
pub mod volume_capability {
    use std::fmt;

    /// The forms in which a volume appears.
    #[derive(Clone, PartialEq, Eq, prost::Oneof)]
    pub enum AccessType {
        /// A block device.
        #[prost(message, tag = "1")]
        Block(BlockVolume),
        /// A file system.
        #[prost(message, tag = "2")]
        Mount(MountVolume),
    }

    /// The use of a volume as a block device.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct BlockVolume {}

    /// The use of a volume as a file system.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    #[prost(skip_debug)]
    pub struct MountVolume {
        /// The file system type. Empty selects the driver's default.
        #[prost(string, tag = "1")]
        pub fs_type: String,
        /// The mount options.
        #[prost(string, repeated, tag = "2")]
        pub mount_flags: Vec<String>,
        /// The group that must have access to the files, or empty.
        #[prost(string, tag = "3")]
        pub volume_mount_group: String,
    }

    impl fmt::Debug for MountVolume {
        fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter
                .debug_struct("MountVolume")
                .field("fs_type", &self.fs_type)
                .field("volume_mount_group", &self.volume_mount_group)
                .finish_non_exhaustive()
        }
    }

    /// The limit on the concurrent users of a volume.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct AccessMode {
        /// The limit.
        #[prost(enumeration = "access_mode::Mode", tag = "1")]
        pub mode: i32,
    }

    /// The nested types of [`AccessMode`].
    pub mod access_mode {
        /// The access modes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
        #[repr(i32)]
        pub enum Mode {
            /// Not set, or of a later version.
            Unknown = 0,
            /// One node reads and writes.
            SingleNodeWriter = 1,
            /// One node reads.
            SingleNodeReaderOnly = 2,
            /// Several nodes read.
            MultiNodeReaderOnly = 3,
            /// Several nodes read, and one of them writes.
            MultiNodeSingleWriter = 4,
            /// Several nodes read and write.
            MultiNodeMultiWriter = 5,
            /// One pod reads and writes.
            SingleNodeSingleWriter = 6,
            /// Several pods of one node read and write.
            SingleNodeMultiWriter = 7,
        }
    }
}

/// Bounds on the size of a volume.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CapacityRange {
    /// The minimum, or 0.
    #[prost(int64, tag = "1")]
    pub required_bytes: i64,
    /// The maximum, or 0.
    #[prost(int64, tag = "2")]
    pub limit_bytes: i64,
}

/// A location, such as a zone or a rack.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Topology {
    /// The labels that describe it.
    #[prost(btree_map = "string, string", tag = "1")]
    pub segments: BTreeMap<String, String>,
}

/// The request of [`NODE_STAGE_VOLUME`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct NodeStageVolumeRequest {
    /// The volume's handle.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    /// What the controller returned when it attached the volume.
    #[prost(btree_map = "string, string", tag = "2")]
    pub publish_context: BTreeMap<String, String>,
    /// The staging directory, which the caller creates.
    #[prost(string, tag = "3")]
    pub staging_target_path: String,
    /// How the volume is used.
    #[prost(message, optional, tag = "4")]
    pub volume_capability: Option<VolumeCapability>,
    /// Credentials for the storage system.
    #[prost(btree_map = "string, string", tag = "5")]
    pub secrets: BTreeMap<String, String>,
    /// The volume's attributes.
    #[prost(btree_map = "string, string", tag = "6")]
    pub volume_context: BTreeMap<String, String>,
}

impl fmt::Debug for NodeStageVolumeRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("NodeStageVolumeRequest")
            .field("volume_id", &self.volume_id)
            .field("staging_target_path", &self.staging_target_path)
            .field("volume_capability", &self.volume_capability)
            .finish_non_exhaustive()
    }
}

/// The request of [`NODE_UNSTAGE_VOLUME`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeUnstageVolumeRequest {
    /// The volume's handle.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    /// The staging directory.
    #[prost(string, tag = "2")]
    pub staging_target_path: String,
}

/// The request of [`NODE_PUBLISH_VOLUME`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct NodePublishVolumeRequest {
    /// The volume's handle.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    /// What the controller returned when it attached the volume.
    #[prost(btree_map = "string, string", tag = "2")]
    pub publish_context: BTreeMap<String, String>,
    /// The staging directory. Empty if the driver does not stage.
    #[prost(string, tag = "3")]
    pub staging_target_path: String,
    /// The path that the driver creates. The caller creates its parent.
    #[prost(string, tag = "4")]
    pub target_path: String,
    /// How the volume is used.
    #[prost(message, optional, tag = "5")]
    pub volume_capability: Option<VolumeCapability>,
    /// Whether the volume is published read-only.
    #[prost(bool, tag = "6")]
    pub readonly: bool,
    /// Credentials for the storage system.
    #[prost(btree_map = "string, string", tag = "7")]
    pub secrets: BTreeMap<String, String>,
    /// The volume's attributes.
    #[prost(btree_map = "string, string", tag = "8")]
    pub volume_context: BTreeMap<String, String>,
}

impl fmt::Debug for NodePublishVolumeRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("NodePublishVolumeRequest")
            .field("volume_id", &self.volume_id)
            .field("staging_target_path", &self.staging_target_path)
            .field("target_path", &self.target_path)
            .field("volume_capability", &self.volume_capability)
            .field("readonly", &self.readonly)
            .finish_non_exhaustive()
    }
}

/// The request of [`NODE_UNPUBLISH_VOLUME`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeUnpublishVolumeRequest {
    /// The volume's handle.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    /// The path at which the volume is published.
    #[prost(string, tag = "2")]
    pub target_path: String,
}

/// The request of [`NODE_GET_VOLUME_STATS`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeGetVolumeStatsRequest {
    /// The volume's handle.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    /// A path at which the volume is published or staged.
    #[prost(string, tag = "2")]
    pub volume_path: String,
    /// The staging directory. Empty if the driver does not stage.
    #[prost(string, tag = "3")]
    pub staging_target_path: String,
}

/// The response of [`NODE_GET_VOLUME_STATS`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeGetVolumeStatsResponse {
    /// The usage, in each unit that the driver measures.
    #[prost(message, repeated, tag = "1")]
    pub usage: Vec<VolumeUsage>,
    /// The volume's health.
    #[prost(message, optional, tag = "2")]
    pub volume_condition: Option<VolumeCondition>,
}

/// The usage of a volume in one unit.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VolumeUsage {
    /// The free amount.
    #[prost(int64, tag = "1")]
    pub available: i64,
    /// The capacity.
    #[prost(int64, tag = "2")]
    pub total: i64,
    /// The used amount.
    #[prost(int64, tag = "3")]
    pub used: i64,
    /// The unit of the amounts.
    #[prost(enumeration = "volume_usage::Unit", tag = "4")]
    pub unit: i32,
}

/// The nested types of [`VolumeUsage`].
pub mod volume_usage {
    /// The units of usage.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
    #[repr(i32)]
    pub enum Unit {
        /// Not set, or of a later version.
        Unknown = 0,
        /// Bytes.
        Bytes = 1,
        /// Inodes.
        Inodes = 2,
    }
}

/// The health of a volume.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VolumeCondition {
    /// Whether the volume has a fault.
    #[prost(bool, tag = "1")]
    pub abnormal: bool,
    /// A description of the condition.
    #[prost(string, tag = "2")]
    pub message: String,
}

/// The response of [`NODE_GET_CAPABILITIES`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeGetCapabilitiesResponse {
    /// What the Node service supports.
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<NodeServiceCapability>,
}

/// An optional feature of the Node service.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeServiceCapability {
    /// The feature.
    #[prost(oneof = "node_service_capability::Type", tags = "1")]
    pub r#type: Option<node_service_capability::Type>,
}

/// The nested types of [`NodeServiceCapability`].
pub mod node_service_capability {
    /// The kinds of features.
    #[derive(Clone, PartialEq, Eq, prost::Oneof)]
    pub enum Type {
        /// A method, or a part of one.
        #[prost(message, tag = "1")]
        Rpc(Rpc),
    }

    /// An optional method, or an optional part of one.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Rpc {
        /// The feature.
        #[prost(enumeration = "rpc::Type", tag = "1")]
        pub r#type: i32,
    }

    /// The nested types of [`Rpc`].
    pub mod rpc {
        /// The optional features.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
        #[repr(i32)]
        pub enum Type {
            /// Not set, or of a later version.
            Unknown = 0,
            /// Volumes are staged before they are published.
            StageUnstageVolume = 1,
            /// Volumes can be measured.
            GetVolumeStats = 2,
            /// Volumes can be expanded on the node.
            ExpandVolume = 3,
            /// Measurements include the volume's health.
            VolumeCondition = 4,
            /// The driver distinguishes one writing pod from several on one node.
            SingleNodeMultiWriter = 5,
            /// The driver gives a group access to the files when it mounts.
            VolumeMountGroup = 6,
        }
    }
}

/// The response of [`NODE_GET_INFO`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeGetInfoResponse {
    /// The node's ID in the storage system.
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The maximum number of attached volumes, or 0 for no limit.
    #[prost(int64, tag = "2")]
    pub max_volumes_per_node: i64,
    /// The node's location.
    #[prost(message, optional, tag = "3")]
    pub accessible_topology: Option<Topology>,
}

/// The request of [`NODE_EXPAND_VOLUME`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct NodeExpandVolumeRequest {
    /// The volume's handle.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    /// A path at which the volume is published or staged.
    #[prost(string, tag = "2")]
    pub volume_path: String,
    /// The new size.
    #[prost(message, optional, tag = "3")]
    pub capacity_range: Option<CapacityRange>,
    /// The staging directory. Empty if the driver does not stage.
    #[prost(string, tag = "4")]
    pub staging_target_path: String,
    /// How the volume is used.
    #[prost(message, optional, tag = "5")]
    pub volume_capability: Option<VolumeCapability>,
    /// Credentials for the storage system.
    #[prost(btree_map = "string, string", tag = "6")]
    pub secrets: BTreeMap<String, String>,
}

impl fmt::Debug for NodeExpandVolumeRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("NodeExpandVolumeRequest")
            .field("volume_id", &self.volume_id)
            .field("volume_path", &self.volume_path)
            .field("capacity_range", &self.capacity_range)
            .finish_non_exhaustive()
    }
}

/// The response of [`NODE_EXPAND_VOLUME`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeExpandVolumeResponse {
    /// The resulting size, or 0 if it is unknown.
    #[prost(int64, tag = "1")]
    pub capacity_bytes: i64,
}

#[cfg(test)]
mod tests {
    use super::{
        volume_capability::{AccessMode, AccessType, MountVolume, access_mode::Mode},
        *,
    };

    fn publish_request(value: &str) -> NodePublishVolumeRequest {
        let map = BTreeMap::from([("k".to_owned(), value.to_owned())]);
        let mount = MountVolume { mount_flags: vec![value.to_owned()], ..MountVolume::default() };
        let capability = VolumeCapability {
            access_type: Some(AccessType::Mount(mount)),
            access_mode: Some(AccessMode { mode: Mode::SingleNodeMultiWriter.into() }),
        };
        NodePublishVolumeRequest {
            volume_id: "id".to_owned(),
            volume_capability: Some(capability),
            readonly: true,
            secrets: map.clone(),
            volume_context: map,
            ..NodePublishVolumeRequest::default()
        }
    }

    #[test]
    fn publish_request_has_the_field_numbers_of_the_specification() {
        let expected: [&[u8]; 5] = [
            b"\x0a\x02id",
            b"\x2a\x09\x12\x03\x12\x01v\x1a\x02\x08\x07",
            b"\x30\x01",
            b"\x3a\x06\x0a\x01k\x12\x01v",
            b"\x42\x06\x0a\x01k\x12\x01v",
        ];
        assert_eq!(publish_request("v").encode_to_vec(), expected.concat());
    }

    #[test]
    fn debug_shows_no_secret() {
        let publish = publish_request("hunter2");
        let stage = NodeStageVolumeRequest { secrets: publish.secrets.clone(), ..NodeStageVolumeRequest::default() };
        let expand = NodeExpandVolumeRequest { secrets: publish.secrets.clone(), ..NodeExpandVolumeRequest::default() };
        let shown = format!("{publish:?} {stage:?} {expand:?}");
        assert!(shown.contains("volume_id") && !shown.contains("hunter2"), "{shown}");
    }
}
