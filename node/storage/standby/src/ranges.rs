//! Sets of numbers, stored as ranges (pure).

use std::{collections::BTreeMap, ops::Range};

/// Ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ranges {
    /// The start of each range, by its end.
    starts: BTreeMap<u64, u64>,
}

impl Ranges {
    pub(crate) fn insert(&mut self, mut range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        while let Some((&end, &start)) = self.starts.range(range.start..).next()
            && start <= range.end
        {
            self.starts.remove(&end);
            range = range.start.min(start)..range.end.max(end);
        }
        self.starts.insert(range.end, range.start);
    }

    /// Returns the number of ranges.
    pub(crate) fn count(&self) -> usize {
        self.starts.len()
    }

    /// Iterates over the parts of the set that are within `bounds`, in order.
    pub(crate) fn within(&self, bounds: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let candidates = self.starts.range(bounds.start.saturating_add(1)..);
        let clipped = candidates.map(move |(end, start)| bounds.start.max(*start)..bounds.end.min(*end));
        clipped.take_while(|range| !range.is_empty())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Range<u64>> {
        self.within(0..u64::MAX)
    }
}

impl Extend<Range<u64>> for Ranges {
    fn extend<Items: IntoIterator<Item = Range<u64>>>(&mut self, ranges: Items) {
        ranges.into_iter().for_each(|range| self.insert(range));
    }
}

impl FromIterator<Range<u64>> for Ranges {
    fn from_iter<Items: IntoIterator<Item = Range<u64>>>(ranges: Items) -> Self {
        let mut set = Self::default();
        set.extend(ranges);
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_have_the_numbers_of_a_set(pairs in prop::collection::vec((0..60_u64, 0..9_u64), 0..12), start in 0..70_u64) {
            let given = pairs.iter().map(|(start, length)| *start..start + length);
            let (ranges, numbers): (Ranges, BTreeSet<u64>) = (given.clone().collect(), given.flatten().collect());
            let expected: Vec<u64> = numbers.range(start..start + 20).copied().collect();
            prop_assert_eq!(ranges.within(start..start + 20).flatten().collect::<Vec<_>>(), expected);
            prop_assert_eq!(ranges.count(), numbers.iter().filter(|number| !numbers.contains(&(*number + 1))).count());
        }
    }
}
