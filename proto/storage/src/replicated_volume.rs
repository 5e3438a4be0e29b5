//! Replicated volumes: provisioned volumes that have a synchronous copy on a second node.
//!
//! Like a local volume, the PersistentVolume names one node, which *serves* it: that node mounts it,
//! with or without a pod. The leader switches a volume by naming the other node. That is only a wish.
//! The nodes settle which of them may write through the [`record`], with [`transition`]s.
//!
//! The record is part of an object of the internal kind `ReplicatedVolume`, which no API client can
//! write. Its name is its [`Slot`], so that no two volumes can get the same port.

use std::{collections::BTreeMap, fmt, ops::RangeInclusive};

use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMES, REPLICATEDVOLUMES},
    object::Object,
    record::{Record as StoredRecord, RecordError, RecordType},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{
    key::{Key, KeyError},
    txn::{Document, Txn},
};
use serde::{Deserialize, Serialize};

use self::record::Record;

pub mod record;
pub mod transition;

/// The name of the built-in storage class of replicated volumes.
pub const CLASS: &str = "replicated";
/// The provisioner of that class.
pub const PROVISIONER: &str = "quorate.dev/replicated";
/// The annotation of a PersistentVolume with its [`Slot`]. It marks the volume as replicated.
pub const SLOT: &str = "quorate.dev/replica-slot";
/// The annotation of a Node that is [`SUPPORTED`], or says what its machine lacks for replicated volumes.
pub const SUPPORT: &str = "quorate.dev/replication";
/// The value of [`SUPPORT`] on a node that can keep copies.
pub const SUPPORTED: &str = "supported";
/// The directory of a node's copies, relative to its data directory.
pub const DIRECTORY: &str = "pods/replicas";
/// The directory of their mount points, which are named after their slots, relative to [`DIRECTORY`].
pub const MOUNTS: &str = "mounts";
/// Maximum number of replicated volumes in a cluster.
/// Manual: limits/volumes
pub const MAX_VOLUMES: u16 = 1024;
/// The TCP ports of replication, on each node's own address in its pod CIDR.
pub const PORTS: RangeInclusive<u16> = FIRST_PORT..=FIRST_PORT + MAX_VOLUMES - 1;

/// It is below the node ports and the ephemeral ports, and the range has no well-known service.
const FIRST_PORT: u16 = 21000;

/// The number of a replicated volume. It is unique in the cluster, and is used again after a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Slot(u16);

/// A number that is not below [`MAX_VOLUMES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("slot {0} is beyond the limit of {MAX_VOLUMES} replicated volumes")]
pub struct SlotError(u16);

impl TryFrom<u16> for Slot {
    type Error = SlotError;

    fn try_from(number: u16) -> Result<Self, SlotError> {
        if number < MAX_VOLUMES { Ok(Self(number)) } else { Err(SlotError(number)) }
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> Self {
        slot.0
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl Slot {
    /// Parses a slot in decimal.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::try_from(text.parse::<u16>().ok()?).ok()
    }

    /// Returns the slot of a PersistentVolume, if it is replicated.
    #[must_use]
    pub fn of(volume: &Object) -> Option<Self> {
        Self::parse(volume.annotation(SLOT)?)
    }

    /// Returns an unused slot. The search starts at `hint`, so that concurrent choices rarely conflict.
    #[must_use]
    pub fn unused(snapshot: &Snapshot, hint: u64) -> Option<Self> {
        let first = u16::try_from(hint % u64::from(MAX_VOLUMES)).ok()?;
        let mut slots = (first..MAX_VOLUMES).chain(0..first).map(Self);
        slots.find(|slot| snapshot.find(&REPLICATEDVOLUMES, None, &slot.to_string()).is_none())
    }

    /// Returns the minor number of the volume's DRBD device.
    #[must_use]
    pub fn minor(self) -> u32 {
        u32::from(self.0)
    }

    /// Returns the port on which both nodes listen for the volume.
    #[must_use]
    pub const fn port(self) -> u16 {
        FIRST_PORT + self.0
    }
}

/// The state of a copy, as its node has last seen it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// Both copies are current and receive every write, and either node may take over.
    InSync,
    /// This copy was current when it last heard from the other one, which is away or behind.
    Current,
    /// This copy is new, is being resynchronised, or must be compared with the other one first.
    Behind,
    /// This copy is missing, its disk has failed, or it cannot be created.
    Failed,
}

/// What a node says about its copy. It informs users and the leader's choices, and no data depends on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The state of the copy.
    pub health: Health,
    /// Whether pods can use the volume on this node.
    pub is_serving: bool,
    /// What the node waits for, or what has failed. The tenant reads it.
    pub waiting: Option<String>,
}

/// The stored state of one replicated volume. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicatedVolume {
    /// The slot.
    pub slot: Slot,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The copies and the right to write. It refers to nodes by name, and to copies by generation.
    pub record: Record,
    /// The last report of each node that has a copy, by its name. That of a silent node is outdated.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reports: BTreeMap<String, Report>,
}

impl RecordType for ReplicatedVolume {
    const KIND: &'static Kind = &REPLICATEDVOLUMES;
    const FIELD: &'static str = "replication";

    fn name(&self) -> String {
        self.slot.to_string()
    }

    fn uid(&self) -> String {
        format!("replicated-{}-{}", self.slot, self.volume)
    }
}

impl ReplicatedVolume {
    /// Finds the volume in a slot.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn find(snapshot: &Snapshot, slot: Slot) -> Result<Option<(&Stored, Self)>, RecordError> {
        StoredRecord::read(snapshot, &slot.to_string())
    }

    /// Finds the state of a PersistentVolume, if it is replicated.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn of<'a>(snapshot: &'a Snapshot, volume: &Object) -> Result<Option<(&'a Stored, Self)>, RecordError> {
        let Some(slot) = Slot::of(volume) else { return Ok(None) };
        Ok(Self::find(snapshot, slot)?.filter(|(_, found)| found.volume == volume.name()))
    }

    /// Iterates over the volumes that can be decoded. To conclude that there is no other, use [`StoredRecord::list`].
    pub fn readable(snapshot: &Snapshot) -> impl Iterator<Item = (&Stored, Self)> {
        StoredRecord::list(snapshot).flatten()
    }

    /// Returns the PersistentVolume. During a migration, it does not have [`SLOT`] yet.
    #[must_use]
    pub fn persistent_volume<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Stored> {
        snapshot.find(&PERSISTENTVOLUMES, None, &self.volume).map(AsRef::as_ref)
    }

    /// Returns whether a node has a copy, or has yet to delete one.
    #[must_use]
    pub fn involves(&self, node: &str) -> bool {
        self.record.replicas.iter().chain(&self.record.retired).any(|replica| replica.node == node)
    }

    /// Returns the state of a node's copy, if the node has reported one.
    #[must_use]
    pub fn health(&self, node: &str) -> Option<Health> {
        self.reports.get(node).map(|report| report.health)
    }

    /// Returns whether a node can serve the volume without its peer: the record allows it, and its copy
    /// is current or an operator has forced it.
    #[must_use]
    pub fn can_serve(&self, node: &str) -> bool {
        let is_current = matches!(self.health(node), Some(Health::InSync | Health::Current));
        self.record.may_promote(node) && (is_current || self.record.is_forced(node))
    }

    /// Returns the key of the object.
    ///
    /// # Errors
    /// Fails if the slot cannot be part of a key.
    pub fn key(&self) -> Result<Key, KeyError> {
        StoredRecord::<Self>::key(&self.name())
    }

    /// Returns the object as it is stored.
    #[must_use]
    pub fn to_document(&self) -> Document {
        StoredRecord::document(self)
    }

    /// Returns the transaction that replaces `stored`. It raises the revision even if nothing differs.
    #[must_use]
    pub fn update(&self, stored: &Stored) -> Txn {
        Txn::new().update(stored.key.clone(), stored.modified, self.to_document())
    }
}

/// Returns whether a node has reported that its machine can keep copies.
#[must_use]
pub fn is_supported(node: &Object) -> bool {
    node.annotation(SUPPORT) == Some(SUPPORTED)
}
