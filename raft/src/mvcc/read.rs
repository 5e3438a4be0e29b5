//! Reading the key space: at present, at an older revision, what changed since, and whether it is whole.
//!
//! Invariant: what is read is of one revision; nothing older than `compacted_rev` is ever answered, whether it was swept away or not.

use std::{cell::Cell, collections::BTreeMap, io, ops::ControlFlow};

use quorate_proto::{
    codec::cap,
    kv::{
        key::Key,
        query::{MAX_PAGE, MAX_PAGE_BYTES, Page, Query, Row, Select},
        range::KeyRange,
        txn::{CommandRefusal, Revision, Versioned},
        watch::{Event, Update, WatchSpec},
    },
};

use super::{Applying, Current, Draft, Meta, Operation, Outline, stored_key};
use crate::{
    record,
    storage::{
        View,
        columns::{self, Column},
    },
    testing::mutants::{self, Mutant},
};

/// No revision is newer.
const NEWEST: Revision = Revision(u64::MAX);

/// Whoever has passed over so many versions of one key looks for the next one instead: that costs about as much.
const PASSED: u32 = 16;

/// What an answer may still hold.
pub(super) struct Budget {
    rows: u32,
    bytes: usize,
    used: bool,
}

impl Default for Budget {
    fn default() -> Self {
        Self { rows: MAX_PAGE, bytes: MAX_PAGE_BYTES, used: false }
    }
}

impl Budget {
    /// Whether there is room for so many bytes more; the first row always fits.
    pub(super) fn take(&mut self, weight: usize) -> bool {
        let fits = self.rows > 0 && (!self.used || weight <= self.bytes);
        if fits {
            self.used = true;
            self.rows -= 1;
            self.bytes = self.bytes.saturating_sub(weight);
        }
        fits
    }

    /// A row, without its document if there is no room for that.
    pub(super) fn cut(&mut self, row: Row) -> Row {
        if self.take(row.weight()) { row } else { Row { document: None, ..row } }
    }
}

/// What is called for each row.
type Each<'a> = dyn FnMut(&Key, &Current) -> io::Result<ControlFlow<()>> + 'a;

impl Applying<'_> {
    /// Why a query cannot be answered.
    pub(super) fn refuses(&self, query: &Query) -> Option<CommandRefusal> {
        let (oldest, at) = (self.meta.compacted, self.meta.revision);
        query.at.and_then(|asked| {
            if asked > at {
                Some(CommandRefusal::FutureRevision { asked, at })
            } else if asked < oldest {
                Some(CommandRefusal::Compacted { oldest })
            } else {
                None
            }
        })
    }

    /// Answers a query. At present it sees what is drafted.
    pub(super) fn page(&self, draft: Option<&Draft>, query: &Query, budget: &mut Budget) -> io::Result<Page> {
        let mut page = Page { revision: self.meta.revision, ..Page::default() };
        let limit = query.rows() as usize;
        let mut take = |key: &Key, row: &Current| {
            if query.select == Select::Count {
                page.count += 1;
                return Ok(ControlFlow::Continue(()));
            }
            let mut row = row.row(key);
            if query.select == Select::Keys {
                row.document = None;
            }
            if page.rows.len() == limit || !budget.take(row.weight()) {
                page.more = true;
                return Ok(ControlFlow::Break(()));
            }
            page.rows.push(row);
            page.count += 1;
            Ok(ControlFlow::Continue(()))
        };
        match query.at {
            None => self.each(draft, &query.range, &mut take)?,
            Some(at) if at >= self.base => self.each_at(at, &query.range, &mut take)?,
            Some(at) => history(self.view, at, &query.range, &mut take)?,
        }
        Ok(page)
    }

    /// The rows of a range at present, in order, with what is drafted.
    pub(super) fn each(&self, draft: Option<&Draft>, range: &KeyRange, each: &mut Each<'_>) -> io::Result<()> {
        if let Some(key) = range.single() {
            // To pass over its older versions would take longer than all else.
            let row = match draft {
                Some(draft) => draft.current(self, &key)?,
                None => self.current(&key)?,
            };
            return row.map_or(Ok(()), |row| each(&key, &row).map(drop));
        }
        let mut over: BTreeMap<&str, Option<&Current>> = BTreeMap::new();
        for rows in [Some(&self.rows), draft.map(|draft| &draft.after)].into_iter().flatten() {
            over.extend(rows.range::<str, _>(range.bounds()).map(|(key, row)| (key.as_str(), row.as_ref())));
        }
        merged(self.view, &over, range, each)
    }

    /// The rows of a range at a revision that is no older than the view: with what these entries did up to then.
    fn each_at(&self, at: Revision, range: &KeyRange, each: &mut Each<'_>) -> io::Result<()> {
        let mut done: BTreeMap<&str, Option<Current>> = BTreeMap::new();
        for update in self.updates.iter().take_while(|update| update.revision <= at) {
            for event in update.events.iter().filter(|event| range.contains(&event.key)) {
                done.insert(event.key.as_str(), event.now.as_ref().map(Current::of));
            }
        }
        let over = done.iter().map(|(key, row)| (*key, row.as_ref())).collect();
        merged(self.view, &over, range, each)
    }
}

/// The rows of a view, with others in their place or between them.
fn merged(
    view: &dyn View,
    over: &BTreeMap<&str, Option<&Current>>,
    range: &KeyRange,
    each: &mut Each<'_>,
) -> io::Result<()> {
    let mut over = over.iter().peekable();
    let ended = Cell::new(false);
    let mut emit = |key: &Key, row: &Current| {
        let flow = each(key, row)?;
        ended.set(flow.is_break());
        io::Result::Ok(flow)
    };
    history(view, NEWEST, range, &mut |key, row| {
        while let Some((before, row)) = over.next_if(|(before, _)| **before < key.as_str()) {
            if let Some(row) = row
                && emit(&stored_key(before.as_bytes())?, row)?.is_break()
            {
                return Ok(ControlFlow::Break(()));
            }
        }
        match over.next_if(|(same, _)| **same == key.as_str()) {
            Some((_, Some(row))) => emit(key, row),
            Some((_, None)) => Ok(ControlFlow::Continue(())),
            None => emit(key, row),
        }
    })?;
    for (key, row) in over {
        if let Some(row) = row
            && (ended.get() || emit(&stored_key(key.as_bytes())?, row)?.is_break())
        {
            break;
        }
    }
    Ok(())
}

/// The rows of a range as they were at a revision, in order.
fn history(view: &dyn View, at: Revision, range: &KeyRange, each: &mut Each<'_>) -> io::Result<()> {
    let to = range.to().map(columns::history_start);
    versions(view, at, columns::history_start(range.from()), to.as_deref(), each)
}

/// The same of a range of `kv_hist`.
fn versions(view: &dyn View, at: Revision, from: Vec<u8>, to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()> {
    let (mut from, mut seen) = (Some(from), Vec::new());
    while let Some(start) = from.take() {
        let mut passed = 0;
        view.scan(Column::History, &start, to, &mut |key, row| {
            let damaged = || record::damaged("a key of kv_hist".to_owned());
            let (name, revision) = columns::version_of(key).ok_or_else(damaged)?;
            let is_older = name == seen;
            if is_older || revision > at {
                passed += 1;
                if passed < PASSED {
                    return Ok(ControlFlow::Continue(()));
                }
                let last = if is_older { Revision(0) } else { at };
                from = Some(columns::version_key(name.to_vec(), last));
                return Ok(ControlFlow::Break(()));
            }
            passed = 0;
            name.clone_into(&mut seen);
            match record::decode::<Option<Current>>(row)? {
                Some(row) => each(&stored_key(&columns::unescape(name).ok_or_else(damaged)?)?, &row),
                None => Ok(ControlFlow::Continue(())),
            }
        })?;
    }
    Ok(())
}

/// Answers a query, or says why it cannot be answered.
pub(crate) fn query(view: &dyn View, query: &Query) -> io::Result<Result<Page, CommandRefusal>> {
    let state = Applying::new(view, Meta::load(view)?);
    match state.refuses(query) {
        Some(refusal) => Ok(Err(refusal)),
        None => state.page(None, query, &mut Budget::default()).map(Ok),
    }
}

/// The page that says what one key holds: whole, unless the query asks for no documents.
pub(crate) fn page_of_one(revision: Revision, row: Option<Outline>, query: &Query, key: &Key) -> Page {
    let mut page = Page { revision, ..Page::default() };
    let Some(row) = row else { return page };
    page.count = 1;
    if query.select != Select::Count {
        let mut row = row.into_row(key);
        if query.select == Select::Keys {
            row.document = None;
        }
        page.rows.push(row);
    }
    page
}

/// What a key holds.
pub(crate) fn present(view: &dyn View, key: &Key) -> io::Result<Option<Current>> {
    held(view, key, NEWEST)
}

/// What every key holds that is there, in order.
pub(crate) fn each_present(view: &dyn View, each: &mut Each<'_>) -> io::Result<()> {
    versions(view, NEWEST, Vec::new(), None, each)
}

/// All keys that begin with a prefix, as of the present.
pub(crate) fn rows(view: &dyn View, prefix: &str) -> io::Result<(Revision, Vec<(Key, Versioned)>)> {
    let start = columns::history_start(prefix);
    let end = columns::end_of(&start);
    found(view, [(start, end)])
}

/// All keys that do not begin with a prefix, as of the present.
pub(crate) fn rows_outside(view: &dyn View, prefix: &str) -> io::Result<(Revision, Vec<(Key, Versioned)>)> {
    let start = columns::history_start(prefix);
    let behind = columns::end_of(&start).map(|end| (end, None));
    found(view, [(Vec::new(), Some(start))].into_iter().chain(behind))
}

fn found(
    view: &dyn View,
    ranges: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
) -> io::Result<(Revision, Vec<(Key, Versioned)>)> {
    let mut found = Vec::new();
    for (from, to) in ranges {
        versions(view, NEWEST, from, to.as_deref(), &mut |key, row| {
            found.push((key.clone(), row.versioned()));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok((Meta::revision(view)?, found))
}

/// What a key held at a revision.
pub(crate) enum Past {
    /// This, or nothing.
    Held(Option<Versioned>),
    /// The oldest revision that can still be read.
    Compacted(Revision),
}

/// Looks up what a key held at a revision.
pub(crate) fn at(view: &dyn View, key: &Key, revision: Revision) -> io::Result<Past> {
    let oldest = Meta::load(view)?.compacted;
    if revision < oldest {
        return Ok(Past::Compacted(oldest));
    }
    Ok(Past::Held(held(view, key, revision)?.as_ref().map(Current::versioned)))
}

fn held(view: &dyn View, key: &Key, revision: Revision) -> io::Result<Option<Current>> {
    let row = view.version(&columns::history_key(key.as_str(), revision))?;
    row.map_or(Ok(None), |row| record::decode(&row))
}

/// Why changes cannot be replayed.
pub(crate) enum Replay {
    /// By revision, at least one if there is any.
    Updates(Vec<Update>),
    /// The oldest revision that can still be replayed from.
    Compacted(Revision),
}

/// An operation, its revision, and that of what was there before, if its row says it.
type Done = (Revision, Operation, Option<Revision>);

/// What happened after a revision, of whole revisions, until it comes to `limit` bytes; with what was there before, where a watch that
/// wants to know it wants the event.
pub(crate) fn replay(
    view: &dyn View,
    after: Revision,
    limit: usize,
    previous: Option<&WatchSpec>,
) -> io::Result<Replay> {
    let meta = Meta::load(view)?;
    if after < meta.compacted {
        return Ok(Replay::Compacted(meta.compacted));
    }
    let mut operations: Vec<Done> = Vec::new();
    let from = columns::revision_key(Revision(after.0.saturating_add(1)), 0);
    let mut revisions = Vec::new();
    let mut size = 0;
    view.scan(Column::Revisions, &from, None, &mut |key, row| {
        let (revision, _) = columns::revision_of(key).ok_or_else(|| record::damaged("a key of kv_rev".to_owned()))?;
        if let Some((last, ..)) = operations.last()
            && *last != revision
        {
            let whole = update(view, *last, std::mem::take(&mut operations), previous)?;
            size += whole.events.iter().map(Event::weight).sum::<usize>();
            revisions.push(whole);
            if size >= limit {
                return Ok(ControlFlow::Break(()));
            }
        }
        let (operation, before) = Operation::read(row)?;
        if !(operation.deleted && mutants::is(Mutant::DeletionUnwatched)) {
            operations.push((revision, operation, before));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if let Some((last, ..)) = operations.last() {
        revisions.push(update(view, *last, operations, previous)?);
    }
    Ok(Replay::Updates(revisions))
}

fn update(
    view: &dyn View,
    revision: Revision,
    operations: Vec<Done>,
    previous: Option<&WatchSpec>,
) -> io::Result<Update> {
    let (mut events, mut bytes) = (Vec::with_capacity(operations.len()), 0);
    for (_, Operation { key, .. }, before) in operations {
        let now = version(view, &key, revision)?.map(|row| row.row(&key));
        let mut event = Event { key, now, before: None };
        // What is larger than any frame is not delivered, so the rest need not be read: it may be more than there is memory.
        if bytes <= cap::APPEND && previous.is_some_and(|spec| spec.wants(&event)) {
            let before = match before {
                Some(Revision(0)) => None,
                Some(before) => version(view, &event.key, before)?,
                None => held(view, &event.key, Revision(revision.0 - 1))?,
            };
            bytes += before.as_ref().map_or(0, |row| row.value.len());
            event.before = before.map(|row| row.row(&event.key));
        }
        events.push(event);
    }
    Ok(Update { revision, events })
}

/// What a revision made of a key.
fn version(view: &dyn View, key: &Key, revision: Revision) -> io::Result<Option<Current>> {
    let row = view.get(Column::History, &columns::history_key(key.as_str(), revision))?;
    record::decode(&row.ok_or_else(|| record::damaged(format!("{key} has no revision {revision}")))?)
}

/// Checks that no revision is missing: a batch that was lost while a later one was kept leaves a gap.
pub(crate) fn check(view: &dyn View) -> io::Result<Meta> {
    let meta = Meta::load(view)?;
    let mut last = meta.compacted;
    let from = columns::revision_key(Revision(last.0 + 1), 0);
    view.scan(Column::Revisions, &from, None, &mut |key, _| {
        let (revision, place) =
            columns::revision_of(key).ok_or_else(|| record::damaged("a key of kv_rev".to_owned()))?;
        if revision != last && (revision.0 != last.0 + 1 || place != 0) {
            return Err(record::damaged(format!("revision {} is missing", last.0 + 1)));
        }
        last = revision;
        Ok(ControlFlow::Continue(()))
    })?;
    if last == meta.revision {
        Ok(meta)
    } else {
        Err(record::damaged(format!("the state is at revision {}, its history at {last}", meta.revision)))
    }
}
