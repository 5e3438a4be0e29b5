//! Data directory completeness check.
//!
//! A node consists of three files: its record, the cluster key and its identity. If one is missing,
//! the others still belong to a member of some cluster, so the daemon refuses to bootstrap or join
//! over them. A missing store is recoverable: with the three files, the node gets a new ID and its
//! peers repopulate the store (`node/daemon/src/daemon/degraded/corrupt_store.rs`). Files from a join
//! whose node never ran do not count as a node, as long as the join can be repeated.
//!
//! Invariant: the check modifies nothing, and a directory counts as empty only if it holds no part
//! of a node.

use std::path::Path;

use quorate_mesh::{Identity, IdentityError, join};
use quorate_proto::error::chain;

use super::{DataDir, DataDirError, NodeRecord};

/// Subdirectory that holds the Raft log and state machine.
const STORE_DIR: &str = "store";

/// Returns the names of the node's files that exist in the data directory.
pub fn existing_files(data: &Path) -> Vec<&'static str> {
    let mut parts = vec!["node.json", "cluster.key", "identity.pem", STORE_DIR];
    parts.retain(|part| data.join(part).exists());
    parts
}

impl DataDir {
    /// Loads the node record and checks that the node can start. Returns `None` if the directory
    /// holds no node yet.
    ///
    /// # Errors
    /// Fails if the directory is incomplete, or if a restore, recovery or join must be finished
    /// first.
    pub fn load_for_start(&self) -> Result<Option<NodeRecord>, DataDirError> {
        let (record, parts) = (self.record(), existing_files(&self.path));
        let file_errors = self.file_errors(&record);
        // The record counts starts. It is written first and removed first, so files without a
        // record belong to an earlier node.
        let has_run = match &record {
            Ok(Some(record)) => record.incarnation > 0 || parts.contains(&STORE_DIR),
            Ok(None) | Err(_) => !parts.is_empty(),
        };
        match record {
            Ok(None) if self.restoring().exists() => Err(DataDirError::Restoring(self.path.clone())),
            Ok(Some(NodeRecord { recovering: Some(_), .. })) => Err(DataDirError::Recovering(self.path.clone())),
            // A node that has left never starts again, so its other files do not matter.
            Ok(Some(record)) if record.left || file_errors.is_empty() => Ok(Some(record)),
            _ if !has_run && join::is_pending(&self.path) => Err(DataDirError::Joining(self.path.clone())),
            Ok(None) if parts.is_empty() => Ok(None),
            // Bootstrap did not finish: the cluster was never announced and holds no data.
            Ok(Some(record)) if record.founding.is_some() && !parts.contains(&STORE_DIR) => Ok(None),
            _ => Err(DataDirError::Incomplete(file_errors)),
        }
    }

    /// Returns one message for each missing or corrupt node file.
    fn file_errors(&self, record: &Result<Option<NodeRecord>, DataDirError>) -> Vec<String> {
        let missing = |name: &str| chain(&DataDirError::Missing(self.path.join(name)));
        let record = match record {
            Ok(Some(_)) => None,
            Ok(None) => Some(missing("node.json")),
            Err(error) => Some(chain(error)),
        };
        let key = self.cluster_keys().err().filter(|error| !matches!(error, DataDirError::Sealed(_)));
        let key = key.map(|error| chain(&error));
        let identity = Identity::load(&self.path).err().map(|error| match error {
            IdentityError::Absent(_) => missing("identity.pem"),
            IdentityError::Corrupt { path, source } => chain(&DataDirError::Corrupt { path, because: chain(&source) }),
            error => chain(&error),
        });
        [record, key, identity].into_iter().flatten().collect()
    }
}
