//! How many keys there are, as their versions tell: so it is noticed when one was lost whole, which no checksum sees.
//!
//! The state machine keeps the number beside the hash, and only what makes or deletes a key changes it. A sweep does not: with each
//! operation go just those versions that it stands for here.
//!
//! Invariant: `kv_hist` has one version for each key that is there, and besides those that a sweep of all that is left in `kv_rev` would
//! remove.

use std::io;

use quorate_proto::kv::txn::Revision;

use super::operation;
use crate::{
    record,
    storage::{Row, columns::Column},
};

/// Versions and operations that were looked at.
#[derive(Debug, Default)]
pub(crate) struct Count {
    versions: u64,
    /// So many of the versions go with the operations.
    past: u64,
    /// Whether an operation does not say what it replaced, as in the first two formats: how many go with it is then not known.
    is_unsure: bool,
}

impl Count {
    /// Takes a version into account.
    pub(crate) const fn version(&mut self) {
        self.versions += 1;
    }

    /// Takes an operation into account: whether it deleted its key, and the revision of what it replaced.
    pub(crate) fn operation(&mut self, deleted: bool, before: Option<Revision>) {
        self.past += u64::from(deleted) + u64::from(before > Some(Revision(0)));
        self.is_unsure |= before.is_none();
    }

    /// Takes a row of the state into account, whatever it is.
    ///
    /// # Errors
    /// If it is an operation that cannot be read.
    pub(crate) fn row(&mut self, row: &Row) -> io::Result<()> {
        match row.column {
            Column::History => self.version(),
            Column::Revisions => {
                let (_, deleted, before) = operation(&row.value)?;
                self.operation(deleted, before);
            }
            _ => {}
        }
        Ok(())
    }

    /// How many keys there are, once all versions and operations were looked at; `None` if that cannot be said.
    ///
    /// A version that was lost before anybody counted is missing here, too. Should more be missing than there are keys, the number goes on
    /// below zero from its other end, and what is added to it later comes out right all the same.
    pub(crate) const fn keys(&self) -> Option<u64> {
        if self.is_unsure { None } else { Some(self.versions.wrapping_sub(self.past)) }
    }

    /// Checks that there are as many versions as belong to so many keys.
    ///
    /// # Errors
    /// If there are more or fewer.
    pub(crate) fn check(&self, keys: u64) -> io::Result<()> {
        let (found, expected) = (self.versions, keys.wrapping_add(self.past));
        if self.is_unsure || found == expected {
            return Ok(());
        }
        Err(record::damaged(format!("the history has {found} versions, and {expected} belong there")))
    }
}
