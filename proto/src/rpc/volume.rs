//! Requests about provisioned volumes: their list, their operations, and their backups.
//!
//! Responses are JSON, so that fields can be added.

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::backup::{
    BackedUpRelease, BackedUpVolume, BackupPath, BackupSnapshot, BasicSchedule, ClaimMetadata, DEFAULT_VERIFY_BYTES,
    RestoredObjects, Schedule, SecretDocument, TargetCredentials, TargetSettings, TargetStatus, UnprotectedData,
};
pub use self::standby::{StandbyCopy, StandbyStatus};
use crate::{codec::bounded_vec, ids::RequestId};

mod backup;
mod standby;

/// Maximum number of claims in one backup or restore.
/// Manual: limits/volumes
///
/// One transaction writes all of their volumes.
pub const MAX_VOLUMES: usize = 16;

/// A request about volumes. Each variant names the JSON of its `Response::Volume`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeRequest {
    /// Lists the claims of the built-in classes. Response: a [`VolumeList`].
    List {
        /// `None` selects all namespaces.
        namespace: Option<String>,
    },
    /// Starts an operation. Response: its [`OperationStatus`].
    Start {
        /// The idempotency key.
        request: RequestId,
        /// The namespace of the claims.
        namespace: String,
        /// The claims. A move or a backup adds those that share a pod with them.
        #[serde(deserialize_with = "bounded_vec::at_most::<MAX_VOLUMES, _, _>")]
        claims: Vec<String>,
        /// The operation.
        intent: Intent,
    },
    /// Cancels an operation that has not yet replaced any data. Response: its [`OperationStatus`].
    Cancel {
        /// The idempotency key.
        request: RequestId,
        /// The operation's namespace. `None` for a backup of the site.
        namespace: Option<String>,
        /// The operation's ID.
        id: String,
    },
    /// Lists running and recent operations, oldest first. Response: an array of [`OperationStatus`].
    Operations {
        /// `None` selects all, including backups of the site.
        namespace: Option<String>,
        /// Selects one operation.
        id: Option<String>,
    },
    /// Lists a namespace's complete backups, oldest first. Response: an array of [`BackupSnapshot`].
    Snapshots {
        /// The namespace, which need not exist any more.
        namespace: String,
        /// Selects the backups that contain this claim.
        claim: Option<String>,
    },
    /// Shows the backup target. Response: a [`TargetStatus`], or `null`.
    Target,
    /// Opens or initialises a backup target, and stores it. Response: a [`TargetStatus`], or `null`.
    SetTarget {
        /// The idempotency key.
        request: RequestId,
        /// `None` removes the target, and leaves the backups in it.
        target: Option<TargetSettings>,
    },
    /// Sets the interval and `keep` of the site's schedule, which also applies to claims without another one.
    /// Response: a [`TargetStatus`].
    SetSchedule {
        /// The idempotency key.
        request: RequestId,
        /// `None` ends the schedule.
        schedule: Option<BasicSchedule>,
    },
    /// Starts a backup of the cluster's objects and loaded images. Response: its [`OperationStatus`].
    BackUpSite {
        /// The idempotency key.
        request: RequestId,
    },
    /// Lets a node serve a replicated volume although its copy may lack writes. Response: a [`Promotion`].
    Promote {
        /// The idempotency key.
        request: RequestId,
        /// The namespace of the claim.
        namespace: String,
        /// The claim.
        claim: String,
        /// The node whose copy is kept.
        node: String,
        /// Whether to change nothing, and only report what may be lost.
        dry_run: bool,
    },
    /// Like [`Self::SetSchedule`], with all settings of a schedule.
    SetFullSchedule {
        /// The idempotency key.
        request: RequestId,
        /// The schedule.
        schedule: Schedule,
    },
    /// Accepts the repositories that the target has now, in place of the recorded ones. Response: a
    /// [`TargetStatus`].
    ResetTarget {
        /// The idempotency key.
        request: RequestId,
    },
    /// Starts reading all data of a repository back. Response: the [`OperationStatus`].
    Verify {
        /// The idempotency key.
        request: RequestId,
        /// `None` selects the site's repository.
        namespace: Option<String>,
    },
    /// Starts the deletion of a backup. Response: the [`OperationStatus`].
    DeleteBackup {
        /// The idempotency key.
        request: RequestId,
        /// `None` selects the site's repository.
        namespace: Option<String>,
        /// The ID of the backup, or its start.
        id: String,
        /// Whether the last backup of a volume or of a site may be deleted.
        force: bool,
    },
    /// Creates the objects of a namespace that a site backup has and the cluster lacks. Claims of the built-in
    /// classes are held until they are restored. Response: the [`RestoredObjects`].
    RestoreObjects {
        /// The idempotency key.
        request: RequestId,
        /// The namespace, which need not exist.
        namespace: String,
        /// The ID of a site backup, or its start. `None` selects the latest that has the namespace.
        snapshot: Option<String>,
        /// Whether to change nothing, and only report what would be created.
        dry_run: bool,
    },
    /// Like [`Self::RestoreObjects`], for the objects of one Compose project.
    RestoreProject {
        /// The idempotency key.
        request: RequestId,
        /// The namespace, which need not exist.
        namespace: String,
        /// The name of the project.
        project: String,
        /// The ID of a site backup, or its start. `None` selects the latest that has the namespace.
        snapshot: Option<String>,
        /// Whether to change nothing, and only report what would be created.
        dry_run: bool,
    },
    /// Lists what a user who chooses the node of a volume must know of the nodes. Response: an array of Nodes.
    Nodes,
    /// Lists the host paths that Compose projects write to, if the pods of a namespace could mount them too. Response:
    /// an array of writers, each with the node of its project's data.
    Writers {
        /// The namespace.
        namespace: String,
    },
    /// Lists the standbys, with the lag that their nodes report. Response: an array of [`StandbyStatus`].
    Standbys {
        /// `None` selects all namespaces.
        namespace: Option<String>,
    },
    /// Sets the time of day of the site's schedule. Response: a [`TargetStatus`].
    SetTimeOfDay {
        /// The idempotency key.
        request: RequestId,
        /// A time such as `03:00 Europe/Berlin`. With `None`, each interval counts from the last backup.
        time: Option<String>,
    },
    /// Reads a path of a volume in a backup. Responses: `Data`, and then `End`.
    ReadBackup(BackupPath),
}

impl VolumeRequest {
    /// Returns the idempotency key of a request that changes state.
    #[must_use]
    pub const fn request_id(&self) -> Option<RequestId> {
        match self {
            Self::Start { request, .. }
            | Self::Cancel { request, .. }
            | Self::SetTarget { request, .. }
            | Self::SetSchedule { request, .. }
            | Self::Promote { request, .. }
            | Self::SetFullSchedule { request, .. }
            | Self::SetTimeOfDay { request, .. }
            | Self::ResetTarget { request }
            | Self::Verify { request, .. }
            | Self::DeleteBackup { request, .. }
            | Self::RestoreObjects { request, .. }
            | Self::RestoreProject { request, .. }
            | Self::BackUpSite { request } => Some(*request),
            Self::List { .. }
            | Self::Operations { .. }
            | Self::Snapshots { .. }
            | Self::Target
            | Self::Nodes
            | Self::Writers { .. }
            | Self::ReadBackup(_)
            | Self::Standbys { .. } => None,
        }
    }
}

/// The operation that a user requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// Moves the volumes.
    Move {
        /// The new node. `None` selects one that the volumes' pods can run on.
        node: Option<String>,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Backs up the volumes.
    Backup,
    /// Replaces the volumes' contents with a backup. A claim that does not exist is created.
    Restore {
        /// The ID of a backup, or its start. `None` selects the latest that has all claims, if that is clear.
        snapshot: Option<String>,
        /// The claim in the backup, if one claim is restored under another name. A separate volume loses its present
        /// files only if it is named here.
        from: Option<String>,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Converts local volumes to replicated ones, which stay on their node.
    Migrate {
        /// The storage class, whose provisioner must be that of replicated volumes.
        class: String,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Brings back the data that a restore has replaced.
    Undo {
        /// The ID of that restore.
        operation: String,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Restores a backup to scratch space on the volumes' node, and checks the restored files.
    TestRestore {
        /// The ID of a backup, or its start. `None` selects the volumes' latest.
        snapshot: Option<String>,
    },
    /// Like [`Self::Restore`], on one node. It gives up the copies on other nodes, which must not be Ready.
    RestoreOn {
        /// The ID of a backup, or its start.
        snapshot: String,
        /// The node that gets the volumes.
        node: String,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Copies exactly these volumes at one point in time, before a release changes them. It is a backup if there is a
    /// target, and otherwise a checkpoint on their node.
    Checkpoint {
        /// Whether the copy stays on the node even if there is a target.
        is_local: bool,
    },
    /// Replaces the volumes' contents with a checkpoint on their node.
    RestoreCheckpoint {
        /// The ID of the operation that has written the checkpoint.
        operation: String,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Starts the volumes on their standby. It is a move if their node is Ready.
    Failover {
        /// Whether the writes that the standby lacks may be given up, if that node is not Ready.
        accepts_loss: bool,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Like [`Self::Failover`] with a loss, but it fails unless the standby has taken over by itself.
    Takeover,
}

/// The phase of an operation. Each kind of operation passes through some of them, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Waits for its claims, its nodes, or its turn.
    Pending,
    /// The leader prepares the backup repository.
    Opening,
    /// Data is copied while the pods run.
    Copying,
    /// The pods stop, and their node confirms that nothing uses the volumes.
    Stopping,
    /// The new copy is completed, made durable and put in place.
    Finishing,
    /// The new copy is authoritative, and the old one is deleted.
    Cleaning,
    /// The leader reads a share of the repository back, and deletes the backups beyond their retention.
    Pruning,
    /// The operation has failed or was cancelled, and its unfinished copy is deleted.
    Aborting,
    /// The operation is complete.
    Succeeded,
    /// The operation has ended without effect.
    Failed,
}

impl Phase {
    /// Returns whether the operation has ended.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

/// The progress of a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The bytes that are done.
    pub done_bytes: u64,
    /// All bytes, or 0 if unknown.
    pub total_bytes: u64,
}

/// An operation, as users see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationStatus {
    /// The ID.
    pub id: String,
    /// `Move`, `Backup`, `Checkpoint`, `Restore`, `Clone`, `Migrate`, `SiteBackup`, `Verify`, `TestRestore` or
    /// `DeleteBackup`.
    pub action: String,
    /// `None` for a backup of the site.
    pub namespace: Option<String>,
    /// The claims.
    pub claims: Vec<String>,
    /// The node that had the volumes at the start.
    pub node: Option<String>,
    /// The node to which a move copies.
    pub target_node: Option<String>,
    /// The phase.
    pub phase: Phase,
    /// The progress of the phase.
    pub progress: Option<Progress>,
    /// What the operation waits for.
    pub waiting: Option<String>,
    /// The reason why it has failed.
    pub error: Option<String>,
    /// The backup that was written or is restored.
    pub snapshot: Option<String>,
    /// How long the pods were frozen, in milliseconds.
    pub frozen_millis: Option<u64>,
    /// The start, as a Unix timestamp.
    pub created: i64,
    /// The start of the phase, as a Unix timestamp.
    pub phase_started: i64,
    /// The restore whose replaced data this one brings back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// Whether it was started in an earlier namespace of that name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_earlier_namespace: bool,
}

/// The claims of the built-in classes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeList {
    /// The claims, by namespace and name.
    pub items: Vec<VolumeSummary>,
    /// The data that no backup covers.
    #[serde(default)]
    pub unprotected: Option<Vec<UnprotectedData>>,
    /// The standbys of the claims.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyStatus>,
}

/// One claim and its data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSummary {
    /// The claim's namespace.
    pub namespace: String,
    /// The claim's name.
    pub claim: String,
    /// The claim's phase.
    pub phase: String,
    /// The claim's storage class.
    pub class: String,
    /// The PersistentVolume, once the claim is bound.
    pub volume: Option<String>,
    /// The node that has the data, or that is to serve a replicated volume.
    pub node: Option<String>,
    /// Whether that node is not Ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_node_unready: bool,
    /// The directory of a volume in place on that node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path: Option<String>,
    /// The claim's storage request, in bytes.
    pub requested_bytes: u64,
    /// The disk space that the data uses. `None` if its node did not answer.
    pub used_bytes: Option<u64>,
    /// The disk space of its local copies from before releases, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_copy_bytes: Option<u64>,
    /// The number of current copies on existing nodes.
    pub copies: u32,
    /// Both copies of a replicated volume. It is empty for a local one.
    #[serde(default)]
    pub replicas: Vec<CopyStatus>,
    /// The time of the last backup, as a Unix timestamp.
    pub last_backup: Option<i64>,
    /// The time at which its backups were last read back without a fault, as a Unix timestamp.
    #[serde(default)]
    pub last_verified: Option<i64>,
    /// Whether that verification read only a share of the data.
    #[serde(default)]
    pub is_partly_verified: bool,
    /// The reason why a later verification has failed.
    #[serde(default)]
    pub verification_error: Option<String>,
    /// The schedule that applies to the claim.
    pub schedule: Option<Schedule>,
    /// The action of the operation that is running.
    pub operation: Option<String>,
}

/// One copy of a replicated volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CopyStatus {
    /// The node that has the copy.
    pub node: String,
    /// The state of the copy.
    pub state: CopyState,
    /// Whether pods can use the volume on this node.
    pub is_serving: bool,
    /// What the node waits for, or what has failed.
    pub waiting: Option<String>,
}

impl fmt::Display for CopyStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the copy on node {} is {}", self.node, self.state)?;
        match &self.waiting {
            Some(waiting) => write!(formatter, " ({waiting})"),
            None => Ok(()),
        }
    }
}

/// The state of a copy of a replicated volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    /// Both copies receive every write.
    InSync,
    /// The copy has every acknowledged write, and the other one is away or behind.
    Current,
    /// The copy may lack writes.
    Behind,
    /// The copy is missing, its disk has failed, or it cannot be created.
    Failed,
    /// Its node has not reported on it yet.
    Pending,
    /// Its node does not respond, so its last report is outdated.
    Unreachable,
    /// Its node has been deleted.
    Lost,
}

impl CopyState {
    /// Returns whether the copy is known to have every acknowledged write.
    #[must_use]
    pub const fn is_current(self) -> bool {
        matches!(self, Self::InSync | Self::Current)
    }
}

impl fmt::Display for CopyState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::InSync => "in sync",
            Self::Current => "current",
            Self::Behind => "behind",
            Self::Failed => "faulty",
            Self::Pending => "pending",
            Self::Unreachable => "unreachable",
            Self::Lost => "lost",
        })
    }
}

/// The consequences of a forced promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Promotion {
    /// What may be lost.
    pub loss: String,
    /// Whether both copies are in sync, so that a move switches the volume without any loss.
    pub is_in_sync: bool,
}
