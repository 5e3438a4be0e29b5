//! Leases in the state machine. Only commands grant, attach and revoke them. The remaining TTL
//! is known here only from checkpoints.
//!
//! The `lease` column has one row per lease, keyed by ID, and one empty row per attached key, keyed
//! by ID and key. A checkpoint is a row of its own, keyed by the unused ID 0 and the lease's ID.
//!
//! Invariant: a key is attached to exactly the lease that its current version names, and each
//! lease's key count is accurate.

use std::{io, ops::ControlFlow, time::Duration};

use bytes::Bytes;
use quorate_proto::kv::{
    key::Key,
    lease::{LeaseCheckpoint, LeaseId, MAX_TTL, MIN_TTL},
    txn::{CommandOutcome, CommandRejection},
};
use serde::{Deserialize, Serialize};

use super::{ApplyBatch, WriteSet, stored_key};
use crate::{
    record,
    storage::{View, columns::Column},
};

/// A lease's row in the `lease` column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRow {
    pub(crate) ttl_seconds: u64,
    /// Index of the log entry that granted the lease, which distinguishes it from an earlier lease
    /// with the same ID.
    pub(crate) granted: u64,
    /// Number of attached keys.
    pub(crate) keys: u32,
    /// The latest checkpoint, which is stored in its own row.
    #[serde(skip)]
    pub(crate) checkpoint: Option<Checkpoint>,
}

/// The remaining time of a lease, as the log entry at `term` and `index` recorded it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// `None` after a renewal.
    pub(crate) remaining_millis: Option<u64>,
}

impl LeaseRow {
    /// Returns the log index of the latest checkpoint, or else of the grant.
    pub(crate) fn checkpoint_index(&self) -> u64 {
        self.checkpoint.map_or(self.granted, |checkpoint| checkpoint.index)
    }

    /// Returns the remaining time that is recorded, unless the lease has been renewed since.
    pub(crate) fn recorded_time(&self) -> Option<Duration> {
        self.checkpoint?.remaining_millis.map(Duration::from_millis)
    }
}

/// A lease's grant or checkpoint, or its revocation if the row is `None`.
pub(crate) type LeaseChange = (LeaseId, Option<LeaseRow>);

impl ApplyBatch<'_> {
    /// Grants a lease.
    pub(super) fn grant(&mut self, lease: LeaseId, ttl_seconds: u64, granted: u64) -> io::Result<CommandOutcome> {
        if self.lease(lease)?.is_some() {
            return Ok(CommandOutcome::Rejected(CommandRejection::LeaseExists(lease)));
        }
        // The proposer validates the TTL. Clamping makes any other log apply identically on every
        // node.
        let row = LeaseRow { ttl_seconds: ttl_seconds.clamp(MIN_TTL, MAX_TTL), granted, keys: 0, checkpoint: None };
        self.leases.insert(lease, Some(row));
        self.granted.push((lease, Some(row)));
        Ok(CommandOutcome::Granted)
    }

    /// Revokes a lease and deletes its keys.
    pub(super) fn revoke(&mut self, lease: LeaseId, granted: Option<u64>) -> io::Result<CommandOutcome> {
        let row = self.lease(lease)?.filter(|row| granted.is_none_or(|granted| granted == row.granted));
        if row.is_none() {
            return Ok(CommandOutcome::Rejected(CommandRejection::NoSuchLease(lease)));
        }
        let mut keys = attached_keys(self.view, lease)?;
        keys.retain(|key| self.attached.get(&(lease, key.clone())) != Some(&false));
        for ((_, key), _) in self.attached.iter().filter(|((owner, _), attached)| *owner == lease && **attached) {
            keys.push(key.clone());
        }
        keys.sort();
        keys.dedup();
        let mut write_set = WriteSet::new(self.next_revision());
        for key in &keys {
            write_set.delete(self, key)?;
        }
        let revision = self.commit(write_set)?;
        self.batch.delete(Column::Lease, checkpoint_key(lease));
        self.leases.insert(lease, None);
        self.granted.push((lease, None));
        Ok(CommandOutcome::Revoked(revision))
    }

    /// Records or clears the remaining time of leases. Skips those that no longer exist.
    pub(super) fn checkpoint(
        &mut self,
        measured_in: u64,
        leases: &[LeaseCheckpoint],
        index: u64,
    ) -> io::Result<CommandOutcome> {
        let term = self.meta.applied.map_or(0, |entry| entry.term);
        for &LeaseCheckpoint { lease, seen, remaining_millis } in leases {
            let Some(mut row) = self.lease(lease)? else { continue };
            let is_outdated = measured_in != term || seen != row.checkpoint_index();
            if remaining_millis.is_some() && is_outdated {
                continue;
            }
            let checkpoint = Checkpoint { term, index, remaining_millis };
            self.batch.put(Column::Lease, checkpoint_key(lease), record::encode(&checkpoint)?);
            row.checkpoint = Some(checkpoint);
            self.leases.insert(lease, Some(row));
            self.granted.push((lease, Some(row)));
        }
        Ok(CommandOutcome::Applied(self.meta.revision))
    }

    /// Moves a key from one lease to another.
    pub(super) fn attach(&mut self, key: &Key, from: Option<LeaseId>, to: Option<LeaseId>) -> io::Result<()> {
        if from == to {
            return Ok(());
        }
        for (lease, attached) in from.map(|lease| (lease, false)).into_iter().chain(to.map(|lease| (lease, true))) {
            if let Some(mut row) = self.lease(lease)? {
                row.keys = if attached { row.keys.saturating_add(1) } else { row.keys.saturating_sub(1) };
                self.leases.insert(lease, Some(row));
            }
            self.attached.insert((lease, key.clone()), attached);
        }
        Ok(())
    }

    pub(super) fn lease(&self, lease: LeaseId) -> io::Result<Option<LeaseRow>> {
        match self.leases.get(&lease) {
            Some(row) => Ok(*row),
            None => {
                let row = self.view.get(Column::Lease, &lease_key(lease))?;
                row.map(|row| decode_lease(self.view, lease, &row)).transpose()
            }
        }
    }

    /// Adds the lease changes to the batch.
    pub(super) fn store_leases(&mut self) -> io::Result<()> {
        for (lease, row) in std::mem::take(&mut self.leases) {
            match row {
                Some(row) => self.batch.put(Column::Lease, lease_key(lease), record::encode(&row)?),
                None => self.batch.delete(Column::Lease, lease_key(lease)),
            }
        }
        for ((lease, key), attached) in std::mem::take(&mut self.attached) {
            match attached {
                true => self.batch.put(Column::Lease, attached_key(lease, &key), Bytes::new()),
                false => self.batch.delete(Column::Lease, attached_key(lease, &key)),
            }
        }
        Ok(())
    }
}

/// Returns all leases, ordered by ID.
pub(crate) fn leases(view: &dyn View) -> io::Result<Vec<(LeaseId, LeaseRow)>> {
    let mut found = Vec::new();
    view.scan(Column::Lease, &[], None, &mut |key, row| {
        if let Ok(number) = <[u8; 8]>::try_from(key) {
            let lease = LeaseId::new(u64::from_be_bytes(number));
            let lease = lease.ok_or_else(|| record::corruption_error("invalid lease ID 0".to_owned()))?;
            found.push((lease, decode_lease(view, lease, row)?));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Decodes a lease's row and reads its checkpoint.
fn decode_lease(view: &dyn View, lease: LeaseId, row: &[u8]) -> io::Result<LeaseRow> {
    let checkpoint = view.get(Column::Lease, &checkpoint_key(lease))?;
    let checkpoint = checkpoint.map(|row| record::decode(&row)).transpose()?;
    Ok(LeaseRow { checkpoint, ..record::decode(row)? })
}

/// Returns the keys attached to a lease, in order.
pub(crate) fn attached_keys(view: &dyn View, lease: LeaseId) -> io::Result<Vec<Key>> {
    let mut from = lease_key(lease);
    let end = crate::storage::columns::prefix_end(&from);
    // The lease's own row comes first.
    from.push(0);
    let mut keys = Vec::new();
    view.scan(Column::Lease, &from, end.as_deref(), &mut |key, _| {
        keys.push(stored_key(key.get(8..).unwrap_or_default())?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(keys)
}

fn lease_key(lease: LeaseId) -> Vec<u8> {
    lease.0.get().to_be_bytes().to_vec()
}

fn checkpoint_key(lease: LeaseId) -> Vec<u8> {
    [0, lease.0.get()].map(u64::to_be_bytes).concat()
}

fn attached_key(lease: LeaseId, key: &Key) -> Vec<u8> {
    let mut bytes = lease_key(lease);
    bytes.extend(key.as_str().as_bytes());
    bytes
}
