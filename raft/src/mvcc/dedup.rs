//! Request deduplication: stores the outcome of each request, which makes retries idempotent.
//!
//! Outcomes have sequence numbers in apply order. Outcomes of entries applied together share a
//! `dedup` row. Nodes may split rows differently, but they evict the same outcomes at the same
//! entries.
//!
//! Invariant: the table is bounded by [`MAX_OUTCOMES`] entries of at most [`MAX_OUTCOME_SIZE`]
//! bytes, and evicts in apply order, never by time. A request found here is not executed again, nor
//! is one whose outcome may have been evicted. To detect that, a request carries the sequence
//! number at the proposing node's first attempt. That node does not know when the client first
//! tried.

use std::{
    collections::VecDeque,
    hash::{BuildHasher as _, RandomState},
    io,
    ops::{ControlFlow, Range},
};

use hashbrown::HashTable;
use quorate_proto::{
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxnResult, OperationResult},
        query::Row,
        txn::{Command, CommandOutcome, Revision},
    },
};

use super::{ApplyBatch, Meta};
use crate::{
    record,
    storage::{
        Batch, View,
        columns::{self, Column},
    },
    testing::mutants::{self, Mutant},
};

/// Number of outcomes retained for retries, which covers one minute at 1,000 writes per second.
/// Tests retain fewer in order to exercise eviction.
pub(crate) const MAX_OUTCOMES: u64 = if cfg!(test) { 1024 } else { 65_536 };

/// Maximum size of an outcome that is stored in full, in bytes. A larger one omits the
/// transaction's read results, which a retry can read again. This bounds the table at 256 MiB.
pub(super) const MAX_OUTCOME_SIZE: usize = 4 << 10;

/// Maximum outcomes per row. A lookup decodes the whole row.
const OUTCOMES_PER_ROW: usize = 64;

/// In-memory index of the stored outcomes. Nearly every request is new, and establishing that on
/// disk would cost more than executing it.
#[derive(Debug, Default)]
pub(crate) struct DedupIndex {
    /// Sequence numbers of the retained outcomes.
    sequences: Range<u64>,
    /// Their request IDs, in order.
    order: VecDeque<RequestId>,
    /// The newest sequence number of each request, keyed by the hash of its ID.
    newest: HashTable<u64>,
    hasher: RandomState,
    /// The first sequence number of each row. A row extends to the start of the next.
    rows: VecDeque<u64>,
}

/// The changes that a batch makes to the deduplication index.
#[derive(Debug, Default)]
pub(crate) struct DedupUpdate {
    /// The new requests, in order.
    requests: Vec<RequestId>,
    /// The first sequence number of each new row.
    rows: Vec<u64>,
    /// Number of oldest outcomes to evict.
    evicted: usize,
}

impl DedupIndex {
    /// Builds the index from a view.
    ///
    /// # Errors
    /// Fails if outcomes are unreadable or missing.
    pub(crate) fn load(view: &dyn View, meta: &Meta) -> io::Result<Self> {
        let retained = meta.outcomes.clone();
        let mut dedup = Self { sequences: retained.start..retained.start, ..Self::default() };
        let (from, to) = (columns::dedup_key(0), columns::dedup_key(retained.end));
        view.scan(Column::Dedup, &from, Some(&to), &mut |key, row| {
            let first = columns::parse_dedup_key(key)
                .ok_or_else(|| record::corruption_error("invalid dedup key".to_owned()))?;
            let row: Vec<(RequestId, CommandOutcome)> = record::decode(row)?;
            dedup.rows.push_back(first);
            for (sequence, (request, _)) in (first..).zip(row) {
                if sequence >= retained.start {
                    dedup.add(request);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if dedup.sequences != retained {
            return Err(record::corruption_error(format!(
                "request outcomes between {} and {} are missing",
                retained.start, retained.end
            )));
        }
        Ok(dedup)
    }

    /// Updates the index after a batch has been written.
    pub(crate) fn apply_update(&mut self, update: DedupUpdate) {
        self.rows.extend(update.rows);
        // Evict before inserting, or the collections would grow to twice the capacity.
        let before = update.evicted.min(self.order.len());
        self.evict(before);
        update.requests.into_iter().for_each(|request| self.add(request));
        self.evict(update.evicted - before);
        while self.rows.get(1).is_some_and(|next| *next <= self.sequences.start) {
            self.rows.pop_front();
        }
    }

    /// Returns `true` if the request's outcome is retained.
    pub(crate) fn contains(&self, request: RequestId) -> bool {
        self.sequence_of(request).is_some()
    }

    /// Returns the newest sequence number of a request, if its outcome is retained.
    fn sequence_of(&self, request: RequestId) -> Option<u64> {
        let matches_request =
            |sequence: &u64| request_at(&self.order, *sequence - self.sequences.start) == Some(&request);
        self.newest.find(self.hasher.hash_one(request), matches_request).copied()
    }

    fn add(&mut self, request: RequestId) {
        let Self { sequences, order, newest, hasher, .. } = self;
        let (first, sequence) = (sequences.start, sequences.end);
        order.push_back(request);
        sequences.end += 1;
        let hash = hasher.hash_one(request);
        match newest.find_mut(hash, |older| request_at(order, *older - first) == Some(&request)) {
            Some(older) => *older = sequence,
            None => {
                let rehash =
                    |sequence: &u64| request_at(order, *sequence - first).map_or(0, |request| hasher.hash_one(request));
                newest.insert_unique(hash, sequence, rehash);
            }
        }
    }

    /// Evicts the `count` oldest outcomes.
    fn evict(&mut self, count: usize) {
        for request in self.order.drain(..count.min(self.order.len())) {
            let sequence = self.sequences.start;
            // The request may have been evicted and executed again, with a newer sequence number.
            if let Ok(oldest) = self.newest.find_entry(self.hasher.hash_one(request), |newest| *newest == sequence) {
                oldest.remove();
            }
            self.sequences.start += 1;
        }
    }

    /// Reads a request's outcome from the view, if its sequence number is at least `from`.
    fn read_outcome(&self, view: &dyn View, request: RequestId, from: u64) -> io::Result<Option<CommandOutcome>> {
        let Some(sequence) = self.sequence_of(request).filter(|sequence| *sequence >= from) else { return Ok(None) };
        let missing =
            || record::corruption_error(format!("the request outcome with sequence number {sequence} is missing"));
        let after = self.rows.partition_point(|first| *first <= sequence);
        let first = after.checked_sub(1).and_then(|row| self.rows.get(row)).copied().ok_or_else(missing)?;
        let row = view.get(Column::Dedup, &columns::dedup_key(first))?.ok_or_else(missing)?;
        let row: Vec<(RequestId, CommandOutcome)> = record::decode(&row)?;
        let found = usize::try_from(sequence - first).ok().and_then(|at| row.into_iter().nth(at));
        let (_, outcome) = found.filter(|(id, _)| *id == request).ok_or_else(missing)?;
        Ok(Some(outcome))
    }
}

impl<'a> ApplyBatch<'a> {
    /// Executes a command unless it has run before, and returns its outcome in both cases. Returns
    /// `None` if it is no longer known whether it has run.
    ///
    /// `since` is the number of requests that had completed at the first attempt. A proposer that
    /// omits it never retries.
    pub(super) fn execute_once(
        &mut self,
        command: &Command,
        since: Option<u64>,
        index: u64,
    ) -> io::Result<Option<CommandOutcome>> {
        let request = command.request();
        if let Some(outcome) = self.stored_outcome(request)?.filter(|_| !mutants::is(Mutant::RequestForgotten)) {
            return Ok(Some(outcome));
        }
        // An earlier execution would have a sequence number of at least `since`.
        if since.is_some_and(|since| since < self.meta.outcomes.start) {
            return Ok(None);
        }
        let outcome = self.execute(command, index)?;
        self.outcome_index.insert(request, self.outcomes.len());
        self.outcomes.push((request, trim_outcome(&outcome)?));
        let retained = &mut self.meta.outcomes;
        retained.end += 1;
        retained.start = retained.start.max(retained.end.saturating_sub(self.limit));
        Ok(Some(outcome))
    }

    /// Returns a request's outcome, if it is retained. Nodes batch entries differently, so eviction
    /// takes effect per entry, not per batch.
    fn stored_outcome(&self, request: RequestId) -> io::Result<Option<CommandOutcome>> {
        let from = self.meta.outcomes.start;
        let Some(new) = self.outcome_index.get(&request).copied() else {
            return self.dedup_index()?.read_outcome(self.view, request, from);
        };
        let is_retained = self.stored.outcomes.end + new as u64 >= from;
        Ok(self.outcomes.get(new).filter(|_| is_retained).map(|(_, outcome)| outcome.clone()))
    }

    fn dedup_index(&self) -> io::Result<&'a DedupIndex> {
        let dedup = self.cache.map(|cache| &cache.dedup).filter(|dedup| dedup.sequences == self.stored.outcomes);
        dedup.ok_or_else(|| io::Error::other("the deduplication index does not match the state"))
    }

    /// Adds the rows of the new outcomes to the batch, and deletes the rows whose outcomes are all
    /// evicted.
    pub(super) fn store_outcomes(&mut self) -> io::Result<DedupUpdate> {
        if self.outcomes.is_empty() {
            return Ok(DedupUpdate::default());
        }
        let (dedup, retained) = (self.dedup_index()?, &self.meta.outcomes);
        let mut rows = Vec::new();
        for (first, row) in
            (self.stored.outcomes.end..).step_by(OUTCOMES_PER_ROW).zip(self.outcomes.chunks(OUTCOMES_PER_ROW))
        {
            if first + row.len() as u64 > retained.start {
                self.batch.put(Column::Dedup, columns::dedup_key(first), record::encode(&row)?);
                rows.push(first);
            }
        }
        let ends = dedup.rows.iter().skip(1).chain(&rows).copied();
        for (first, end) in dedup.rows.iter().zip(ends) {
            if end > retained.start {
                break;
            }
            self.batch.delete(Column::Dedup, columns::dedup_key(*first));
        }
        let requests = std::mem::take(&mut self.outcomes).into_iter().map(|(request, _)| request).collect();
        let evicted = usize::try_from(retained.start - self.stored.outcomes.start).map_err(io::Error::other)?;
        Ok(DedupUpdate { requests, rows, evicted })
    }
}

/// Returns the request at `offset` from the oldest retained one.
fn request_at(order: &VecDeque<RequestId>, offset: u64) -> Option<&RequestId> {
    order.get(usize::try_from(offset).ok()?)
}

/// Returns the form in which an outcome is stored.
fn trim_outcome(outcome: &CommandOutcome) -> io::Result<CommandOutcome> {
    match outcome {
        CommandOutcome::Conditional(branched) if record::encode(outcome)?.len() > MAX_OUTCOME_SIZE => {
            Ok(CommandOutcome::Conditional(ConditionalTxnResult { results: None, ..branched.clone() }))
        }
        _ => Ok(outcome.clone()),
    }
}

/// Returns the batch that drops the stored read results that contain a value written before
/// `before`. A retry of such a request gets its outcome without results, like one with large results.
///
/// The batch may recreate a row that has just been evicted. The index ignores such a row, and
/// evicts it again after its next load.
pub(crate) fn redact_outcomes(view: &dyn View, before: Revision) -> io::Result<Batch> {
    let mut batch = Batch::default();
    view.scan(Column::Dedup, &columns::dedup_key(0), Some(&columns::dedup_key(u64::MAX)), &mut |key, row| {
        let mut row: Vec<(RequestId, CommandOutcome)> = record::decode(row)?;
        let mut changed = false;
        for (_, outcome) in &mut row {
            if let CommandOutcome::Conditional(outcome) = outcome {
                changed |= outcome.results.take_if(|results| has_value_before(results, before)).is_some();
            }
        }
        if changed {
            batch.put(Column::Dedup, key.to_vec(), record::encode(&row)?);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(batch)
}

fn has_value_before(results: &[OperationResult], before: Revision) -> bool {
    let is_old = |row: &Row| row.document.is_some() && row.modified < before;
    results.iter().any(|result| match result {
        OperationResult::Put(previous) => previous.iter().any(is_old),
        OperationResult::Deleted { previous, .. } => previous.iter().any(is_old),
        OperationResult::Found(page) => page.rows.iter().any(is_old),
        OperationResult::Nested { results, .. } => has_value_before(results, before),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dedup_update(requests: impl IntoIterator<Item = u128>, evicted: usize) -> DedupUpdate {
        DedupUpdate { requests: requests.into_iter().map(RequestId).collect(), rows: Vec::new(), evicted }
    }

    #[test]
    fn capacity_does_not_exceed_the_limit() {
        let (mut dedup, retained) = (DedupIndex::default(), MAX_OUTCOMES as usize);
        for batch in 0..100 {
            let evicted = (dedup.order.len() + 100).saturating_sub(retained);
            dedup.apply_update(dedup_update(batch * 100..(batch + 1) * 100, evicted));
        }
        assert_eq!((dedup.order.len(), dedup.order.capacity()), (retained, retained));
        let remembered: Vec<u128> = (0..10_000).filter(|request| dedup.contains(RequestId(*request))).collect();
        assert_eq!(remembered, (10_000 - retained as u128..10_000).collect::<Vec<_>>());
    }

    #[test]
    fn reexecuted_request_uses_its_newest_sequence() {
        let mut dedup = DedupIndex::default();
        dedup.apply_update(dedup_update([1, 2, 3, 1], 2));
        assert_eq!([1, 2, 3].map(|request| dedup.sequence_of(RequestId(request))), [Some(3), None, Some(2)]);
        dedup.apply_update(dedup_update([4, 2], 2));
        assert_eq!([1, 2, 3, 4].map(|request| dedup.sequence_of(RequestId(request))), [None, Some(5), None, Some(4)]);
    }
}
