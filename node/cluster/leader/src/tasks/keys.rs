//! Executes the steps of key rotation and of the encryption of Secrets, and promotes workers when
//! members are lost.

use std::{sync::Arc, time::Duration};

use quorate_keys::{
    envelope,
    rotation::{self, Step},
    sealer::SecretError,
    state::KeyState,
};
use quorate_membership::roles;
use quorate_objects::snapshot::Snapshot;
use quorate_offload::offload;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::txn::{CommandRejection, Txn},
    limits::backoff::Backoff,
};
use quorate_raft::CommandError;
use quorate_storage::backup_target;
use quorate_task::{Next, Pass, PassResult, Task};

use super::LeaderTasks;

/// Interval between checks while there is nothing to do.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const FAILED: &str = "failed to update the cluster's keys";

/// Takes all due steps.
pub(super) struct KeyMaintenance(pub(super) Arc<LeaderTasks>);

impl Task for KeyMaintenance {
    /// A step may encrypt all Secrets again.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);

    async fn start(&mut self) -> Next {
        self.0.catch_up().await;
        Next::Now
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        reconcile(&self.0).await?;
        Ok(Next::After(POLL_INTERVAL))
    }
}

async fn reconcile(leader: &LeaderTasks) -> Result<(), ApiError> {
    let mut snapshot = leader.objects.latest();
    if let Some((node, txn)) = roles::replace_lost_member(&snapshot, leader.clock.wall()) {
        tracing::info!(node, "promoting a worker, because the cluster has too few members");
        commit(leader, vec![txn]).await?;
    }
    while KeyState::read(&snapshot).is_ok() {
        match rotation::next_step(&snapshot, &leader.sealer, leader.clock.wall())? {
            Some(Step::Commit(txn)) => commit(leader, vec![txn]).await?,
            Some(Step::Reencrypt(key)) => reencrypt(leader, &snapshot, &key).await?,
            None => break,
        }
        // Without a change, the step was stale, and the next pass repeats it.
        let latest = leader.objects.latest();
        if Arc::ptr_eq(&std::mem::replace(&mut snapshot, Arc::clone(&latest)), &latest) {
            break;
        }
    }
    Ok(())
}

/// Rewrites the Secrets that are not stored under the data key `wanted`, or settles if none is left.
async fn reencrypt(leader: &LeaderTasks, snapshot: &Snapshot, wanted: &str) -> Result<(), ApiError> {
    // The old data keys are dropped afterwards, so this node must not skip a Secret for lack of a key.
    if !leader.sealer.is_current(&KeyState::read(snapshot)?) {
        return Err(SecretError::Missing("cluster key").into());
    }
    let (revision, writes) = offload(|| {
        let credentials = backup_target::credentials_key().map_err(|error| unavailable(&error))?;
        let (mut revision, mut rows) = leader.store.rows(credentials.as_str()).map_err(|error| unavailable(&error))?;
        for kind in envelope::CONFIDENTIAL_KINDS {
            let (read_at, of_kind) = leader.store.rows(&kind.prefix(None)).map_err(|error| unavailable(&error))?;
            revision = read_at;
            rows.extend(of_kind);
        }
        let mut writes = Vec::new();
        for (key, mut row) in rows.into_iter().filter(|(_, row)| envelope::key_id(&row.document) != Some(wanted)) {
            match envelope::open(&key, &mut row.document, &leader.sealer) {
                Ok(()) => writes.push(Txn::new().update(key, row.modified, row.document)),
                Err(error) => tracing::error!(%key, error = %chain(&error), "skipping a Secret that no key decrypts"),
            }
        }
        Ok::<_, ApiError>((revision, writes))
    })?;
    if !writes.is_empty() {
        tracing::info!(count = writes.len(), data_key = wanted, "rewriting Secrets");
        return commit(leader, writes).await;
    }
    match leader.store.compact(leader.random.request_id(), revision).await {
        Ok(_) | Err(CommandError::Rejected(CommandRejection::Compacted { .. })) => {}
        Err(error) => return Err(unavailable(&error)),
    }
    commit(leader, vec![rotation::settle(snapshot, revision)?]).await
}

fn unavailable(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Reason::Unavailable, FAILED, chain(error))
}

async fn commit(leader: &LeaderTasks, operations: Vec<Txn>) -> Result<(), ApiError> {
    leader.commit(operations).await.map_err(|error| {
        ApiError::new(Reason::Unavailable, FAILED, format!("the store did not accept the write: {}", error.because))
    })
}
