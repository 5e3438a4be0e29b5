//! Replacement of one key's current document in a backup.
//!
//! The state hash is a running hash of past changes and is never recomputed from the rows, so the
//! replacement does not invalidate it. The block checksums and the digest cover the new document.

use std::io;

use bytes::Bytes;
use quorate_proto::kv::{key::Key, txn::Document};

use crate::{
    mvcc::{self, KeyVersion},
    record,
    storage::{
        RowVisitor, View,
        columns::{self, Column},
    },
};

type Replace = dyn Fn(&Document) -> io::Result<Document> + Send + Sync;

/// A replacement for the current document of one key. Older versions are unchanged.
pub struct Rewrite {
    key: Key,
    replace: Box<Replace>,
}

impl Rewrite {
    /// Creates a rewrite. `replace` receives the document at the backup's revision, and is not
    /// called if the key does not exist. Its error aborts the backup.
    pub fn new(key: Key, replace: impl Fn(&Document) -> io::Result<Document> + Send + Sync + 'static) -> Self {
        Self { key, replace: Box::new(replace) }
    }

    /// Returns a view of the state with the replacement.
    pub(crate) fn apply<'v>(&self, view: &'v dyn View) -> io::Result<RewrittenView<'v>> {
        let Some(current) = mvcc::current_version(view, &self.key)? else {
            return Ok(RewrittenView { view, row: None });
        };
        let key = columns::history_key(self.key.as_str(), current.modified);
        let Document(value) = (self.replace)(&Document(current.value.clone()))?;
        Ok(RewrittenView { view, row: Some((key, record::encode(&Some(KeyVersion { value, ..current }))?)) })
    }
}

/// A view in which one `kv_hist` row has another value.
pub(crate) struct RewrittenView<'v> {
    view: &'v dyn View,
    row: Option<(Vec<u8>, Bytes)>,
}

impl RewrittenView<'_> {
    fn replacement(&self, column: Column, key: &[u8]) -> Option<&Bytes> {
        self.row.as_ref().filter(|(replaced, _)| column == Column::History && replaced == key).map(|(_, value)| value)
    }
}

impl View for RewrittenView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.replacement(column, key).map_or_else(|| self.view.get(column, key), |value| Ok(Some(value.clone())))
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut RowVisitor<'_>) -> io::Result<()> {
        self.view.scan(column, from, to, &mut |key, value| {
            each(key, self.replacement(column, key).map_or(value, |replaced| &replaced[..]))
        })
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match &self.row {
            // Versions sort newest first, and the replaced one is the newest.
            Some((replaced, value))
                if columns::version_prefix(key) == columns::version_prefix(replaced) && key <= replaced.as_slice() =>
            {
                Ok(Some(value.clone()))
            }
            _ => self.view.version(key),
        }
    }

    fn scan_verified(&self, column: Column, each: &mut RowVisitor<'_>) -> io::Result<()> {
        self.view.scan_verified(column, &mut |key, value| {
            each(key, self.replacement(column, key).map_or(value, |replaced| &replaced[..]))
        })
    }
}
