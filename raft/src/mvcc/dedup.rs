//! Exactly once: what became of a request is kept for its retries.
//!
//! Answers have places, counted in the order of applying. Those of entries that were applied together are in one row of `dedup`: nodes
//! cut rows differently, and forget the same answers at the same entries all the same.
//!
//! Invariant: what is kept is bounded, in number by [`ANSWERS`] and each in size by [`MAX_KEPT`], in the order of applying and never by a
//! clock. A request that is found here is not done again, nor is one whose answer may have been here and is kept no longer: it says how
//! many places there were when the node that proposes it tried it first. When a client did, that node does not know.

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
        conditional_txn::Branched,
        txn::{Command, CommandOutcome},
    },
};

use super::{Applying, Meta};
use crate::{
    record,
    storage::{
        Batch, View,
        columns::{self, Column},
    },
    testing::mutants::{self, Mutant},
};

/// So many answers are kept for retries, in the order of applying: at a thousand writes a second, those of the last minute. Tests keep
/// fewer, to see what becomes of the others.
pub(crate) const ANSWERS: u64 = if cfg!(test) { 1024 } else { 65_536 };

/// The largest answer that is kept whole, in bytes. What a transaction read is left out of a larger one: all answers together then take
/// no more than 256 MiB, and a retry can read it again.
pub(super) const MAX_KEPT: usize = 4 << 10;

/// A row has at most so many answers: it is read whole for one of them.
const TOGETHER: usize = 64;

/// Whose answers are kept, and where, in memory: nearly every request is new, and to find that out by reading costs more than to do it.
#[derive(Debug, Default)]
pub(crate) struct Known {
    /// The places of the answers.
    places: Range<u64>,
    /// Whose they are.
    order: VecDeque<RequestId>,
    /// The newest place of each request, found by the hash of its id.
    newest: HashTable<u64>,
    hasher: RandomState,
    /// Where rows begin: each reaches to the next one.
    rows: VecDeque<u64>,
}

/// What applying some entries does to the answers that are kept.
#[derive(Debug, Default)]
pub(crate) struct Answered {
    /// Those that come in, in order.
    requests: Vec<RequestId>,
    /// Where their rows begin.
    rows: Vec<u64>,
    /// How many are let go of, from the oldest on.
    forgotten: usize,
}

impl Known {
    /// Reads whose answers are kept in a view.
    ///
    /// # Errors
    /// If they cannot be read, or some are missing.
    pub(crate) fn load(view: &dyn View, meta: &Meta) -> io::Result<Self> {
        let kept = meta.answers.clone();
        let mut known = Self { places: kept.start..kept.start, ..Self::default() };
        // The first format had a row for each place, and one for each answer.
        let (from, to) = (columns::place_key(kept.start), columns::place_key(kept.end));
        view.scan(Column::Dedup, &from, Some(&to), &mut |_, row| {
            known.add(record::decode(row)?);
            Ok(ControlFlow::Continue(()))
        })?;
        let (from, to) = (columns::answers_key(0), columns::answers_key(kept.end));
        view.scan(Column::Dedup, &from, Some(&to), &mut |key, row| {
            let first = columns::answers_of(key).ok_or_else(|| record::damaged("a key of dedup".to_owned()))?;
            let row: Vec<(RequestId, CommandOutcome)> = record::decode(row)?;
            known.rows.push_back(first);
            for (place, (request, _)) in (first..).zip(row) {
                if place >= kept.start {
                    known.add(request);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if known.places != kept {
            return Err(record::damaged(format!("answers between {} and {} are missing", kept.start, kept.end)));
        }
        Ok(known)
    }

    /// Takes in what a batch did, once it was written.
    pub(crate) fn note(&mut self, answered: Answered) {
        self.rows.extend(answered.rows);
        // Those that go make room for those that come: there would else be room for twice as many.
        let before = answered.forgotten.min(self.order.len());
        self.forget(before);
        answered.requests.into_iter().for_each(|request| self.add(request));
        self.forget(answered.forgotten - before);
        while self.rows.get(1).is_some_and(|next| *next <= self.places.start) {
            self.rows.pop_front();
        }
    }

    /// Whether the answer to a request is kept.
    pub(crate) fn has(&self, request: RequestId) -> bool {
        self.place(request).is_some()
    }

    /// The newest place of a request, if its answer is kept.
    fn place(&self, request: RequestId) -> Option<u64> {
        let is_its = |place: &u64| whose(&self.order, *place - self.places.start) == Some(&request);
        self.newest.find(self.hasher.hash_one(request), is_its).copied()
    }

    fn add(&mut self, request: RequestId) {
        let Self { places, order, newest, hasher, .. } = self;
        let (first, place) = (places.start, places.end);
        order.push_back(request);
        places.end += 1;
        let hash = hasher.hash_one(request);
        match newest.find_mut(hash, |older| whose(order, *older - first) == Some(&request)) {
            Some(older) => *older = place,
            None => {
                let again = |place: &u64| whose(order, *place - first).map_or(0, |request| hasher.hash_one(request));
                newest.insert_unique(hash, place, again);
            }
        }
    }

    /// Lets go of so many answers, the oldest ones.
    fn forget(&mut self, answers: usize) {
        for request in self.order.drain(..answers.min(self.order.len())) {
            let place = self.places.start;
            // It may have been forgotten, done again, and have a newer place.
            if let Ok(oldest) = self.newest.find_entry(self.hasher.hash_one(request), |newest| *newest == place) {
                oldest.remove();
            }
            self.places.start += 1;
        }
    }

    /// The answer to a request, if it is kept in the view, from a place on.
    fn answer(&self, view: &dyn View, request: RequestId, from: u64) -> io::Result<Option<CommandOutcome>> {
        let Some(place) = self.place(request).filter(|place| *place >= from) else { return Ok(None) };
        let missing = || record::damaged(format!("the answer at place {place} is missing"));
        let after = self.rows.partition_point(|first| *first <= place);
        let Some(first) = after.checked_sub(1).and_then(|row| self.rows.get(row)).copied() else {
            let row = view.get(Column::Dedup, &columns::request_key(request))?.ok_or_else(missing)?;
            return record::decode(&row).map(Some);
        };
        let row = view.get(Column::Dedup, &columns::answers_key(first))?.ok_or_else(missing)?;
        let row: Vec<(RequestId, CommandOutcome)> = record::decode(&row)?;
        let found = usize::try_from(place - first).ok().and_then(|at| row.into_iter().nth(at));
        let (_, outcome) = found.filter(|(of, _)| *of == request).ok_or_else(missing)?;
        Ok(Some(outcome))
    }
}

impl<'a> Applying<'a> {
    /// Does what a command says, unless it was done before; its outcome in both cases. `None` if nobody knows any more whether it was.
    ///
    /// `since` is how many requests had been answered when it was tried first. Whoever does not say it tries only once.
    pub(super) fn once(
        &mut self,
        command: &Command,
        since: Option<u64>,
        index: u64,
    ) -> io::Result<Option<CommandOutcome>> {
        let request = command.request();
        if let Some(outcome) = self.answer(request)?.filter(|_| !mutants::is(Mutant::RequestForgotten)) {
            return Ok(Some(outcome));
        }
        // Had it been done, its answer would have a place from there on.
        if since.is_some_and(|since| since < self.meta.answers.start) {
            return Ok(None);
        }
        let outcome = self.execute(command, index)?;
        self.answers.insert(request, self.answered.len());
        self.answered.push((request, kept(&outcome)?));
        let kept = &mut self.meta.answers;
        kept.end += 1;
        kept.start = kept.start.max(kept.end.saturating_sub(self.limit));
        Ok(Some(outcome))
    }

    /// The answer to a request, if it is kept. Nodes apply the same entries in different batches: an answer is forgotten from an entry on, not
    /// from the next batch on.
    fn answer(&self, request: RequestId) -> io::Result<Option<CommandOutcome>> {
        let from = self.meta.answers.start;
        let Some(new) = self.answers.get(&request).copied() else {
            return self.known()?.answer(self.view, request, from);
        };
        let is_kept = self.stored.answers.end + new as u64 >= from;
        Ok(self.answered.get(new).filter(|_| is_kept).map(|(_, outcome)| outcome.clone()))
    }

    fn known(&self) -> io::Result<&'a Known> {
        let known = self.cache.map(|cache| &cache.answers).filter(|known| known.places == self.stored.answers);
        known.ok_or_else(|| io::Error::other("what is in memory is of another state"))
    }

    /// Adds the rows of the answers that came in to the batch, and deletes those of which no answer is kept any more.
    pub(super) fn store_answers(&mut self) -> io::Result<Answered> {
        if self.answered.is_empty() {
            return Ok(Answered::default());
        }
        let (known, kept) = (self.known()?, &self.meta.answers);
        let mut rows = Vec::new();
        for (first, row) in (self.stored.answers.end..).step_by(TOGETHER).zip(self.answered.chunks(TOGETHER)) {
            if first + row.len() as u64 > kept.start {
                self.batch.put(Column::Dedup, columns::answers_key(first), record::encode(&row)?);
                rows.push(first);
            }
        }
        let ends = known.rows.iter().skip(1).chain(&rows).copied();
        for (first, end) in known.rows.iter().zip(ends) {
            if end > kept.start {
                break;
            }
            self.batch.delete(Column::Dedup, columns::answers_key(*first));
        }
        let first = known.rows.front().copied().unwrap_or(self.stored.answers.end);
        delete_singly(&mut self.batch, known, kept.start.min(first));
        let requests = std::mem::take(&mut self.answered).into_iter().map(|(request, _)| request).collect();
        let forgotten = usize::try_from(kept.start - self.stored.answers.start).map_err(io::Error::other)?;
        Ok(Answered { requests, rows, forgotten })
    }
}

/// Whose answer stands so many places behind the first.
fn whose(order: &VecDeque<RequestId>, behind: u64) -> Option<&RequestId> {
    order.get(usize::try_from(behind).ok()?)
}

/// Deletes the rows that the first format had for the answers before a place.
fn delete_singly(batch: &mut Batch, known: &Known, before: u64) {
    for (place, request) in (known.places.start..before).zip(&known.order) {
        batch.delete(Column::Dedup, columns::request_key(*request));
        batch.delete(Column::Dedup, columns::place_key(place));
    }
}

/// What is kept of an outcome.
fn kept(outcome: &CommandOutcome) -> io::Result<CommandOutcome> {
    match outcome {
        CommandOutcome::Branched(branched) if record::encode(outcome)?.len() > MAX_KEPT => {
            Ok(CommandOutcome::Branched(Branched { results: None, ..branched.clone() }))
        }
        _ => Ok(outcome.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(requests: impl IntoIterator<Item = u128>, forgotten: usize) -> Answered {
        Answered { requests: requests.into_iter().map(RequestId).collect(), rows: Vec::new(), forgotten }
    }

    #[test]
    fn there_is_room_for_no_more_requests_than_are_remembered() {
        let (mut known, kept) = (Known::default(), ANSWERS as usize);
        for batch in 0..100 {
            let forgotten = (known.order.len() + 100).saturating_sub(kept);
            known.note(answered(batch * 100..(batch + 1) * 100, forgotten));
        }
        assert_eq!((known.order.len(), known.order.capacity()), (kept, kept));
        let remembered: Vec<u128> = (0..10_000).filter(|request| known.has(RequestId(*request))).collect();
        assert_eq!(remembered, (10_000 - kept as u128..10_000).collect::<Vec<_>>());
    }

    #[test]
    fn a_request_that_was_forgotten_and_done_again_is_known_by_its_newest_place() {
        let mut known = Known::default();
        known.note(answered([1, 2, 3, 1], 2));
        assert_eq!([1, 2, 3].map(|request| known.place(RequestId(request))), [Some(3), None, Some(2)]);
        known.note(answered([4, 2], 2));
        assert_eq!([1, 2, 3, 4].map(|request| known.place(RequestId(request))), [None, Some(5), None, Some(4)]);
    }
}
