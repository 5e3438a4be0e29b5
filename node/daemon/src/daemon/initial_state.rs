//! Initial state of a store: a new cluster's first objects, or the cleanup of former members.
//!
//! Both run before the store serves any other client.
//!
//! Invariant: each takes effect exactly once despite crashes, because the node record marks it as
//! pending until it has completed.

use std::time::Duration;

use quorate_keys::sealer::SecretSealer;
use quorate_membership::registration::{self, CreationContext};
use quorate_proto::{
    error::ApiError,
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Outcome},
};
use quorate_raft::Store;
use quorate_recovery::{
    member_cleanup::{self, SuccessorNode},
    replica_records, site_plan,
};
use quorate_state::{
    data_dir::{NodeRecord, RecoveryKind},
    snapshots,
};

use super::{Daemon, NOT_STARTED, fatal_error, startup_error};

/// Time for a restored or recovered store to become leader, which is many election timeouts.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a new cluster's first objects to the store, if that is still pending.
pub(super) async fn bootstrap_store(
    daemon: &Daemon,
    record: &mut NodeRecord,
    node: NodeId,
    store: &Store,
) -> Result<(), ApiError> {
    let Some(secrets) = &record.founding else { return Ok(()) };
    store.initialize().await.map_err(|error| startup_error(&error))?;
    let context = CreationContext { wall: daemon.clock.wall(), random: &*daemon.random };
    let first = registration::bootstrap(&record.cluster, secrets, node, &record.name, &context)?;
    match store.propose(daemon.random.request_id(), first.txn).await {
        Ok(Outcome::Applied(_)) => tracing::info!(cluster = %record.cluster.cluster_id, "bootstrapped a new cluster"),
        Ok(Outcome::Stale(_)) => tracing::info!("the cluster is already bootstrapped"),
        Err(error) => return Err(startup_error(&error)),
    }
    record.founding = None;
    daemon.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))
}

/// Cleans up the objects of former members after a restore or recovery, if that is still pending.
pub(super) async fn clean_up_former_members(
    daemon: &Daemon,
    record: &mut NodeRecord,
    node: NodeId,
    store: &Store,
    sealer: &SecretSealer,
) -> Result<(), ApiError> {
    let Some(kind) = &record.adoption else { return Ok(()) };
    let mut status = store.status();
    let leads = status.wait_for(|status| status.leading);
    if tokio::time::timeout(LEADER_TIMEOUT, leads).await.is_err() {
        return Err(fatal_error("the restored or recovered store did not become leader"));
    }
    let successor = SuccessorNode { settings: &record.cluster, node, name: &record.name, kind };
    loop {
        store.read(ReadConsistency::Linearizable).await.map_err(|error| startup_error(&error))?;
        let snapshot = snapshots::load(store).map_err(|error| startup_error(&error))?;
        let context = CreationContext { wall: daemon.clock.wall(), random: &*daemon.random };
        let Some(txn) = member_cleanup::next_txn(&snapshot, &successor, &context)? else { break };
        // A stale transaction is recomputed in the next iteration.
        store.propose(daemon.random.request_id(), txn).await.map_err(|error| startup_error(&error))?;
    }
    replica_records::mark_restored(store, &*daemon.random).await?;
    if matches!(kind, RecoveryKind::Restored { .. }) {
        site_plan::apply(daemon.data_dir.path(), store, sealer, &*daemon.random, daemon.clock.wall()).await?;
    }
    tracing::info!(epoch = %record.epoch, "cleaned up the objects of former members");
    record.adoption = None;
    daemon.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))
}
