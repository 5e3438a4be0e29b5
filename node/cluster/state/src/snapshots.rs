//! The snapshots of the cluster's objects, as the subsystems read them.

use std::sync::Arc;

use quorate_objects::snapshot::{Snapshot, SnapshotError};
use quorate_offload::offload;
use quorate_proto::kv::key::USER_PREFIX;
use quorate_raft::{Store, WatchError};
use thiserror::Error;
use tokio::sync::watch;

/// Receiver for this node's latest snapshot.
pub type Snapshots = watch::Receiver<Arc<Snapshot>>;

/// An error that stops the object cache.
#[derive(Debug, Error)]
pub enum CacheError {
    /// The store cannot be read.
    #[error("failed to read the store")]
    Read(#[source] quorate_raft::ReadError),
    /// The store cannot be watched.
    #[error("failed to watch the store")]
    Watch(#[source] WatchError),
    /// The store contains an invalid object.
    #[error(transparent)]
    Object(#[from] SnapshotError),
}

/// Loads a snapshot of the store's current objects. Secrets stay encrypted.
///
/// # Errors
/// Fails if the store cannot be read or contains an invalid object.
pub fn load(store: &Store) -> Result<Snapshot, CacheError> {
    offload(|| {
        let (revision, rows) = store.rows_outside(USER_PREFIX).map_err(CacheError::Read)?;
        Ok(Snapshot::load(revision, rows)?)
    })
}
