//! The stored record of a move, a backup, a restore, a clone or a migration of provisioned volumes, or of work
//! on their backups.
//!
//! It is an object of the internal kind `VolumeOperation`, which no API client can write. In each
//! phase, one actor runs an idempotent step and records its outcome. Only the leader's controller
//! changes the phase, in the transaction that also has the phase's effects.
//!
//! | Action | Phases, with their actors |
//! |---|---|
//! | Move | Copying (target), Stopping (node), Finishing (target), Cleaning (node) |
//! | Migrate | Copying, Stopping, Finishing, Cleaning (node) |
//! | Backup | Opening (leader), Copying (node), and Pruning (leader) if it is scheduled or has failed |
//! | Restore | Opening (leader), Copying, Stopping, Finishing, Cleaning (node). Only that of a backup has Opening. |
//! | Clone, Checkpoint | Copying (node) |
//! | SiteBackup | Copying, Pruning (leader) |
//! | Verify | Copying (leader) |
//! | TestRestore | Opening (leader), Copying (node) |
//! | DeleteBackup | Pruning (leader) |
//!
//! Invariant: a record counts only in the cluster that wrote it, so a restored backup of the store
//! cannot make a node replace or delete data.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{Kind, VOLUMEOPERATIONS},
    record::{Record, RecordError, RecordType},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    ids::ClusterId,
    kv::{
        key::{Key, KeyError},
        txn::Document,
    },
    rpc::volume::{ClaimMetadata, OperationStatus, Phase, Progress},
};
use serde::{Deserialize, Serialize};

pub use crate::node_ref::NodeRef;
pub use crate::persistent_volume::{HOLD, LOCK};
use crate::{backup_target::verification::Verdict, in_place::InPlace, replicated_volume::Slot};

pub mod create;
pub mod markers;
pub mod readers;

/// The value of [`Operation::waiting`] while a backup command is slow. The backup then leaves its node's slot to
/// other namespaces. It is stored, so it cannot change.
pub const AWAITS_COMMAND: &str = "waiting for the backup commands of the pods";

/// An operation. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Operation {
    /// The name of the record: lowercase letters and digits, which are safe in a path.
    pub id: String,
    /// The cluster that the operation was started in.
    pub cluster: ClusterId,
    /// The namespace of the claims or of the repository. `None` for the site.
    pub namespace: Option<String>,
    /// What the operation does.
    pub action: Action,
    /// What has started the operation.
    #[serde(default)]
    pub origin: Origin,
    /// The volumes, which are all on one node.
    pub volumes: Vec<OperationVolume>,
    /// The node that has the volumes at the start. It is set when `Pending` ends.
    pub node: Option<NodeRef>,
    /// The phase.
    pub phase: Phase,
    /// The start, as a Unix timestamp.
    pub created: i64,
    /// The start of the phase, as a Unix timestamp.
    pub phase_started: i64,
    /// The outcome of the phase's step, once its actor has reported it.
    pub outcome: Option<StepOutcome>,
    /// The progress of the phase's step.
    pub progress: Option<Progress>,
    /// What the controller or the actor waits for.
    pub waiting: Option<String>,
    /// Whether a user has asked to cancel the operation.
    pub is_cancelled: bool,
    /// The reason why the operation is aborted or has failed.
    pub error: Option<String>,
    /// The ID of the backup that was written, is restored or is deleted.
    pub snapshot: Option<String>,
    /// How long the pods were frozen, in milliseconds.
    pub frozen_millis: Option<u64>,
    /// The longest grace period of the pods that `Stopping` has deleted, which may be gone by now.
    #[serde(default)]
    pub grace_seconds: u64,
    /// The revision at which a backup was requested. It is set when `Pending` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The test restore with which a scheduled backup ends, if one is due. It is set when `Pending` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample: Option<Sample>,
    /// The restore whose replaced data this one brings back, instead of a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// The operation whose checkpoint this restore brings back, instead of a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The standby whose copy this move or restore puts in place, instead of another copy or a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
    /// The node that the user has named for a restore, which gives up the copies on nodes that are not Ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_node: Option<NodeRef>,
    /// The identity of the namespace, which a backup records. It is set when `Pending` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_identity: Option<String>,
}

/// The files of a backup that a scheduled test restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Their maximum size.
    pub bytes: u64,
    /// Selects them. It changes only when a test passes, so one that has failed is repeated.
    pub seed: i64,
}

/// What has started an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Origin {
    /// A user of the namespace, a schedule, or a claim's data source.
    #[default]
    Request,
    /// The drain or the leave of a node. A tenant cannot cancel it.
    Evacuation,
    /// The restore of a site. It gives way to data that a machine still has.
    SiteRestore,
    /// The cluster itself: a standby that takes over, or a machine that hands its data over before it shuts down.
    Standby,
    /// A Compose release. It has chosen the claims, and its backup is no substitute for a scheduled one. The restore of
    /// its copy spares the project's files that no container writes to.
    Release,
}

/// What an operation does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all_fields = "camelCase")]
#[expect(clippy::large_enum_variant, reason = "an operation has one action, beside a list of such volumes")]
pub enum Action {
    /// Moves the volumes to another node. A replicated one is switched to the node of its other copy.
    Move {
        /// The new node. If the user named none, it is set when `Pending` ends.
        target: Option<NodeRef>,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Writes the volumes to the backup target.
    Backup {
        /// Whether a schedule started it.
        is_scheduled: bool,
    },
    /// Keeps a copy of the volumes on their node.
    Checkpoint,
    /// Replaces the contents of the volumes with a backup.
    Restore {
        /// Whether pods without a controller may be deleted.
        force: bool,
        /// The number of Ready nodes that must exist before an unbound claim gets a volume.
        minimum_nodes: u32,
    },
    /// Fills a new volume with a copy of another one on the same node.
    Clone {
        /// The claim that is copied. The operation locks it too.
        source: OperationVolume,
    },
    /// Converts local volumes to replicated ones, which their node keeps serving.
    Migrate {
        /// The storage class that the claims and the volumes get.
        class: String,
        /// Whether pods without a controller may be deleted.
        force: bool,
    },
    /// Writes the cluster's objects and loaded images to the backup target.
    SiteBackup {
        /// Whether a schedule started it.
        is_scheduled: bool,
    },
    /// Reads all data of a repository back.
    Verify,
    /// Restores a backup to scratch space on the volumes' node. It does not touch the volumes, so it locks no claim.
    TestRestore,
    /// Deletes a backup.
    DeleteBackup {
        /// Whether the last backup of a volume or of a site may be deleted.
        force: bool,
    },
}

impl Action {
    /// Returns whether it is a backup that a schedule has started.
    #[must_use]
    pub const fn is_scheduled(&self) -> bool {
        matches!(self, Self::Backup { is_scheduled: true } | Self::SiteBackup { is_scheduled: true })
    }

    /// Returns the name that users see.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Move { .. } => "Move",
            Self::Backup { .. } => "Backup",
            Self::Checkpoint => "Checkpoint",
            Self::Restore { .. } => "Restore",
            Self::Clone { .. } => "Clone",
            Self::Migrate { .. } => "Migrate",
            Self::SiteBackup { .. } => "SiteBackup",
            Self::Verify => "Verify",
            Self::TestRestore => "TestRestore",
            Self::DeleteBackup { .. } => "DeleteBackup",
        }
    }
}

/// A claim of an operation, and its volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationVolume {
    /// The claim's name.
    pub claim: String,
    /// The claim's UID.
    pub claim_uid: String,
    /// The name of the provisioned PersistentVolume, and of its directory. It is set when `Pending` ends.
    pub volume: Option<String>,
    /// The claim's storage request, in bytes.
    pub requested_bytes: u64,
    /// The claim's name in the backup, if the request for a restore has named it.
    pub restore_from: Option<String>,
    /// The slot of the volume if it is replicated, or becomes so. It is set when `Pending` ends, or when
    /// `Opening` ends if a restore needs new copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<Slot>,
    /// The storage class of a replicated volume, which a backup records. It is set when `Pending` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// What a backup records of the claim. It is set when `Pending` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<ClaimMetadata>,
    /// Whether the volume has the data of a restore, which a backup records. It is set when `Pending` ends.
    #[serde(default)]
    pub is_restored: bool,
    /// The place of the data, if the claim is a volume in place. It is set when `Pending` ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_place: Option<InPlace>,
    /// Whether the claim is a [separate volume](crate::in_place::SEPARATE).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_separate: bool,
}

/// The outcome of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum StepOutcome {
    /// The step is complete, and its effects are durable.
    Done(StepResult),
    /// The step cannot be completed.
    Failed {
        /// What failed, why, and what to do. The tenant reads it, so it has no credentials.
        error: String,
    },
}

/// What a completed step adds to the record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StepResult {
    /// The full ID of the backup that the step has written or selected.
    pub snapshot: Option<String>,
    /// How long the pods were frozen, in milliseconds.
    pub frozen_millis: Option<u64>,
    /// The result of a test restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// After the deletion of a backup, the Unix time of the latest one that remains of each of its volumes, by their
    /// name. A backup of the site has the ID of its cluster instead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remaining: BTreeMap<String, Option<i64>>,
    /// The claims that a restore leaves as they are. See [`Operation::spares_files_of`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<String>,
    /// After a backup, the paths with data of the node that are on the target's file system. `None` if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beside_target: Option<Vec<String>>,
}

/// The party that runs the step of a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Actor<'a> {
    /// The leader.
    Leader,
    /// One node.
    Node(&'a NodeRef),
}

impl RecordType for Operation {
    const KIND: &'static Kind = &VOLUMEOPERATIONS;
    const FIELD: &'static str = "operation";
    const IS_BOUND_TO_CLUSTER: bool = true;

    fn name(&self) -> String {
        self.id.clone()
    }

    fn uid(&self) -> String {
        format!("volume-operation-{}", self.id)
    }
}

impl Operation {
    /// Creates a pending operation.
    #[must_use]
    pub const fn new(id: String, cluster: ClusterId, namespace: Option<String>, action: Action, now: i64) -> Self {
        Self {
            id,
            cluster,
            namespace,
            action,
            origin: Origin::Request,
            volumes: Vec::new(),
            node: None,
            phase: Phase::Pending,
            created: now,
            phase_started: now,
            outcome: None,
            progress: None,
            waiting: None,
            is_cancelled: false,
            error: None,
            snapshot: None,
            frozen_millis: None,
            grace_seconds: 0,
            revision: None,
            sample: None,
            undoes: None,
            checkpoint: None,
            standby: None,
            restore_node: None,
            namespace_identity: None,
        }
    }

    /// Finds an operation by its ID. One from another cluster counts as absent, and the controller deletes it.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn find<'a>(snapshot: &'a Snapshot, id: &str) -> Result<Option<(&'a Stored, Self)>, RecordError> {
        Record::read(snapshot, id)
    }

    /// Iterates over the operations that can be decoded. To conclude that there is no other, use [`Record::list`].
    pub fn readable(snapshot: &Snapshot) -> impl Iterator<Item = (&Stored, Self)> {
        Record::list(snapshot).flatten()
    }

    /// Returns the key of the record.
    ///
    /// # Errors
    /// Fails if the ID cannot be part of a key.
    pub fn key(&self) -> Result<Key, KeyError> {
        Record::<Self>::key(&self.id)
    }

    /// Returns the record as it is stored.
    #[must_use]
    pub fn to_document(&self) -> Document {
        Record::document(self)
    }

    /// Returns the node to which a move copies.
    #[must_use]
    pub const fn target(&self) -> Option<&NodeRef> {
        match &self.action {
            Action::Move { target, .. } => target.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the operation needs the backup target.
    #[must_use]
    pub const fn uses_repository(&self) -> bool {
        let is_between_disks = matches!(
            self.action,
            Action::Move { .. } | Action::Migrate { .. } | Action::Clone { .. } | Action::Checkpoint
        );
        !is_between_disks && self.undoes.is_none() && self.checkpoint.is_none() && self.standby.is_none()
    }

    /// Returns whether the operation starts its claims on their standby, and gives up the data on their node.
    #[must_use]
    pub const fn is_failover(&self) -> bool {
        self.standby.is_some() && matches!(self.action, Action::Restore { .. })
    }

    /// Returns whether the operation is a restore that gives a volume its data only if its path has no files.
    #[must_use]
    pub const fn spares_files_of(&self, volume: &OperationVolume) -> bool {
        let is_asked_by_name = volume.restore_from.is_some() || self.undoes.is_some();
        matches!(self.action, Action::Restore { .. }) && volume.is_separate && !is_asked_by_name
    }

    /// Returns whether the operation has yet to read the data of the claim with this UID, and leaves it as it is.
    #[must_use]
    pub fn will_read(&self, claim_uid: &str) -> bool {
        let reads_claim = match &self.action {
            Action::Clone { source } => source.claim_uid == claim_uid,
            Action::Backup { .. } | Action::Checkpoint => {
                self.volumes.iter().any(|volume| volume.claim_uid == claim_uid)
            }
            _ => false,
        };
        reads_claim && matches!(self.phase, Phase::Pending | Phase::Opening | Phase::Copying)
    }

    /// Returns who runs the step of the current phase, if it has one.
    #[must_use]
    pub fn actor(&self) -> Option<Actor<'_>> {
        match (self.phase, &self.action) {
            (Phase::Pending | Phase::Succeeded | Phase::Failed, _) => None,
            (Phase::Opening | Phase::Pruning, _) | (_, Action::SiteBackup { .. } | Action::Verify) => {
                Some(Actor::Leader)
            }
            (Phase::Copying | Phase::Finishing | Phase::Aborting, Action::Move { target, .. }) => {
                target.as_ref().map(Actor::Node)
            }
            _ => self.node.as_ref().map(Actor::Node),
        }
    }

    /// Returns whether the node with this UID has a part in the operation.
    #[must_use]
    pub fn involves(&self, node_uid: &str) -> bool {
        self.node.iter().chain(self.target()).any(|node| node.uid == node_uid)
    }

    /// Returns the operation as users see it.
    #[must_use]
    pub fn status(&self) -> OperationStatus {
        OperationStatus {
            id: self.id.clone(),
            action: self.action.name().to_owned(),
            namespace: self.namespace.clone(),
            claims: self.volumes.iter().map(|volume| volume.claim.clone()).collect(),
            node: self.node.as_ref().map(|node| node.name.clone()),
            target_node: self.target().map(|node| node.name.clone()),
            phase: self.phase,
            progress: self.progress,
            waiting: self.waiting.clone(),
            error: self.error.clone(),
            snapshot: self.snapshot.clone(),
            frozen_millis: self.frozen_millis,
            created: self.created,
            phase_started: self.phase_started,
            undoes: self.undoes.clone(),
            is_of_earlier_namespace: false,
        }
    }
}
