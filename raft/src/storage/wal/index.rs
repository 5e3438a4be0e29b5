//! What is in the log: where each entry is, and what is known about all of them.
//!
//! Invariant: entries have no gaps: they are cut only at their ends.

use std::{io, ops::ControlFlow, os::unix::fs::FileExt as _, sync::Arc};

use bytes::Bytes;
use imbl::{OrdMap, Vector};

use super::{
    Segment,
    frame::{self, Change},
};
use crate::{
    record,
    storage::{
        Each, Op,
        columns::{self, Column},
    },
};

/// Entries are read from their files in pieces of so many bytes.
const AT_ONCE: usize = 32 << 10;

/// The log at one moment. Clones are cheap, and hold on to the files that they need, also once these are removed.
#[derive(Clone, Default)]
pub(crate) struct Rows {
    /// The index of the first entry.
    first: u64,
    entries: Vector<Place>,
    known: OrdMap<Vec<u8>, Bytes>,
}

/// Where an entry is.
#[derive(Clone)]
struct Place {
    segment: Arc<Segment>,
    at: u64,
    length: u32,
}

/// Reads entries that follow on each other, many at once.
#[derive(Default)]
struct Reader {
    /// The bytes that were read last, and where they are from.
    bytes: Vec<u8>,
    segment: Option<Arc<Segment>>,
    start: u64,
}

impl Reader {
    fn row(&mut self, place: &Place) -> io::Result<&[u8]> {
        let length = place.length as usize;
        let held = self.segment.as_ref().is_some_and(|segment| Arc::ptr_eq(segment, &place.segment));
        let skipped = place.at.checked_sub(self.start).and_then(|skipped| usize::try_from(skipped).ok());
        if let Some(skipped) = skipped.filter(|skipped| held && skipped + length <= self.bytes.len()) {
            return Ok(&self.bytes[skipped..skipped + length]);
        }
        self.bytes.resize(length.max(AT_ONCE), 0);
        let mut read = 0;
        while read < self.bytes.len() {
            match place.segment.file.read_at(&mut self.bytes[read..], place.at + read as u64)? {
                0 => break,
                more => read += more,
            }
        }
        self.bytes.truncate(read);
        (self.segment, self.start) = (Some(Arc::clone(&place.segment)), place.at);
        self.bytes.get(..length).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl Rows {
    /// Takes over what a frame says whose body is at a place of a file.
    pub(super) fn take(&mut self, body: &[u8], segment: &Arc<Segment>, start: u64) -> io::Result<()> {
        for change in frame::changes(body) {
            match change? {
                Change::Put { column: Column::RaftLog, key, value, at } => {
                    let length = u32::try_from(value.len()).map_err(io::Error::other)?;
                    let place = Place { segment: Arc::clone(segment), at: start + at as u64, length };
                    self.push(index(key)?, place)?;
                }
                Change::Put { key, value, .. } => {
                    self.known.insert(key.to_vec(), Bytes::copy_from_slice(value));
                }
                Change::Cut { column: Column::RaftLog, from, to } => self.cut(index(from)?, index(to)?)?,
                Change::Cut { .. } => return Err(record::damaged("the log forgets what is known of it".to_owned())),
            }
        }
        Ok(())
    }

    /// The number of the file that the first entry is in.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.entries.front().map(|place| place.segment.number)
    }

    /// What is known about the log, as it is written anew.
    pub(super) fn known(&self) -> Vec<Op> {
        self.known.iter().map(|(key, row)| Op::Put(Column::LogMeta, key.clone(), row.clone())).collect()
    }

    fn push(&mut self, index: u64, place: Place) -> io::Result<()> {
        if self.entries.is_empty() {
            self.first = index;
        }
        // None could follow on the greatest index.
        if index != self.end() || index == u64::MAX {
            return Err(record::damaged(format!(
                "entry {index} of the log follows on {} others from {}",
                self.entries.len(),
                self.first
            )));
        }
        self.entries.push_back(place);
        Ok(())
    }

    /// Lets go of entries from an index on, up to another.
    fn cut(&mut self, from: u64, to: u64) -> io::Result<()> {
        let (first, end) = (self.first, self.end());
        if from >= end || to <= first {
            return Ok(());
        }
        let within = |index: u64| usize::try_from(index - first).map_err(io::Error::other);
        if from <= first {
            self.first = to.min(end);
            self.entries = self.entries.split_off(within(self.first)?);
        } else if to >= end {
            self.entries.truncate(within(from)?);
        } else {
            return Err(record::damaged(format!("entries {from} to {to} are taken out of the middle of the log")));
        }
        Ok(())
    }

    /// The index of the entry that comes next.
    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// A row of the log's columns.
    pub(crate) fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        if column != Column::RaftLog {
            return Ok(self.known.get(key).cloned());
        }
        let Some(place) = self.place(index(key)?) else { return Ok(None) };
        let mut row = vec![0; place.length as usize];
        place.segment.file.read_exact_at(&mut row, place.at)?;
        Ok(Some(Bytes::from(row)))
    }

    fn place(&self, index: u64) -> Option<&Place> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// The rows from `from` up to `to`, which is left out.
    pub(crate) fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()> {
        if column != Column::RaftLog {
            let rows = self.known.iter().skip_while(|(key, _)| key.as_slice() < from);
            for (key, row) in rows.take_while(|(key, _)| to.is_none_or(|to| key.as_slice() < to)) {
                if each(key, row)? == ControlFlow::Break(()) {
                    break;
                }
            }
            return Ok(());
        }
        let from = if from.is_empty() { self.first } else { index(from)?.max(self.first) };
        let to = to.map_or(Ok(u64::MAX), index)?.min(self.end());
        let mut reader = Reader::default();
        for (index, place) in (from..to).map_while(|index| Some((index, self.place(index)?))) {
            if each(&columns::log_key(index), reader.row(place)?)? == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }
}

fn index(key: &[u8]) -> io::Result<u64> {
    columns::log_index(key).ok_or_else(|| record::damaged("a key of raft_log".to_owned()))
}
