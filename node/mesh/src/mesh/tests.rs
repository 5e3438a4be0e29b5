//! Nodes that find each other, and find each other again, over real UDP.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use quorate_proto::{
    codec::cap,
    rpc::handshake::{Hello, Introduction},
};
use tokio::{io::AsyncWriteExt as _, sync::Semaphore};

use super::*;
use crate::{
    Caller,
    mesh::connection::Close,
    testing::{Chance, Node, Start, Still, ask, authority, days, identity, until, within},
};

fn pair() -> (Node, Node) {
    let ca = authority(1);
    (Start::new(identity(&ca, 1)).run(), Start::new(identity(&ca, 2)).run())
}

/// Opens a stream, trying again as a caller would, and asks for an answer.
async fn reach(from: &Node, to: NodeId, alpn: Alpn) -> String {
    within(async {
        loop {
            if let Ok(mut stream) = from.mesh.open(to, alpn).await
                && let Ok(answer) = ask(&mut stream, "hi").await
            {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

/// Which connection a node uses to another: its dial number, and who dialled.
fn link(node: &Node, to: NodeId) -> Option<(u64, NodeId)> {
    let link = node.mesh.0.table().slots.get(&(to, Alpn::Peer)).and_then(Slot::link)?;
    Some((link.rank.dial, link.rank.dialler.0))
}

fn is_up(node: NodeId) -> impl Fn(&Peers) -> bool {
    move |peers| peers.get(&node).is_some_and(|peer| peer.is_up)
}

#[tokio::test]
async fn two_nodes_introduce_themselves_and_either_opens_streams() {
    let (n1, n2) = pair();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    let answer = reach(&n1, n2.id(), Alpn::Peer).await;
    assert_eq!(answer, format!("peer heard hi from node/{} for quorate-peer/1", n1.id()));
    until(&n2.mesh, is_up(n1.id())).await;
    let seen = n2.mesh.peers().borrow()[&n1.id()].clone();
    assert_eq!((seen.incarnation, seen.build.as_str(), seen.sees_us_at), (1, "test", Some(n2.address())));
    // Nobody told the second node where the first is: the connection there is serves both.
    let answer = reach(&n2, n1.id(), Alpn::Peer).await;
    assert_eq!(answer, format!("peer heard hi from node/{} for quorate-peer/1", n2.id()));
    assert_eq!((link(&n1, n2.id()), link(&n2, n1.id())), (Some((1, n1.id())), Some((1, n1.id()))));
    let answer = reach(&n1, n2.id(), Alpn::Data).await;
    assert_eq!(answer, format!("data heard hi from node/{} for quorate-data/1", n1.id()));
}

#[tokio::test]
async fn a_peer_that_carries_many_connections_may_carry_more() {
    let (n1, n2) = pair();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    reach(&n1, n2.id(), Alpn::Data).await;
    let mut carried = Vec::new();
    for _ in 0..1100 {
        let mut stream = within(n1.mesh.open(n2.id(), Alpn::Data)).await.unwrap();
        within(ask(&mut stream, "hi")).await.unwrap();
        carried.push(stream);
    }
}

/// Has much to say to everybody, and counts those to whom all of it is on its way.
struct Talkative(Arc<Semaphore>);

#[async_trait]
impl Handler for Talkative {
    async fn stream(&self, _: Caller, mut stream: Stream) {
        stream.send.write_all(&vec![7; 1_000_000]).await.unwrap();
        self.0.add_permits(1);
        stream.send.stopped().await;
    }
}

#[tokio::test]
async fn whoever_reads_no_further_holds_up_nobody_else() {
    let ca = authority(1);
    let told = Arc::new(Semaphore::new(0));
    let n1 = Start::new(identity(&ca, 1)).run();
    let n2 = Start { data: Arc::new(Talkative(Arc::clone(&told))), ..Start::new(identity(&ca, 2)) }.run();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    let mut unread = Vec::new();
    for _ in 0..100 {
        let mut stream = within(n1.mesh.open(n2.id(), Alpn::Data)).await.unwrap();
        stream.write_frame(&"hi", cap::CONTROL).await.unwrap();
        unread.push(stream);
    }
    assert!(within(told.acquire_many(100)).await.is_ok());
}

#[tokio::test]
async fn dials_that_cross_settle_on_one_connection() {
    let (n1, n2) = pair();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    let (there, back) = tokio::join!(reach(&n1, n2.id(), Alpn::Peer), reach(&n2, n1.id(), Alpn::Peer));
    assert!(there.starts_with("peer heard") && back.starts_with("peer heard"));
    let settled = async {
        loop {
            if let (Some(one), Some(other)) = (link(&n1, n2.id()), link(&n2, n1.id()))
                && one == other
            {
                return one;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let (_, dialler) = within(settled).await;
    assert!(dialler == n1.id() || dialler == n2.id());
    let (there, back) = tokio::join!(reach(&n1, n2.id(), Alpn::Peer), reach(&n2, n1.id(), Alpn::Peer));
    assert!(there.starts_with("peer heard") && back.starts_with("peer heard"));
}

#[tokio::test]
async fn a_newer_connection_replaces_the_older_but_lets_its_streams_end() {
    let (n1, n2) = pair();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    let mut old = within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap();
    within(ask(&mut old, "hi")).await.unwrap();
    until(&n2.mesh, is_up(n1.id())).await;
    // The second node dials anew, as after a change of its addresses.
    n2.mesh.set_addresses(vec![n2.address()]);
    within(async {
        while link(&n1, n2.id()) != Some((2, n2.id())) || link(&n2, n1.id()) != Some((2, n2.id())) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert!(within(ask(&mut old, "still there?")).await.unwrap().starts_with("peer heard still there?"));
    assert!(reach(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn a_peer_that_comes_back_elsewhere_is_found_by_its_id() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let n2 = Start::new(identity(&ca, 2)).run();
    let id = n2.id();
    n1.mesh.introduce(id, vec![n2.address()]);
    reach(&n1, id, Alpn::Peer).await;
    n2.stop().await;
    until(&n1.mesh, |peers| !peers[&id].is_up).await;
    let mut again = Start::new(identity(&ca, 2));
    again.incarnation = 2;
    let n2 = again.run();
    // It knows where the first node is, and calls; the first does not know its new address, and needs not to.
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    reach(&n2, n1.id(), Alpn::Peer).await;
    until(&n1.mesh, |peers| peers[&id].is_up && peers[&id].incarnation == 2).await;
    assert!(reach(&n1, id, Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!(n1.mesh.peers().borrow()[&id].addresses.first(), Some(&n2.address()));
}

#[tokio::test]
async fn a_restarted_peer_replaces_its_ghost_at_once() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let ghost = Start::new(identity(&ca, 2)).run();
    n1.mesh.introduce(ghost.id(), vec![ghost.address()]);
    reach(&n1, ghost.id(), Alpn::Peer).await;
    reach(&n1, ghost.id(), Alpn::Data).await;
    let mut streams = Vec::new();
    for alpn in [Alpn::Peer, Alpn::Data] {
        streams.push(within(n1.mesh.open(ghost.id(), alpn)).await.unwrap());
    }
    // The ghost is never stopped: to the first node its connections are alive.
    let mut again = Start::new(identity(&ca, 2));
    again.incarnation = 2;
    let n2 = again.run();
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    within(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    until(&n1.mesh, |peers| peers[&n2.id()].incarnation == 2).await;
    within(async {
        while link(&n1, n2.id()) != Some((1, n2.id())) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    for mut stream in streams {
        assert!(within(ask(&mut stream, "are you there?")).await.is_err(), "whoever waits for a ghost waits in vain");
    }
}

/// What a node is told of a later start of itself, as soon as it is.
async fn outlived(node: &Node) -> LaterStart {
    let mut told = node.mesh.later_start();
    let later = *within(told.wait_for(Option::is_some)).await.unwrap();
    later.unwrap()
}

#[tokio::test]
async fn of_two_processes_with_one_identity_the_earlier_is_told_and_calls_nobody_any_more() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let earlier = Start::new(identity(&ca, 2)).run();
    earlier.mesh.introduce(n1.id(), vec![n1.address()]);
    reach(&earlier, n1.id(), Alpn::Peer).await;
    until(&n1.mesh, is_up(earlier.id())).await;
    let later = Start { incarnation: 2, ..Start::new(identity(&ca, 2)) }.run();
    later.mesh.introduce(n1.id(), vec![n1.address()]);
    reach(&later, n1.id(), Alpn::Peer).await;
    assert_eq!(outlived(&earlier).await, LaterStart { lives: true, incarnation: 2 });
    let dials = || earlier.mesh.0.table().dials[&n1.id()];
    let before = dials();
    for alpn in [Alpn::Peer, Alpn::Data] {
        assert_eq!(within(earlier.mesh.open(n1.id(), alpn)).await.unwrap_err(), MeshError::Outlived);
    }
    assert_eq!(dials(), before);
    assert!(reach(&n1, later.id(), Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!(*later.mesh.later_start().borrow(), None);
}

#[tokio::test]
async fn a_node_that_is_started_with_too_low_a_number_is_told_which_one_is_high_enough() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let start = |incarnation| {
        let node = Start { incarnation, ..Start::new(identity(&ca, 2)) }.run();
        node.mesh.introduce(n1.id(), vec![n1.address()]);
        node
    };
    let latest = start(5);
    reach(&latest, n1.id(), Alpn::Peer).await;
    until(&n1.mesh, is_up(latest.id())).await;
    let copy = start(3);
    assert!(within(copy.mesh.open(n1.id(), Alpn::Peer)).await.is_err());
    assert_eq!(outlived(&copy).await, LaterStart { lives: true, incarnation: 5 });
    let id = latest.id();
    latest.stop().await;
    until(&n1.mesh, |peers| !peers[&id].is_up).await;
    // Set back to a snapshot, or started from an older copy while the clock was wrong: there is no other.
    let alone = start(4);
    assert!(within(alone.mesh.open(n1.id(), Alpn::Peer)).await.is_err());
    assert_eq!(outlived(&alone).await, LaterStart { lives: false, incarnation: 5 });
    // So is one that does not call, but is found.
    let found = start(4);
    n1.mesh.introduce(id, vec![found.address()]);
    assert_eq!(outlived(&found).await, LaterStart { lives: false, incarnation: 5 });
    assert!(reach(&start(6), n1.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn a_node_that_was_killed_and_started_again_at_its_port_is_not_taken_for_two() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    // All that it does ends with its machine, and says goodbye to nobody.
    let machine = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let killed = {
        let _inside = machine.enter();
        Start::new(identity(&ca, 2)).run()
    };
    let (id, address, port) = (killed.id(), killed.address(), killed.mesh.port());
    n1.mesh.introduce(id, vec![address]);
    for alpn in [Alpn::Peer, Alpn::Data] {
        reach(&n1, id, alpn).await;
    }
    machine.shutdown_background();
    drop(killed);
    within(port.freed()).await;
    // To the first node the old connections are open, and lead to this very port.
    let again = Start { incarnation: 2, listen: address, ..Start::new(identity(&ca, 2)) }.run();
    again.mesh.introduce(n1.id(), vec![n1.address()]);
    reach(&again, n1.id(), Alpn::Peer).await;
    until(&n1.mesh, |peers| peers[&id].incarnation == 2).await;
    for alpn in [Alpn::Peer, Alpn::Data] {
        assert!(reach(&n1, id, alpn).await.contains("heard hi"));
    }
    assert_eq!(*again.mesh.later_start().borrow(), None);
}

#[tokio::test]
async fn when_the_dialling_side_moves_its_connection_and_streams_follow() {
    let (n1, n2) = pair();
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    let mut stream = within(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    within(ask(&mut stream, "before")).await.unwrap();
    let before = n2.address();
    n2.mesh.rebind(([127, 0, 0, 1], 0).into()).unwrap();
    assert_ne!(n2.address(), before);
    assert!(within(ask(&mut stream, "after")).await.unwrap().starts_with("peer heard after"));
    assert_eq!(link(&n1, n2.id()), Some((1, n2.id())), "it is the same connection");
    assert!(reach(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn when_the_accepting_side_moves_it_dials_back_at_once() {
    let (n1, n2) = pair();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    reach(&n1, n2.id(), Alpn::Peer).await;
    until(&n2.mesh, is_up(n1.id())).await;
    n2.mesh.rebind(([127, 0, 0, 1], 0).into()).unwrap();
    let new = n2.address();
    until(&n1.mesh, |peers| peers[&n2.id()].addresses.first() == Some(&new)).await;
    assert!(reach(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!(link(&n1, n2.id()), Some((2, n2.id())));
}

#[tokio::test]
async fn a_peer_is_looked_for_at_its_new_address_as_soon_as_that_is_told() {
    let (n1, n2) = pair();
    let error = within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err();
    assert_eq!(error, MeshError::NoAddress(n2.id()));
    // Someone else lives at the old address: it is told by its certificate that it is not who was meant.
    let other = Start::new(identity(&authority(1), 3)).run();
    n1.mesh.introduce(n2.id(), vec![other.address()]);
    let error = within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err();
    assert!(matches!(&error, MeshError::Unreachable { tried, .. } if tried[0].address == other.address().to_string()));
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    let mut stream = within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap();
    assert!(within(ask(&mut stream, "hi")).await.unwrap().starts_with("peer heard"));
}

#[tokio::test]
async fn whoever_answers_at_a_place_that_a_person_named_is_found_there_if_it_is_a_member() {
    let ca = authority(1);
    let mut start = Start::new(identity(&ca, 1));
    start.members = Arc::new(|node| node != NodeId(3));
    let (n1, n2, removed) = (start.run(), Start::new(identity(&ca, 2)).run(), Start::new(identity(&ca, 3)).run());
    let stranger = Start::new(identity(&authority(9), 2)).run();
    for place in [&stranger, &removed, &n1].map(|node| node.address().to_string()) {
        within(n1.mesh.seek(&place)).await;
    }
    within(n1.mesh.seek("a place without a port")).await;
    assert_eq!(within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err(), MeshError::NoAddress(n2.id()));
    assert!(n1.mesh.peers().borrow().is_empty(), "nobody else is looked for");
    within(n1.mesh.seek(&n2.address().to_string())).await;
    assert!(reach(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn a_removed_node_is_cut_off_and_stays_out() {
    let ca = authority(1);
    let removed = Arc::new(AtomicBool::new(false));
    let mut start = Start::new(identity(&ca, 1));
    let members = Arc::clone(&removed);
    start.members = Arc::new(move |node| node != NodeId(2) || !members.load(Ordering::SeqCst));
    let n1 = start.run();
    let n2 = Start::new(identity(&ca, 2)).run();
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    let mut stream = within(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    within(ask(&mut stream, "hi")).await.unwrap();
    let mut refused_by = n2.mesh.refused_by();
    assert!(refused_by.borrow_and_update().is_empty());
    removed.store(true, Ordering::SeqCst);
    n1.mesh.forget(n2.id());
    assert!(within(ask(&mut stream, "hi")).await.is_err(), "its streams are cut");
    assert_eq!(within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err(), MeshError::NotMember(n2.id()));
    let error = within(async {
        loop {
            match n2.mesh.open(n1.id(), Alpn::Peer).await {
                Err(error @ MeshError::Unreachable { .. }) => return error,
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    })
    .await;
    assert!(error.to_string().contains("is not a member of this cluster, or not any more"), "{error}");
    assert!(n1.mesh.peers().borrow().get(&n2.id()).is_none());
    assert!(refused_by.borrow_and_update().contains_key(&n1.id()), "it knows that it was removed");
    removed.store(false, Ordering::SeqCst);
    within(async {
        while n2.mesh.open(n1.id(), Alpn::Peer).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert!(within(refused_by.wait_for(|by| by.is_empty())).await.is_ok(), "and when it is a member again");
}

#[tokio::test]
async fn a_node_that_was_deleted_is_cut_off_only_when_the_raft_group_is_without_it() {
    let ca = authority(1);
    let deleted = Arc::new(AtomicBool::new(false));
    let named = Arc::clone(&deleted);
    let mut start = Start::new(identity(&ca, 1));
    start.members = Arc::new(move |node| node != NodeId(2) || !named.load(Ordering::SeqCst));
    let (n1, n2) = (start.run(), Start::new(identity(&ca, 2)).run());
    n1.mesh.set_group([n1.id(), n2.id()].into());
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    let mut stream = within(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    within(ask(&mut stream, "hi")).await.unwrap();
    deleted.store(true, Ordering::SeqCst);
    n1.mesh.forget(n2.id());
    assert!(within(ask(&mut stream, "is my vote still needed?")).await.is_ok());
    assert!(reach(&n2, n1.id(), Alpn::Data).await.starts_with("data heard"), "it may also call again");
    n1.mesh.set_group([n1.id()].into());
    assert!(within(ask(&mut stream, "and now?")).await.is_err());
    assert_eq!(within(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err(), MeshError::NotMember(n2.id()));
}

#[tokio::test]
async fn a_stranger_learns_how_far_the_other_has_come_and_is_let_in_when_something_speaks_for_it() {
    let ca = authority(1);
    for epoch in [Epoch::default(), Epoch { number: 1, survivor: NodeId(1) }] {
        let n1 = Start { epoch, members: Arc::new(|node| node != NodeId(2)), ..Start::new(identity(&ca, 1)) }.run();
        let n2 = Start { epoch, ..Start::new(identity(&ca, 2)) }.run();
        n1.mesh.go_by(|| Revision(42));
        n2.mesh.introduce(n1.id(), vec![n1.address()]);
        let mut refused_by = n2.mesh.refused_by();
        assert!(within(n2.mesh.open(n1.id(), Alpn::Peer)).await.is_err());
        assert_eq!(*refused_by.borrow_and_update(), [(n1.id(), Revision(42))].into());
        assert_eq!(within(n1.mesh.strangers()).await, [n2.id()].into());

        n1.mesh.let_in([n2.id()].into());
        assert!(reach(&n2, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
        assert!(refused_by.borrow_and_update().is_empty());
        let mut stream = within(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
        within(ask(&mut stream, "hi")).await.unwrap();
        n1.mesh.let_in(BTreeSet::new());
        assert!(within(ask(&mut stream, "hi")).await.is_err(), "nothing speaks for it any more");
        assert!(within(refused_by.wait_for(|by| by.get(&n1.id()) == Some(&Revision(42)))).await.is_ok());
    }
}

#[tokio::test]
async fn a_node_that_stops_says_so_and_leaves_nothing_running() {
    let (n1, n2) = pair();
    let id = n2.id();
    n1.mesh.introduce(id, vec![n2.address()]);
    let mut stream = within(n1.mesh.open(id, Alpn::Peer)).await.unwrap();
    within(ask(&mut stream, "hi")).await.unwrap();
    n2.stop().await;
    assert!(within(ask(&mut stream, "hi")).await.is_err());
    until(&n1.mesh, |peers| !peers[&id].is_up).await;
    n1.stop().await;
}

/// The certificate that a peer shows on the connection in use.
fn shown(node: &Node, peer: NodeId, alpn: Alpn) -> Option<Vec<u8>> {
    let link = node.mesh.0.table().slots.get(&(peer, alpn)).and_then(Slot::link)?;
    let chain = link.connection.peer_identity()?.downcast::<Vec<rustls_pki_types::CertificateDer<'static>>>().ok()?;
    Some(chain[0].to_vec())
}

#[tokio::test]
async fn a_renewed_certificate_is_shown_from_the_next_connection_on() {
    let ca = authority(1);
    let (n1, n2) = (Start::new(identity(&ca, 1)).run(), Start::new(identity(&ca, 2)).run());
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    let renewed = identity(&ca, 2);
    n2.mesh.replace_identity(renewed.clone()).unwrap();
    reach(&n1, n2.id(), Alpn::Peer).await;
    assert_eq!(shown(&n1, n2.id(), Alpn::Peer).unwrap(), renewed.credentials.leaf);
}

#[tokio::test]
async fn no_connection_in_use_ends_with_a_certificate_that_was_renewed_and_what_the_old_one_carries_goes_on() {
    let ca = authority(1);
    let (n1, n2) = (Start::new(identity(&ca, 1)).run(), Start::new(identity(&ca, 2)).run());
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    let mut carried = Vec::new();
    for alpn in [Alpn::Peer, Alpn::Data] {
        let mut stream = within(n1.mesh.open(n2.id(), alpn)).await.unwrap();
        within(ask(&mut stream, "hi")).await.unwrap();
        carried.push(stream);
    }
    let renewed = identity(&ca, 2);
    n2.mesh.replace_identity(renewed.clone()).unwrap();
    for alpn in [Alpn::Peer, Alpn::Data] {
        within(async {
            while shown(&n1, n2.id(), alpn).is_none_or(|leaf| leaf != renewed.credentials.leaf) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }
    for mut stream in carried {
        assert!(within(ask(&mut stream, "still there?")).await.unwrap().contains("heard still there?"));
    }
}

#[tokio::test]
async fn a_node_whose_clock_is_behind_finds_those_whose_certificates_were_renewed_meanwhile() {
    let ca = authority(1);
    let renewed = Identity::issue(&ca, NodeId(1), days(21), &Chance::new(1)).unwrap();
    let (n1, behind) = (Start::new(renewed).run(), Start::new(identity(&ca, 2)).run());
    behind.mesh.introduce(n1.id(), vec![n1.address()]);
    assert!(reach(&behind, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn nodes_whose_clocks_are_weeks_apart_know_why_they_refuse_each_other_until_the_wrong_one_is_set() {
    let ca = authority(1);
    let day = Duration::from_secs(86_400);
    let renewed = |node| Identity::issue(&ca, NodeId(node), days(40), &Chance::new(1)).unwrap();
    let [right, wrong] = [(); 2].map(|()| Arc::new(Still::default()));
    right.advance(40 * day);
    let n1 = Start { clock: right, ..Start::new(renewed(1)) }.run();
    let behind = Start { clock: Arc::clone(&wrong), ..Start::new(identity(&ca, 2)) }.run();
    n1.mesh.introduce(behind.id(), vec![behind.address()]);
    behind.mesh.introduce(n1.id(), vec![n1.address()]);

    let error = within(behind.mesh.open(n1.id(), Alpn::Peer)).await.unwrap_err().to_string();
    assert!(error.contains("certificate has expired: the time here is 2027-02-24T08:00:00Z"), "{error}");
    let ahead = |node: &Node, peer: &Node| node.mesh.peers().borrow()[&peer.id()].ahead;
    assert_eq!(ahead(&behind, &n1), Some(40 * 86_400));
    assert_eq!(ahead(&n1, &behind), Some(-10 * 86_400), "at least since its certificate has ended");

    wrong.advance(40 * day);
    behind.mesh.replace_identity(renewed(2)).unwrap();
    assert!(reach(&behind, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!([ahead(&behind, &n1), ahead(&n1, &behind)], [None; 2]);
}

#[tokio::test]
async fn purposes_that_are_not_between_nodes_are_refused() {
    let (n1, n2) = pair();
    for alpn in [Alpn::Client, Alpn::Join, Alpn::Doq] {
        assert_eq!(n1.mesh.open(n2.id(), alpn).await.unwrap_err(), MeshError::Purpose(alpn));
    }
    assert_eq!(n1.mesh.open(n1.id(), Alpn::Peer).await.unwrap_err(), MeshError::NotMember(n1.id()));
}

#[tokio::test]
async fn a_hello_that_claims_to_be_another_ends_the_connection() {
    let (n1, n2) = pair();
    let honest = n2.mesh.0.introduction(1, n1.address());
    let (cluster, node) = (ClusterId::from(9), NodeId::from(9));
    for forged in [Introduction { node, ..honest.clone() }, Introduction { cluster, ..honest.clone() }] {
        let connection = within(n2.mesh.0.port.dial(n1.id(), Alpn::Peer, n1.address())).await.unwrap();
        let streams = connection.open_bi().await.unwrap();
        let mut stream = Stream::new(&connection, TaskTracker::new().token(), streams);
        stream.write_frame(&Hello::V1(forged), cap::CONTROL).await.unwrap();
        assert!(within(stream.read_frame::<Hello>(cap::CONTROL)).await.is_err());
        assert!(Close::Protocol.is(&within(connection.closed()).await));
    }
    assert_eq!(link(&n1, n2.id()), None, "nothing was kept");
}

#[tokio::test]
async fn nodes_of_different_epochs_do_not_speak_and_only_the_older_is_left_behind() {
    let ca = authority(1);
    let start = |node: u64, number: u64, members: bool| Start {
        epoch: Epoch { number, survivor: NodeId::from(u64::from(number > 0)) },
        members: Arc::new(move |_| members),
        ..Start::new(identity(&ca, node))
    };
    let why = async |from: &Node, to: &Node| {
        from.mesh.introduce(to.id(), vec![to.address()]);
        match within(from.mesh.open(to.id(), Alpn::Peer)).await {
            Err(MeshError::Unreachable { tried, .. }) => tried[0].because.clone(),
            other => panic!("{other:?}"),
        }
    };
    let again = "refused: the cluster was recovered, and the caller does not belong to its new epoch: it joins again as a new node; this is epoch 1";
    let behind = "refused: this node was left behind when the cluster was recovered";
    let told = |nodes: [&Node; 2]| nodes.map(|node| node.mesh.later_epochs().borrow().values().copied().next());

    let (survivor, old) = (start(1, 1, true).run(), start(2, 0, true).run());
    assert_eq!(why(&old, &survivor).await, again);
    assert_eq!(told([&old, &survivor]), [Some(1), None]);
    assert!(old.mesh.refused_by().borrow().is_empty(), "it would end its pods as one that was deleted");
    let old = start(3, 0, true).run();
    assert_eq!(why(&survivor, &old).await, behind);
    assert_eq!(told([&old, &survivor]), [Some(1), None]);
    // The survivor does not count it as a member any more, and still says why.
    let (survivor, old) = (start(1, 1, false).run(), start(2, 0, true).run());
    assert_eq!(why(&old, &survivor).await, again);
    assert_eq!(told([&old, &survivor]), [Some(1), None]);
    // So it does to one that has just joined, and that it has not heard of yet.
    let new = start(4, 1, true).run();
    assert_eq!(why(&new, &survivor).await, again);
    assert_eq!(told([&new, &survivor]), [None; 2]);
    assert!(new.mesh.refused_by().borrow().contains_key(&survivor.id()));
    // Two survivors that both went on alone are not one cluster, and neither is the older.
    let other = Start { epoch: Epoch { number: 1, survivor: NodeId(9) }, ..start(2, 1, true) };
    let (one, other) = (start(1, 1, true).run(), other.run());
    assert_eq!(why(&other, &one).await, again);
    assert_eq!(told([&one, &other]), [None; 2]);
    // Nodes of the same epoch are.
    let (one, two) = (start(1, 1, true).run(), start(2, 1, true).run());
    one.mesh.introduce(two.id(), vec![two.address()]);
    assert!(reach(&one, two.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn the_port_is_free_when_the_mesh_has_ended_although_its_peers_live_on() {
    let (n1, n2) = pair();
    n1.mesh.introduce(n2.id(), vec![n2.address()]);
    reach(&n1, n2.id(), Alpn::Peer).await;
    let (address, port, weak) = (n1.address(), n1.mesh.port(), n1.mesh.downgrade());
    assert!(crate::quic::bind::bind(address).is_err());
    n1.stop().await;
    within(port.freed()).await;
    assert!(weak.upgrade().is_none());
    crate::quic::bind::bind(address).unwrap();
}
