//! The MVCC state machine: transactions over a multi-version key space, as in etcd.
//!
//! Invariant: all nodes apply the same commands in the same order and reach the same state. This
//! module therefore uses no clock, randomness or hash iteration order, and knows nothing about
//! resource kinds. State changes, the applied log ID and the membership are written in one atomic
//! batch.

use std::{collections::BTreeMap, io};

use quorate_proto::{
    ids::RequestId,
    kv::{
        key::Key,
        lease::LeaseId,
        query::Row,
        txn::{Command, CommandOutcome, CommandRejection, Outcome, Revision, Txn, Write},
        watch::{Event, Update},
    },
};
pub(crate) use quorate_store_format::{KeyVersion, record::stored_key};
use serde::{Deserialize, Serialize};

use crate::{
    record::{self, Body},
    storage::{
        Batch, View,
        columns::{self, Column},
    },
};

mod cache;
mod compaction;
mod conditional_txn;
mod dedup;
mod key_count;
mod key_meta;
pub(crate) mod leases;
mod meta;
mod oldest_revision;
mod read;
mod write_set;

use self::write_set::{KeyChange, PreviousState, WriteSet};

use self::dedup::{DedupIndex, DedupUpdate};
pub(crate) use cache::{ApplyCache, KeyCache};
pub(crate) use compaction::compaction_step;
pub(crate) use conditional_txn::exceeds_scan_limit;
pub(crate) use dedup::{MAX_OUTCOMES, redact_outcomes};
pub(crate) use key_count::KeyCounter;
pub(crate) use key_meta::KeyMeta;
pub(crate) use leases::{LeaseChange, LeaseRow, attached_keys, leases};
pub(crate) use meta::{MIN_REVISION_BUMP, Meta};
pub(crate) use oldest_revision::oldest_update;
pub(crate) use read::{
    HistoricalRead, Replay, check, current_version, for_each_current, query, read_at, replay, rows, rows_outside,
    single_key_page,
};

/// Size limit for the recent changes held in memory for watches, in bytes.
pub(crate) const MAX_RECENT_BYTES: usize = 4 << 20;

/// One operation of a revision, as stored in `kv_rev`. The document is in `kv_hist`.
///
/// The row is prefixed with the revision of the replaced version, or 0 if there was none, which
/// saves a lookup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RevisionOp {
    key: Key,
    deleted: bool,
}

impl RevisionOp {
    /// Decodes a row and its previous revision.
    fn read(row: &[u8]) -> io::Result<(Self, Revision)> {
        let (before, envelope) = record::split_number(row);
        let before = before.ok_or_else(|| record::corruption_error("invalid kv_rev row".to_owned()))?;
        Ok((record::decode(envelope)?, Revision(before)))
    }
}

/// A batch of log entries being applied: a view of the state plus their pending changes.
pub(crate) struct ApplyBatch<'a> {
    view: &'a dyn View,
    /// The newest revision in the view. Later ones are in `updates`.
    base: Revision,
    meta: Meta,
    batch: Batch,
    rows: BTreeMap<Key, Option<KeyVersion>>,
    /// Index into `outcomes` for each request in this batch.
    outcome_index: BTreeMap<RequestId, usize>,
    updates: Vec<Update>,
    /// Number of leading updates that exceed the watch buffer. Their previous values are dropped.
    overflowed: usize,
    /// Size of the remaining updates.
    weight: usize,
    /// Whether a local watch needs previous values, regardless of their size.
    needs_previous: bool,
    /// The newest revision whose previous value was omitted because of its size.
    previous_omitted_until: Revision,
    leases: BTreeMap<LeaseId, Option<LeaseRow>>,
    attached: BTreeMap<(LeaseId, Key), bool>,
    granted: Vec<LeaseChange>,
    hashes: Vec<(Revision, u32)>,
    limit: u64,
    /// The metadata as stored in the view.
    stored: Meta,
    /// Cache of recently used keys and of the deduplication index. `None` for read-only use.
    cache: Option<&'a ApplyCache>,
    /// The outcomes of this batch's requests, in order.
    outcomes: Vec<(RequestId, CommandOutcome)>,
    /// Total size of the values that were replaced or deleted, in bytes.
    superseded_bytes: u64,
}

/// The result of applying a batch of entries.
pub(crate) struct ApplyResult {
    /// The changes, to be written atomically.
    pub(crate) batch: Batch,
    /// The contents of `sm_meta` after the batch.
    pub(crate) meta: Meta,
    /// The events of each revision, with previous values.
    pub(crate) updates: Vec<Update>,
    /// Whether earlier updates were omitted, which watches must read from the store.
    pub(crate) overflowed: bool,
    /// Updates up to this revision may lack previous values. A watch that needs them must read the
    /// store.
    pub(crate) previous_omitted_until: Revision,
    /// Lease grants and revocations, in order.
    pub(crate) leases: Vec<LeaseChange>,
    /// The hash at each revision.
    pub(crate) hashes: Vec<(Revision, u32)>,
    /// Total size of the values that were replaced or deleted, which is the growth of the MVCC
    /// history.
    pub(crate) superseded_bytes: u64,
    /// The changes to the deduplication index.
    dedup_update: DedupUpdate,
    /// The current version of each written key.
    rows: Vec<(Key, Option<KeyVersion>)>,
}

impl<'a> ApplyBatch<'a> {
    pub(crate) fn new(view: &'a dyn View, meta: Meta) -> Self {
        Self {
            view,
            base: meta.revision,
            stored: meta.clone(),
            meta,
            batch: Batch::default(),
            rows: BTreeMap::new(),
            outcome_index: BTreeMap::new(),
            updates: Vec::new(),
            overflowed: 0,
            weight: 0,
            needs_previous: false,
            previous_omitted_until: Revision(0),
            leases: BTreeMap::new(),
            attached: BTreeMap::new(),
            granted: Vec::new(),
            hashes: Vec::new(),
            limit: MAX_OUTCOMES,
            cache: None,
            outcomes: Vec::new(),
            superseded_bytes: 0,
        }
    }

    /// Attaches the cache, which is required for applying commands.
    pub(crate) const fn with_cache(mut self, cache: &'a ApplyCache) -> Self {
        self.cache = Some(cache);
        self
    }

    /// Includes previous values in updates, even if they must be read from the store.
    pub(crate) const fn with_previous(mut self, enabled: bool) -> Self {
        self.needs_previous = enabled;
        self
    }

    /// Applies one entry. Returns the outcome of a command, unless it may have run so long ago that
    /// its outcome has been evicted.
    ///
    /// # Errors
    /// Fails if the state cannot be read, or if a newer version wrote the command, in which case
    /// this node needs an upgrade.
    pub(crate) fn apply(&mut self, entry: &record::Entry) -> io::Result<Option<CommandOutcome>> {
        self.meta.applied = Some(entry.id);
        if self.meta.leaderships.apply(entry)? {
            return Ok(None);
        }
        match &entry.body {
            Body::Blank => Ok(None),
            Body::Membership(membership) => {
                self.meta.membership = record::StoredMembership { log: Some(entry.id), membership: membership.clone() };
                Ok(None)
            }
            Body::Command(command) => {
                let (since, command) = record::decode_command(command)?;
                self.execute_once(&command, since, entry.id.index)
            }
        }
    }

    /// Executes a command without deduplication.
    fn execute(&mut self, command: &Command, index: u64) -> io::Result<CommandOutcome> {
        match command {
            Command::Apply { txn, .. } => self.transact(txn).map(CommandOutcome::from),
            Command::Conditional { branch, .. } => self.conditional_txn(branch),
            Command::Compact { revision, .. } => self.compact(*revision),
            Command::Grant { lease, ttl_seconds, .. } => self.grant(*lease, *ttl_seconds, index),
            Command::Revoke { lease, granted, .. } => self.revoke(*lease, *granted),
            Command::Checkpoint { term, leases, .. } => self.checkpoint(*term, leases, index),
        }
    }

    pub(crate) fn finish(mut self) -> io::Result<ApplyResult> {
        let rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().collect();
        let dedup_update = self.store_outcomes()?;
        self.store_leases()?;
        self.meta.store_since(&self.stored, &mut self.batch)?;
        Ok(ApplyResult {
            batch: self.batch,
            meta: self.meta,
            updates: self.updates.into_iter().skip(self.overflowed).collect(),
            overflowed: self.overflowed > 0,
            previous_omitted_until: self.previous_omitted_until,
            leases: self.granted,
            hashes: self.hashes,
            superseded_bytes: self.superseded_bytes,
            dedup_update,
            rows,
        })
    }

    fn transact(&mut self, txn: &Txn) -> io::Result<Outcome> {
        for compare in &txn.compares {
            if self.key_meta(&compare.key)?.map(|row| row.modified) != compare.seen {
                return Ok(Outcome::Stale(compare.key.clone()));
            }
        }
        let revision = self.next_revision();
        if let [write] = txn.writes.as_slice() {
            // Fast path: most transactions write one key, so there are no earlier writes of their
            // own to consider.
            let key = write.key().clone();
            let before = self.key_meta(&key)?;
            let next = match write {
                Write::Put(_, document) => {
                    Some(write_set::version_after_put(before.as_ref(), revision, document, None))
                }
                Write::Delete(_) => None,
            };
            let change = KeyChange { key, before: PreviousState::Known(before), next };
            return self.commit_changes(revision, std::iter::once(change)).map(Outcome::Applied);
        }
        let mut write_set = WriteSet::new(revision);
        for write in &txn.writes {
            match write {
                Write::Put(key, document) => write_set.put(self, key, document, None)?,
                Write::Delete(key) => write_set.delete(self, key)?,
            }
        }
        self.commit(write_set).map(Outcome::Applied)
    }

    /// Returns the revision of the next writing transaction.
    const fn next_revision(&self) -> Revision {
        Revision(self.meta.revision.0 + 1)
    }

    /// Compacts the history before a revision. Each node removes the rows later, by physical
    /// compaction.
    fn compact(&mut self, revision: Revision) -> io::Result<CommandOutcome> {
        let (oldest, current) = (self.meta.compacted, self.meta.revision);
        if revision <= oldest {
            return Ok(CommandOutcome::Rejected(CommandRejection::Compacted { oldest }));
        }
        if revision > current {
            return Ok(CommandOutcome::Rejected(CommandRejection::FutureRevision { requested: revision, current }));
        }
        self.keep_operations(revision)?;
        self.meta.compacted = revision;
        Ok(CommandOutcome::Compacted(revision))
    }

    /// Commits a write set and returns the resulting revision.
    fn commit(&mut self, write_set: WriteSet) -> io::Result<Revision> {
        let (revision, changed) = write_set.into_changes();
        self.commit_changes(revision, changed.into_iter())
    }

    /// Commits `changed` as the next revision, unless it changes nothing. Returns the resulting
    /// revision.
    fn commit_changes(
        &mut self,
        revision: Revision,
        changed: impl ExactSizeIterator<Item = KeyChange>,
    ) -> io::Result<Revision> {
        let mut events = Vec::with_capacity(changed.len());
        for KeyChange { key, before, next } in changed {
            let before = match before {
                PreviousState::Known(before) => before,
                PreviousState::Unread => self.key_meta(&key)?,
            };
            // A key that is created and deleted in the same transaction leaves no trace.
            if before.is_some() || next.is_some() {
                let event = self.record_change(revision, key, before, next, events.len())?;
                self.weight += event.weight();
                events.push(event);
                if self.weight > MAX_RECENT_BYTES {
                    self.overflow_updates(&mut events);
                }
            }
        }
        if !events.is_empty() {
            self.meta.revision = revision;
            self.hashes.push((revision, self.meta.hash));
            self.updates.push(Update { revision, events });
        }
        Ok(self.meta.revision)
    }

    /// Drops the previous values of all updates so far, including this revision, and makes watches
    /// read them from the store. A deletion is small, but the deleted values may not fit in memory.
    fn overflow_updates(&mut self, events: &mut [Event]) {
        for update in self.updates.iter_mut().skip(self.overflowed.saturating_sub(1)) {
            update.events.iter_mut().for_each(|event| event.before = None);
        }
        events.iter_mut().for_each(|event| event.before = None);
        self.overflowed = self.updates.len() + 1;
        self.weight = 0;
    }

    fn record_change(
        &mut self,
        revision: Revision,
        key: Key,
        before: Option<KeyMeta>,
        next: Option<KeyVersion>,
        position: usize,
    ) -> io::Result<Event> {
        self.superseded_bytes += before.as_ref().map_or(0, |row| row.size as u64);
        let [was, is] = [before.is_some(), next.is_some()].map(u64::from);
        self.meta.keys = self.meta.keys.map(|keys| keys.wrapping_add(is).wrapping_sub(was));
        let history = record::encode(&next)?;
        let replaced = before.as_ref().map_or(0, |row| row.modified.0);
        let operation = RevisionOp { key, deleted: next.is_none() };
        let done = record::encode_numbered(replaced, &operation)?;
        let key = operation.key;
        self.meta.hash = hash(self.meta.hash, revision, record::split_number(&done).1, &history);
        let position = u32::try_from(position).map_err(io::Error::other)?;
        self.batch.put(Column::History, columns::history_key(key.as_str(), revision), history);
        self.batch.put(Column::Revisions, columns::revision_key(revision, position), done);
        let left = before.as_ref().and_then(|row| LeaseId::new(row.lease));
        self.attach(&key, left, next.as_ref().and_then(|row| LeaseId::new(row.lease)))?;
        let event = Event {
            now: next.as_ref().map(|row| row.row(&key)),
            before: self.previous_row(revision, &key, before)?,
            key: key.clone(),
        };
        self.rows.insert(key, next);
        Ok(event)
    }

    /// Returns the previous value for a watch event. Must be called before the change is added to
    /// `rows`.
    fn previous_row(&mut self, revision: Revision, key: &Key, before: Option<KeyMeta>) -> io::Result<Option<Row>> {
        match before {
            Some(row) if !row.has_value() => {
                if self.needs_previous {
                    return Ok(self.current(key)?.map(|row| row.row(key)));
                }
                self.previous_omitted_until = revision;
                Ok(None)
            }
            before => Ok(before.map(|row| row.into_row(key))),
        }
    }

    /// Returns a key's current version with its value, reading it from the store if necessary.
    fn current(&self, key: &Key) -> io::Result<Option<KeyVersion>> {
        let Some(row) = self.key_meta(key)? else { return Ok(None) };
        // Keys written by this batch always have their values, so a missing value is unchanged in
        // the view.
        row.into_version().map_or_else(|| current_version(self.view, key), |row| Ok(Some(row)))
    }

    /// Returns a key's current metadata, with the value only if it is in memory.
    fn key_meta(&self, key: &Key) -> io::Result<Option<KeyMeta>> {
        if let Some(row) = self.rows.get(key) {
            return Ok(row.clone().map(KeyMeta::from));
        }
        match self.cache.and_then(|cache| cache.row(key)) {
            Some(row) => Ok(row),
            None => Ok(current_version(self.view, key)?.map(KeyMeta::from)),
        }
    }
}

/// Folds a change into the state hash, which is equal on all nodes at the same revision.
fn hash(before: u32, revision: Revision, operation: &[u8], history: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&before.to_be_bytes());
    hasher.update(&revision.0.to_be_bytes());
    hasher.update(operation);
    hasher.update(history);
    hasher.finalize()
}

/// Decodes a `kv_rev` row into the key, whether it was deleted, and the previous revision.
pub(crate) fn decode_operation(row: &[u8]) -> io::Result<(Key, bool, Revision)> {
    let (RevisionOp { key, deleted }, before) = RevisionOp::read(row)?;
    Ok((key, deleted, before))
}

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod tests;
