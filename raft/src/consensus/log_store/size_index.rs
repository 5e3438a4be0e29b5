//! What the entries of a log weigh, and so how much of it stays within a limit.
//!
//! Invariant: entries are weighed in pieces, and a piece counts whole: less may stay than the limit allows, never more but for the last
//! piece, which always stays.

use std::collections::VecDeque;

use crate::consensus::type_config::{Entry, Payload};

/// Entries are weighed together until they come to so many bytes.
const PIECE: u64 = 64 << 10;

/// What the entries of a log weigh.
#[derive(Debug, Default)]
pub(super) struct Weights {
    /// The first entry of each piece, and what all before it weighed.
    pieces: VecDeque<(u64, u64)>,
    /// What all weighed so far, with those that are gone.
    total: u64,
}

impl Weights {
    /// An entry comes to the end.
    pub(super) fn push(&mut self, index: u64, bytes: u64) {
        if self.pieces.back().is_none_or(|(_, before)| self.total - before >= PIECE) {
            self.pieces.push_back((index, self.total));
        }
        self.total += bytes;
    }

    /// All from an entry on are cut off.
    pub(super) fn truncate(&mut self, next: u64) {
        while let Some((_, before)) = self.pieces.pop_back_if(|(first, _)| *first >= next) {
            self.total = before;
        }
    }

    /// All up to an entry are let go of.
    pub(super) fn purge(&mut self, upto: u64) {
        while self.pieces.get(1).is_some_and(|(first, _)| *first <= upto + 1) {
            self.pieces.pop_front();
        }
    }

    /// Up to which entry the log may go, so that what stays of it up to `last` weighs no more than this; `None`: all may stay.
    pub(super) fn surplus(&self, last: u64, bytes: u64) -> Option<u64> {
        let newest = self.pieces.len().checked_sub(1)?;
        let after = self.pieces.partition_point(|(first, _)| *first <= last);
        let all = self.pieces.get(after).map_or(self.total, |(_, before)| *before);
        let stays = self.pieces.partition_point(|(_, before)| all.saturating_sub(*before) > bytes);
        let (first, _) = self.pieces.get(stays.min(newest))?;
        Some(first.checked_sub(1)?.min(last))
    }
}

/// What an entry weighs in memory and on the wire, in bytes.
pub(super) fn weight(entry: &Entry) -> usize {
    64 + match &entry.payload {
        Payload::Blank => 0,
        Payload::Normal(command) => command.0.len(),
        Payload::Membership(membership) => membership.nodes().count() * 20,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries from one index up to another, each of which is a piece.
    fn weights(from: u64, to: u64) -> Weights {
        let mut weights = Weights::default();
        (from..to).for_each(|index| weights.push(index, PIECE));
        weights
    }

    #[test]
    fn what_is_more_than_the_limit_may_go_from_the_oldest_on() {
        let weights = weights(0, 10);
        let surplus = |last, pieces| weights.surplus(last, pieces * PIECE);
        assert_eq!([surplus(9, 10), surplus(9, 9), surplus(9, 3)], [None, Some(0), Some(6)]);
        assert_eq!([surplus(5, 6), surplus(5, 2)], [None, Some(3)], "what comes later does not count");
        assert_eq!([surplus(5, 0), surplus(9, 0)], [Some(5), Some(8)], "the last one stays");
        assert_eq!(Weights::default().surplus(9, 0), None);
    }

    #[test]
    fn small_entries_are_weighed_together() {
        let mut weights = Weights::default();
        (0..1000).for_each(|index| weights.push(index, PIECE / 100));
        assert_eq!(weights.pieces.len(), 10);
        let stays = 999 - weights.surplus(999, 5 * PIECE).unwrap();
        assert!((300..=500).contains(&stays), "{stays}");
    }

    #[test]
    fn what_is_cut_off_or_gone_weighs_nothing() {
        let mut weights = weights(0, 10);
        weights.truncate(6);
        assert_eq!(weights.surplus(5, 6 * PIECE), None);
        weights.push(6, 3 * PIECE);
        assert_eq!(weights.surplus(6, 4 * PIECE), Some(4));
        weights.purge(4);
        assert_eq!(weights.pieces.len(), 2);
        assert_eq!(weights.surplus(6, 4 * PIECE), Some(4), "it is gone already");
        weights.purge(20);
        weights.push(21, PIECE);
        assert_eq!(weights.surplus(21, PIECE), Some(20));
    }
}
