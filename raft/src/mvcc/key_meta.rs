//! What has to be known of a key to write it: everything but a large value.
//!
//! Invariant: a value that is missing here is in the store, as the key's present version. Whoever wants it reads it there; it is never taken for an
//! empty one.

use bytes::Bytes;
use quorate_proto::kv::{
    key::Key,
    lease::LeaseId,
    query::Row,
    txn::{Document, Revision},
};

use super::Current;

/// Values of up to so many bytes are kept in memory with their rows.
const SMALL: usize = 512;

/// What a key holds, perhaps without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outline {
    pub(super) created: Revision,
    pub(super) modified: Revision,
    pub(super) version: u64,
    pub(super) lease: u64,
    /// Bytes of the value, wherever that is.
    pub(super) size: usize,
    /// `None` if it has to be read in the store.
    value: Option<Bytes>,
}

impl From<Current> for Outline {
    fn from(row: Current) -> Self {
        let Current { created, modified, version, lease, value } = row;
        Self { created, modified, version, lease, size: value.len(), value: Some(value) }
    }
}

impl Outline {
    /// As it is kept in memory: without a large value.
    pub(super) fn kept(self) -> Self {
        Self { value: self.value.filter(|value| value.len() <= SMALL), ..self }
    }

    /// Whether the value is here.
    pub(crate) const fn is_whole(&self) -> bool {
        self.value.is_some()
    }

    /// Bytes of the value that are in memory.
    pub(super) fn held(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }

    /// With its value; `None` if that is not here.
    pub(super) fn whole(self) -> Option<Current> {
        let Self { created, modified, version, lease, value, .. } = self;
        Some(Current { created, modified, version, lease, value: value? })
    }

    /// As it is told; without a document if the value is not here.
    pub(super) fn into_row(self, key: &Key) -> Row {
        Row {
            key: key.clone(),
            created: self.created,
            modified: self.modified,
            version: self.version,
            lease: LeaseId::new(self.lease),
            document: self.value.map(Document),
        }
    }
}
