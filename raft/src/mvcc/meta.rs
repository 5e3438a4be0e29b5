//! State machine metadata: the rows of `sm_meta`.
//!
//! Invariant: these rows are written in the same batch as the data they describe, and read from the
//! same view.

use std::{io, ops::Range};

use bytes::Bytes;
use quorate_proto::kv::txn::Revision;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    history::{History, Leaderships},
    record::{self, LogId, Membership, StoredMembership},
    storage::{Batch, View, columns::Column},
};

/// Key of the row that holds the key count followed by the state hash. In snapshots and
/// backups, it holds only the hash.
const HASH_ROW: &[u8] = b"hash";

/// Name of the row that holds the leaderships. It exists once one has been announced.
const LEADERSHIPS_ROW: &str = "leaderships";

/// Minimum revision bump in a disaster recovery: eleven days at 1,000 revisions per second. It is
/// less than half of 2³², because the DNS zone serial is the revision's low 32 bits and a larger
/// step would appear to go backwards.
pub(crate) const MIN_REVISION_BUMP: u64 = 1_000_000_000;

/// The rows of `sm_meta`, except the generation, which belongs to the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The last entry that was applied.
    pub(crate) applied: Option<LogId>,
    /// The membership as of that entry.
    pub(crate) membership: StoredMembership,
    /// The newest revision, or 0 before the first write.
    pub(crate) revision: Revision,
    /// Revisions up to this one can no longer be replayed. 0 before the first compaction.
    pub(crate) compacted: Revision,
    /// Running hash of all changes, equal on all nodes at the same revision.
    pub(crate) hash: u32,
    /// Number of keys as defined by [`KeyCounter`](super::KeyCounter), or `None` until they have
    /// been counted.
    pub(crate) keys: Option<u64>,
    /// Sequence numbers of the retained request outcomes.
    pub(crate) outcomes: Range<u64>,
    /// The leaderships that identify the applied entries.
    pub(crate) leaderships: Leaderships,
}

impl Default for Meta {
    fn default() -> Self {
        Self {
            applied: None,
            membership: StoredMembership {
                log: None,
                membership: Membership { voters: Vec::new(), members: std::collections::BTreeSet::new() },
            },
            revision: Revision(0),
            compacted: Revision(0),
            hash: 0,
            keys: Some(0),
            outcomes: 0..0,
            leaderships: Leaderships::default(),
        }
    }
}

impl Meta {
    /// Reads the rows. An empty store yields the default.
    pub(crate) fn load(view: &dyn View) -> io::Result<Self> {
        let default = Self::default();
        let (keys, hash) = match view.get(Column::StateMeta, HASH_ROW)? {
            Some(row) => {
                let (keys, hash) = record::split_number(&row);
                (keys, record::decode(hash)?)
            }
            None => (default.keys, default.hash),
        };
        Ok(Self {
            applied: read(view, "applied")?.unwrap_or(default.applied),
            membership: read(view, "membership")?.unwrap_or(default.membership),
            revision: read(view, "rev")?.unwrap_or(default.revision),
            compacted: read(view, "compacted_rev")?.unwrap_or(default.compacted),
            hash,
            keys,
            outcomes: read(view, "answers")?.unwrap_or(default.outcomes),
            leaderships: read(view, LEADERSHIPS_ROW)?.unwrap_or(default.leaderships),
        })
    }

    /// Returns what the store has applied.
    pub(crate) fn history(self) -> History {
        History { applied: self.applied, revision: self.revision, leaderships: self.leaderships }
    }

    /// Reads only the newest revision.
    pub(crate) fn revision(view: &dyn View) -> io::Result<Revision> {
        Ok(read(view, "rev")?.unwrap_or_default())
    }

    /// Returns the rows for a snapshot. They omit the key count, so the receiver counts the keys itself.
    pub(crate) fn rows(&self) -> io::Result<Vec<(Vec<u8>, Bytes)>> {
        let mut rows = vec![
            row("applied", &self.applied)?,
            row("membership", &self.membership)?,
            row("rev", &self.revision)?,
            row("compacted_rev", &self.compacted)?,
            row("hash", &self.hash)?,
            row("answers", &self.outcomes)?,
        ];
        if !self.leaderships.is_empty() {
            rows.push(row(LEADERSHIPS_ROW, &self.leaderships)?);
        }
        Ok(rows)
    }

    /// Adds the rows that changed since `before` to a batch.
    pub(crate) fn store_since(&self, before: &Self, batch: &mut Batch) -> io::Result<()> {
        // Most batches change neither of these, and the membership is the largest row.
        let (membership, compacted) = (self.membership != before.membership, self.compacted != before.compacted);
        let changed = [
            Some(row("applied", &self.applied)?),
            membership.then(|| row("membership", &self.membership)).transpose()?,
            Some(row("rev", &self.revision)?),
            compacted.then(|| row("compacted_rev", &self.compacted)).transpose()?,
            Some((HASH_ROW.to_vec(), self.encode_hash_row()?)),
            Some(row("answers", &self.outcomes)?),
            (self.leaderships != before.leaderships).then(|| row(LEADERSHIPS_ROW, &self.leaderships)).transpose()?,
        ];
        for (key, value) in changed.into_iter().flatten() {
            batch.put(Column::StateMeta, key, value);
        }
        Ok(())
    }

    /// Encodes the key count and the hash in one row, because a separate row would make every write
    /// more expensive.
    fn encode_hash_row(&self) -> io::Result<Bytes> {
        match self.keys {
            Some(keys) => record::encode_numbered(keys, &self.hash),
            None => record::encode(&self.hash),
        }
    }

    /// Adds the rows of a snapshot to a batch.
    pub(crate) fn store(&self, batch: &mut Batch) -> io::Result<()> {
        for (key, value) in self.rows()? {
            batch.put(Column::StateMeta, key, value);
        }
        Ok(())
    }
}

fn row<T: Serialize>(name: &str, value: &T) -> io::Result<(Vec<u8>, Bytes)> {
    Ok((name.as_bytes().to_vec(), record::encode(value)?))
}

fn read<T: DeserializeOwned>(view: &dyn View, name: &str) -> io::Result<Option<T>> {
    view.get(Column::StateMeta, name.as_bytes())?.map(|row| record::decode(&row)).transpose()
}
