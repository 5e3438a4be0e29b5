//! The features that the last release lacks. [`crate::feature_gate`] decides whether a cluster may use one.
//!
//! An entry lives for one release. After that, every node that can connect has the feature.
//!
//! Invariant: only the table in this file compares a feature with a release. A repository test fails if
//! other production code names one, or if the last release has passed an entry.

use quorate_proto::version::Version;

/// Something that the nodes of the last release cannot do, or stored state that they cannot read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Applies the log entries that identify a leadership, and the store's other new commands.
    StoreRecords,
    /// User keys with further levels in their name.
    NestedKeys,
    /// The options `secretsInCommands`, `logs` and `noExecVolumes` of a pod and its containers.
    ConfiningOptions,
    /// Admits the volumes in place and the ports that a namespace keeps at the Pod Security level `baseline`.
    PodSecurityExceptions,
    /// Volumes in place that have a backup of their own, and whose files only a restore by name replaces.
    SeparateVolumes,
    /// The controller that performs the operations on Compose projects, and its records.
    ProjectOperations,
    /// Keeps standby copies of claims, and fails over to them.
    Standbys,
}

impl Capability {
    /// Returns the release that introduced the capability.
    pub(crate) const fn first_version(self) -> Version {
        match self {
            Self::StoreRecords => Version::new(0, 6, 0),
            Self::NestedKeys => Version::new(0, 6, 0),
            Self::ConfiningOptions => Version::new(0, 6, 0),
            Self::PodSecurityExceptions => Version::new(0, 6, 0),
            Self::SeparateVolumes => Version::new(0, 6, 0),
            Self::ProjectOperations => Version::new(0, 6, 0),
            Self::Standbys => Version::new(0, 6, 0),
        }
    }
}
