//! In-memory WAL index: the location of each entry, and the log's metadata.
//!
//! Invariant: entries are contiguous, and are removed only from either end.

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
        Op, RowVisitor,
        columns::{self, Column},
    },
};

/// Read-ahead size for scanning entries, in bytes.
const READ_AHEAD: usize = 32 << 10;

/// A point-in-time view of the log. Clones are cheap and keep their segments open, even after the
/// files are deleted.
#[derive(Clone, Default)]
pub(crate) struct WalIndex {
    /// The index of the first entry.
    first: u64,
    entries: Vector<EntryOffset>,
    metadata: OrdMap<Vec<u8>, Bytes>,
}

/// The location of an entry.
#[derive(Clone)]
struct EntryOffset {
    segment: Arc<Segment>,
    at: u64,
    length: u32,
}

/// Reads consecutive entries with read-ahead.
#[derive(Default)]
struct Reader {
    /// The most recently read bytes. `segment` and `start` give their location.
    bytes: Vec<u8>,
    segment: Option<Arc<Segment>>,
    start: u64,
}

impl Reader {
    fn row(&mut self, location: &EntryOffset) -> io::Result<&[u8]> {
        let length = location.length as usize;
        let same_segment = self.segment.as_ref().is_some_and(|segment| Arc::ptr_eq(segment, &location.segment));
        let skipped = location.at.checked_sub(self.start).and_then(|skipped| usize::try_from(skipped).ok());
        if let Some(skipped) = skipped.filter(|skipped| same_segment && skipped + length <= self.bytes.len()) {
            return Ok(&self.bytes[skipped..skipped + length]);
        }
        self.bytes.resize(length.max(READ_AHEAD), 0);
        let mut read = 0;
        while read < self.bytes.len() {
            match location.segment.file.read_at(&mut self.bytes[read..], location.at + read as u64)? {
                0 => break,
                more => read += more,
            }
        }
        self.bytes.truncate(read);
        (self.segment, self.start) = (Some(Arc::clone(&location.segment)), location.at);
        self.bytes.get(..length).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl WalIndex {
    /// Applies a frame whose body starts at offset `start` of `segment`.
    pub(super) fn apply_frame(&mut self, body: &[u8], segment: &Arc<Segment>, start: u64) -> io::Result<()> {
        for change in frame::changes(body) {
            match change? {
                Change::Put { column: Column::RaftLog, key, value, at } => {
                    let length = u32::try_from(value.len()).map_err(io::Error::other)?;
                    let location = EntryOffset { segment: Arc::clone(segment), at: start + at as u64, length };
                    self.push(index(key)?, location)?;
                }
                Change::Put { key, value, .. } => {
                    self.metadata.insert(key.to_vec(), Bytes::copy_from_slice(value));
                }
                Change::DeleteRange { column: Column::RaftLog, from, to } => {
                    self.remove_range(index(from)?, index(to)?)?;
                }
                Change::DeleteRange { .. } => {
                    return Err(record::corruption_error("unexpected range delete of WAL metadata".to_owned()));
                }
            }
        }
        Ok(())
    }

    /// Returns the number of the segment that holds the first entry.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.entries.front().map(|location| location.segment.number)
    }

    /// Returns the operations that recreate the log's metadata in a new segment.
    pub(super) fn metadata_ops(&self) -> Vec<Op> {
        self.metadata.iter().map(|(key, row)| Op::Put(Column::LogMeta, key.clone(), row.clone())).collect()
    }

    fn push(&mut self, index: u64, location: EntryOffset) -> io::Result<()> {
        if self.entries.is_empty() {
            self.first = index;
        }
        // No entry could follow the maximum index.
        if index != self.end() || index == u64::MAX {
            return Err(record::corruption_error(format!(
                "log entry {index} is not contiguous with the {} entries from index {}",
                self.entries.len(),
                self.first
            )));
        }
        self.entries.push_back(location);
        Ok(())
    }

    /// Removes the entries in `from..to`.
    fn remove_range(&mut self, from: u64, to: u64) -> io::Result<()> {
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
            return Err(record::corruption_error(format!(
                "cannot remove entries {from} to {to} from the middle of the log"
            )));
        }
        Ok(())
    }

    /// Returns the index of the next entry.
    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Reads a row of one of the log columns.
    pub(crate) fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        if column != Column::RaftLog {
            return Ok(self.metadata.get(key).cloned());
        }
        let Some(location) = self.locate(index(key)?) else { return Ok(None) };
        let mut row = vec![0; location.length as usize];
        location.segment.file.read_exact_at(&mut row, location.at)?;
        Ok(Some(Bytes::from(row)))
    }

    fn locate(&self, index: u64) -> Option<&EntryOffset> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Visits the rows in `from..to`.
    pub(crate) fn scan(
        &self,
        column: Column,
        from: &[u8],
        to: Option<&[u8]>,
        each: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        if column != Column::RaftLog {
            let rows = self.metadata.iter().skip_while(|(key, _)| key.as_slice() < from);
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
        for (index, location) in (from..to).map_while(|index| Some((index, self.locate(index)?))) {
            if each(&columns::log_key(index), reader.row(location)?)? == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }
}

fn index(key: &[u8]) -> io::Result<u64> {
    columns::log_index(key).ok_or_else(|| record::corruption_error("invalid raft_log key".to_owned()))
}
