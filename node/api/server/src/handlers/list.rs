//! List handler: streams the objects of one revision, or one page of them, in size-limited frames.
//!
//! All pages of a list show the same revision, on any node. If the node's snapshot has moved on, the
//! keys and the objects that have changed since come from the store's MVCC history.
//!
//! Invariant: a frame of a non-empty list holds at least one object and stays below the frame
//! limit. Only one frame is encoded at a time.

mod page_revisions;

use std::sync::Arc;

use futures_util::{
    StreamExt as _,
    stream::{self, Stream},
};
use quorate_objects::snapshot::{Snapshot, Stored};
use quorate_offload::{offload, offload_if};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    kv::{
        query::{Query, Select},
        range::KeyRange,
        txn::{Document, Revision},
    },
    rpc::{ListPage, OutputFormat, Response, Selection, Table, TableRow},
};

pub(super) use self::page_revisions::PageRevisions;
use crate::{
    handlers::{ResponseStream, Shared, selection::ParsedSelection},
    printers,
};

/// Target size of one frame in bytes. A larger object gets its own frame.
const FRAME_SIZE: usize = 128 << 10;

/// Maximum number of objects or rows per frame.
const MAX_ITEMS: usize = 500;

/// Longest list that is encoded on the runtime's worker.
const MAX_INLINE_ITEMS: usize = 16;

/// Number of keys that one query of the history returns.
const HISTORY_BATCH: u32 = 512;

/// The first line of an error that does not depend on the kind.
const LIST_FAILED: &str = "failed to list objects";

impl Shared {
    /// Lists one page of the selected objects.
    pub(super) async fn list(&self, selection: &Selection, page: &ListPage) -> Result<ResponseStream, ApiError> {
        let snapshot = self.objects.snapshot(selection.read).await?;
        let selected = ParsedSelection::parse(selection, &self.registry())?;
        if page.after.as_ref().is_some_and(|after| !after.as_str().starts_with(&selected.prefix())) {
            return Err(ApiError::new(Reason::BadRequest, LIST_FAILED, "the continue token belongs to another list"));
        }
        let limit = if page.limit == 0 { usize::MAX } else { page.limit as usize };
        let revision = page.revision.unwrap_or(snapshot.revision());
        let is_current = revision == snapshot.revision();
        let is_continued = page.after.is_some() && page.revision.is_some();
        if is_continued && self.page_revisions.record(revision, false, self.clock.now()) {
            // The new revision shows the client that the remaining pages are inconsistent with the first.
            if is_current {
                self.advance_revision(&snapshot).await;
            }
            let because = format!("its first page is older than {} s", page_revisions::TOKEN_LIFETIME.as_secs());
            return Err(ApiError::new(Reason::Expired, LIST_FAILED, because).hint("start a new list"));
        }
        // One object beyond the limit shows whether another page follows.
        let wanted = limit.saturating_add(1);
        let mut objects: Vec<_> = match is_current {
            true => offload(|| selected.matching(&snapshot, page.after.as_ref()).take(wanted).cloned().collect()),
            false => self.past_objects(&selected, &snapshot, page, revision, wanted).await?,
        };
        let mut next_page = None;
        if objects.len() > limit {
            self.page_revisions.record(revision, !is_continued, self.clock.now());
            objects.truncate(limit);
            let last = objects[limit - 1].key.clone();
            let remaining = match key_range(&selected)?.after(&last) {
                _ if !selected.selects_all() => None,
                Some(rest) if !is_current => {
                    Some(self.objects.query(&Query::new(rest).at(revision).select(Select::Count)).await?.count)
                }
                _ => Some(snapshot.list_after(selected.prefix(), &last).count() as u64),
            };
            next_page = Some(Response::Continue { last, remaining });
        }
        Ok(stream::iter(next_page).chain(responses(selected, objects, revision, self.clock.wall())).boxed())
    }

    /// Returns up to `wanted` selected objects as they were at an earlier revision.
    async fn past_objects(
        &self,
        selected: &ParsedSelection,
        snapshot: &Snapshot,
        page: &ListPage,
        revision: Revision,
        wanted: usize,
    ) -> Result<Vec<Arc<Stored>>, ApiError> {
        let (all, mut objects) = (key_range(selected)?, Vec::new());
        let mut rest = page.after.as_ref().map_or_else(|| Some(all.clone()), |after| all.after(after));
        while let Some(range) = rest.filter(|_| objects.len() < wanted) {
            let query = Query::new(range).at(revision).limit(HISTORY_BATCH).select(Select::Keys);
            let batch = self.objects.query(&query).await?;
            for row in &batch.rows {
                let stored = match snapshot.get(&row.key).filter(|stored| stored.modified == row.modified) {
                    Some(unchanged) => Arc::clone(unchanged),
                    None => {
                        let Some(past) = self.objects.get_at(&row.key, revision).await? else { continue };
                        let stored = Stored::new(row.key.clone(), &past);
                        Arc::new(
                            stored.map_err(|error| ApiError::new(Reason::Internal, LIST_FAILED, error.to_string()))?,
                        )
                    }
                };
                if objects.len() < wanted && selected.selects(&stored) {
                    objects.push(stored);
                }
                tokio::task::coop::consume_budget().await;
            }
            rest = batch.rows.last().filter(|_| batch.more).and_then(|last| all.after(&last.key));
        }
        Ok(objects)
    }
}

fn key_range(selected: &ParsedSelection) -> Result<KeyRange, ApiError> {
    KeyRange::prefix(&selected.prefix())
        .map_err(|error| ApiError::new(Reason::BadRequest, LIST_FAILED, error.to_string()))
}

/// Streams the objects, followed by `End`.
fn responses(
    selected: ParsedSelection,
    objects: Vec<Arc<Stored>>,
    revision: Revision,
    now: Timestamp,
) -> impl Stream<Item = Response> + Send {
    let frames = stream::unfold(Some(0), move |next| {
        let frame = next.map(|start| {
            // Reading a copy leaves the snapshot's object unparsed.
            let row = |stored: &Stored| sized_row(printers::row(&selected.columns, &stored.object.clone(), now));
            let titled = |rows| {
                let columns = if start == 0 { printers::headings(&selected.columns) } else { Vec::new() };
                Response::Table(Table { columns, rows })
            };
            match selected.shape {
                OutputFormat::Objects => {
                    let (objects, end) = fill_frame(&objects, start, sized_document);
                    (vec![Response::Objects { revision, objects }], end)
                }
                OutputFormat::Table => {
                    let (rows, end) = fill_frame(&objects, start, row);
                    (vec![titled(rows)], end)
                }
                OutputFormat::Both => {
                    let (both, end) = fill_frame(&objects, start, |stored| {
                        let ((length, row), (more, object)) = (row(stored), sized_document(stored));
                        (length + more, (row, object))
                    });
                    let (rows, objects) = both.into_iter().unzip();
                    (vec![titled(rows), Response::Objects { revision, objects }], end)
                }
            }
        });
        std::future::ready(frame)
    });
    frames.flat_map(stream::iter).chain(stream::once(std::future::ready(Response::End)))
}

fn sized_document(stored: &Stored) -> (usize, Document) {
    let document = stored.to_served_document();
    (document.0.len(), document)
}

fn sized_row(row: TableRow) -> (usize, TableRow) {
    (row.name.len() + row.namespace.len() + row.cells.iter().map(|cell| cell.len() + 4).sum::<usize>(), row)
}

/// Collects one frame's items from `start`. Also returns the start of the next frame, if any.
fn fill_frame<T>(
    objects: &[Arc<Stored>],
    start: usize,
    render: impl Fn(&Stored) -> (usize, T),
) -> (Vec<T>, Option<usize>) {
    offload_if(objects.len() > MAX_INLINE_ITEMS, || {
        let (mut items, mut size) = (Vec::new(), 0);
        for (index, stored) in objects.iter().enumerate().skip(start) {
            let (length, item) = render(stored);
            if !items.is_empty() && (items.len() == MAX_ITEMS || size + length > FRAME_SIZE) {
                return (items, Some(index));
            }
            size += length;
            items.push(item);
        }
        (items, None)
    })
}
