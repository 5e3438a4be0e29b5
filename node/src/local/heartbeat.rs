//! Tells the leader once a second that this node lives. Never stored, never logged.
//!
//! Invariant: a heartbeat is sent to whoever leads now; none is queued for a leader that cannot be reached.

use std::{sync::Arc, time::Duration};

use quorate_proto::{
    codec::cap,
    ids::NodeId,
    rpc::{Answer, Request},
};
use quorate_raft::{Store, Timing};
use tokio_util::sync::CancellationToken;

use crate::peer::{self, LinkError, Links, Opening};

/// How often.
pub(crate) const EVERY: Duration = Duration::from_secs(1);

/// After so long a silence a node is lost, and its pods are replaced: several heartbeats, and more of them where a disk or the way to other
/// nodes is slow, by the pace of the leader's elections.
pub(crate) fn lost_after(elections: Timing) -> Duration {
    Duration::from_secs(match elections.election_max {
        quick if quick <= Timing::QUICK.election_max => 5,
        usual if usual < Timing::EDGE.election_max => 6,
        _ => 20,
    })
}

/// Sends heartbeats until the token is cancelled. While this node leads, it hears itself; otherwise it is noted when the leader answered.
pub(crate) async fn keep(
    store: Store,
    links: Arc<dyn Links>,
    own: NodeId,
    incarnation: u64,
    hear: impl Fn(),
    answered: impl Fn(NodeId),
    shutdown: CancellationToken,
) {
    let status = store.status();
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while shutdown.run_until_cancelled(ticks.tick()).await.is_some() {
        let leader = status.borrow().leader;
        match leader {
            None => {}
            Some(leader) if leader == own => hear(),
            Some(leader) => {
                let beat = tokio::time::timeout(EVERY, send(&*links, leader, incarnation));
                match shutdown.run_until_cancelled(beat).await {
                    Some(Ok(Ok(()))) => answered(leader),
                    Some(Ok(Err(error))) => tracing::debug!(%error, %leader, "a heartbeat was not heard"),
                    // It takes too long, or this node stops.
                    Some(Err(_)) | None => {}
                }
            }
        }
    }
}

async fn send(links: &dyn Links, leader: NodeId, incarnation: u64) -> Result<(), LinkError> {
    let beat = Request::Heartbeat { incarnation };
    match peer::ask(links, leader, Opening::Ask, &beat, cap::API).await? {
        Answer::Refused(refusal) => tracing::debug!(because = refusal.because, "a heartbeat was refused"),
        answer => tracing::trace!(?answer, "a heartbeat was heard"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_behind_a_slow_link_has_more_time_until_it_is_lost() {
        let paces = [Timing::QUICK, Timing::LAN, Timing::CAREFUL, Timing::EDGE];
        assert_eq!(paces.map(|pace| lost_after(pace).as_secs()), [5, 6, 6, 20]);
    }
}
