//! Key count derived from the stored versions. It detects rows that were lost entirely, which no
//! checksum can.
//!
//! The state machine stores the count next to the hash, and only creating or deleting a key changes
//! it. Physical compaction does not, because each operation is removed together with the versions
//! that it accounts for here.
//!
//! Invariant: `kv_hist` has one version per live key, plus those that compacting all of `kv_rev`
//! would remove.

use std::io;

use quorate_proto::kv::txn::Revision;

use super::decode_operation;
use crate::{
    record,
    storage::{Row, columns::Column},
};

/// Tally of the versions and operations scanned so far.
#[derive(Debug, Default)]
pub(crate) struct KeyCounter {
    versions: u64,
    /// Number of versions that compacting the operations would remove.
    historical: u64,
}

impl KeyCounter {
    /// Counts a version.
    pub(crate) const fn add_version(&mut self) {
        self.versions += 1;
    }

    /// Counts an operation, given whether it deleted its key and the revision that it replaced.
    pub(crate) fn add_operation(&mut self, deleted: bool, before: Revision) {
        self.historical += u64::from(deleted) + u64::from(before > Revision(0));
    }

    /// Counts a state row of any column.
    ///
    /// # Errors
    /// Fails if the row is an operation that cannot be decoded.
    pub(crate) fn add_row(&mut self, row: &Row) -> io::Result<()> {
        match row.column {
            Column::History => self.add_version(),
            Column::Revisions => {
                let (_, deleted, before) = decode_operation(&row.value)?;
                self.add_operation(deleted, before);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the number of keys after a complete scan.
    ///
    /// A version that was lost before the first count is missing here too. If more versions are
    /// missing than there are keys, the count wraps around, and later additions still give the
    /// right result.
    pub(crate) const fn keys(&self) -> u64 {
        self.versions.wrapping_sub(self.historical)
    }

    /// Checks that the number of versions matches a key count.
    ///
    /// # Errors
    /// Fails if there are too many or too few versions.
    pub(crate) fn check(&self, keys: u64) -> io::Result<()> {
        let (found, expected) = (self.versions, keys.wrapping_add(self.historical));
        if found == expected {
            return Ok(());
        }
        Err(record::corruption_error(format!("the MVCC history has {found} versions, expected {expected}")))
    }
}
