//! Answers lists: in frames that fit, all of one state.
//!
//! Invariant: a frame holds at least one object and stays below the cap of a frame; memory is needed for one frame at a time.

use std::sync::Arc;

use futures_util::{
    StreamExt as _,
    stream::{self, Stream},
};
use quorate_objects::snapshot::{Snapshot, Stored};
use quorate_proto::{
    clock::Timestamp,
    error::Refusal,
    kv::txn::Document,
    rpc::{Answer, Selection, Shape, Table, TableRow},
};

use crate::{handlers::selection::Selected, printers};

/// How much of a list goes into one frame, in bytes; an object may be larger and then has a frame of its own.
const FRAME: usize = 512 << 10;

/// The most objects or rows in one frame.
const MAX_ITEMS: usize = 500;

/// All objects that are selected, then `End`.
pub(crate) fn answers(
    selection: &Selection,
    snapshot: &Snapshot,
    now: Timestamp,
) -> Result<impl Stream<Item = Answer> + Send + use<>, Refusal> {
    let selected = Selected::parse(selection)?;
    let objects: Vec<Arc<Stored>> = selected.of(snapshot).cloned().collect();
    let revision = snapshot.revision();
    let frames = stream::unfold(Some(0), move |next| {
        let frame = next.map(|start| {
            let row = |stored: &Stored| sized(printers::row(selected.kind, &stored.object, now));
            let titled = |rows| {
                let columns = if start == 0 { printers::columns(selected.kind) } else { Vec::new() };
                Answer::Table(Table { columns, rows })
            };
            match selected.shape {
                Shape::Objects => {
                    let (objects, end) = fill(&objects, start, whole);
                    (vec![Answer::Objects { revision, objects }], end)
                }
                Shape::Table => {
                    let (rows, end) = fill(&objects, start, row);
                    (vec![titled(rows)], end)
                }
                Shape::Both => {
                    let (both, end) = fill(&objects, start, |stored| {
                        let ((length, row), (more, object)) = (row(stored), whole(stored));
                        (length + more, (row, object))
                    });
                    let (rows, objects) = both.into_iter().unzip();
                    (vec![titled(rows), Answer::Objects { revision, objects }], end)
                }
            }
        });
        std::future::ready(frame)
    });
    Ok(frames.flat_map(stream::iter).chain(stream::once(std::future::ready(Answer::End))))
}

fn whole(stored: &Stored) -> (usize, Document) {
    let document = stored.shown().to_document();
    (document.0.len(), document)
}

fn sized(row: TableRow) -> (usize, TableRow) {
    (row.name.len() + row.namespace.len() + row.cells.iter().map(|cell| cell.len() + 4).sum::<usize>(), row)
}

/// One frame's worth from `start` on, and where the next frame starts.
fn fill<T>(objects: &[Arc<Stored>], start: usize, show: impl Fn(&Stored) -> (usize, T)) -> (Vec<T>, Option<usize>) {
    let (mut shown, mut size) = (Vec::new(), 0);
    for (index, stored) in objects.iter().enumerate().skip(start) {
        let (length, item) = show(stored);
        if !shown.is_empty() && (shown.len() == MAX_ITEMS || size + length > FRAME) {
            return (shown, Some(index));
        }
        size += length;
        shown.push(item);
    }
    (shown, None)
}
