//! Conditional transactions with etcd's `Txn` semantics.
//!
//! A conditional transaction compares any property of any key range, runs one of two operation
//! lists, and may nest. Quorate's own components use the simpler [`super::txn::Txn`]. All compares,
//! including nested ones, are evaluated against the state before the transaction. The selected
//! operations then run in order under one revision, and each sees the effects of earlier ones.
//!
//! Invariant: every proposed transaction passes [`ConditionalTxn::check`]: it is within the limits,
//! and no execution path writes a key twice.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    codec::bounded_vec,
    kv::{
        key::Key,
        lease::LeaseId,
        query::{Page, Query, Row},
        range::KeyRange,
        txn::{Document, MAX_OPERATIONS, MAX_TXN, Revision},
    },
};

mod depth_limit;
pub(crate) mod op_limit;
mod validate;

/// Maximum nesting depth of conditional transactions.
pub const MAX_DEPTH: usize = 8;

/// Maximum number of compares and operations, including nested ones. It equals the maximum for a
/// flat transaction. Every node executes them, and their size in bytes is a poor measure of that
/// cost.
pub const MAX_TOTAL_OPERATIONS: usize = 3 * MAX_OPERATIONS;

/// Maximum number of keys that one transaction may delete.
/// Manual: limits/kv
pub const MAX_DELETED: usize = 10_000;

/// Maximum number of keys that a transaction may scan for range compares, counts and historical
/// reads. A key counts each time it is scanned.
/// Manual: limits/kv
pub const MAX_SCANNED_KEYS: usize = 100_000;

/// A transaction that runs `then` if all compares succeed and `otherwise` if any fails.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConditionalTxn {
    /// The conditions to evaluate.
    #[serde(deserialize_with = "op_limit::list")]
    pub compares: Vec<Comparison>,
    /// Operations to run if all compares succeed or there are none.
    #[serde(deserialize_with = "op_limit::list")]
    pub then: Vec<Operation>,
    /// Operations to run if any compare fails.
    #[serde(deserialize_with = "op_limit::list")]
    pub otherwise: Vec<Operation>,
}

/// A condition that must hold for every key in a range. An empty range is treated as one absent
/// key: its version, revisions and lease are zero, and every value compare fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The keys to compare.
    pub range: KeyRange,
    /// The required relation between the key's property and the target.
    pub operator: Operator,
    /// The property and the value to compare it with.
    pub target: Target,
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operator {
    /// The property equals the target.
    Equal,
    /// The property differs from the target.
    NotEqual,
    /// The property is less than the target. Values are ordered bytewise.
    Less,
    /// The property is greater than the target.
    Greater,
}

/// A property of a key and the value to compare it with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The document, compared bytewise.
    Value(Document),
    /// The number of writes since the key was created.
    Version(u64),
    /// The revision that created the key.
    Created(Revision),
    /// The revision that last modified the key.
    Modified(Revision),
    /// The attached lease, ordered by ID, with `None` first.
    Lease(Option<LeaseId>),
}

/// One operation of a conditional transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Creates or replaces a key.
    Put {
        /// The key.
        key: Key,
        /// The value to store.
        document: Document,
        /// The lease to attach the key to. With `None`, the key never expires.
        lease: Option<LeaseId>,
        /// Whether to return the previous row.
        previous: bool,
    },
    /// Deletes every key in a range. One transaction may delete at most [`MAX_DELETED`] keys.
    Delete {
        /// The keys to delete.
        range: KeyRange,
        /// Whether to return the deleted rows.
        previous: bool,
    },
    /// Reads a range. A read at the current revision sees the writes of earlier operations.
    Query(Query),
    /// Runs a nested transaction.
    Nested(#[serde(deserialize_with = "depth_limit::deserialize_nested")] ConditionalTxn),
}

/// The result of a [`ConditionalTxn`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalTxnResult {
    /// The revision of the write, or the current revision if nothing was written.
    pub revision: Revision,
    /// Whether all compares succeeded.
    pub succeeded: bool,
    /// One result per executed operation. `None` if the results were too large for one response or
    /// for the deduplication table. The transaction was still applied, and its reads can be
    /// repeated at `revision`.
    #[serde(deserialize_with = "op_limit::results")]
    pub results: Option<Vec<OperationResult>>,
}

/// The result of one operation.
///
/// The pages and previous rows of one transaction share the size limit of a single page. Data
/// beyond the limit is omitted, and the result indicates the omission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationResult {
    /// The result of a put: the previous row, if it was requested and existed. Its document is
    /// omitted if it exceeds the size limit.
    Put(Option<Row>),
    /// The result of a delete.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The deleted rows, if requested. Has fewer than `count` entries if they exceed the size
        /// limit.
        #[serde(deserialize_with = "bounded_vec::at_most::<20_000, _, _>")]
        previous: Vec<Row>,
    },
    /// The result of a query.
    Found(Page),
    /// The result of a nested transaction.
    Nested {
        /// Whether all compares succeeded.
        succeeded: bool,
        /// One result per executed operation.
        #[serde(deserialize_with = "op_limit::nested_results")]
        results: Vec<OperationResult>,
    },
}

/// The reason a conditional transaction is rejected before it is proposed.
/// [`ConditionalTxn::check`] detects all of these except
/// [`ConditionalTxnError::TooManyKeysScanned`], which depends on the stored data.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConditionalTxnError {
    /// Too many compares, or too many operations on one execution path.
    #[error("transaction has {0} operations, exceeding the limit of {MAX_OPERATIONS}")]
    Operations(usize),
    /// Too many compares and operations, including nested ones.
    #[error(
        "transaction has {0} compares and operations across all branches, exceeding the limit of \
         {MAX_TOTAL_OPERATIONS}"
    )]
    TotalOperations(usize),
    /// Too large.
    #[error("transaction has {0} bytes, exceeding the limit of {MAX_TXN}")]
    Bytes(usize),
    /// Nested too deeply.
    #[error("transaction exceeds the maximum nesting depth of {MAX_DEPTH}")]
    Depth,
    /// The transaction scans too many keys, which would stall every node.
    #[error("transaction scans more than the limit of {MAX_SCANNED_KEYS} keys: compare and count smaller ranges")]
    TooManyKeysScanned,
    /// One execution path writes a key twice.
    #[error("{0} is written twice in one transaction")]
    DuplicateKey(Key),
}

impl ConditionalTxn {
    /// Creates an empty transaction.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a compare of one key.
    #[must_use]
    pub fn when(self, key: &Key, operator: Operator, target: Target) -> Self {
        self.when_all(KeyRange::key(key), operator, target)
    }

    /// Adds a compare of every key of a range.
    #[must_use]
    pub fn when_all(mut self, range: KeyRange, operator: Operator, target: Target) -> Self {
        self.compares.push(Comparison { range, operator, target });
        self
    }

    /// Adds an operation to run if all compares succeed.
    #[must_use]
    pub fn then(mut self, operation: Operation) -> Self {
        self.then.push(operation);
        self
    }

    /// Adds an operation to run if any compare fails.
    #[must_use]
    pub fn otherwise(mut self, operation: Operation) -> Self {
        self.otherwise.push(operation);
        self
    }
}

impl Operation {
    /// Creates a put that has no lease and does not return the previous row.
    #[must_use]
    pub const fn put(key: Key, document: Document) -> Self {
        Self::Put { key, document, lease: None, previous: false }
    }

    /// Creates a delete that returns only the number of deleted keys.
    #[must_use]
    pub const fn delete(range: KeyRange) -> Self {
        Self::Delete { range, previous: false }
    }
}

impl Operator {
    /// Applies the operator to `property` and `target`.
    #[must_use]
    pub fn holds<T: Ord + ?Sized>(self, property: &T, target: &T) -> bool {
        match self {
            Self::Equal => property == target,
            Self::NotEqual => property != target,
            Self::Less => property < target,
            Self::Greater => property > target,
        }
    }
}

impl Comparison {
    /// Evaluates the comparison for one key. `None` represents an absent key.
    #[must_use]
    pub fn holds(&self, row: Option<&Row>) -> bool {
        let number = |property: fn(&Row) -> u64, target: u64| self.operator.holds(&row.map_or(0, property), &target);
        match &self.target {
            Target::Value(target) => row
                .and_then(|row| row.document.as_ref())
                .is_some_and(|document| self.operator.holds(document.0.as_ref(), target.0.as_ref())),
            Target::Version(target) => number(|row| row.version, *target),
            Target::Created(target) => number(|row| row.created.0, target.0),
            Target::Modified(target) => number(|row| row.modified.0, target.0),
            Target::Lease(target) => {
                number(|row| row.lease.map_or(0, |lease| lease.0.get()), target.map_or(0, |lease| lease.0.get()))
            }
        }
    }
}
