//! The requests of `quorate upgrade`, and the status that answers them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::bounded_vec;

/// Maximum number of bytes of a package in one message.
pub const CHUNK_SIZE: usize = 1 << 20;

/// Maximum number of packages of one upgrade.
pub const MAX_PACKAGES: usize = 8;

/// Maximum number of keys whose releases a cluster accepts.
pub const MAX_TRUSTED_KEYS: usize = 8;

/// Maximum number of workers that restart together.
pub const MAX_BATCH_SIZE: u32 = 200;

/// The longest time that a new version may be given to become Ready, in seconds.
pub const MAX_READY_TIMEOUT_SECONDS: u32 = 24 * 3600;

/// A request of `quorate upgrade`. All are idempotent. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeRequest {
    /// Gets the progress of the last upgrade. Response: `Upgrade`.
    Status,
    /// Stores a part of a package on the responding member, which ignores a part at any other offset
    /// than the one it expects. Response: `Uploaded`, which equals `size` once the package is
    /// verified and durable.
    Upload {
        /// The digest of the whole package, in hexadecimal.
        sha256: String,
        /// The size of the whole package.
        size: u64,
        /// The position of the chunk.
        offset: u64,
        /// At most [`CHUNK_SIZE`] bytes.
        chunk: Bytes,
    },
    /// Starts an upgrade, or resumes the one with these packages. Response: `Upgrade`.
    Start(StartUpgrade),
    /// Lets no further node restart. Response: `Upgrade`.
    Abort,
    /// Starts to return all nodes to their previous version. Response: `Upgrade`.
    Rollback,
    /// Starts to make the new version permanent. Response: `Upgrade`.
    Finalize,
    /// Like `Start`, for a cluster that accepts only signed packages. Response: `Upgrade`.
    StartSigned(StartUpgrade, SignedChecksums),
    /// Replaces the public keys, one of which must have signed the packages of an upgrade. Without any,
    /// all packages are accepted. Response: `Upgrade`.
    Trust(#[serde(deserialize_with = "bounded_vec::at_most::<MAX_TRUSTED_KEYS, _, _>")] Vec<String>),
}

impl UpgradeRequest {
    /// Returns whether the request can change anything.
    #[must_use]
    pub const fn is_mutating(&self) -> bool {
        match self {
            Self::Status => false,
            Self::Start(start) | Self::StartSigned(start, _) => !start.dry_run,
            Self::Upload { .. } | Self::Abort | Self::Rollback | Self::Finalize | Self::Trust(_) => true,
        }
    }
}

/// The parameters of an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartUpgrade {
    /// The packages of one release.
    #[serde(deserialize_with = "bounded_vec::at_most::<MAX_PACKAGES, _, _>")]
    pub packages: Vec<PackageInfo>,
    /// The time in which the new version of a node must become Ready.
    pub ready_timeout_seconds: u32,
    /// The number of workers that restart together.
    pub batch_size: u32,
    /// Whether only to check the request, for which the packages need not be uploaded.
    pub dry_run: bool,
}

/// The checksums of a release, and their signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedChecksums {
    /// The file `SHA256SUMS`.
    pub checksums: String,
    /// The file `SHA256SUMS.sig`.
    pub signature: String,
}

/// The description of a package file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageInfo {
    /// The format of the file.
    pub format: PackageFormat,
    /// The architecture of its program, such as `amd64`.
    pub architecture: String,
    /// The version of its program, with the build ID.
    pub version: String,
    /// The digest of the file, in hexadecimal.
    pub sha256: String,
    /// The size of the file.
    pub size: u64,
}

/// The format of a package. This is a wire type, so append new variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackageFormat {
    /// A Debian package.
    Deb,
    /// A compressed tar archive.
    Tarball,
}

/// The phase of an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Nodes restart with the new version.
    Upgrading,
    /// All reachable nodes run the new version, and can still go back.
    Upgraded,
    /// A node has failed, or an administrator has aborted the upgrade.
    Stopped,
    /// Nodes restart with their previous version.
    RollingBack,
    /// All reachable nodes run their previous version.
    RolledBack,
    /// Nodes install the new version permanently.
    Finalizing,
    /// The new version is permanent.
    Finalized,
}

/// The progress of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// It has yet to download and check its package.
    Preparing,
    /// It waits for its turn to restart.
    Waiting,
    /// It has restarted, or is about to, and is not Ready yet.
    Restarting,
    /// It runs the new version.
    Upgraded,
    /// It runs the new version permanently.
    Finalized,
    /// It runs its previous version after a rollback.
    RolledBack,
    /// A step has failed on it.
    Failed,
    /// It is a worker that is not Ready, so it could not confirm a new version.
    Postponed,
    /// Its heartbeats have stopped.
    Offline,
    /// It did not answer, although it does not count as offline yet.
    NotResponding,
    /// It takes no part in the upgrade.
    Skipped,
}

/// The progress of an upgrade. It is sent as JSON so that fields can be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeStatus {
    /// `None` if the cluster has had no upgrade.
    pub phase: Option<Phase>,
    /// The new version, or its release if the packages have several builds.
    pub version: Option<String>,
    /// The reason why the upgrade has stopped.
    pub reason: Option<String>,
    /// The condition of the cluster that keeps the next node from restarting.
    pub waiting: Option<String>,
    /// All nodes, by name.
    pub nodes: Vec<NodeProgress>,
    /// The digests of the packages that no reachable member has.
    pub missing_packages: Vec<String>,
    /// Whether two members have each package, or the only reachable one.
    pub replicated: bool,
    /// Whether the responding member has no quorum, so that its record may be out of date.
    pub stale: bool,
    /// In the response to a dry run, whether the request would resume an earlier upgrade.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub resumes: bool,
    /// In the response to `Status`, the keys of which one must have signed the packages of an upgrade.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_keys: Vec<String>,
    /// In the response to `Status`, whether the trusted keys have ever been set, even to none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub are_keys_chosen: bool,
    /// In the response to `Status`, the release that all members and witnesses have for good.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_release: Option<String>,
}

/// A node in an [`UpgradeStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProgress {
    /// The node's name.
    pub name: String,
    /// The version that it runs, or last ran.
    pub version: String,
    /// Its progress.
    pub state: NodeState,
    /// The reason for its state, if that needs one.
    pub reason: Option<String>,
}
