//! The stored version of a key.

use bytes::Bytes;
use quorate_proto::kv::{
    key::Key,
    lease::LeaseId,
    query::Row,
    txn::{Document, Revision, Versioned},
};
use serde::{Deserialize, Serialize};

/// One version of a key, as stored in `kv_hist`. A deletion is stored as `None`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    /// The revision that created the key.
    pub created: Revision,
    /// The revision that wrote this version.
    pub modified: Revision,
    /// Number of writes since the key was created, starting at 1.
    pub version: u64,
    /// The attached lease, or 0 for none.
    pub lease: u64,
    /// The document.
    pub value: Bytes,
}

impl KeyVersion {
    /// Returns the document with its revisions.
    pub fn versioned(&self) -> Versioned {
        Versioned { document: Document(self.value.clone()), created: self.created, modified: self.modified }
    }

    /// Returns the row that the key-value API shows.
    pub fn row(&self, key: &Key) -> Row {
        Row {
            key: key.clone(),
            created: self.created,
            modified: self.modified,
            version: self.version,
            lease: LeaseId::new(self.lease),
            document: Some(Document(self.value.clone())),
        }
    }

    /// Converts a row that includes its document.
    pub fn from_row(row: &Row) -> Self {
        Self {
            created: row.created,
            modified: row.modified,
            version: row.version,
            lease: row.lease.map_or(0, |lease| lease.0.get()),
            value: row.document.as_ref().map_or_else(Bytes::new, |document| document.0.clone()),
        }
    }
}
