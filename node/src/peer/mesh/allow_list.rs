//! Mesh allow list for nodes that the local state does not list as members.
//!
//! A deleted node stays in the Raft group until the membership change commits, and its vote may be
//! needed for that commit. A newly joined node may be needed for the quorum that would replicate
//! its join to this node, for example after a full outage or after the loss of the members that
//! knew about it.
//!
//! Invariant: while there is a leader, an unknown node is admitted only if a member with a higher
//! revision vouches for it. A removed node therefore stays out.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use quorate_mesh::Mesh;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::Instant,
    codec::cap,
    ids::NodeId,
    kv::txn::Revision,
    rpc::{ClusterStatus, Request, Response},
};
use quorate_raft::Status;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    cache::Snapshots,
    membership::registration,
    peer::{self, PeerTransport, StreamHeader},
};

/// Time without a leader before an isolated node admits unknown nodes. It exceeds an election even
/// with the `edge` timing profile.
const LEADER_LOST_TIMEOUT: Duration = Duration::from_secs(12);
/// Minimum interval between updates of the allow list.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a member's status response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The known leader, and when the node last gained or lost one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderState {
    leader: Option<NodeId>,
    since: Instant,
}

impl LeaderState {
    fn update(&mut self, leader: Option<NodeId>, now: Instant) {
        if leader.is_some() != self.leader.is_some() {
            self.since = now;
        }
        self.leader = leader;
    }

    /// Returns whether there has been no leader for longer than an election takes.
    fn is_lost(&self, now: Instant) -> bool {
        self.leader.is_none() && now.since(self.since) >= LEADER_LOST_TIMEOUT
    }
}

/// The inputs for deciding whether to admit unknown nodes.
struct AdmissionEvidence {
    leader: Option<NodeId>,
    /// Whether there has been no leader for `LEADER_LOST_TIMEOUT`.
    lost: bool,
    /// Whether any known member is connected.
    member_connected: bool,
    /// The nodes that other members report as part of the cluster.
    vouched: BTreeSet<NodeId>,
}

/// Selects the unknown nodes to admit. An admitted node stays until a different node becomes
/// leader, because an election may depend on it.
fn select_admitted(
    unknown: BTreeSet<NodeId>,
    before: &BTreeSet<NodeId>,
    evidence: &AdmissionEvidence,
) -> BTreeSet<NodeId> {
    let stays = |node: &NodeId| before.contains(node) && evidence.leader.is_none_or(|leader| leader == *node);
    let enters = |node: &NodeId| evidence.vouched.contains(node) || evidence.lost && !evidence.member_connected;
    unknown.into_iter().filter(|node| stays(node) || enters(node)).collect()
}

/// Returns the Raft members reported by peers with a higher revision. Other peers may still list a
/// removed node. After a long time without a leader, every peer counts, because its log may hold
/// the entries that this node lacks.
fn vouched(statuses: &[ClusterStatus], own: Revision, lost: bool) -> BTreeSet<NodeId> {
    let counts = statuses.iter().filter(|status| lost || status.revision > own);
    counts.flat_map(|status| status.members.iter().map(|member| member.id)).collect()
}

/// Returns whether the state lists both `node` and this node. Until it lists this node, it does not
/// determine membership.
fn is_registered(snapshot: &Snapshot, own: NodeId, node: NodeId) -> bool {
    [own, node].into_iter().all(|node| registration::name_of(snapshot, node).is_some())
}

/// Maintains the mesh's allow list. Runs until dropped.
pub(super) async fn run(
    mesh: &Mesh,
    links: &dyn PeerTransport,
    status: watch::Receiver<Status>,
    snapshots: &Snapshots,
) {
    let lead = watch::Sender::new(LeaderState { leader: None, since: mesh.clock().now() });
    tokio::join!(watch_raft_status(mesh, status, &lead), admit_unknown_nodes(mesh, links, snapshots, &lead));
}

/// Passes the Raft membership to the mesh and tracks the leader.
async fn watch_raft_status(mesh: &Mesh, mut status: watch::Receiver<Status>, lead: &watch::Sender<LeaderState>) {
    loop {
        let Status { leader, members, .. } = status.borrow_and_update().clone();
        lead.send_modify(|lead| lead.update(leader, mesh.clock().now()));
        mesh.set_group(members.iter().map(|member| member.id).collect());
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Admits unknown callers for as long as the evidence supports them.
async fn admit_unknown_nodes(
    mesh: &Mesh,
    links: &dyn PeerTransport,
    snapshots: &Snapshots,
    lead: &watch::Sender<LeaderState>,
) {
    let mut admitted: BTreeSet<NodeId> = BTreeSet::new();
    loop {
        let callers = match admitted.is_empty() {
            true => mesh.take_rejected().await,
            false => mesh.take_rejected().now_or_never().unwrap_or_default(),
        };
        let peers = Arc::clone(&mesh.peers().borrow());
        let up = peers.iter().filter(|(node, peer)| peer.is_up && !admitted.contains(*node));
        let known: Vec<NodeId> = up.map(|(node, _)| *node).collect();
        // If there is a leader, query only the leader: no member knows more.
        let leader = lead.borrow().leader;
        let targets = known.iter().filter(|node| leader.is_none_or(|leader| leader == **node));
        let statuses = join_all(targets.map(|node| query_status(links, *node))).await;
        let statuses: Vec<ClusterStatus> = statuses.into_iter().flatten().collect();

        let (snapshot, lead) = (Arc::clone(&snapshots.borrow()), *lead.borrow());
        let lost = lead.is_lost(mesh.clock().now());
        let vouched = vouched(&statuses, snapshot.revision(), lost);
        let evidence = AdmissionEvidence { leader: lead.leader, lost, member_connected: !known.is_empty(), vouched };
        let unknown = callers.union(&admitted).copied().filter(|node| !is_registered(&snapshot, mesh.node(), *node));
        let next = select_admitted(unknown.collect(), &admitted, &evidence);
        for node in next.difference(&admitted) {
            tracing::info!(%node, "admitting a node that is not yet in the local state");
        }
        if next != admitted {
            mesh.set_guests(next.clone());
            admitted = next;
        }
        // Rejected nodes reconnect by themselves.
        sleep(POLL_INTERVAL).await;
    }
}

/// Queries a member for its revision and the Raft membership.
async fn query_status(links: &dyn PeerTransport, member: NodeId) -> Option<ClusterStatus> {
    let request = Request::Status;
    let targets = peer::call::<_, Response>(links, member, StreamHeader::ApiRequest, &request, cap::API);
    match timeout(STATUS_TIMEOUT, targets).await {
        Ok(Ok(Response::Status(status))) => Some(status),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{ids::ClusterId, rpc::Member};

    use super::*;

    const N1: NodeId = NodeId(1);
    const N3: NodeId = NodeId(3);

    #[test]
    fn isolated_node_admits_unknown_peer_until_other_leader() {
        let stranger = BTreeSet::from([N3]);
        let is_in = |was_in: bool, leader, lost, member_connected| {
            let before = if was_in { stranger.clone() } else { BTreeSet::new() };
            let evidence = AdmissionEvidence { leader, lost, member_connected, vouched: BTreeSet::new() };
            select_admitted(stranger.clone(), &before, &evidence) == stranger
        };
        assert!(!is_in(false, None, false, false), "an election may still be running");
        assert!(!is_in(false, None, true, true), "a member is connected and does not vouch for the peer");
        assert!(!is_in(false, Some(N1), false, false));
        assert!(is_in(false, None, true, false), "an election may depend on the peer");
        assert!(is_in(true, None, false, true), "an election may still depend on the peer");
        assert!(is_in(true, Some(N3), false, true), "the peer is replicating its state to this node");
        assert!(!is_in(true, Some(N1), false, true), "another node leads without the peer");
    }

    #[test]
    fn lagging_member_cannot_vouch_for_removed_node() {
        let status = |revision| ClusterStatus {
            cluster: ClusterId(7),
            node: N1,
            node_name: "n1".to_owned(),
            leader: None,
            revision: Revision(revision),
            simulated: false,
            members: [N1, N3].map(|id| Member { id, name: None, voter: true }).into(),
        };
        let is_vouched = |revision, own, lost| vouched(&[status(revision)], Revision(own), lost).contains(&N3);
        assert!(!is_vouched(41, 42, false));
        assert!(!is_vouched(42, 42, false), "the member is not ahead of this node");
        assert!(is_vouched(43, 42, false), "this node has not seen the join yet");
        assert!(is_vouched(42, 42, true), "no leader can confirm the join");
        let vouched = vouched(&[status(43)], Revision(42), false);
        let evidence = AdmissionEvidence { leader: Some(N1), lost: false, member_connected: true, vouched };
        assert_eq!(select_admitted([N3, NodeId(9)].into(), &BTreeSet::new(), &evidence), [N3].into());
    }

    #[test]
    fn leader_is_lost_after_timeout() {
        let at = |second| Instant(Duration::from_secs(second));
        let mut lead = LeaderState { leader: None, since: at(0) };
        assert_eq!([11, 12].map(|second| lead.is_lost(at(second))), [false, true]);
        lead.update(Some(N1), at(20));
        assert!(!lead.is_lost(at(100)));
        lead.update(None, at(100));
        lead.update(None, at(105));
        assert_eq!([111, 112].map(|second| lead.is_lost(at(second))), [false, true]);
    }
}
