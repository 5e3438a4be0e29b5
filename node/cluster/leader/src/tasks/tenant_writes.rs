//! The way to the store for leader tasks that write because of a tenant's objects.
//!
//! `tests/repo/checks/leader_writes.rs` lists the tasks that may take another.

use quorate_objects::snapshot::Snapshot;
use quorate_offload::offload;
use quorate_policy::admission::{RefusedWrite, admit_writes};
use quorate_proto::{error::ApiError, kv::txn::Txn};
use thiserror::Error;

use super::LeaderTasks;

/// A failure to write for a tenant.
#[derive(Debug, Error)]
pub(super) enum TenantWriteError {
    /// A retry is in vain until an object changes.
    #[error(transparent)]
    Refused(#[from] RefusedWrite),
    #[error("{}", .0.because)]
    Failed(ApiError),
}

impl LeaderTasks {
    /// Admits and proposes a transaction that was decided on `snapshot`. Succeeds if it was applied or
    /// found stale.
    pub(super) async fn commit_for_tenant(&self, txn: Txn, snapshot: &Snapshot) -> Result<(), TenantWriteError> {
        let admitted = offload(|| admit_writes(txn, snapshot))?;
        self.commit(vec![admitted]).await.map_err(TenantWriteError::Failed)
    }
}
