//! Key metadata: everything needed to write a key, without a large value.
//!
//! Invariant: a value omitted here is in the store as the key's current version. It is read from
//! there when needed, and never treated as empty.

use bytes::Bytes;
use quorate_proto::kv::{
    key::Key,
    lease::LeaseId,
    query::Row,
    txn::{Document, Revision},
};

use super::KeyVersion;

/// Values up to this size, in bytes, are cached with their rows.
const MAX_CACHED_VALUE: usize = 512;

/// A key's current version, possibly without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyMeta {
    pub(super) created: Revision,
    pub(super) modified: Revision,
    pub(super) version: u64,
    pub(super) lease: u64,
    /// Size of the value in bytes, even if it is omitted.
    pub(super) size: usize,
    /// `None` if the value must be read from the store.
    value: Option<Bytes>,
}

impl From<KeyVersion> for KeyMeta {
    fn from(row: KeyVersion) -> Self {
        let KeyVersion { created, modified, version, lease, value } = row;
        Self { created, modified, version, lease, size: value.len(), value: Some(value) }
    }
}

impl KeyMeta {
    /// Drops a large value, for caching.
    pub(super) fn without_large_value(self) -> Self {
        Self { value: self.value.filter(|value| value.len() <= MAX_CACHED_VALUE), ..self }
    }

    /// Returns `true` if the value is present.
    pub(crate) const fn has_value(&self) -> bool {
        self.value.is_some()
    }

    /// Returns the bytes of the value that are in memory.
    pub(super) fn resident_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Converts to a full version, or returns `None` if the value is omitted.
    pub(super) fn into_version(self) -> Option<KeyVersion> {
        let Self { created, modified, version, lease, value, .. } = self;
        Some(KeyVersion { created, modified, version, lease, value: value? })
    }

    /// Converts to an API row, without a document if the value is omitted.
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
