//! The node's supervision loop: restarts the node in the same process for as long as it can be a
//! member.
//!
//! A node with a corrupt store rejoins under a new ID
//! (`node/daemon/src/daemon/degraded/corrupt_store.rs`), one with a full or failed disk waits for it, and one
//! whose address has changed restarts at the new address. Its containers keep running throughout.
//! They are stopped only if another node has the pods: when the identity is in use elsewhere
//! (`node/daemon/src/daemon/degraded/duplicate_identity.rs`), or the cluster was recovered without this
//! node (`node/daemon/src/daemon/degraded/stale_epoch.rs`). They are also stopped if their volumes may be
//! outdated (`node/daemon/src/daemon/degraded/disk_rollback.rs`).
//!
//! Invariant: a node restarts only after its tasks have exited, its store is closed and its port is
//! free.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use quorate_backstop::Guarded;
use quorate_membership::{
    join_approval::{self, JoinSettings},
    local_addresses,
};
use quorate_mesh::{
    Identity, NewerIncarnation,
    join::{self, JoinGrant},
};
use quorate_objects::node_role::{NodeRole, PROMOTION, PROMOTION_REQUESTED};
use quorate_operations::standby::Leases;
use quorate_peer::Upstream;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason, chain},
    rpc::cluster_status::MemberState,
};
use quorate_raft::{FLOOR, Fault, Store, check_free_space};
use quorate_state::{
    data_dir::{DataDirError, FenceRecord, NodeRecord},
    snapshots::Snapshots,
};
use quorate_task::{Runner, TaskRegistry, either_changed};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{SetOnce, watch},
};
use tokio_util::sync::CancellationToken;

use super::{
    Daemon, NOT_STARTED, Settings,
    degraded::{
        corrupt_store, disk_failure,
        disk_full::{self, RestartBackoff},
        disk_rollback, duplicate_identity, stale_epoch,
    },
    fatal_error, node_shutdown, rename_hint,
    shutdown::ShutdownHandles,
    start::{LaunchError, StartedNode, bind, clean_up_network, start},
    startup_error,
};
use crate::{local::ingress, server::unix_socket};

/// Time for which a node that has left still serves local requests.
const LEAVE_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The reason why a run of the node ended.
enum ExitReason {
    /// Shutdown was requested.
    Stopped,
    /// The store is corrupt or the epoch is stale, and the fence has been persisted.
    Fenced,
    /// The disk had failed, and accepts writes again.
    DiskRecovered,
    /// The objects that were skipped after crashes are to be tried again.
    SkipsExpired,
    /// Peers have seen a later incarnation of this node.
    Superseded(NewerIncarnation),
    /// The machine's addresses differ from the advertised ones.
    AddressChanged(Vec<SocketAddr>),
    /// A member has granted another role, epoch or cluster key.
    Regranted(Box<JoinGrant>),
}

/// Runs the node until `shutdown` is cancelled, the machine shuts down or a fatal error occurs.
pub(super) async fn run(daemon: Daemon, record: NodeRecord, shutdown: CancellationToken) -> Result<(), ApiError> {
    let signal = signal(SignalKind::user_defined1()).map_err(|error| startup_error(&error))?;
    let data_dir = Arc::clone(&daemon.data_dir);
    let _clean_exit = daemon.settings.owns_process.then(|| quorate_backstop::install(Guarded::Daemon, data_dir.path()));
    let machine_shutdown = CancellationToken::new();
    let node_shutdown =
        node_shutdown::on_signal(signal, daemon.shutdown_target.subscribe(), &machine_shutdown, &shutdown);
    let result = tokio::select! {
        result = Box::pin(run_with_restarts(daemon, record, shutdown.clone())) => result,
        never = node_shutdown => match never {},
    };
    if machine_shutdown.is_cancelled() {
        ingress::stop_until_boot(data_dir.path());
    }
    result
}

/// Runs the node, and restarts it after recoverable failures, including a full disk.
async fn run_with_restarts(
    mut daemon: Daemon,
    mut record: NodeRecord,
    shutdown: CancellationToken,
) -> Result<(), ApiError> {
    if let Some(hint) = rename_hint(daemon.settings.name.as_deref(), &record.name) {
        tracing::warn!(
            hint,
            "ignoring --name, which applies only when a machine becomes a node: this node stays {}",
            record.name
        );
    }
    let mut backoff = RestartBackoff::default();
    loop {
        let began = daemon.clock.now();
        let ended = Box::pin(supervise(&mut daemon, &mut record, &shutdown)).await;
        let because = match ended {
            // A node that has left has no reason to restart.
            Err(error) if error.reason == Reason::StorageFull && !record.left => error.because,
            ended => return ended,
        };
        let delay = backoff.next_delay(daemon.clock.now().since(began));
        if shutdown.run_until_cancelled(disk_full::wait_before_restart(&daemon, &because, delay)).await.is_none() {
            return Ok(());
        }
    }
}

/// Runs the node like [`run_with_restarts`], but returns disk-full errors to the caller.
async fn supervise(daemon: &mut Daemon, record: &mut NodeRecord, shutdown: &CancellationToken) -> Result<(), ApiError> {
    if record.incarnation == 0 {
        // Replaying the join request would yield this node's ID, so remove it before the node first
        // runs.
        join::clear_pending(daemon.data_dir.path()).map_err(|error| startup_error(&error))?;
    }
    // The cluster may already have retired the ID by which a member would unlock this node. The new ID
    // comes with a key too.
    let is_changing_role = daemon.load_fence_record()?.is_some_and(|fenced| fenced.role_change);
    if !is_changing_role && !daemon.unlock(record, shutdown).await? {
        return Ok(());
    }
    loop {
        if let Some(fenced) = daemon.load_fence_record()? {
            if fenced.left_behind.is_some() {
                duplicate_identity::run_inactive(daemon, record, stale_epoch::stale_epoch_error(&fenced), shutdown)
                    .await;
                return Ok(());
            }
            let rejecting = serve_fenced(daemon, &fenced, record);
            let renewed = tokio::select! {
                renewed = daemon.obtain_new_id(&fenced, record, shutdown) => renewed?,
                api_error = rejecting => return Err(api_error),
            };
            let Some(renewed) = renewed else { return Ok(()) };
            if fenced.required_index.is_some() {
                let stopping = Box::pin(disk_rollback::stop_containers(daemon, &renewed));
                if shutdown.run_until_cancelled(stopping).await.is_none() {
                    return Ok(());
                }
            }
            daemon.reset_store(&fenced, &renewed)?;
            *record = renewed;
            if is_changing_role && !Box::pin(daemon.unlock(record, shutdown)).await? {
                return Ok(());
            }
        }
        let original = async {
            wait_for_store_space(daemon).await;
            duplicate_identity::find_original(daemon, record).await
        };
        match shutdown.run_until_cancelled(original).await {
            None => return Ok(()),
            Some(Some(address)) => {
                duplicate_identity::run_inactive(daemon, record, duplicate_identity::copy_error(address), shutdown)
                    .await;
                return Ok(());
            }
            Some(None) => {}
        }
        match run_once(daemon, record, shutdown).await? {
            ExitReason::Stopped => {
                if record.left {
                    ingress::stop_proxies(daemon.data_dir.path());
                    daemon.release_volumes().await;
                    clean_up_network(daemon, record).await;
                    daemon
                        .data_dir
                        .remove_secrets()
                        .map_err(|error| error.to_api_error("failed to remove the cluster's secrets"))?;
                }
                return Ok(());
            }
            ExitReason::Fenced => {}
            ExitReason::DiskRecovered => tracing::warn!("the disk accepts writes again; restarting the node"),
            ExitReason::SkipsExpired => tracing::warn!("trying the skipped objects again; restarting the node"),
            ExitReason::Regranted(grant) => {
                tracing::info!(role = %grant.identity.role, "received new credentials; restarting the node");
                adopt(daemon, record, &grant)?;
            }
            ExitReason::AddressChanged(addresses) => {
                tracing::warn!(?addresses, "this machine's address changed; restarting the node");
                daemon.addresses = addresses;
            }
            ExitReason::Superseded(later) => {
                // Make the next incarnation the highest, regardless of the clock.
                record.incarnation = record.incarnation.max(later.incarnation);
                daemon.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))?;
                if later.is_connected {
                    duplicate_identity::run_inactive(daemon, record, duplicate_identity::superseded_error(), shutdown)
                        .await;
                    return Ok(());
                }
                tracing::warn!(
                    "peers have seen a later incarnation of this node, which is not running; restarting the node"
                );
            }
        }
    }
}

/// Stores a grant. The identity is written last, because it determines the role.
fn adopt(daemon: &Daemon, record: &mut NodeRecord, grant: &JoinGrant) -> Result<(), ApiError> {
    let failed = |error: DataDirError| error.to_api_error(NOT_STARTED);
    let mut keys = vec![grant.cluster_key.clone()];
    if grant.identity.role == NodeRole::Member {
        // The store needs the key that it is sealed with until it has caught up.
        keys.extend(
            daemon.data_dir.cluster_keys().map_err(failed)?.into_iter().filter(|key| *key != grant.cluster_key).take(2),
        );
    } else {
        record.epoch =
            serde_json::from_slice::<JoinSettings>(&grant.settings).map_err(|error| startup_error(&error))?.epoch;
    }
    record.peers.clone_from(&grant.peers);
    daemon.data_dir.save_record(record).map_err(failed)?;
    daemon.data_dir.save_cluster_keys(&keys).map_err(failed)?;
    grant.identity.store(daemon.data_dir.path()).map_err(|error| startup_error(&error))
}

/// Waits until there is enough disk space to open the store.
async fn wait_for_store_space(daemon: &Daemon) {
    disk_full::wait_for_space(daemon, || check_free_space(&daemon.data_dir.store(), FLOOR)).await;
}

/// Rejects local requests because the node is fenced. Returns only if the socket fails.
async fn serve_fenced(daemon: &Daemon, fenced: &FenceRecord, record: &NodeRecord) -> ApiError {
    match bind(daemon) {
        Ok(listener) => {
            let alone = record.peer_addresses(fenced.node).is_empty();
            unix_socket::reject_all(&listener, corrupt_store::fenced_error(fenced, alone)).await
        }
        Err(error) => error,
    }
}

/// Runs the node once.
async fn run_once(
    daemon: &Daemon,
    record: &mut NodeRecord,
    shutdown: &CancellationToken,
) -> Result<ExitReason, ApiError> {
    let identity = Identity::load(daemon.data_dir.path()).map_err(|error| startup_error(&error))?;
    if let Some(lost) = corrupt_store::missing_store(daemon, record).filter(|_| identity.role != NodeRole::Worker) {
        return daemon.fence(&identity, &lost, None).map(|_| ExitReason::Fenced);
    }
    record.incarnation = next_incarnation(record.incarnation, daemon.clock.wall());
    daemon.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))?;
    let runner = Runner { registry: TaskRegistry::new(Arc::clone(&daemon.clock)), ..Runner::default() };
    let handles = ShutdownHandles { runner, store: SetOnce::new() };
    let started = start(daemon, record, identity.clone(), &handles, shutdown).await;
    if started.is_err()
        && let Some(store) = handles.store.get()
    {
        store.shutdown().await;
    }
    let result = match started {
        Ok(started) => {
            tracing::info!(node = record.name, cluster = %record.cluster.cluster_id, "the node is up");
            let ended =
                Box::pin(wait_for_exit(daemon, record, &identity, started, &handles.runner.shutdown, shutdown)).await;
            let leases = daemon.shutdown_target.borrow().as_ref().and_then(|target| target.leases.get().cloned());
            OptionFuture::from(leases.as_ref().map(Leases::disarm)).await;
            tracing::info!("stopping the node; running containers are left untouched");
            OptionFuture::from(handles.store.get().map(Store::shutdown)).await;
            ended
        }
        Err(LaunchError::Corrupt(because)) => {
            let fault = handles.store.get().and_then(Store::fault);
            daemon.fence(&identity, &because, fault.as_ref()).map(|_| ExitReason::Fenced)
        }
        Err(LaunchError::Stopped) => Ok(ExitReason::Stopped),
        Err(LaunchError::Failed(api_error)) => Err(api_error),
    };
    daemon.shutdown_target.send_replace(None);
    handles.wait().await;
    result
}

/// Returns the incarnation number for a start.
///
/// It exceeds the previous one even if the clock was set back. It also follows the clock, because
/// an older copy of the directory does not know of later starts and peers accept only the highest
/// incarnation.
fn next_incarnation(before: u64, wall: Timestamp) -> u64 {
    let now = u64::try_from(wall.as_millisecond()).unwrap_or_default();
    now.max(before.saturating_add(1))
}

/// Waits for an event that ends this run, and persists peer addresses in the meantime.
async fn wait_for_exit(
    daemon: &Daemon,
    record: &mut NodeRecord,
    identity: &Identity,
    started: StartedNode,
    stop: &CancellationToken,
    shutdown: &CancellationToken,
) -> Result<ExitReason, ApiError> {
    let StartedNode {
        replica,
        mut snapshots,
        mut member_state,
        mut later_start,
        mut upstream,
        faults,
        mut credentials,
    } = started;
    let (store, epoch_monitor) = replica.unzip();
    let Settings { listen, advertise, .. } = &daemon.settings;
    let peer_addresses = watch::Sender::new(record.peer_addresses(identity.node));
    let moved = local_addresses::wait_for_address_change(&daemon.addresses, || {
        local_addresses::to_advertise(*listen, advertise, &peer_addresses.borrow())
    });
    let superseded_epoch = OptionFuture::from(epoch_monitor.map(stale_epoch::EpochMonitor::wait_until_superseded));
    let (mut status, mut promotions) = (store.as_ref().map(Store::status), snapshots.clone());
    let failed = OptionFuture::from(status.as_mut().map(async |status| {
        status.wait_for(|status| status.fault.is_some()).await.ok().and_then(|status| status.fault.clone())
    }));
    let promoted = wait_for_promotion(identity, &mut promotions, &mut upstream);
    let mut reclaimed = OptionFuture::from(store.as_ref().map(|store| {
        let members = record.peer_addresses(identity.node);
        Box::pin(disk_rollback::reclaim_node(daemon, identity, store, members, member_state.clone()))
    }));
    let disk_monitor = disk_failure::monitor(&daemon.data_dir, &faults);
    let retry = quorate_backstop::retry_is_due(snapshots.clone());
    tokio::pin!(retry, disk_monitor, moved, superseded_epoch, failed, promoted);
    snapshots.mark_changed();
    let fault = loop {
        tokio::select! {
            // Persist the departure even if shutdown is requested too. Otherwise the node would
            // restart as a member.
            biased;
            () = wait_until_left(&mut member_state) => {
                record.left = true;
                daemon.data_dir.save_record(record).map_err(|error| error.to_api_error("failed to record that this node has left"))?;
                shutdown.run_until_cancelled(tokio::time::sleep(LEAVE_GRACE_PERIOD)).await;
                return Ok(ExitReason::Stopped);
            }
            Some((epoch, store)) = async { (&mut superseded_epoch).await.zip(store.as_ref()) }, if store.is_some() => {
                stale_epoch::fence(daemon, identity, store, epoch).await?;
                return Ok(ExitReason::Fenced);
            }
            () = shutdown.cancelled() => return Ok(ExitReason::Stopped),
            never = &mut disk_monitor => match never {},
            () = &mut retry => return Ok(ExitReason::SkipsExpired),
            addresses = &mut moved => return Ok(ExitReason::AddressChanged(addresses)),
            later_start = wait_for_later_start(&mut later_start) => return Ok(ExitReason::Superseded(later_start)),
            () = stop.cancelled() => return Err(fatal_error("a component of the node failed; see the daemon log")),
            Some(fault) = &mut failed, if store.is_some() => break fault,
            Some(request) = &mut reclaimed, if store.is_some() => {
                disk_rollback::fence_for_reclaim(daemon, identity, request)?;
                return Ok(ExitReason::Fenced);
            }
            grant = &mut credentials => {
                // Copies of its disk have a member's certificate, so a demoted node gives up its ID.
                if identity.role == NodeRole::Member && grant.identity.role == NodeRole::Worker {
                    daemon.fence_for_role_change(identity, "it is being demoted to a worker")?;
                }
                return Ok(ExitReason::Regranted(Box::new(grant)));
            }
            () = &mut promoted, if identity.role == NodeRole::Worker => {
                daemon.fence_for_role_change(identity, "it is being promoted to a member")?;
                return Ok(ExitReason::Fenced);
            }
            Ok(()) = snapshots.changed() => {
                let snapshot = Arc::clone(&snapshots.borrow_and_update());
                let peers = join_approval::peers(&snapshot);
                // A new node replays states from before its join, whose nodes may have been removed since.
                let is_registered = snapshot.node_by_id(identity.node).is_some();
                if is_registered && !peers.is_empty() && peers != record.peers {
                    record.peers = peers;
                    peer_addresses.send_replace(record.peer_addresses(identity.node));
                    // Not fatal, because the addresses are needed only if the store is lost.
                    if let Err(error) = daemon.data_dir.save_record(record) {
                        tracing::warn!(error = %chain(&error), "failed to save peer addresses");
                    }
                }
            }
        }
    };
    drop(credentials);
    if let Some(message) = disk_failure::diagnose(&daemon.data_dir, fault.as_ref()).await {
        tokio::select! {
            () = shutdown.cancelled() => return Ok(ExitReason::Stopped),
            () = stop.cancelled() => return Err(fatal_error(&message)),
            () = disk_failure::wait_for_recovery(&daemon.data_dir, &faults, &message) => {}
        }
        if !fault.as_ref().is_some_and(Fault::is_data_loss) {
            return Ok(ExitReason::DiskRecovered);
        }
    }
    handle_store_fault(daemon, record, identity, fault, stop, shutdown).await
}

/// Returns how a run ends whose store has stopped on a working disk.
async fn handle_store_fault(
    daemon: &Daemon,
    record: &mut NodeRecord,
    identity: &Identity,
    fault: Option<Fault>,
    stop: &CancellationToken,
    shutdown: &CancellationToken,
) -> Result<ExitReason, ApiError> {
    match fault {
        Some(fault) if fault.is_data_loss() => {
            let fenced = daemon.fence(identity, &fault.to_string(), Some(&fault))?;
            // Until there is a new ID, pods, DNS and routes keep using the last known state.
            tokio::select! {
                () = stop.cancelled() => {}
                renewed = daemon.obtain_new_id(&fenced, record, shutdown) => match renewed? {
                    Some(renewed) => *record = renewed,
                    None => return Ok(ExitReason::Stopped),
                }
            }
            Ok(ExitReason::Fenced)
        }
        Some(Fault::Full(because)) => Err(ApiError { reason: Reason::StorageFull, ..fatal_error(&because) }),
        fault => Err(fatal_error(
            &fault.map_or_else(|| "the store stopped unexpectedly".to_owned(), |fault| fault.to_string()),
        )),
    }
}

/// Waits until this worker is to become a member, and can reach one.
async fn wait_for_promotion(identity: &Identity, snapshots: &mut Snapshots, upstream: &mut Upstream) {
    loop {
        let own = snapshots.borrow_and_update().node_by_id(identity.node).cloned();
        let is_requested = own.is_some_and(|own| own.object.annotation(PROMOTION) == Some(PROMOTION_REQUESTED));
        if upstream.borrow_and_update().is_some() && is_requested {
            return;
        }
        if either_changed(snapshots, upstream).await.is_err() {
            // The senders have stopped with the rest of the node.
            std::future::pending::<()>().await;
        }
    }
}

/// Waits until the node has left its cluster.
async fn wait_until_left(member_state: &mut watch::Receiver<MemberState>) {
    if member_state.wait_for(|member_state| *member_state == MemberState::Left).await.is_err() {
        // The sender has stopped with the rest of the node.
        std::future::pending::<()>().await;
    }
}

/// Waits until a peer reports a later incarnation of this node.
async fn wait_for_later_start(reports: &mut watch::Receiver<Option<NewerIncarnation>>) -> NewerIncarnation {
    let later = reports.wait_for(Option::is_some).await.ok().and_then(|later| *later);
    match later {
        Some(later) => later,
        // The mesh has stopped with the rest of the node.
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_increases_even_if_clock_goes_back() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let first = next_incarnation(0, at(1_800_000_000));
        assert_eq!([at(1_700_000_000), at(-1)].map(|wall| next_incarnation(first, wall)), [first + 1; 2]);
        assert!(
            next_incarnation(0, at(1_800_000_001)) > first,
            "an older copy of the directory must still get a higher incarnation"
        );
    }
}
