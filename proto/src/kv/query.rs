//! Paginated range queries at the current or an older MVCC revision.
//!
//! Invariant: a page has at most [`MAX_PAGE`] rows and, unless it is a single row, at most
//! [`MAX_PAGE_BYTES`]. `more` is set whenever rows were omitted.

use serde::{Deserialize, Serialize};

use crate::{
    codec::bounded_vec,
    kv::{
        key::Key,
        lease::LeaseId,
        range::KeyRange,
        txn::{Document, Revision, Versioned},
    },
};

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadConsistency {
    /// Observes every write that was acknowledged before the read started.
    Linearizable,
    /// Reads the node's local state, even if the node is partitioned.
    Stale,
    /// At least this revision.
    AtLeast(Revision),
}

/// Maximum number of rows in one page.
pub const MAX_PAGE: u32 = 10_000;

/// Maximum size of a page in bytes, unless its only row is larger. A page and its envelope fit into
/// one frame.
pub const MAX_PAGE_BYTES: usize = 1 << 20;

/// A range query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The keys to read.
    pub range: KeyRange,
    /// Maximum number of rows. 0 means the page limit.
    pub limit: u32,
    /// The revision to read at. `None` means the current revision.
    pub at: Option<Revision>,
    /// The data to return.
    pub select: Select,
}

/// The data that a query returns for its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Select {
    /// Complete rows.
    Rows,
    /// Rows without their documents.
    Keys,
    /// Only the number of keys. Neither `limit` nor the page limit applies.
    Count,
}

/// Rows of a range, in the order of their keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Page {
    /// The store's revision when the query ran, even if it read an older revision.
    pub revision: Revision,
    /// The rows.
    #[serde(deserialize_with = "bounded_vec::at_most::<20_000, _, _>")]
    pub rows: Vec<Row>,
    /// Whether more rows follow. To continue, query [`KeyRange::after`] the last key at the same
    /// revision.
    pub more: bool,
    /// The number of keys for [`Select::Count`], otherwise the number of rows in this page.
    pub count: u64,
}

/// A key with its metadata and value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The key.
    pub key: Key,
    /// The revision that created it.
    pub created: Revision,
    /// The revision that last wrote it.
    pub modified: Revision,
    /// The number of writes since the key was created, starting at 1.
    pub version: u64,
    /// The lease it is attached to.
    pub lease: Option<LeaseId>,
    /// The value, or `None` if it was not requested.
    pub document: Option<Document>,
}

impl Query {
    /// Creates a query for the first page of `range` at the current revision.
    #[must_use]
    pub const fn new(range: KeyRange) -> Self {
        Self { range, limit: 0, at: None, select: Select::Rows }
    }

    /// Sets the revision to read at.
    #[must_use]
    pub const fn at(mut self, revision: Revision) -> Self {
        self.at = Some(revision);
        self
    }

    /// Sets the maximum number of rows.
    #[must_use]
    pub const fn limit(mut self, rows: u32) -> Self {
        self.limit = rows;
        self
    }

    /// Sets the data to return.
    #[must_use]
    pub const fn select(mut self, select: Select) -> Self {
        self.select = select;
        self
    }

    /// Returns the effective row limit.
    #[must_use]
    pub fn row_limit(&self) -> u32 {
        if self.limit == 0 { MAX_PAGE } else { self.limit.min(MAX_PAGE) }
    }
}

impl Row {
    /// Returns the document with its revisions, or `None` if it was not requested.
    #[must_use]
    pub fn versioned(&self) -> Option<Versioned> {
        let document = self.document.clone()?;
        Some(Versioned { document, created: self.created, modified: self.modified })
    }

    /// Returns the bytes that the row counts towards the page limit, slightly more than its encoded
    /// size.
    #[must_use]
    pub fn weight(&self) -> usize {
        64 + self.key.as_str().len() + self.document.as_ref().map_or(0, |document| document.0.len())
    }
}
