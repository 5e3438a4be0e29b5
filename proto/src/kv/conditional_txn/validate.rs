//! What a branch may be: its limits, and that no way through it writes a key twice.
//!
//! Invariant: pure and bounded: a branch is looked at no deeper than [`MAX_DEPTH`], and its size is known before anything is compared.

use super::{Branch, BranchError, Comparison, MAX_DEPTH, MAX_WITHIN, Operation, Target};
use crate::kv::{
    key::Key,
    range::KeyRange,
    txn::{MAX_OPERATIONS, MAX_TXN},
};

/// What one way, or any of several, writes.
#[derive(Default)]
struct Writes<'a> {
    puts: Vec<&'a Key>,
    deletes: Vec<&'a KeyRange>,
}

impl Branch {
    /// Whether it may be proposed.
    ///
    /// # Errors
    /// If it is beyond a limit, or writes a key twice, see [`BranchError`].
    pub fn check(&self) -> Result<(), BranchError> {
        if !self.fits(MAX_DEPTH) {
            return Err(BranchError::Depth);
        }
        let (longest, operations, bytes) = (self.longest(), self.operations(), self.size());
        if longest > MAX_OPERATIONS {
            return Err(BranchError::Operations(longest));
        }
        if operations > MAX_WITHIN {
            return Err(BranchError::Within(operations));
        }
        if bytes > MAX_TXN {
            return Err(BranchError::Bytes(bytes));
        }
        self.writes().map(drop)
    }

    /// Compares, or operations of one way, whichever are most; and the same of that branch within which has most, as etcd counts.
    #[must_use]
    pub fn longest(&self) -> usize {
        let within = |operation: &Operation| match operation {
            Operation::Branch(branch) => branch.longest(),
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Query(_) => 0,
        };
        let own = self.compares.len().max(self.then.len()).max(self.otherwise.len());
        own + self.then.iter().chain(&self.otherwise).map(within).max().unwrap_or_default()
    }

    /// Compares and operations together, over all branches within. A branch counts as what is in it, and as one if nothing is.
    #[must_use]
    pub fn operations(&self) -> usize {
        let within = |operation: &Operation| match operation {
            Operation::Branch(branch) => branch.operations().max(1),
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Query(_) => 1,
        };
        self.compares.len() + self.then.iter().chain(&self.otherwise).map(within).sum::<usize>()
    }

    /// Bytes of all keys, ranges and documents.
    #[must_use]
    pub fn size(&self) -> usize {
        let compare = |comparison: &Comparison| {
            let target = if let Target::Value(document) = &comparison.target { document.0.len() } else { 9 };
            comparison.range.size() + target
        };
        let operation = |operation: &Operation| match operation {
            Operation::Put { key, document, .. } => key.as_str().len() + document.0.len(),
            Operation::Delete { range, .. } => range.size(),
            Operation::Query(query) => query.range.size() + 16,
            Operation::Branch(branch) => branch.size(),
        };
        let operations: usize = self.then.iter().chain(&self.otherwise).map(operation).sum();
        self.compares.iter().map(compare).sum::<usize>() + operations
    }

    fn fits(&self, depth: usize) -> bool {
        depth > 0
            && self.then.iter().chain(&self.otherwise).all(|operation| match operation {
                Operation::Branch(branch) => branch.fits(depth - 1),
                Operation::Put { .. } | Operation::Delete { .. } | Operation::Query(_) => true,
            })
    }

    /// What it may write, whichever way it goes.
    fn writes(&self) -> Result<Writes<'_>, BranchError> {
        let mut either = way(&self.then)?;
        let other = way(&self.otherwise)?;
        either.puts.extend(other.puts);
        either.deletes.extend(other.deletes);
        Ok(either)
    }
}

/// What operations that are all done write, as long as none of them writes what another one does.
fn way(operations: &[Operation]) -> Result<Writes<'_>, BranchError> {
    let mut all = Writes::default();
    for operation in operations {
        let next = match operation {
            Operation::Put { key, .. } => Writes { puts: vec![key], deletes: Vec::new() },
            Operation::Delete { range, .. } => Writes { puts: Vec::new(), deletes: vec![range] },
            Operation::Query(_) => continue,
            Operation::Branch(branch) => branch.writes()?,
        };
        // Two deletions may overlap: the second finds nothing more to delete.
        let again = |key: &&&Key| all.puts.contains(*key) || all.deletes.iter().any(|range| range.contains(key));
        let deleted = |key: &&&Key| next.deletes.iter().any(|range| range.contains(key));
        if let Some(key) = next.puts.iter().find(again).or_else(|| all.puts.iter().find(deleted)) {
            return Err(BranchError::DuplicateKey((*key).clone()));
        }
        all.puts.extend(next.puts);
        all.deletes.extend(next.deletes);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::kv::{
        conditional_txn::Operator,
        lease::LeaseId,
        query::{Query, Row},
        txn::{Document, Revision},
    };

    fn key(name: &str) -> Key {
        Key::new("", "pods", Some("a"), name).unwrap()
    }

    fn put(name: &str) -> Operation {
        Operation::put(key(name), Document(Bytes::from_static(b"{}")))
    }

    fn delete(name: &str) -> Operation {
        Operation::delete(KeyRange::key(&key(name)))
    }

    #[test]
    fn a_key_that_one_way_writes_twice_is_refused() {
        let twice = [
            Branch::new().then(put("a")).then(put("a")),
            Branch::new().then(put("a")).then(delete("a")),
            Branch::new().then(delete("a")).then(put("a")),
            Branch::new().otherwise(put("a")).otherwise(Operation::Branch(Branch::new().otherwise(put("a")))),
            Branch::new().then(Operation::Branch(Branch::new().then(delete("a")))).then(put("a")),
        ];
        for branch in twice {
            assert_eq!(branch.check(), Err(BranchError::DuplicateKey(key("a"))), "{branch:?}");
        }
        let once = [
            Branch::new().then(put("a")).otherwise(put("a")),
            Branch::new().then(delete("a")).then(delete("a")),
            Branch::new().then(put("a")).then(Operation::Query(Query::new(KeyRange::all()))),
            Branch::new().then(Operation::Branch(Branch::new().then(put("a")).otherwise(put("a")))),
        ];
        for branch in once {
            assert_eq!(branch.check(), Ok(()), "{branch:?}");
        }
    }

    #[test]
    fn what_is_beyond_a_limit_is_refused_with_the_limit() {
        let many = (0..MAX_OPERATIONS).fold(Branch::new(), |branch, _| {
            branch.when(&key("a"), Operator::Equal, Target::Version(0)).then(delete("a")).otherwise(delete("a"))
        });
        assert_eq!(many.check(), Ok(()));
        let error = many.otherwise(delete("a")).check().unwrap_err();
        assert_eq!(error.to_string(), "a transaction of 129 operations is beyond the limit of 128");
        let large = Branch::new().then(Operation::put(key("a"), Document(vec![b'x'; MAX_TXN].into())));
        let error = large.check().unwrap_err();
        assert_eq!(error.to_string(), "a transaction of 1572878 bytes is beyond the limit of 1572864");
    }

    #[test]
    fn a_branch_within_counts_as_in_etcd_and_all_together_have_a_limit_too() {
        let create = |name: String| {
            let read = Operation::Query(Query::new(KeyRange::key(&key(&name))));
            Branch::new().when(&key(&name), Operator::Equal, Target::Version(0)).then(put(&name)).otherwise(read)
        };
        let create_each = |count: usize| {
            (0..count).fold(Branch::new(), |all, number| all.then(Operation::Branch(create(number.to_string()))))
        };
        assert_eq!(create_each(MAX_OPERATIONS - 1).check(), Ok(()));
        assert_eq!(create_each(MAX_OPERATIONS).check(), Err(BranchError::Operations(MAX_OPERATIONS + 1)));
        let hundred = (0..100).fold(Branch::new(), |branch, _| branch.then(delete("a")));
        let several = |count| Branch { then: vec![Operation::Branch(hundred.clone()); count], ..Branch::new() };
        assert_eq!(several(3).check(), Ok(()));
        let error = several(4).check().unwrap_err();
        let said = "a transaction of 400 compares and operations in all its branches is beyond the limit of 384";
        assert_eq!(error.to_string(), said);
        let empty = vec![Operation::Branch(Branch::new()); 100];
        let nothing =
            Branch { then: vec![Operation::Branch(Branch { then: empty, ..Branch::new() }); 4], ..Branch::new() };
        assert_eq!(nothing.check(), Err(BranchError::Within(400)));
    }

    #[test]
    fn what_is_nested_too_deeply_is_refused() {
        let nested = |depth| (1..depth).fold(Branch::new(), |inner, _| Branch::new().then(Operation::Branch(inner)));
        assert_eq!(nested(MAX_DEPTH).check(), Ok(()));
        let error = nested(MAX_DEPTH + 1).check().unwrap_err();
        assert_eq!(error.to_string(), "branches are nested at most 8 deep");
    }

    #[test]
    fn each_property_of_a_key_is_compared_as_what_it_is() {
        let document = |text: &'static str| Document(Bytes::from_static(text.as_bytes()));
        let row = Row {
            key: key("a"),
            created: Revision(5),
            modified: Revision(7),
            version: 3,
            lease: LeaseId::new(9),
            document: Some(document("m")),
        };
        // Each with a target that is smaller, the same, and larger.
        let targets = [
            [2, 3, 4].map(Target::Version),
            [4, 5, 6].map(|revision| Target::Created(Revision(revision))),
            [6, 7, 8].map(|revision| Target::Modified(Revision(revision))),
            [0, 9, 10].map(|lease| Target::Lease(LeaseId::new(lease))),
            ["lz", "m", "ma"].map(|text| Target::Value(document(text))),
        ];
        for targets in targets {
            for (operator, expected) in [
                (Operator::Equal, [false, true, false]),
                (Operator::NotEqual, [true, false, true]),
                (Operator::Less, [false, false, true]),
                (Operator::Greater, [true, false, false]),
            ] {
                let holds = targets
                    .clone()
                    .map(|target| Comparison { range: KeyRange::key(&key("a")), operator, target }.holds(Some(&row)));
                assert_eq!(holds, expected, "{operator:?} {targets:?}");
            }
        }
    }

    #[test]
    fn a_key_that_was_never_written_compares_as_zero_and_has_no_value() {
        let compare = |operator, target| Comparison { range: KeyRange::key(&key("a")), operator, target };
        assert!(compare(Operator::Equal, Target::Version(0)).holds(None));
        assert!(compare(Operator::Less, Target::Lease(LeaseId::new(1))).holds(None));
        for operator in [Operator::Equal, Operator::NotEqual, Operator::Less, Operator::Greater] {
            assert!(!compare(operator, Target::Value(Document(Bytes::from_static(b"a")))).holds(None));
        }
    }
}
