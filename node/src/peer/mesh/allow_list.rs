//! Whom the mesh lets in although this node's copy of the agreed state does not name them.
//!
//! A node that was deleted is in the Raft group until the others have agreed to go on without it, and may be needed for the majority that does. One that
//! has joined may be needed for the majority that would tell this node of it: after all were off, or when those who knew of it are gone.
//!
//! Invariant: while this node hears a leader, a stranger comes in only by the word of a member that has come further than this node. So who was
//! removed stays out.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use quorate_mesh::Mesh;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::Instant,
    codec::cap,
    ids::NodeId,
    kv::txn::Revision,
    rpc::{Answer, ClusterStatus, Request},
};
use quorate_raft::Status;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    membership::registration,
    peer::{self, Links, Opening},
    reconcile_loop::Snapshots,
};

/// Nobody has led for so long before a node that is alone lets strangers in: an election takes less also at the edge.
const PATIENCE: Duration = Duration::from_secs(12);
/// How often it is looked at most who is to be let in.
const LOOK: Duration = Duration::from_secs(2);
/// How long a member may take to say who belongs to the cluster.
const ANSWER: Duration = Duration::from_secs(2);

/// Who leads, as far as this node hears, and since when somebody does, or nobody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Lead {
    leader: Option<NodeId>,
    since: Instant,
}

impl Lead {
    fn follow(&mut self, leader: Option<NodeId>, now: Instant) {
        if leader.is_some() != self.leader.is_some() {
            self.since = now;
        }
        self.leader = leader;
    }

    /// Whether nobody was heard to lead for longer than an election takes.
    fn is_lost(&self, now: Instant) -> bool {
        self.leader.is_none() && now.since(self.since) >= PATIENCE
    }
}

/// What speaks for strangers, and against them.
struct Heard {
    leader: Option<NodeId>,
    /// Whether nobody has led for long.
    lost: bool,
    /// Whether a member is connected that this node knows.
    in_touch: bool,
    /// Who belongs to the cluster by the word of members.
    vouched: BTreeSet<NodeId>,
}

/// Which strangers are let in. Who is in already stays until another leads: it may be what an election hangs on.
fn let_in(strangers: BTreeSet<NodeId>, before: &BTreeSet<NodeId>, heard: &Heard) -> BTreeSet<NodeId> {
    let stays = |node: &NodeId| before.contains(node) && heard.leader.is_none_or(|leader| leader == *node);
    let enters = |node: &NodeId| heard.vouched.contains(node) || heard.lost && !heard.in_touch;
    strangers.into_iter().filter(|node| stays(node) || enters(node)).collect()
}

/// Who belongs to the Raft group, as members say that have come further than this node: of the others, any may still count who was removed. When
/// nobody has led for long, each one counts, since what is in its log already may be what this node lacks.
fn vouched(told: &[ClusterStatus], own: Revision, lost: bool) -> BTreeSet<NodeId> {
    let counts = told.iter().filter(|status| lost || status.revision > own);
    counts.flat_map(|status| status.members.iter().map(|member| member.id)).collect()
}

/// Whether the agreed state names a node, once it names this one: before that, membership does not go by it.
fn is_named(snapshot: &Snapshot, own: NodeId, node: NodeId) -> bool {
    [own, node].into_iter().all(|node| registration::name_of(snapshot, node).is_some())
}

/// Tells the mesh whom to let in. Does not end by itself.
pub(super) async fn keep(mesh: &Mesh, links: &dyn Links, status: watch::Receiver<Status>, snapshots: &Snapshots) {
    let lead = watch::Sender::new(Lead { leader: None, since: mesh.clock().now() });
    tokio::join!(follow(mesh, status, &lead), receive(mesh, links, snapshots, &lead));
}

/// Has the mesh take whoever is in the Raft group for a member, and notes who leads.
async fn follow(mesh: &Mesh, mut status: watch::Receiver<Status>, lead: &watch::Sender<Lead>) {
    loop {
        let Status { leader, members, .. } = status.borrow_and_update().clone();
        lead.send_modify(|lead| lead.follow(leader, mesh.clock().now()));
        mesh.set_group(members.iter().map(|member| member.id).collect());
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Lets strangers in that call, as long as something speaks for them.
async fn receive(mesh: &Mesh, links: &dyn Links, snapshots: &Snapshots, lead: &watch::Sender<Lead>) {
    let mut guests: BTreeSet<NodeId> = BTreeSet::new();
    loop {
        let callers = match guests.is_empty() {
            true => mesh.strangers().await,
            false => mesh.strangers().now_or_never().unwrap_or_default(),
        };
        let peers = Arc::clone(&mesh.peers().borrow());
        let up = peers.iter().filter(|(node, peer)| peer.is_up && !guests.contains(*node));
        let known: Vec<NodeId> = up.map(|(node, _)| *node).collect();
        // While somebody leads, nobody knows more.
        let leader = lead.borrow().leader;
        let asked = known.iter().filter(|node| leader.is_none_or(|leader| leader == **node));
        let told = join_all(asked.map(|node| ask(links, *node))).await;
        let told: Vec<ClusterStatus> = told.into_iter().flatten().collect();

        let (snapshot, lead) = (Arc::clone(&snapshots.borrow()), *lead.borrow());
        let lost = lead.is_lost(mesh.clock().now());
        let vouched = vouched(&told, snapshot.revision(), lost);
        let heard = Heard { leader: lead.leader, lost, in_touch: !known.is_empty(), vouched };
        let strangers = callers.union(&guests).copied().filter(|node| !is_named(&snapshot, mesh.node(), *node));
        let next = let_in(strangers.collect(), &guests, &heard);
        for node in next.difference(&guests) {
            tracing::info!(%node, "a node is let in that is not known here yet");
        }
        if next != guests {
            mesh.let_in(next.clone());
            guests = next;
        }
        // Who was refused calls again.
        sleep(LOOK).await;
    }
}

/// Asks a member how far it has come, and who belongs to the Raft group.
async fn ask(links: &dyn Links, member: NodeId) -> Option<ClusterStatus> {
    let question = Request::Status;
    let asked = peer::ask::<_, Answer>(links, member, Opening::Ask, &question, cap::API);
    match timeout(ANSWER, asked).await {
        Ok(Ok(Answer::Status(status))) => Some(status),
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
    fn a_stranger_comes_in_where_nobody_else_is_and_stays_until_another_leads() {
        let stranger = BTreeSet::from([N3]);
        let is_in = |was_in: bool, leader, lost, in_touch| {
            let before = if was_in { stranger.clone() } else { BTreeSet::new() };
            let heard = Heard { leader, lost, in_touch, vouched: BTreeSet::new() };
            let_in(stranger.clone(), &before, &heard) == stranger
        };
        assert!(!is_in(false, None, false, false), "an election takes its time");
        assert!(!is_in(false, None, true, true), "a member is there, and does not speak for it");
        assert!(!is_in(false, Some(N1), false, false));
        assert!(is_in(false, None, true, false), "an election may hang on it");
        assert!(is_in(true, None, false, true), "it still may");
        assert!(is_in(true, Some(N3), false, true), "what it knows is on its way");
        assert!(!is_in(true, Some(N1), false, true), "the others go on without it");
    }

    #[test]
    fn nobody_who_was_removed_comes_in_by_the_word_of_a_member_that_has_not_heard_of_it() {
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
        assert!(!is_vouched(42, 42, false), "it knows no more than this node");
        assert!(is_vouched(43, 42, false), "this node has not heard yet that it joined");
        assert!(is_vouched(42, 42, true), "nobody leads who could say so");
        let vouched = vouched(&[status(43)], Revision(42), false);
        let heard = Heard { leader: Some(N1), lost: false, in_touch: true, vouched };
        assert_eq!(let_in([N3, NodeId(9)].into(), &BTreeSet::new(), &heard), [N3].into());
    }

    #[test]
    fn a_leader_is_lost_when_none_was_heard_for_longer_than_an_election_takes() {
        let at = |second| Instant(Duration::from_secs(second));
        let mut lead = Lead { leader: None, since: at(0) };
        assert_eq!([11, 12].map(|second| lead.is_lost(at(second))), [false, true]);
        lead.follow(Some(N1), at(20));
        assert!(!lead.is_lost(at(100)));
        lead.follow(None, at(100));
        lead.follow(None, at(105));
        assert_eq!([111, 112].map(|second| lead.is_lost(at(second))), [false, true]);
    }
}
