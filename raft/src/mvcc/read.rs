//! MVCC reads: current and historical queries, watch replay, and the history integrity check.
//!
//! Invariant: every read sees a single revision. Reads before `compacted_rev` are rejected, whether
//! or not physical compaction has removed the data.

use std::{cell::Cell, collections::BTreeMap, io, ops::ControlFlow};

use quorate_proto::{
    codec::cap,
    kv::{
        key::Key,
        query::{MAX_PAGE, MAX_PAGE_BYTES, Page, Query, Row, Select},
        range::KeyRange,
        txn::{CommandRejection, Revision, Versioned},
        watch::{Event, Update, WatchSpec},
    },
};

use super::{ApplyBatch, KeyMeta, KeyVersion, Meta, RevisionOp, WriteSet, stored_key};
use crate::{
    record,
    storage::{
        View,
        columns::{self, Column},
    },
    testing::mutants::{self, Mutant},
};

/// A revision that is later than any other.
const NEWEST: Revision = Revision(u64::MAX);

/// After skipping this many versions of one key, a scan seeks instead, which costs about the same.
const MAX_SKIPPED_VERSIONS: u32 = 16;

/// The remaining row and byte limits of a response.
pub(super) struct PageBudget {
    rows: u32,
    bytes: usize,
    used: bool,
}

impl Default for PageBudget {
    fn default() -> Self {
        Self { rows: MAX_PAGE, bytes: MAX_PAGE_BYTES, used: false }
    }
}

impl PageBudget {
    /// Charges one row of `weight` bytes, and returns `true` if it fits. The first row always fits.
    pub(super) fn take(&mut self, weight: usize) -> bool {
        let fits = self.rows > 0 && (!self.used || weight <= self.bytes);
        if fits {
            self.used = true;
            self.rows -= 1;
            self.bytes = self.bytes.saturating_sub(weight);
        }
        fits
    }

    /// Returns the row, without its document if that exceeds the budget.
    pub(super) fn fit_row(&mut self, row: Row) -> Row {
        if self.take(row.weight()) { row } else { Row { document: None, ..row } }
    }
}

/// Callback for each key and its version.
type KeyVisitor<'a> = dyn FnMut(&Key, &KeyVersion) -> io::Result<ControlFlow<()>> + 'a;

impl ApplyBatch<'_> {
    /// Returns an error if the query's revision is compacted or in the future.
    pub(super) fn check_query(&self, query: &Query) -> Option<CommandRejection> {
        let (oldest, current) = (self.meta.compacted, self.meta.revision);
        query.at.and_then(|requested| {
            if requested > current {
                Some(CommandRejection::FutureRevision { requested, current })
            } else if requested < oldest {
                Some(CommandRejection::Compacted { oldest })
            } else {
                None
            }
        })
    }

    /// Executes a query. A query at the current revision also sees the write set.
    pub(super) fn page(
        &self,
        write_set: Option<&WriteSet>,
        query: &Query,
        budget: &mut PageBudget,
    ) -> io::Result<Page> {
        let mut page = Page { revision: self.meta.revision, ..Page::default() };
        let limit = query.row_limit() as usize;
        let mut take = |key: &Key, row: &KeyVersion| {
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
            None => self.for_each_in_range(write_set, &query.range, &mut take)?,
            Some(at) if at >= self.base => self.for_each_at(at, &query.range, &mut take)?,
            Some(at) => scan_at(self.view, at, &query.range, &mut take)?,
        }
        Ok(page)
    }

    /// Visits the current rows of a range in order, including the write set.
    pub(super) fn for_each_in_range(
        &self,
        write_set: Option<&WriteSet>,
        range: &KeyRange,
        each: &mut KeyVisitor<'_>,
    ) -> io::Result<()> {
        if let Some(key) = range.single() {
            // Use a point lookup, because skipping the key's older versions would dominate the
            // cost.
            let row = match write_set {
                Some(write_set) => write_set.current(self, &key)?,
                None => self.current(&key)?,
            };
            return row.map_or(Ok(()), |row| each(&key, &row).map(drop));
        }
        let mut overlay: BTreeMap<&str, Option<&KeyVersion>> = BTreeMap::new();
        for rows in [Some(&self.rows), write_set.map(|write_set| &write_set.after)].into_iter().flatten() {
            overlay.extend(rows.range::<str, _>(range.bounds()).map(|(key, row)| (key.as_str(), row.as_ref())));
        }
        scan_merged(self.view, &overlay, range, each)
    }

    /// Visits the rows of a range at a revision no older than the view, including this batch's
    /// changes up to that revision.
    fn for_each_at(&self, at: Revision, range: &KeyRange, each: &mut KeyVisitor<'_>) -> io::Result<()> {
        let mut changes: BTreeMap<&str, Option<KeyVersion>> = BTreeMap::new();
        for update in self.updates.iter().take_while(|update| update.revision <= at) {
            for event in update.events.iter().filter(|event| range.contains(&event.key)) {
                changes.insert(event.key.as_str(), event.now.as_ref().map(KeyVersion::from_row));
            }
        }
        let overlay = changes.iter().map(|(key, row)| (*key, row.as_ref())).collect();
        scan_merged(self.view, &overlay, range, each)
    }
}

/// Visits the rows of a view merged with an overlay, whose rows replace or interleave with them.
fn scan_merged(
    view: &dyn View,
    overlay: &BTreeMap<&str, Option<&KeyVersion>>,
    range: &KeyRange,
    each: &mut KeyVisitor<'_>,
) -> io::Result<()> {
    let mut overlay = overlay.iter().peekable();
    let ended = Cell::new(false);
    let mut emit = |key: &Key, row: &KeyVersion| {
        let flow = each(key, row)?;
        ended.set(flow.is_break());
        io::Result::Ok(flow)
    };
    scan_at(view, NEWEST, range, &mut |key, row| {
        while let Some((before, row)) = overlay.next_if(|(before, _)| **before < key.as_str()) {
            if let Some(row) = row
                && emit(&stored_key(before.as_bytes())?, row)?.is_break()
            {
                return Ok(ControlFlow::Break(()));
            }
        }
        match overlay.next_if(|(same, _)| **same == key.as_str()) {
            Some((_, Some(row))) => emit(key, row),
            Some((_, None)) => Ok(ControlFlow::Continue(())),
            None => emit(key, row),
        }
    })?;
    for (key, row) in overlay {
        if let Some(row) = row
            && (ended.get() || emit(&stored_key(key.as_bytes())?, row)?.is_break())
        {
            break;
        }
    }
    Ok(())
}

/// Visits the rows of a range at a revision, in order.
fn scan_at(view: &dyn View, at: Revision, range: &KeyRange, each: &mut KeyVisitor<'_>) -> io::Result<()> {
    let to = range.to().map(columns::history_start);
    scan_versions(view, at, columns::history_start(range.from()), to.as_deref(), each)
}

/// Like [`scan_at`], for a range of `kv_hist` keys.
fn scan_versions(
    view: &dyn View,
    at: Revision,
    from: Vec<u8>,
    to: Option<&[u8]>,
    each: &mut KeyVisitor<'_>,
) -> io::Result<()> {
    let (mut from, mut seen) = (Some(from), Vec::new());
    while let Some(start) = from.take() {
        let mut skipped = 0;
        view.scan(Column::History, &start, to, &mut |key, row| {
            let corrupt = || record::corruption_error("invalid kv_hist key".to_owned());
            let (name, revision) = columns::parse_version_key(key).ok_or_else(corrupt)?;
            let is_older = name == seen;
            if is_older || revision > at {
                skipped += 1;
                if skipped < MAX_SKIPPED_VERSIONS {
                    return Ok(ControlFlow::Continue(()));
                }
                let last = if is_older { Revision(0) } else { at };
                from = Some(columns::version_key(name.to_vec(), last));
                return Ok(ControlFlow::Break(()));
            }
            skipped = 0;
            name.clone_into(&mut seen);
            match record::decode::<Option<KeyVersion>>(row)? {
                Some(row) => each(&stored_key(&columns::unescape(name).ok_or_else(corrupt)?)?, &row),
                None => Ok(ControlFlow::Continue(())),
            }
        })?;
    }
    Ok(())
}

/// Executes a query, or returns the reason for rejecting it.
pub(crate) fn query(view: &dyn View, query: &Query) -> io::Result<Result<Page, CommandRejection>> {
    let state = ApplyBatch::new(view, Meta::load(view)?);
    match state.check_query(query) {
        Some(error) => Ok(Err(error)),
        None => state.page(None, query, &mut PageBudget::default()).map(Ok),
    }
}

/// Builds the page for a single key. `row` must include its value unless the query selects no
/// documents.
pub(crate) fn single_key_page(revision: Revision, row: Option<KeyMeta>, query: &Query, key: &Key) -> Page {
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

/// Reads a key's current version.
pub(crate) fn current_version(view: &dyn View, key: &Key) -> io::Result<Option<KeyVersion>> {
    version_at(view, key, NEWEST)
}

/// Visits the current version of every live key, in order.
pub(crate) fn for_each_current(view: &dyn View, each: &mut KeyVisitor<'_>) -> io::Result<()> {
    scan_versions(view, NEWEST, Vec::new(), None, each)
}

/// Returns the current revision and all keys with a prefix.
pub(crate) fn rows(view: &dyn View, prefix: &str) -> io::Result<(Revision, Vec<(Key, Versioned)>)> {
    let start = columns::history_start(prefix);
    let end = columns::prefix_end(&start);
    collect_ranges(view, [(start, end)])
}

/// Returns the current revision and all keys without a prefix.
pub(crate) fn rows_outside(view: &dyn View, prefix: &str) -> io::Result<(Revision, Vec<(Key, Versioned)>)> {
    let start = columns::history_start(prefix);
    let behind = columns::prefix_end(&start).map(|end| (end, None));
    collect_ranges(view, [(Vec::new(), Some(start))].into_iter().chain(behind))
}

fn collect_ranges(
    view: &dyn View,
    ranges: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
) -> io::Result<(Revision, Vec<(Key, Versioned)>)> {
    let mut found = Vec::new();
    for (from, to) in ranges {
        scan_versions(view, NEWEST, from, to.as_deref(), &mut |key, row| {
            found.push((key.clone(), row.versioned()));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok((Meta::revision(view)?, found))
}

/// The result of reading a key at an earlier revision.
pub(crate) enum HistoricalRead {
    /// The key's value, or `None` if it did not exist.
    Value(Option<Versioned>),
    /// The revision is compacted. Holds the oldest readable revision.
    Compacted(Revision),
}

/// Reads a key at a revision.
pub(crate) fn read_at(view: &dyn View, key: &Key, revision: Revision) -> io::Result<HistoricalRead> {
    let oldest = Meta::load(view)?.compacted;
    if revision < oldest {
        return Ok(HistoricalRead::Compacted(oldest));
    }
    Ok(HistoricalRead::Value(version_at(view, key, revision)?.as_ref().map(KeyVersion::versioned)))
}

fn version_at(view: &dyn View, key: &Key, revision: Revision) -> io::Result<Option<KeyVersion>> {
    let row = view.version(&columns::history_key(key.as_str(), revision))?;
    row.map_or(Ok(None), |row| record::decode(&row))
}

/// The result of replaying changes.
pub(crate) enum Replay {
    /// The updates by revision, with at least one if any exist.
    Updates(Vec<Update>),
    /// The revision is compacted. Holds the oldest revision from which replay is possible.
    Compacted(Revision),
}

/// A revision, one of its operations, and the previous revision if the row has one.
pub(super) type ReplayedOp = (Revision, RevisionOp, Revision);

/// Returns the complete revisions after `after`, until they total `limit` bytes. Events that match
/// `previous` include their previous values.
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
    let mut operations: Vec<ReplayedOp> = Vec::new();
    let from = columns::revision_key(Revision(after.0.saturating_add(1)), 0);
    let mut revisions = Vec::new();
    let mut size = 0;
    view.scan(Column::Revisions, &from, None, &mut |key, row| {
        let (revision, _) = columns::parse_revision_key(key)
            .ok_or_else(|| record::corruption_error("invalid kv_rev key".to_owned()))?;
        if let Some((last, ..)) = operations.last()
            && *last != revision
        {
            let complete = build_update(view, *last, std::mem::take(&mut operations), previous)?;
            size += complete.events.iter().map(Event::weight).sum::<usize>();
            revisions.push(complete);
            if size >= limit {
                return Ok(ControlFlow::Break(()));
            }
        }
        let (operation, before) = RevisionOp::read(row)?;
        if !(operation.deleted && mutants::is(Mutant::DeletionUnwatched)) {
            operations.push((revision, operation, before));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if let Some((last, ..)) = operations.last() {
        revisions.push(build_update(view, *last, operations, previous)?);
    }
    Ok(Replay::Updates(revisions))
}

pub(super) fn build_update(
    view: &dyn View,
    revision: Revision,
    operations: Vec<ReplayedOp>,
    previous: Option<&WatchSpec>,
) -> io::Result<Update> {
    let (mut events, mut bytes) = (Vec::with_capacity(operations.len()), 0);
    for (_, RevisionOp { key, deleted }, before) in operations {
        let now = if deleted { None } else { exact_version(view, &key, revision)?.map(|row| row.row(&key)) };
        let mut event = Event { key, now, before: None };
        // An update larger than a frame is never delivered, so skip the remaining values, which may
        // not fit in memory.
        if bytes <= cap::APPEND && previous.is_some_and(|spec| spec.matches(&event)) {
            let before = match before {
                Revision(0) => None,
                before => exact_version(view, &event.key, before)?,
            };
            bytes += before.as_ref().map_or(0, |row| row.value.len());
            event.before = before.map(|row| row.row(&event.key));
        }
        events.push(event);
    }
    Ok(Update { revision, events })
}

/// Reads the version that a revision wrote to a key.
fn exact_version(view: &dyn View, key: &Key, revision: Revision) -> io::Result<Option<KeyVersion>> {
    let row = view.get(Column::History, &columns::history_key(key.as_str(), revision))?;
    record::decode(&row.ok_or_else(|| record::corruption_error(format!("{key} has no revision {revision}")))?)
}

/// Checks that no revision is missing. A gap means that a batch was lost while a later one
/// survived.
pub(crate) fn check(view: &dyn View) -> io::Result<Meta> {
    let meta = Meta::load(view)?;
    let mut last = meta.compacted;
    let from = columns::revision_key(Revision(last.0 + 1), 0);
    view.scan(Column::Revisions, &from, None, &mut |key, _| {
        let (revision, position) = columns::parse_revision_key(key)
            .ok_or_else(|| record::corruption_error("invalid kv_rev key".to_owned()))?;
        if revision != last && (revision.0 != last.0 + 1 || position != 0) {
            return Err(record::corruption_error(format!("revision {} is missing", last.0 + 1)));
        }
        last = revision;
        Ok(ControlFlow::Continue(()))
    })?;
    if last == meta.revision {
        Ok(meta)
    } else {
        Err(record::corruption_error(format!(
            "the state is at revision {}, but its history ends at {last}",
            meta.revision
        )))
    }
}
