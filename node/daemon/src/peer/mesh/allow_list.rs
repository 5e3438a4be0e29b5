//! Mesh allow list for nodes that the local state does not list as members.
//!
//! A deleted node stays in the Raft group until the membership change commits, and its vote may be
//! needed for that commit. A newly joined node may be needed for the quorum that would replicate
//! its join to this node, for example after a full outage or after the loss of the members that
//! knew about it.
//!
//! Invariant: an unknown node is admitted only with proof that it was registered at a later revision
//! than this node knows, or in another history. IDs are never reused, so no node that this one knows as removed has any.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use quorate_membership::roster::OwnRegistration;
use quorate_mesh::{Mesh, RegisteredAt};
use quorate_objects::{
    capability::Capability,
    feature_gate,
    node_role::{self, NodeRole},
    snapshot::Snapshot,
};
use quorate_peer::{PeerTransport, api_call};
use quorate_proto::{
    clock::Instant,
    ids::NodeId,
    kv::txn::Revision,
    rpc::{ClusterStatus, Request, Response},
};
use quorate_raft::{Status, Store};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use tokio::{sync::watch, time::sleep};

use super::lost_join;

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

/// A node that is not in the local state, and has called or is admitted.
#[derive(Debug, Clone, Copy)]
struct Stranger {
    node: NodeId,
    /// A point at which it was registered, from its certificate or from a member's report.
    registered_at: Option<RegisteredAt>,
    is_admitted: bool,
}

/// The inputs for deciding whether to admit strangers.
struct AdmissionEvidence {
    leader: Option<NodeId>,
    /// Whether there has been no leader for `LEADER_LOST_TIMEOUT`.
    lost: bool,
    /// The number of this node's epoch.
    epoch: u64,
    /// The revision up to which this node knows of every join.
    known: Revision,
    /// The status of the most advanced connected member.
    newest: Option<ClusterStatus>,
}

/// The decision on a stranger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// It was registered at this point, which this node has not reached.
    Admit(RegisteredAt),
    /// It may be a member, but this node expects to catch up without it.
    Wait,
    /// It was registered once, and a later state lacks it.
    Removed,
    /// Its certificate is from an earlier release, and no member knows it.
    Unproven,
}

fn decide(stranger: Stranger, evidence: &AdmissionEvidence) -> Verdict {
    let mut known = evidence.known;
    if let Some(status) = evidence.newest.as_ref().filter(|status| status.revision > evidence.known) {
        // A deleted node can still be in the Raft group, but has no name there.
        if status.members.iter().any(|member| member.id == stranger.node && member.name.is_some()) {
            return Verdict::Admit(RegisteredAt { epoch: evidence.epoch, revision: status.revision });
        }
        known = status.revision;
    }
    let Some(registered_at) = stranger.registered_at else { return Verdict::Unproven };
    // A recovery removes all other members, also those whose join the survivor had missed.
    if registered_at.epoch != evidence.epoch || registered_at.revision <= evidence.known {
        return Verdict::Removed;
    }
    // That member would list the node if the quorum needed it.
    if registered_at.revision <= known {
        return Verdict::Wait;
    }
    // An admitted node stays until another one leads, because an election may depend on it.
    let stays = stranger.is_admitted && evidence.leader.is_none_or(|leader| leader == stranger.node);
    if stays || evidence.lost { Verdict::Admit(registered_at) } else { Verdict::Wait }
}

/// Returns whether a connected peer's word counts. That of a worker or a deleted node does not.
fn may_vouch(snapshot: &Snapshot, own: OwnRegistration, peer: NodeId) -> bool {
    // Until then, the mesh admits only the members and witnesses from this node's join.
    if !own.is_reached_by(snapshot) {
        return true;
    }
    snapshot.node_by_id(peer).is_some_and(|node| node_role::role(&node.object) != NodeRole::Worker)
}

/// Starts the tasks that maintain a replica's allow list.
pub(crate) fn spawn(mesh: Mesh, links: Arc<dyn PeerTransport>, store: Store, snapshots: Snapshots, runner: &Runner) {
    let lead = watch::Sender::new(LeaderState { leader: None, since: mesh.clock().now() });
    runner.spawn_on_change("allow_list", store.status(), {
        let (mesh, lead) = (mesh.clone(), lead.clone());
        move |status| publish_group(&mesh, status.borrow_and_update().clone(), &lead)
    });
    let own = OwnRegistration::from_identity(&mesh.identity());
    runner
        .spawn("allow_list", Admission { mesh, links, store, snapshots, lead, own, known: KnownStrangers::default() });
}

/// Passes the Raft membership to the mesh and tracks the leader.
fn publish_group(mesh: &Mesh, Status { leader, members, .. }: Status, lead: &watch::Sender<LeaderState>) {
    lead.send_modify(|lead| lead.update(leader, mesh.clock().now()));
    let mut group: BTreeSet<NodeId> = members.iter().map(|member| member.id).collect();
    // A new node replays memberships from before its join, whose nodes may have been removed since.
    if !group.contains(&mesh.node()) {
        group.clear();
    }
    mesh.set_group(group);
}

/// Admits unknown callers for as long as the evidence supports them.
struct Admission {
    mesh: Mesh,
    links: Arc<dyn PeerTransport>,
    store: Store,
    snapshots: Snapshots,
    lead: watch::Sender<LeaderState>,
    own: OwnRegistration,
    known: KnownStrangers,
}

#[derive(Default)]
struct KnownStrangers {
    /// Those that have called since the last pass.
    rejected: BTreeMap<NodeId, Option<RegisteredAt>>,
    admitted: BTreeMap<NodeId, RegisteredAt>,
    /// A refused node keeps calling, and is logged only once.
    logged: BTreeSet<NodeId>,
    /// Whether the join of a node belongs to another history.
    is_lost: BTreeMap<NodeId, bool>,
}

impl Task for Admission {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);

    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.known.rejected = match self.known.admitted.is_empty() {
            true => self.mesh.take_rejected().await,
            false => self.mesh.take_rejected().now_or_never().unwrap_or_default(),
        };
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (mesh, store, snapshots, own) = (&self.mesh, &self.store, &self.snapshots, self.own);
        let (links, lead) = (&*self.links, &self.lead);
        let KnownStrangers { rejected, admitted, logged, is_lost } = &mut self.known;
        let mut strangers = std::mem::take(rejected);
        strangers.extend(admitted.iter().map(|(node, registered_at)| (*node, Some(*registered_at))));
        let targets = select_members_to_query(mesh, snapshots, own, admitted, lead);
        let statuses = join_all(targets.into_iter().map(|node| query_status(links, node))).await;

        let (snapshot, lead) = (Arc::clone(&snapshots.borrow()), *lead.borrow());
        let evidence = AdmissionEvidence {
            leader: lead.leader,
            lost: lead.is_lost(mesh.clock().now()),
            epoch: mesh.epoch().number,
            known: own.known_revision(&snapshot),
            newest: statuses.into_iter().flatten().max_by_key(|status| status.revision),
        };
        let mut next = BTreeMap::new();
        for (node, registered_at) in strangers {
            // Its join has arrived in the meantime.
            if own.is_reached_by(&snapshot) && snapshot.node_by_id(node).is_some() {
                is_lost.remove(&node);
                continue;
            }
            let is_admitted = admitted.contains_key(&node);
            let mut verdict = decide(Stranger { node, registered_at, is_admitted }, &evidence);
            // The stores can then compare their histories, and keep them apart. Older ones have no identity.
            if let Some(registered_at) = registered_at.filter(|at| at.epoch == evidence.epoch)
                && matches!(feature_gate::is_open(&snapshot, Capability::StoreRecords), Ok(true))
            {
                if evidence.leader.is_some() && !is_lost.contains_key(&node) {
                    is_lost.extend(lost_join::is_lost(store, node, registered_at).await.map(|found| (node, found)));
                }
                if is_lost.get(&node) == Some(&true) {
                    verdict = Verdict::Admit(registered_at);
                }
            }
            match verdict {
                Verdict::Admit(registered_at) => {
                    if !is_admitted {
                        tracing::info!(%node, "admitting a node that is not yet in the local state");
                    }
                    next.insert(node, registered_at);
                }
                Verdict::Removed if logged.insert(node) => {
                    tracing::warn!(%node, "refusing a node that was removed from the cluster");
                }
                Verdict::Unproven if evidence.lost && logged.insert(node) => tracing::warn!(
                    %node,
                    hint = "if it joined while this node was down, upgrade it, or start a member that knows both",
                    "refusing an unknown node whose certificate is from an earlier release"
                ),
                Verdict::Wait | Verdict::Removed | Verdict::Unproven => {}
            }
        }
        mesh.set_guests(next.keys().copied().collect());
        *admitted = next;
        drop(snapshot);
        // Rejected nodes reconnect by themselves.
        sleep(POLL_INTERVAL).await;
        Ok(Next::OnWork)
    }
}

/// Returns the connected peers that may know of joins that this node has missed.
fn select_members_to_query(
    mesh: &Mesh,
    snapshots: &Snapshots,
    own: OwnRegistration,
    admitted: &BTreeMap<NodeId, RegisteredAt>,
    lead: &watch::Sender<LeaderState>,
) -> Vec<NodeId> {
    let snapshot = Arc::clone(&snapshots.borrow());
    let peers = Arc::clone(&mesh.peers().borrow());
    let leader = lead.borrow().leader;
    let mut members: Vec<NodeId> = peers.iter().filter(|(_, peer)| peer.is_up).map(|(node, _)| *node).collect();
    members.retain(|node| !admitted.contains_key(node) && may_vouch(&snapshot, own, *node));
    // If there is a leader, query only the leader: no member knows more.
    members.retain(|node| leader.is_none_or(|leader| leader == *node));
    members
}

/// Queries a member for its revision and the Raft membership.
async fn query_status(links: &dyn PeerTransport, member: NodeId) -> Option<ClusterStatus> {
    match api_call::call(links, member, &Request::Status, STATUS_TIMEOUT).await {
        Ok(Response::Status(status)) => Some(status),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::{CLUSTER, KeyedCluster};
    use quorate_membership::registration::provider_id;
    use quorate_proto::rpc::Member;
    use serde_json::json;

    use super::*;

    const N1: NodeId = NodeId(1);
    const N3: NodeId = NodeId(3);

    fn at(revision: u64) -> RegisteredAt {
        RegisteredAt { epoch: 1, revision: Revision(revision) }
    }

    /// Returns the evidence of a node at revision 42 that has long been alone.
    fn alone() -> AdmissionEvidence {
        AdmissionEvidence { leader: None, lost: true, epoch: 1, known: Revision(42), newest: None }
    }

    fn caller(registered_at: Option<RegisteredAt>) -> Stranger {
        Stranger { node: N3, registered_at, is_admitted: false }
    }

    /// Returns the evidence with a member whose Raft group has the stranger, under this name.
    fn with_member(revision: u64, name: Option<&str>) -> AdmissionEvidence {
        let status = ClusterStatus {
            cluster: CLUSTER,
            node: N1,
            node_name: "n1".to_owned(),
            leader: None,
            revision: Revision(revision),
            simulated: false,
            members: [Member { id: N3, name: name.map(str::to_owned), voter: true }].into(),
        };
        AdmissionEvidence { newest: Some(status), ..alone() }
    }

    #[test]
    fn isolated_node_admits_only_nodes_that_joined_later() {
        let verdict = |registered_at| decide(caller(registered_at), &alone());
        assert_eq!(verdict(Some(at(43))), Verdict::Admit(at(43)));
        assert_eq!(verdict(Some(at(42))), Verdict::Removed);
        assert_eq!(verdict(Some(at(7))), Verdict::Removed);
        assert_eq!(verdict(Some(RegisteredAt { epoch: 0, ..at(43) })), Verdict::Removed, "it predates a recovery");
        assert_eq!(verdict(None), Verdict::Unproven);
    }

    #[test]
    fn later_node_is_admitted_until_another_one_leads() {
        let is_in = |is_admitted, leader, lost| {
            let stranger = Stranger { is_admitted, ..caller(Some(at(43))) };
            decide(stranger, &AdmissionEvidence { leader, lost, ..alone() }) == Verdict::Admit(at(43))
        };
        assert!(!is_in(false, None, false), "an election may still be running");
        assert!(!is_in(false, Some(N1), false));
        assert!(is_in(false, None, true), "an election may depend on the peer");
        assert!(is_in(true, None, false), "an election may still depend on the peer");
        assert!(is_in(true, Some(N3), false), "the peer is replicating its state to this node");
        assert!(!is_in(true, Some(N1), false), "another node leads without the peer");
    }

    #[test]
    fn admitted_node_is_dropped_once_the_state_shows_its_removal() {
        let stranger = Stranger { is_admitted: true, ..caller(Some(at(43))) };
        let caught_up = AdmissionEvidence { leader: Some(N3), known: Revision(50), ..alone() };
        assert_eq!(decide(stranger, &caught_up), Verdict::Removed);
    }

    #[test]
    fn only_a_member_that_is_ahead_vouches() {
        let verdict = |revision, name| decide(caller(None), &with_member(revision, name));
        assert_eq!(verdict(41, Some("n3")), Verdict::Unproven, "the member has missed a removal");
        assert_eq!(verdict(42, Some("n3")), Verdict::Unproven);
        assert_eq!(verdict(43, Some("n3")), Verdict::Admit(at(43)), "this node has not seen the join yet");
        assert_eq!(verdict(43, None), Verdict::Unproven, "the node was deleted");

        let verdict = |revision| decide(caller(Some(at(44))), &with_member(revision, None));
        assert_eq!(verdict(43), Verdict::Admit(at(44)), "the member has missed the join too");
        assert_eq!(verdict(45), Verdict::Wait, "the node joined and was deleted");
    }

    #[test]
    fn workers_and_deleted_nodes_do_not_vouch() {
        let mut cluster = KeyedCluster::new();
        for (id, role) in [(1, None), (2, Some("witness")), (3, Some("worker"))] {
            let spec = json!({"providerID": provider_id(CLUSTER, NodeId(id))});
            let metadata = json!({"labels": {node_role::ROLE_LABEL: role}});
            cluster.patch_node(&format!("n{id}"), &json!({"metadata": metadata, "spec": spec}));
        }
        let own = OwnRegistration { node: N1, revision: None };
        assert_eq!([2, 3, 4].map(|id| may_vouch(&cluster.snapshot, own, NodeId(id))), [true, false, false]);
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
