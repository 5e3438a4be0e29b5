//! The two sides of a disk rollback: the older copy stops using its volumes, and the newer one takes
//! the node back.
//!
//! An older copy that starts first retires the ID that both share, so the newer copy finds itself
//! removed. It cannot tell that from a deletion, so every removed member asks, and the cluster decides
//! (`node/cluster/membership/src/id_replacement.rs`).
//!
//! Invariant: neither side deletes a volume.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quorate_mesh::{
    Identity,
    join::{self, DiskCopy},
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::cluster_status::MemberState,
};
use quorate_raft::Store;
use quorate_state::data_dir::{FenceRecord, NodeRecord};
use tokio::sync::watch;

use crate::daemon::{Daemon, NOT_STARTED};

/// Delay between requests that no member has decided.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Stops the containers that an older copy started before it knew its age. The agent starts those
/// again whose volumes are not held.
pub(crate) async fn stop_containers(daemon: &Daemon, record: &NodeRecord) {
    tracing::warn!("stopping all containers, because their volumes may be outdated");
    // A container cannot stop while it hangs on a replicated volume that has no link.
    daemon.release_volumes().await;
    let runtime = daemon.runtime(record, None);
    quorate_agent::stop_all_containers(&*runtime, &record.name).await;
}

/// Waits until this member is removed, and the cluster has given it back the Node that an older copy
/// took. Returns the request that did so. Never returns if the cluster refuses.
pub(crate) async fn reclaim_node(
    daemon: &Daemon,
    identity: &Identity,
    store: &Store,
    known_members: Vec<SocketAddr>,
    mut member_state: watch::Receiver<MemberState>,
) -> RequestId {
    while member_state.wait_for(|state| *state == MemberState::Removed).await.is_ok() {
        let last_index = store.last_durable_index();
        // A removed node's log no longer grows, so it repeats the same request after a crash.
        let request = RequestId::from(last_index);
        let copy = Some(DiskCopy::Retired { last_index });
        let mut members = known_members.clone();
        members.extend(daemon.settings.resolve_peers().await);
        let (addresses, clock) = (daemon.addresses.clone(), Arc::clone(&daemon.clock));
        match join::replace(identity, request, copy, &members, addresses, env!("CARGO_PKG_VERSION"), clock).await {
            Ok(_) => return request,
            Err(error) => {
                tracing::debug!(because = error.because, "failed to take the node back from another copy");
                if !matches!(error.reason, Reason::Unavailable | Reason::Timeout | Reason::TooManyRequests) {
                    break;
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    std::future::pending().await
}

/// Fences the node, so that it repeats the granted `request` and replaces its store as after a corruption.
pub(crate) fn fence_for_reclaim(daemon: &Daemon, identity: &Identity, request: RequestId) -> Result<(), ApiError> {
    let because = "an older copy of its disk had taken its place, which it is taking back";
    let fenced = FenceRecord { request, ..daemon.new_fence_record(identity, because) };
    daemon.data_dir.fence(&fenced).map_err(|error| error.to_api_error(NOT_STARTED))
}
