//! List handler: streams the objects of one snapshot in size-limited frames.
//!
//! Invariant: a frame of a non-empty list holds at least one object and stays below the frame
//! limit. Only one frame is encoded at a time.

use std::sync::Arc;

use futures_util::{
    StreamExt as _,
    stream::{self, Stream},
};
use quorate_objects::snapshot::{Snapshot, Stored};
use quorate_offload::{offload, offload_if};
use quorate_proto::{
    clock::Timestamp,
    error::ApiError,
    kv::txn::Document,
    rpc::{OutputFormat, Response, Selection, Table, TableRow},
};

use crate::{handlers::selection::ParsedSelection, printers, registry::ResourceRegistry};

/// Target size of one frame in bytes. A larger object gets its own frame.
const FRAME_SIZE: usize = 512 << 10;

/// Maximum number of objects or rows per frame.
const MAX_ITEMS: usize = 500;

/// Longest list that is encoded on the runtime's worker.
const MAX_INLINE_ITEMS: usize = 16;

/// Streams all selected objects, followed by `End`.
pub(crate) fn responses(
    selection: &Selection,
    snapshot: &Snapshot,
    registry: &ResourceRegistry,
    now: Timestamp,
) -> Result<impl Stream<Item = Response> + Send + use<>, ApiError> {
    let selected = ParsedSelection::parse(selection, registry)?;
    let objects: Vec<Arc<Stored>> = offload(|| selected.matching(snapshot).cloned().collect());
    let revision = snapshot.revision();
    let frames = stream::unfold(Some(0), move |next| {
        let frame = next.map(|start| {
            let row = |stored: &Stored| sized_row(printers::row(&selected.columns, &stored.object, now));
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
    Ok(frames.flat_map(stream::iter).chain(stream::once(std::future::ready(Response::End))))
}

fn sized_document(stored: &Stored) -> (usize, Document) {
    let document = stored.to_served_object().to_document();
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
