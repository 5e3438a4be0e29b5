//! A pod's volumes, as a runtime creates them.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::CsiVolume;

/// A pod's volume with its resolved contents.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Volume {
    /// The volume's name in the pod.
    pub name: String,
    /// The volume's source.
    pub source: VolumeSource,
    /// The `fsGroup` of the files. It is not applied to host paths.
    pub group: Option<FsGroup>,
}

/// The group ownership of a volume (`fsGroup`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FsGroup {
    /// The group ID.
    pub id: u32,
    /// Change the ownership of a persistent volume's contents for every new pod, even if its root
    /// directory already matches.
    pub always: bool,
}

/// The source of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum VolumeSource {
    /// Files from a ConfigMap, a Secret or the downward API.
    Files {
        /// Content and mode, keyed by path relative to the volume.
        files: BTreeMap<String, File>,
        /// Whether the files must be stored only in memory.
        secret: bool,
    },
    /// An empty directory that lives as long as the pod.
    Empty {
        /// Whether the directory is a tmpfs.
        memory: bool,
        /// Size limit in bytes. Enforced here only for a tmpfs.
        size: Option<u64>,
        /// Whether a tmpfs is mounted with `noexec`.
        no_exec: bool,
    },
    /// An empty hugetlbfs that lives as long as the pod.
    HugePages {
        /// The size of a page in bytes.
        page_size: u64,
        /// Size limit in bytes.
        size: u64,
    },
    /// A directory that outlives the pods that use it.
    Persistent {
        /// The persistent volume's name.
        volume: String,
    },
    /// A directory in a replicated volume. It is never created, and any access to it may hang.
    Replicated {
        /// The persistent volume's name.
        volume: String,
        /// Where the daemon has mounted it.
        mount: crate::ReplicatedMount,
    },
    /// A `local` persistent volume with a file system.
    Local {
        /// An existing directory, or a block device.
        path: String,
        /// The volume of the same name that replaces this one if the path is a block device.
        device: Box<CsiVolume>,
    },
    /// An NFS export.
    Nfs {
        /// The persistent volume's name, or `None` if the pod itself names the export.
        volume: Option<String>,
        /// The export, as `server:/path`.
        export: String,
        /// The mount options.
        options: Vec<String>,
    },
    /// A `hostPath` volume, or the device of a `local` block volume.
    Host {
        /// The path.
        path: String,
        /// The `hostPath` type, such as `Directory` or `FileOrCreate`. Empty accepts anything.
        kind: String,
    },
    /// A `hostPath` persistent volume. Unlike a pod's own host paths, it is measured.
    HostPersistent {
        /// The path.
        path: String,
        /// The `hostPath` type.
        kind: String,
    },
    /// A volume that a CSI driver mounts. It is never passed to a runtime.
    Csi(Box<CsiVolume>),
}

/// A file in a volume.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct File {
    /// The file's content.
    pub content: Bytes,
    /// The permission bits.
    pub mode: u32,
    /// The owner's UID, as containers see it.
    pub owner: u32,
}
