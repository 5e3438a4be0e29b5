//! Node heartbeat: reports to the leader once a second that this node is alive.
//!
//! Heartbeats are never stored or written to the Raft log.
//!
//! Invariant: a heartbeat goes to the current leader, and none is queued for an unreachable one.

use std::{sync::Arc, time::Duration};

use quorate_proto::{
    codec::cap,
    ids::NodeId,
    rpc::{Request, Response},
};
use quorate_raft::{Store, Timing};
use tokio_util::sync::CancellationToken;

use crate::peer::{self, LinkError, PeerTransport, StreamHeader};

/// Interval between heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the time without heartbeats after which a node is lost and its pods are replaced. It
/// covers several heartbeats, and more of them if the leader's election timing indicates slow disks
/// or links.
pub(crate) fn lost_after(elections: Timing) -> Duration {
    Duration::from_secs(match elections.election_max {
        quick if quick <= Timing::QUICK.election_max => 5,
        usual if usual < Timing::EDGE.election_max => 6,
        _ => 20,
    })
}

/// Sends heartbeats until `shutdown` is cancelled. On the leader it calls `record_local` instead.
/// Other nodes call `on_ack` when the leader responds.
pub(crate) async fn run(
    store: Store,
    links: Arc<dyn PeerTransport>,
    own: NodeId,
    incarnation: u64,
    record_local: impl Fn(),
    on_ack: impl Fn(NodeId),
    shutdown: CancellationToken,
) {
    let status = store.status();
    let mut ticks = tokio::time::interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while shutdown.run_until_cancelled(ticks.tick()).await.is_some() {
        let leader = status.borrow().leader;
        match leader {
            None => {}
            Some(leader) if leader == own => record_local(),
            Some(leader) => {
                let beat = tokio::time::timeout(HEARTBEAT_INTERVAL, send(&*links, leader, incarnation));
                match shutdown.run_until_cancelled(beat).await {
                    Some(Ok(Ok(()))) => on_ack(leader),
                    Some(Ok(Err(error))) => tracing::debug!(%error, %leader, "failed to send heartbeat"),
                    // The request timed out, or this node is stopping.
                    Some(Err(_)) | None => {}
                }
            }
        }
    }
}

async fn send(links: &dyn PeerTransport, leader: NodeId, incarnation: u64) -> Result<(), LinkError> {
    let beat = Request::Heartbeat { incarnation };
    match peer::call(links, leader, StreamHeader::ApiRequest, &beat, cap::API).await? {
        Response::Error(error) => tracing::debug!(because = error.because, "heartbeat was rejected"),
        response => tracing::trace!(?response, "heartbeat was acknowledged"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slower_timing_extends_node_grace_period() {
        let timings = [Timing::QUICK, Timing::LAN, Timing::CAREFUL, Timing::EDGE];
        assert_eq!(timings.map(|timing| lost_after(timing).as_secs()), [5, 6, 6, 20]);
    }
}
