//! A pod's volume that a CSI driver provides.
//!
//! Secrets are only named here. They are read for each call to the driver, so a Secret that
//! disappears does not affect a volume that is already mounted.

use std::{collections::BTreeMap, fmt};

/// A CSI volume, as one pod uses it.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct CsiVolume {
    /// Whether the volume is a raw block device.
    pub is_block: bool,
    /// Whether the pod may only read the volume.
    pub read_only: bool,
    pub(crate) driver: String,
    pub(crate) handle: String,
    /// The name in the kubelet's paths: that of the PersistentVolume, or of an inline volume in its pod.
    pub(crate) name: String,
    pub(crate) fs_type: String,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) mount_options: Vec<String>,
    pub(crate) access_mode: CsiAccessMode,
    pub(crate) publish_secret: Option<CsiSecret>,
    /// The name that the volume's VolumeAttachment for this node has, if there is one.
    pub(crate) attachment: String,
    /// `None` for an inline volume.
    pub(crate) claim: Option<CsiClaim>,
    /// The pod's service account.
    pub(crate) service_account: String,
    pub(crate) policy: CsiPolicy,
}

impl fmt::Debug for CsiVolume {
    /// Omits the attributes and mount options, in which some drivers take passwords.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("CsiVolume")
            .field("driver", &self.driver)
            .field("name", &self.name)
            .field("is_block", &self.is_block)
            .field("read_only", &self.read_only)
            .finish_non_exhaustive()
    }
}

/// The access mode that is requested from the driver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum CsiAccessMode {
    /// `ReadWriteOnce`.
    #[default]
    OneNode,
    /// `ReadWriteOncePod`.
    OnePod,
    /// `ReadOnlyMany`.
    ManyReaders,
    /// `ReadWriteMany`.
    ManyWriters,
}

/// The name of a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CsiSecret {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// The claim of a persistent CSI volume, and what only such a volume has.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CsiClaim {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) allows_several_nodes: bool,
    pub(crate) stage_secret: Option<CsiSecret>,
    pub(crate) expand_secret: Option<CsiSecret>,
}

/// What the CSIDriver object means for one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct CsiPolicy {
    /// Whether `volumeLifecycleModes` allows this kind of volume.
    pub(crate) allows_lifecycle: bool,
    /// Whether `fsGroupPolicy` lets the node change the ownership of this volume's files.
    pub(crate) allows_fs_group: bool,
    pub(crate) sends_pod_info: bool,
    pub(crate) requires_republish: bool,
    /// The lifetime in seconds of each requested token, by audience.
    pub(crate) tokens: BTreeMap<String, u64>,
}
