//! Volume mounts of a container, with their propagation, read-only and relabelling options, and its
//! device files.

use quorate_objects::pod::container_options::FileOwner;

/// A volume mount in a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Mount {
    /// A path on the node.
    pub source: String,
    /// The `subPath` within the source, which no link may escape. Empty for the whole volume.
    pub sub_path: String,
    /// Whether a missing subpath is created as an empty directory.
    pub create_sub_path: bool,
    /// The owner that the subpath is given. Only for files that the node has written for this pod.
    pub owner: Option<FileOwner>,
    /// A path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Whether submounts are read-only too.
    pub recursive: RecursiveReadOnly,
    /// Propagation of later submounts.
    pub propagation: Propagation,
    /// How the source is relabelled on a node with SELinux.
    pub relabel: Relabel,
}

/// A read-only mount of an image's files in a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ImageMount {
    /// The ID of a local image.
    pub image_id: String,
    /// The `subPath` within the image, which no link may escape. Empty for the whole image.
    pub sub_path: String,
    /// A path in the container.
    pub target: String,
}

/// The SELinux label that a mount's source receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Relabel {
    /// The source keeps its label.
    #[default]
    Never,
    /// A label that any container that mounts the source may access.
    Shared,
    /// A label that only containers with this container's level may access.
    Private,
}

/// The Kubernetes `recursiveReadOnly` mode, which controls the submounts of a read-only mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum RecursiveReadOnly {
    /// Submounts stay writable.
    #[default]
    Disabled,
    /// Submounts are read-only if the host supports it.
    IfPossible,
    /// Submounts are read-only, or the container does not start.
    Enabled,
}

/// The Kubernetes `mountPropagation` mode, which controls where later submounts appear.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Propagation {
    /// No propagation.
    #[default]
    None,
    /// Mounts on the node propagate to the container.
    HostToContainer,
    /// In addition, the container's mounts propagate to the node and to other containers that
    /// receive propagation.
    Bidirectional,
}

/// A device file of the node in a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostDevice {
    /// The path of the device on the node.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// The cgroup permissions: any of `r` (read), `w` (write) and `m` (mknod). They do not restrict a
    /// privileged container.
    pub permissions: String,
}
