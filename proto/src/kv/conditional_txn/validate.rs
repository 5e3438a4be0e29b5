//! Validation of conditional transactions: size limits and duplicate writes.
//!
//! Validation is pure and bounded. It recurses no deeper than [`MAX_DEPTH`] and checks the size
//! before it compares any keys.

use super::{Comparison, ConditionalTxn, ConditionalTxnError, MAX_DEPTH, MAX_TOTAL_OPERATIONS, Operation, Target};
use crate::kv::{
    key::Key,
    range::KeyRange,
    txn::{MAX_OPERATIONS, MAX_TXN},
};

/// The keys and ranges written on one or more execution paths.
#[derive(Default)]
struct Writes<'a> {
    puts: Vec<&'a Key>,
    deletes: Vec<&'a KeyRange>,
}

impl ConditionalTxn {
    /// Validates the transaction before it is proposed.
    ///
    /// # Errors
    /// Returns a [`ConditionalTxnError`] if the transaction exceeds a limit or writes a key twice.
    pub fn check(&self) -> Result<(), ConditionalTxnError> {
        if !self.is_within_depth(MAX_DEPTH) {
            return Err(ConditionalTxnError::Depth);
        }
        let (longest, operations, bytes) = (self.max_path_operations(), self.operations(), self.size());
        if longest > MAX_OPERATIONS {
            return Err(ConditionalTxnError::Operations(longest));
        }
        if operations > MAX_TOTAL_OPERATIONS {
            return Err(ConditionalTxnError::TotalOperations(operations));
        }
        if bytes > MAX_TXN {
            return Err(ConditionalTxnError::Bytes(bytes));
        }
        self.writes().map(drop)
    }

    /// Counts operations as etcd does: the length of the longest of the three lists, plus the
    /// largest such count among the nested transactions.
    #[must_use]
    pub fn max_path_operations(&self) -> usize {
        let within = |operation: &Operation| match operation {
            Operation::Nested(branch) => branch.max_path_operations(),
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Query(_) => 0,
        };
        let own = self.compares.len().max(self.then.len()).max(self.otherwise.len());
        own + self.then.iter().chain(&self.otherwise).map(within).max().unwrap_or_default()
    }

    /// Counts all compares and operations, including nested ones. An empty nested transaction
    /// counts as one.
    #[must_use]
    pub fn operations(&self) -> usize {
        let within = |operation: &Operation| match operation {
            Operation::Nested(branch) => branch.operations().max(1),
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Query(_) => 1,
        };
        self.compares.len() + self.then.iter().chain(&self.otherwise).map(within).sum::<usize>()
    }

    /// Returns the total size of all keys, ranges and documents in bytes.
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
            Operation::Nested(branch) => branch.size(),
        };
        let operations: usize = self.then.iter().chain(&self.otherwise).map(operation).sum();
        self.compares.iter().map(compare).sum::<usize>() + operations
    }

    fn is_within_depth(&self, depth: usize) -> bool {
        depth > 0
            && self.then.iter().chain(&self.otherwise).all(|operation| match operation {
                Operation::Nested(branch) => branch.is_within_depth(depth - 1),
                Operation::Put { .. } | Operation::Delete { .. } | Operation::Query(_) => true,
            })
    }

    /// Collects the writes of all execution paths.
    fn writes(&self) -> Result<Writes<'_>, ConditionalTxnError> {
        let mut either = path_writes(&self.then)?;
        let other = path_writes(&self.otherwise)?;
        either.puts.extend(other.puts);
        either.deletes.extend(other.deletes);
        Ok(either)
    }
}

/// Collects the writes of one operation list, and fails if two operations write the same key.
fn path_writes(operations: &[Operation]) -> Result<Writes<'_>, ConditionalTxnError> {
    let mut all = Writes::default();
    for operation in operations {
        let next = match operation {
            Operation::Put { key, .. } => Writes { puts: vec![key], deletes: Vec::new() },
            Operation::Delete { range, .. } => Writes { puts: Vec::new(), deletes: vec![range] },
            Operation::Query(_) => continue,
            Operation::Nested(branch) => branch.writes()?,
        };
        // Deletes may overlap, because deleting an absent key has no effect.
        let already_written =
            |key: &&&Key| all.puts.contains(*key) || all.deletes.iter().any(|range| range.contains(key));
        let deleted = |key: &&&Key| next.deletes.iter().any(|range| range.contains(key));
        if let Some(key) = next.puts.iter().find(already_written).or_else(|| all.puts.iter().find(deleted)) {
            return Err(ConditionalTxnError::DuplicateKey((*key).clone()));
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
    fn duplicate_write_on_one_path_is_rejected() {
        let twice = [
            ConditionalTxn::new().then(put("a")).then(put("a")),
            ConditionalTxn::new().then(put("a")).then(delete("a")),
            ConditionalTxn::new().then(delete("a")).then(put("a")),
            ConditionalTxn::new()
                .otherwise(put("a"))
                .otherwise(Operation::Nested(ConditionalTxn::new().otherwise(put("a")))),
            ConditionalTxn::new().then(Operation::Nested(ConditionalTxn::new().then(delete("a")))).then(put("a")),
        ];
        for branch in twice {
            assert_eq!(branch.check(), Err(ConditionalTxnError::DuplicateKey(key("a"))), "{branch:?}");
        }
        let once = [
            ConditionalTxn::new().then(put("a")).otherwise(put("a")),
            ConditionalTxn::new().then(delete("a")).then(delete("a")),
            ConditionalTxn::new().then(put("a")).then(Operation::Query(Query::new(KeyRange::all()))),
            ConditionalTxn::new().then(Operation::Nested(ConditionalTxn::new().then(put("a")).otherwise(put("a")))),
        ];
        for branch in once {
            assert_eq!(branch.check(), Ok(()), "{branch:?}");
        }
    }

    #[test]
    fn limit_errors_include_the_limit() {
        let many = (0..MAX_OPERATIONS).fold(ConditionalTxn::new(), |branch, _| {
            branch.when(&key("a"), Operator::Equal, Target::Version(0)).then(delete("a")).otherwise(delete("a"))
        });
        assert_eq!(many.check(), Ok(()));
        let error = many.otherwise(delete("a")).check().unwrap_err();
        assert_eq!(error.to_string(), "transaction has 129 operations, exceeding the limit of 128");
        let large = ConditionalTxn::new().then(Operation::put(key("a"), Document(vec![b'x'; MAX_TXN].into())));
        let error = large.check().unwrap_err();
        assert_eq!(error.to_string(), "transaction has 1572878 bytes, exceeding the limit of 1572864");
    }

    #[test]
    fn nested_operations_count_as_in_etcd_with_total_limit() {
        let create = |name: String| {
            let read = Operation::Query(Query::new(KeyRange::key(&key(&name))));
            ConditionalTxn::new()
                .when(&key(&name), Operator::Equal, Target::Version(0))
                .then(put(&name))
                .otherwise(read)
        };
        let create_each = |count: usize| {
            (0..count)
                .fold(ConditionalTxn::new(), |all, number| all.then(Operation::Nested(create(number.to_string()))))
        };
        assert_eq!(create_each(MAX_OPERATIONS - 1).check(), Ok(()));
        assert_eq!(create_each(MAX_OPERATIONS).check(), Err(ConditionalTxnError::Operations(MAX_OPERATIONS + 1)));
        let hundred = (0..100).fold(ConditionalTxn::new(), |branch, _| branch.then(delete("a")));
        let several =
            |count| ConditionalTxn { then: vec![Operation::Nested(hundred.clone()); count], ..ConditionalTxn::new() };
        assert_eq!(several(3).check(), Ok(()));
        let error = several(4).check().unwrap_err();
        let expected = "transaction has 400 compares and operations across all branches, exceeding the limit of 384";
        assert_eq!(error.to_string(), expected);
        let empty = vec![Operation::Nested(ConditionalTxn::new()); 100];
        let nothing = ConditionalTxn {
            then: vec![Operation::Nested(ConditionalTxn { then: empty, ..ConditionalTxn::new() }); 4],
            ..ConditionalTxn::new()
        };
        assert_eq!(nothing.check(), Err(ConditionalTxnError::TotalOperations(400)));
    }

    #[test]
    fn excessive_nesting_is_rejected() {
        let nested = |depth| {
            (1..depth).fold(ConditionalTxn::new(), |inner, _| ConditionalTxn::new().then(Operation::Nested(inner)))
        };
        assert_eq!(nested(MAX_DEPTH).check(), Ok(()));
        let error = nested(MAX_DEPTH + 1).check().unwrap_err();
        assert_eq!(error.to_string(), "transaction exceeds the maximum nesting depth of 8");
    }

    #[test]
    fn operators_apply_to_every_target() {
        let document = |text: &'static str| Document(Bytes::from_static(text.as_bytes()));
        let row = Row {
            key: key("a"),
            created: Revision(5),
            modified: Revision(7),
            version: 3,
            lease: LeaseId::new(9),
            document: Some(document("m")),
        };
        // Each row has a smaller, an equal and a larger target.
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
    fn absent_key_compares_as_zero_and_has_no_value() {
        let compare = |operator, target| Comparison { range: KeyRange::key(&key("a")), operator, target };
        assert!(compare(Operator::Equal, Target::Version(0)).holds(None));
        assert!(compare(Operator::Less, Target::Lease(LeaseId::new(1))).holds(None));
        for operator in [Operator::Equal, Operator::NotEqual, Operator::Less, Operator::Greater] {
            assert!(!compare(operator, Target::Value(Document(Bytes::from_static(b"a")))).holds(None));
        }
    }
}
