//! Size index of the log, for limiting log retention by bytes.
//!
//! Invariant: sizes are tracked in chunks, and a chunk counts in full. The retained size may be
//! below the limit, but exceeds it only through the last chunk, which is always retained.

use std::collections::VecDeque;

use crate::consensus::type_config::{Entry, Payload};

/// Entries are grouped into a chunk until it reaches this many bytes.
const CHUNK_SIZE: u64 = 64 << 10;

/// Cumulative sizes of the log's entries.
#[derive(Debug, Default)]
pub(super) struct SizeIndex {
    /// Each chunk's first index, and the total size of all earlier entries.
    chunks: VecDeque<(u64, u64)>,
    /// Total size of all entries so far, including purged ones.
    total: u64,
}

impl SizeIndex {
    /// Records an appended entry.
    pub(super) fn push(&mut self, index: u64, bytes: u64) {
        if self.chunks.back().is_none_or(|(_, before)| self.total - before >= CHUNK_SIZE) {
            self.chunks.push_back((index, self.total));
        }
        self.total += bytes;
    }

    /// Removes the entries from `next` on.
    pub(super) fn truncate(&mut self, next: u64) {
        while let Some((_, before)) = self.chunks.pop_back_if(|(first, _)| *first >= next) {
            self.total = before;
        }
    }

    /// Removes the entries up to and including `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        while self.chunks.get(1).is_some_and(|(first, _)| *first <= upto + 1) {
            self.chunks.pop_front();
        }
    }

    /// Returns the index up to which to purge, so that the remaining entries up to `last` total at
    /// most `bytes`. Returns `None` if no purge is needed.
    pub(super) fn purge_target(&self, last: u64, bytes: u64) -> Option<u64> {
        let newest = self.chunks.len().checked_sub(1)?;
        let after = self.chunks.partition_point(|(first, _)| *first <= last);
        let all = self.chunks.get(after).map_or(self.total, |(_, before)| *before);
        let retained = self.chunks.partition_point(|(_, before)| all.saturating_sub(*before) > bytes);
        let (first, _) = self.chunks.get(retained.min(newest))?;
        Some(first.checked_sub(1)?.min(last))
    }
}

/// Estimates an entry's size in memory and on the wire, in bytes.
pub(super) fn entry_size(entry: &Entry) -> usize {
    64 + match &entry.payload {
        Payload::Blank => 0,
        Payload::Normal(command) => command.0.len(),
        Payload::Membership(membership) => membership.nodes().count() * 20,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an index of the entries in `from..to`, with one chunk per entry.
    fn size_index(from: u64, to: u64) -> SizeIndex {
        let mut sizes = SizeIndex::default();
        (from..to).for_each(|index| sizes.push(index, CHUNK_SIZE));
        sizes
    }

    #[test]
    fn oldest_entries_beyond_the_limit_are_purged() {
        let sizes = size_index(0, 10);
        let target = |last, chunks| sizes.purge_target(last, chunks * CHUNK_SIZE);
        assert_eq!([target(9, 10), target(9, 9), target(9, 3)], [None, Some(0), Some(6)]);
        assert_eq!([target(5, 6), target(5, 2)], [None, Some(3)], "later entries do not count");
        assert_eq!([target(5, 0), target(9, 0)], [Some(5), Some(8)], "the last chunk is retained");
        assert_eq!(SizeIndex::default().purge_target(9, 0), None);
    }

    #[test]
    fn small_entries_share_a_chunk() {
        let mut sizes = SizeIndex::default();
        (0..1000).for_each(|index| sizes.push(index, CHUNK_SIZE / 100));
        assert_eq!(sizes.chunks.len(), 10);
        let retained = 999 - sizes.purge_target(999, 5 * CHUNK_SIZE).unwrap();
        assert!((300..=500).contains(&retained), "{retained}");
    }

    #[test]
    fn truncated_and_purged_entries_do_not_count() {
        let mut sizes = size_index(0, 10);
        sizes.truncate(6);
        assert_eq!(sizes.purge_target(5, 6 * CHUNK_SIZE), None);
        sizes.push(6, 3 * CHUNK_SIZE);
        assert_eq!(sizes.purge_target(6, 4 * CHUNK_SIZE), Some(4));
        sizes.purge(4);
        assert_eq!(sizes.chunks.len(), 2);
        assert_eq!(sizes.purge_target(6, 4 * CHUNK_SIZE), Some(4), "already purged");
        sizes.purge(20);
        sizes.push(21, CHUNK_SIZE);
        assert_eq!(sizes.purge_target(21, CHUNK_SIZE), Some(20));
    }
}
