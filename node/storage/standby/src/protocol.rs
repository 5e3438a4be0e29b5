//! The requests that a daemon sends to the child processes of a standby, and their replies.
//!
//! A pool's requests and replies also travel between nodes, so append new variants only. The daemons do not look into
//! `Bytes`.

use std::{collections::BTreeSet, path::PathBuf};

use bytes::Bytes;
use quorate_proto::codec::cap;
use serde::{Deserialize, Serialize};

/// Maximum size of a request or a reply in bytes.
pub const MAX_FRAME: usize = cap::APPEND;

/// The disk space that the operations of one segment take at most, in bytes.
pub const MAX_SEGMENT: usize = 3 << 20;

/// A volume that a source reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The volume's name in the copy.
    pub name: String,
    /// The volume's directory on this node.
    pub directory: PathBuf,
    /// The relative paths that belong to the volume. `None` for the whole directory.
    pub files: Option<Vec<String>>,
}

/// What a source reads, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceSettings {
    /// The volumes.
    pub volumes: Vec<Volume>,
    /// Names the node and its term. Files keep their identities for as long as the origin stays the same.
    pub origin: String,
    /// The seed of the hashes, which the pool was opened with.
    pub seed: u64,
    /// Whether the source may trace the writes to the volumes' disks.
    pub tracks_writes: bool,
    /// Whether the data has been replaced since the pool's last round, so that a volume may have become empty.
    pub is_restored: bool,
}

/// The entries that a pass examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// All entries of the volumes.
    All,
    /// The entries that have changed recently.
    Busy,
}

/// A request to a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceRequest {
    /// Takes the next part of the pool's description. All parts precede `Start`.
    Describe(Bytes),
    /// Sets the volumes.
    Start(SourceSettings),
    /// Finds changes.
    Pass(Scope),
    /// Checks that nothing has changed outside the scope `Busy`. A pass with `Busy` is then as good as a pass with
    /// `All`.
    Confirm,
    /// Says that the pool has committed all segments.
    Committed,
    /// Reads the next share of the volumes from their disks. Its segments are for [`PoolRequest::Compare`].
    Compare {
        /// The maximum number of requests over which the comparison of all data is spread.
        shares: u64,
    },
}

/// A source's reply. Any number of `Segment` replies precede the final `Done` or `Failed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceReply {
    /// Something to send to the pool.
    Segment(Bytes),
    /// The request is complete.
    Done(Findings),
    /// The request has failed, and the process ends.
    Failed(String),
}

/// What a request to a source has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The number of entries that a pass has examined.
    pub entries: u64,
    /// The bytes of files that the source has read.
    pub read_bytes: u64,
    /// The number of large files whose changes the source has found by their written ranges.
    pub tracked_files: u64,
    /// Why the source could not trace the writes to a disk.
    pub tracking_error: Option<String>,
    /// A volume that is missing, or is empty although its copy is not.
    pub emptied: Option<String>,
    /// Whether a confirmation or a comparison has met a change that no pass has reported.
    pub differs: bool,
    /// Whether a comparison has reached the end of the volumes.
    pub is_complete: bool,
}

/// A committed state of the copy. It is stored as JSON, so fields can be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Round {
    /// The ID of the cluster.
    pub cluster: String,
    /// The term of the data.
    pub term: u64,
    /// The Unix time in milliseconds up to which the copy has every write.
    pub time: i64,
    /// The names of the volumes.
    pub volumes: BTreeSet<String>,
    /// The ID of the Compose release that has written the data.
    pub release: Option<String>,
    /// The ID of the move for which the pods had stopped.
    pub operation: Option<String>,
}

/// A request to a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolRequest {
    /// Asks for the last round.
    Read,
    /// Reads all data, and prepares its description for a new source.
    Open {
        /// The seed of the hashes.
        seed: u64,
    },
    /// Asks for the next part of the description. An empty part marks the end.
    Describe,
    /// Adds a segment to the next round.
    Append(Bytes),
    /// Commits the segments since the last round, which then are part of the copy.
    Commit(Round),
    /// Compares a source's segment with the disk.
    Compare(Bytes),
    /// Gives up the segments since the last round, and frees their space.
    Discard,
    /// Creates the tree of a volume, whose files are hard links into the pool.
    Stage {
        /// The volume's name. A volume that the copy lacks gets an empty directory.
        volume: String,
        /// The new directory, on the pool's file system.
        directory: PathBuf,
    },
}

/// A pool's reply, or the error after which its process ends.
pub type PoolReply = Result<PoolState, String>;

/// The state of a pool after a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolState {
    /// The last round.
    pub round: Option<Round>,
    /// The size of the journal, by which the next commit can enlarge the copy.
    pub journal_bytes: u64,
    /// The requested part of the description.
    pub description: Bytes,
    /// Whether the comparison has found a difference.
    pub differs: bool,
    /// The first extended attribute that the file system has refused for a staged tree.
    pub omission: Option<String>,
}
