//! The state machine: transactions over a key space of many versions, as in etcd.
//!
//! Invariant: every node applies the same commands in the same order and ends up equal, so nothing here reads a clock, draws a random
//! number, depends on hash order or knows a kind (D2). What is applied, with which entry and under which membership, is one batch.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use quorate_proto::{
    ids::RequestId,
    kv::{
        key::Key,
        lease::LeaseId,
        query::Row,
        txn::{Command, CommandOutcome, CommandRefusal, Document, Outcome, Revision, Txn, Versioned, Write},
        watch::{Event, Update},
    },
};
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
mod read;
mod write_set;

use self::write_set::{Before, Change, Draft};

use self::dedup::{Answered, Known};
pub(crate) use cache::{Cache, Present};
pub(crate) use compaction::sweep;
pub(crate) use conditional_txn::looks_at_too_much;
pub(crate) use dedup::ANSWERS;
pub(crate) use key_count::Count;
pub(crate) use key_meta::Outline;
pub(crate) use leases::{LeaseChange, LeaseRow, attached, leases};
pub(crate) use meta::Meta;
pub(crate) use read::{Past, Replay, at, check, each_present, page_of_one, present, query, replay, rows, rows_outside};

/// The newest changes are kept in memory, for watches, until they come to so many bytes.
pub(crate) const RECENT: usize = 4 << 20;

/// What a key holds as of one of its versions, in `kv_hist`; nothing as of a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Current {
    pub(crate) created: Revision,
    pub(crate) modified: Revision,
    /// How often it was written since it was created; 1 at first.
    pub(crate) version: u64,
    /// The lease it is attached to; 0 for none.
    pub(crate) lease: u64,
    pub(crate) value: Bytes,
}

impl Current {
    pub(crate) fn versioned(&self) -> Versioned {
        Versioned { document: Document(self.value.clone()), created: self.created, modified: self.modified }
    }

    pub(crate) fn row(&self, key: &Key) -> Row {
        Outline::from(self.clone()).into_row(key)
    }

    /// What a whole row was made of.
    fn of(row: &Row) -> Self {
        Self {
            created: row.created,
            modified: row.modified,
            version: row.version,
            lease: row.lease.map_or(0, |lease| lease.0.get()),
            value: row.document.as_ref().map_or_else(Bytes::new, |document| document.0.clone()),
        }
    }
}

/// What one operation of a revision did, in `kv_rev`. The document is in `kv_hist`.
///
/// Before it stands which revision had written what was there before, so that nobody has to look for that: 0 if nothing was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Operation {
    key: Key,
    deleted: bool,
}

impl Operation {
    /// Reads a row, and what stands before it; `None` in the first two formats.
    fn read(row: &[u8]) -> io::Result<(Self, Option<Revision>)> {
        let (before, envelope) = record::number(row);
        Ok((record::decode(envelope)?, before.map(Revision)))
    }
}

/// Entries that are being applied: a view of the state, and what they change on top of it.
pub(crate) struct Applying<'a> {
    view: &'a dyn View,
    /// The newest revision in the view: what is newer is in `updates`.
    base: Revision,
    meta: Meta,
    batch: Batch,
    rows: BTreeMap<Key, Option<Current>>,
    /// Where in `answered` requests of these entries are.
    answers: BTreeMap<RequestId, usize>,
    updates: Vec<Update>,
    /// So many of them, the oldest, are more than is kept for watches, and do not say what was there before.
    left_out: usize,
    /// What the others weigh.
    weight: usize,
    /// Whether a watch here wants to know what was there before, however large it is.
    previous: bool,
    /// The newest revision that does not say it for that.
    untold: Revision,
    leases: BTreeMap<LeaseId, Option<LeaseRow>>,
    attached: BTreeMap<(LeaseId, Key), bool>,
    granted: Vec<LeaseChange>,
    hashes: Vec<(Revision, u32)>,
    limit: u64,
    /// What the state knew about itself in the view.
    stored: Meta,
    /// What of the view is in memory; whoever only reads does without.
    cache: Option<&'a Cache>,
    /// The answers that come in, in order.
    answered: Vec<(RequestId, CommandOutcome)>,
    /// Bytes of values that were replaced or deleted.
    outdated: u64,
}

/// What applying some entries comes to.
pub(crate) struct Applied {
    /// To be written whole.
    pub(crate) batch: Batch,
    /// What the batch makes of `sm_meta`.
    pub(crate) meta: Meta,
    /// What happened, by revision, with what was there before.
    pub(crate) updates: Vec<Update>,
    /// Whether more happened before that, which watches have to read in the store.
    pub(crate) left_out: bool,
    /// Up to this revision, updates may lack what was there before: who wants to know that has to read it in the store.
    pub(crate) untold: Revision,
    /// Which leases were granted or have ended, in order.
    pub(crate) leases: Vec<LeaseChange>,
    /// The hash at each revision.
    pub(crate) hashes: Vec<(Revision, u32)>,
    /// Bytes of values that were replaced or deleted: so much more of the past there is.
    pub(crate) outdated: u64,
    /// What becomes of the answers that are kept.
    answered: Answered,
    /// The present of each key that was written.
    rows: Vec<(Key, Option<Current>)>,
}

impl<'a> Applying<'a> {
    pub(crate) fn new(view: &'a dyn View, meta: Meta) -> Self {
        Self {
            view,
            base: meta.revision,
            stored: meta.clone(),
            meta,
            batch: Batch::default(),
            rows: BTreeMap::new(),
            answers: BTreeMap::new(),
            updates: Vec::new(),
            left_out: 0,
            weight: 0,
            previous: false,
            untold: Revision(0),
            leases: BTreeMap::new(),
            attached: BTreeMap::new(),
            granted: Vec::new(),
            hashes: Vec::new(),
            limit: ANSWERS,
            cache: None,
            answered: Vec::new(),
            outdated: 0,
        }
    }

    /// Takes from here what of the view is in memory: without it, no commands can be applied.
    pub(crate) const fn with(mut self, cache: &'a Cache) -> Self {
        self.cache = Some(cache);
        self
    }

    /// Has updates say what was there before even if that has to be read for it.
    pub(crate) const fn with_previous(mut self, wanted: bool) -> Self {
        self.previous = wanted;
        self
    }

    /// Applies one entry. Commands have an outcome, but for one that may have been done so long ago that its answer is no longer kept.
    ///
    /// # Errors
    /// If the state cannot be read, or the command was written by a newer version: this node cannot go on without an upgrade.
    pub(crate) fn apply(&mut self, entry: &record::Entry) -> io::Result<Option<CommandOutcome>> {
        self.meta.applied = Some(entry.id);
        match &entry.body {
            Body::Blank => Ok(None),
            Body::Membership(membership) => {
                self.meta.membership = record::StoredMembership { log: Some(entry.id), membership: membership.clone() };
                Ok(None)
            }
            Body::Command(command) => {
                let (since, command) = record::command(command)?;
                self.once(&command, since, entry.id.index)
            }
        }
    }

    /// Does what a command says, whoever asked for it and however often.
    fn execute(&mut self, command: &Command, index: u64) -> io::Result<CommandOutcome> {
        match command {
            Command::Apply { txn, .. } => self.transact(txn).map(CommandOutcome::from),
            Command::Branch { branch, .. } => self.branch(branch),
            Command::Compact { revision, .. } => Ok(self.compact(*revision)),
            Command::Grant { lease, ttl_seconds, .. } => self.grant(*lease, *ttl_seconds, index),
            Command::Revoke { lease, granted, .. } => self.revoke(*lease, *granted),
        }
    }

    pub(crate) fn finish(mut self) -> io::Result<Applied> {
        let rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().collect();
        let answered = self.store_answers()?;
        self.store_leases()?;
        self.meta.store_since(&self.stored, &mut self.batch)?;
        Ok(Applied {
            batch: self.batch,
            meta: self.meta,
            updates: self.updates.into_iter().skip(self.left_out).collect(),
            left_out: self.left_out > 0,
            untold: self.untold,
            leases: self.granted,
            hashes: self.hashes,
            outdated: self.outdated,
            answered,
            rows,
        })
    }

    fn transact(&mut self, txn: &Txn) -> io::Result<Outcome> {
        for compare in &txn.compares {
            if self.outline(&compare.key)?.map(|row| row.modified) != compare.seen {
                return Ok(Outcome::Stale(compare.key.clone()));
            }
        }
        let revision = self.next_revision();
        if let [write] = txn.writes.as_slice() {
            // Most transactions write one key: no other write of theirs is to be seen before they are done.
            let key = write.key().clone();
            let before = self.outline(&key)?;
            let next = match write {
                Write::Put(_, document) => Some(Current::written(before.as_ref(), revision, document, None)),
                Write::Delete(_) => None,
            };
            let change = Change { key, before: Before::Known(before), next };
            return self.revise(revision, std::iter::once(change)).map(Outcome::Applied);
        }
        let mut draft = Draft::new(revision);
        for write in &txn.writes {
            match write {
                Write::Put(key, document) => draft.put(self, key, document, None)?,
                Write::Delete(key) => draft.delete(self, key)?,
            }
        }
        self.commit(draft).map(Outcome::Applied)
    }

    /// What revision the next transaction that writes takes.
    const fn next_revision(&self) -> Revision {
        Revision(self.meta.revision.0 + 1)
    }

    /// Lets go of what was before a revision. What that frees is swept away later, by every node for itself.
    fn compact(&mut self, revision: Revision) -> CommandOutcome {
        let (oldest, at) = (self.meta.compacted, self.meta.revision);
        if revision <= oldest {
            return CommandOutcome::Refused(CommandRefusal::Compacted { oldest });
        }
        if revision > at {
            return CommandOutcome::Refused(CommandRefusal::FutureRevision { asked: revision, at });
        }
        self.meta.compacted = revision;
        CommandOutcome::Compacted(revision)
    }

    /// Takes what a transaction came to. The newest revision then.
    fn commit(&mut self, draft: Draft) -> io::Result<Revision> {
        let (revision, changed) = draft.changed();
        self.revise(revision, changed.into_iter())
    }

    /// Makes the next revision of changes, unless they change nothing. The newest revision then.
    fn revise(&mut self, revision: Revision, changed: impl ExactSizeIterator<Item = Change>) -> io::Result<Revision> {
        let mut events = Vec::with_capacity(changed.len());
        for Change { key, before, next } in changed {
            let before = match before {
                Before::Known(before) => before,
                Before::Unread => self.outline(&key)?,
            };
            // A key that was made and deleted within one transaction was never there.
            if before.is_some() || next.is_some() {
                let event = self.change(revision, key, before, next, events.len())?;
                self.weight += event.weight();
                events.push(event);
                if self.weight > RECENT {
                    self.leave_out(&mut events);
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

    /// Leaves it to watches to read in the store what has happened so far, up to this revision. A deletion is small, but what was there before
    /// may be more than there is memory.
    fn leave_out(&mut self, events: &mut [Event]) {
        for update in self.updates.iter_mut().skip(self.left_out.saturating_sub(1)) {
            update.events.iter_mut().for_each(|event| event.before = None);
        }
        events.iter_mut().for_each(|event| event.before = None);
        self.left_out = self.updates.len() + 1;
        self.weight = 0;
    }

    fn change(
        &mut self,
        revision: Revision,
        key: Key,
        before: Option<Outline>,
        next: Option<Current>,
        place: usize,
    ) -> io::Result<Event> {
        self.outdated += before.as_ref().map_or(0, |row| row.size as u64);
        let [was, is] = [before.is_some(), next.is_some()].map(u64::from);
        self.meta.keys = self.meta.keys.map(|keys| keys.wrapping_add(is).wrapping_sub(was));
        let history = record::encode(&next)?;
        let replaced = before.as_ref().map_or(0, |row| row.modified.0);
        let operation = Operation { key, deleted: next.is_none() };
        let done = record::encode_numbered(replaced, &operation)?;
        let key = operation.key;
        self.meta.hash = hash(self.meta.hash, revision, record::number(&done).1, &history);
        let place = u32::try_from(place).map_err(io::Error::other)?;
        self.batch.put(Column::History, columns::history_key(key.as_str(), revision), history);
        self.batch.put(Column::Revisions, columns::revision_key(revision, place), done);
        let left = before.as_ref().and_then(|row| LeaseId::new(row.lease));
        self.attach(&key, left, next.as_ref().and_then(|row| LeaseId::new(row.lease)))?;
        let event = Event {
            now: next.as_ref().map(|row| row.row(&key)),
            before: self.told(revision, &key, before)?,
            key: key.clone(),
        };
        self.rows.insert(key, next);
        Ok(event)
    }

    /// What watches are told of what was there before a revision, which is not among `rows` yet.
    fn told(&mut self, revision: Revision, key: &Key, before: Option<Outline>) -> io::Result<Option<Row>> {
        match before {
            Some(row) if !row.is_whole() => {
                if self.previous {
                    return Ok(self.current(key)?.map(|row| row.row(key)));
                }
                self.untold = revision;
                Ok(None)
            }
            before => Ok(before.map(|row| row.into_row(key))),
        }
    }

    /// What a key holds, with its value: that may have to be read.
    fn current(&self, key: &Key) -> io::Result<Option<Current>> {
        let Some(row) = self.outline(key)? else { return Ok(None) };
        // What these entries wrote is whole, so what is not is in the view as it was remembered.
        row.whole().map_or_else(|| present(self.view, key), |row| Ok(Some(row)))
    }

    /// What a key holds, without its value if that is not in memory.
    fn outline(&self, key: &Key) -> io::Result<Option<Outline>> {
        if let Some(row) = self.rows.get(key) {
            return Ok(row.clone().map(Outline::from));
        }
        match self.cache.and_then(|cache| cache.row(key)) {
            Some(row) => Ok(row),
            None => Ok(present(self.view, key)?.map(Outline::from)),
        }
    }
}

/// Folds a change into the hash of the state, which is equal on all nodes at equal revisions.
fn hash(before: u32, revision: Revision, operation: &[u8], history: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&before.to_be_bytes());
    hasher.update(&revision.0.to_be_bytes());
    hasher.update(operation);
    hasher.update(history);
    hasher.finalize()
}

/// Reads a row of `kv_rev`: which key it is about, whether that was deleted, and the revision of what was there before, if the row says it.
pub(crate) fn operation(row: &[u8]) -> io::Result<(Key, bool, Option<Revision>)> {
    let (Operation { key, deleted }, before) = Operation::read(row)?;
    Ok((key, deleted, before))
}

/// Reads a key as it was written down.
pub(crate) fn stored_key(key: &[u8]) -> io::Result<Key> {
    let text = std::str::from_utf8(key).map_err(|error| record::damaged(error.to_string()))?;
    Key::parse(text).map_err(|error| record::damaged(error.to_string()))
}

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod tests;
