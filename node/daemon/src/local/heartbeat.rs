//! Node heartbeat: reports to the leader once a second that this node is alive.
//!
//! Heartbeats are never stored or written to the Raft log.
//!
//! Invariant: a heartbeat goes to the current leader, and none is queued for an unreachable one.

use std::{sync::Arc, time::Duration};

use quorate_peer::{
    PeerTransport,
    api_call::{self, CallError},
};
use quorate_proto::{
    clock::{Clock, Instant},
    error::chain,
    ids::NodeId,
    rpc::Request,
};
use quorate_raft::{Status, Timing};
use quorate_state::local_node::LocalNode;
use quorate_task::{Next, Pass, PassResult, Task};
use tokio::sync::watch;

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

/// Sends this node's heartbeats to the leader, or records them if it leads.
pub(crate) struct HeartbeatSender {
    pub status: watch::Receiver<Status>,
    pub links: Arc<dyn PeerTransport>,
    pub local: LocalNode,
    /// Records a heartbeat of this node while it leads.
    pub record_local: Box<dyn Fn(Instant) + Send + Sync>,
    /// Receives the leader, and when it last responded.
    pub leader_contact: watch::Sender<Option<(NodeId, Instant)>>,
    pub clock: Arc<dyn Clock>,
}

impl Task for HeartbeatSender {
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let (began, leader) = (self.clock.now(), self.status.borrow().leader);
        match leader {
            None => pass.failed("this node knows no leader"),
            Some(leader) if leader == self.local.node => (self.record_local)(began),
            Some(leader) => {
                let request = Request::Heartbeat { incarnation: self.local.incarnation };
                let outcome = api_call::call(&*self.links, leader, &request, HEARTBEAT_INTERVAL).await;
                // A rejection also shows that the leader is alive.
                if matches!(outcome, Ok(_) | Err(CallError::Refused(_))) {
                    self.leader_contact.send_replace(Some((leader, self.clock.now())));
                }
                if let Err(error) = outcome {
                    pass.failed(format!("the leader did not record the heartbeat: {}", chain(&error)));
                }
            }
        }
        Ok(Next::by(Some(began + HEARTBEAT_INTERVAL), self.clock.now()))
    }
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
