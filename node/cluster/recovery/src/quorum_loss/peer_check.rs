//! Pre-recovery check that queries the other members to confirm that quorum is really lost.
//!
//! Silence proves nothing: a member that does not respond may be running where this machine cannot
//! reach it.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_mesh::{Client, Identity};
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason},
    rpc::{ClusterStatus, Request, Response, handshake::Epoch},
};
use tokio::time::timeout;

use super::RECOVERY_FAILED;

/// Timeout for a connected member's status response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of addresses probed concurrently.
const MAX_CONCURRENT_PROBES: usize = 64;

/// Returns an error if a member at one of `addresses` shows that recovery is unsafe.
pub(super) async fn find_conflict(
    identity: &Identity,
    epoch: Epoch,
    addresses: Vec<SocketAddr>,
    clock: &Arc<dyn Clock>,
) -> Option<ApiError> {
    let probes = stream::iter(addresses).map(|address| probe(identity, epoch, address, clock));
    let mut conflicts = pin!(probes.buffer_unordered(MAX_CONCURRENT_PROBES).filter_map(std::future::ready));
    conflicts.next().await
}

async fn probe(identity: &Identity, own: Epoch, address: SocketAddr, clock: &Arc<dyn Clock>) -> Option<ApiError> {
    let client = Client::connect_as_node(&[address.to_string()], identity, Arc::clone(clock)).await.ok()?;
    let status = timeout(STATUS_TIMEOUT, status(&client)).await.ok().flatten();
    let epoch = client.other_epoch().filter(|epoch| *epoch > own.number);
    client.close().await;
    if let Some(epoch) = epoch {
        let because =
            format!("the cluster was already recovered on another node: the node at {address} is in epoch {epoch}");
        return Some(ApiError::new(Reason::Conflict, RECOVERY_FAILED, because).hint(
            "join this machine as a new node: `quorate join TOKEN --fresh`; to recover from this node instead, stop \
             the other one first",
        ));
    }
    let status = status?;
    // A follower of this node may not have noticed yet that it has stopped.
    status.leader.filter(|leader| *leader != identity.node)?;
    let because = format!("quorum is not lost: {} is reachable and has a leader", status.node_name);
    Some(ApiError::new(Reason::Conflict, RECOVERY_FAILED, because).hint(
        "restart this node with `quorate up` and it will catch up; if the leader failed only just now, try again in \
         a minute",
    ))
}

async fn status(client: &Client) -> Option<ClusterStatus> {
    let mut stream = client.open().await.ok()?;
    stream.write_frame(&Request::Status, cap::API).await.ok()?;
    stream.finish().ok()?;
    match stream.read_frame::<Response>(cap::API).await.ok()?? {
        Response::Status(status) => Some(status),
        _ => None,
    }
}
