//! Tests of peer connection and reconnection over real UDP sockets.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use quorate_proto::{
    codec::cap,
    rpc::handshake::{Hello, PeerInfo},
    testing::{FakeClock, SeededRandom},
};
use tokio::{io::AsyncWriteExt as _, sync::Semaphore};

use super::*;
use crate::{
    Caller, Handler,
    close_reason::CloseReason,
    testing::{TestNode, TestNodeBuilder, authority, days, echo_request, identity, wait_for_peers, with_timeout},
};

fn pair() -> (TestNode, TestNode) {
    let ca = authority(1);
    (TestNodeBuilder::new(identity(&ca, 1)).run(), TestNodeBuilder::new(identity(&ca, 2)).run())
}

/// Opens a stream, retrying as a caller would, and returns the response to one request.
async fn round_trip(from: &TestNode, to: NodeId, alpn: Alpn) -> String {
    with_timeout(async {
        loop {
            if let Ok(mut stream) = from.mesh.open(to, alpn).await
                && let Ok(response) = echo_request(&mut stream, "hi").await
            {
                return response;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

/// Returns the dial number and the dialler of a node's active connection to `to`.
fn link(node: &TestNode, to: NodeId) -> Option<(u64, NodeId)> {
    let link = node.mesh.0.table.lock().slots.get(&(to, Alpn::Peer)).and_then(Slot::link)?;
    Some((link.rank.dial, link.rank.dialler.0))
}

fn is_up(node: NodeId) -> impl Fn(&Peers) -> bool {
    move |peers| peers.get(&node).is_some_and(|peer| peer.is_up)
}

#[tokio::test]
async fn either_side_opens_streams_after_hello() {
    let (n1, n2) = pair();
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    let response = round_trip(&n1, n2.id(), Alpn::Peer).await;
    assert_eq!(response, format!("peer heard hi from node/{} for quorate-peer/1", n1.id()));
    wait_for_peers(&n2.mesh, is_up(n1.id())).await;
    let seen = n2.mesh.peers().borrow()[&n1.id()].clone();
    assert_eq!((seen.incarnation, seen.build.as_str(), seen.observed_address), (1, "test", Some(n2.address())));
    // `n2` was never given the address of `n1`: the existing connection serves both directions.
    let response = round_trip(&n2, n1.id(), Alpn::Peer).await;
    assert_eq!(response, format!("peer heard hi from node/{} for quorate-peer/1", n2.id()));
    assert_eq!((link(&n1, n2.id()), link(&n2, n1.id())), (Some((1, n1.id())), Some((1, n1.id()))));
    let response = round_trip(&n1, n2.id(), Alpn::Data).await;
    assert_eq!(response, format!("data heard hi from node/{} for quorate-data/1", n1.id()));
}

#[tokio::test]
async fn stream_limit_grows_with_use() {
    let (n1, n2) = pair();
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    round_trip(&n1, n2.id(), Alpn::Data).await;
    let mut open_streams = Vec::new();
    for _ in 0..1100 {
        let mut stream = with_timeout(n1.mesh.open(n2.id(), Alpn::Data)).await.unwrap();
        with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
        open_streams.push(stream);
    }
}

/// Writes a large response on every stream and counts the writes that completed.
struct BulkSender(Arc<Semaphore>);

#[async_trait]
impl Handler for BulkSender {
    async fn stream(&self, _: Caller, mut stream: Stream) {
        stream.send.write_all(&vec![7; 1_000_000]).await.unwrap();
        self.0.add_permits(1);
        stream.send.stopped().await;
    }
}

#[tokio::test]
async fn stalled_reader_does_not_block_other_streams() {
    let ca = authority(1);
    let reported = Arc::new(Semaphore::new(0));
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let n2 =
        TestNodeBuilder { data: Arc::new(BulkSender(Arc::clone(&reported))), ..TestNodeBuilder::new(identity(&ca, 2)) }
            .run();
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    let mut unread = Vec::new();
    for _ in 0..100 {
        let mut stream = with_timeout(n1.mesh.open(n2.id(), Alpn::Data)).await.unwrap();
        stream.write_frame(&"hi", cap::CONTROL).await.unwrap();
        unread.push(stream);
    }
    assert!(with_timeout(reported.acquire_many(100)).await.is_ok());
}

#[tokio::test]
async fn simultaneous_dials_converge_on_one_connection() {
    let (n1, n2) = pair();
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let (there, back) = tokio::join!(round_trip(&n1, n2.id(), Alpn::Peer), round_trip(&n2, n1.id(), Alpn::Peer));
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
    let (_, dialler) = with_timeout(settled).await;
    assert!(dialler == n1.id() || dialler == n2.id());
    let (there, back) = tokio::join!(round_trip(&n1, n2.id(), Alpn::Peer), round_trip(&n2, n1.id(), Alpn::Peer));
    assert!(there.starts_with("peer heard") && back.starts_with("peer heard"));
}

#[tokio::test]
async fn newer_connection_replaces_and_drains_older() {
    let (n1, n2) = pair();
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    let mut old = with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut old, "hi")).await.unwrap();
    wait_for_peers(&n2.mesh, is_up(n1.id())).await;
    // `n2` redials, as it does with a renewed certificate.
    n2.mesh.0.redial(|_| true);
    with_timeout(async {
        while link(&n1, n2.id()) != Some((2, n2.id())) || link(&n2, n1.id()) != Some((2, n2.id())) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert!(with_timeout(echo_request(&mut old, "still there?")).await.unwrap().starts_with("peer heard still there?"));
    assert!(round_trip(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn peer_restarted_at_new_address_is_found_by_id() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let n2 = TestNodeBuilder::new(identity(&ca, 2)).run();
    let id = n2.id();
    n1.mesh.set_recorded_addresses(id, vec![n2.address()]);
    round_trip(&n1, id, Alpn::Peer).await;
    n2.stop().await;
    wait_for_peers(&n1.mesh, |peers| !peers[&id].is_up).await;
    let mut restarted = TestNodeBuilder::new(identity(&ca, 2));
    restarted.incarnation = 2;
    let n2 = restarted.run();
    // `n2` knows the address of `n1` and dials it, so `n1` does not need the new address.
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    round_trip(&n2, n1.id(), Alpn::Peer).await;
    wait_for_peers(&n1.mesh, |peers| peers[&id].is_up && peers[&id].incarnation == 2).await;
    assert!(round_trip(&n1, id, Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!(n1.mesh.peers().borrow()[&id].addresses.first(), Some(&n2.address()));
}

#[tokio::test]
async fn restarted_peer_replaces_stale_incarnation_immediately() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let stale = TestNodeBuilder::new(identity(&ca, 2)).run();
    n1.mesh.set_recorded_addresses(stale.id(), vec![stale.address()]);
    round_trip(&n1, stale.id(), Alpn::Peer).await;
    round_trip(&n1, stale.id(), Alpn::Data).await;
    let mut streams = Vec::new();
    for alpn in [Alpn::Peer, Alpn::Data] {
        streams.push(with_timeout(n1.mesh.open(stale.id(), alpn)).await.unwrap());
    }
    // The stale incarnation keeps running, so `n1` sees its connections as alive.
    let mut restarted = TestNodeBuilder::new(identity(&ca, 2));
    restarted.incarnation = 2;
    let n2 = restarted.run();
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    wait_for_peers(&n1.mesh, |peers| peers[&n2.id()].incarnation == 2).await;
    with_timeout(async {
        while link(&n1, n2.id()) != Some((1, n2.id())) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    for mut stream in streams {
        assert!(
            with_timeout(echo_request(&mut stream, "are you there?")).await.is_err(),
            "streams to a stale incarnation must fail"
        );
    }
}

/// Waits until the node learns of a newer incarnation of itself.
async fn wait_until_superseded(node: &TestNode) -> NewerIncarnation {
    let mut reported = node.mesh.newer_incarnation();
    let later = *with_timeout(reported.wait_for(Option::is_some)).await.unwrap();
    later.unwrap()
}

#[tokio::test]
async fn older_duplicate_is_notified_and_stops_dialling() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let earlier = TestNodeBuilder::new(identity(&ca, 2)).run();
    earlier.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    round_trip(&earlier, n1.id(), Alpn::Peer).await;
    wait_for_peers(&n1.mesh, is_up(earlier.id())).await;
    let later = TestNodeBuilder { incarnation: 2, ..TestNodeBuilder::new(identity(&ca, 2)) }.run();
    later.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    round_trip(&later, n1.id(), Alpn::Peer).await;
    assert_eq!(wait_until_superseded(&earlier).await, NewerIncarnation { is_connected: true, incarnation: 2 });
    let dials = || earlier.mesh.0.table.lock().dials[&n1.id()];
    let before = dials();
    for alpn in [Alpn::Peer, Alpn::Data] {
        assert_eq!(with_timeout(earlier.mesh.open(n1.id(), alpn)).await.unwrap_err(), MeshError::StaleIncarnation);
    }
    assert_eq!(dials(), before);
    assert!(round_trip(&n1, later.id(), Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!(*later.mesh.newer_incarnation().borrow(), None);
}

#[tokio::test]
async fn stale_incarnation_learns_the_latest_number() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let start = |incarnation| {
        let node = TestNodeBuilder { incarnation, ..TestNodeBuilder::new(identity(&ca, 2)) }.run();
        node.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
        node
    };
    let latest = start(5);
    round_trip(&latest, n1.id(), Alpn::Peer).await;
    wait_for_peers(&n1.mesh, is_up(latest.id())).await;
    let copy = start(3);
    assert!(with_timeout(copy.mesh.open(n1.id(), Alpn::Peer)).await.is_err());
    assert_eq!(wait_until_superseded(&copy).await, NewerIncarnation { is_connected: true, incarnation: 5 });
    let id = latest.id();
    latest.stop().await;
    wait_for_peers(&n1.mesh, |peers| !peers[&id].is_up).await;
    // A node restored from a snapshot, or started from an older copy with a wrong clock, has no
    // live duplicate.
    let alone = start(4);
    assert!(with_timeout(alone.mesh.open(n1.id(), Alpn::Peer)).await.is_err());
    assert_eq!(wait_until_superseded(&alone).await, NewerIncarnation { is_connected: false, incarnation: 5 });
    // A stale incarnation that is dialled instead of dialling is notified too.
    let found = start(4);
    n1.mesh.set_recorded_addresses(id, vec![found.address()]);
    assert_eq!(wait_until_superseded(&found).await, NewerIncarnation { is_connected: false, incarnation: 5 });
    assert!(round_trip(&start(6), n1.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn crash_restart_on_same_port_is_not_a_duplicate() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    // Dropping the runtime simulates a crash: all tasks stop without closing their connections.
    let machine = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let killed = {
        let _inside = machine.enter();
        TestNodeBuilder::new(identity(&ca, 2)).run()
    };
    let (id, address) = (killed.id(), killed.address());
    n1.mesh.set_recorded_addresses(id, vec![address]);
    for alpn in [Alpn::Peer, Alpn::Data] {
        round_trip(&n1, id, alpn).await;
    }
    tokio::task::spawn_blocking(move || drop(machine)).await.unwrap();
    drop(killed);
    // `n1` still sees the old connections as open, and they lead to this same port.
    let restarted = TestNodeBuilder { incarnation: 2, listen: address, ..TestNodeBuilder::new(identity(&ca, 2)) }.run();
    restarted.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    round_trip(&restarted, n1.id(), Alpn::Peer).await;
    wait_for_peers(&n1.mesh, |peers| peers[&id].incarnation == 2).await;
    for alpn in [Alpn::Peer, Alpn::Data] {
        assert!(round_trip(&n1, id, alpn).await.contains("heard hi"));
    }
    assert_eq!(*restarted.mesh.newer_incarnation().borrow(), None);
}

#[tokio::test]
async fn connection_migrates_when_dialler_rebinds() {
    let (n1, n2) = pair();
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let mut stream = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut stream, "before")).await.unwrap();
    let before = n2.address();
    n2.mesh.0.port.rebind(([127, 0, 0, 1], 0).into()).unwrap();
    assert_ne!(n2.address(), before);
    assert!(with_timeout(echo_request(&mut stream, "after")).await.unwrap().starts_with("peer heard after"));
    assert_eq!(link(&n1, n2.id()), Some((1, n2.id())), "it is the same connection");
    assert!(round_trip(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn new_peer_address_is_dialled_immediately() {
    let (n1, n2) = pair();
    let error = with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err();
    assert_eq!(error, MeshError::NoAddress(n2.id()));
    // A different node listens at the old address. Its certificate shows that it is not the
    // intended peer.
    let other = TestNodeBuilder::new(identity(&authority(1), 3)).run();
    n1.mesh.set_recorded_addresses(n2.id(), vec![other.address()]);
    let error = with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err();
    assert!(matches!(&error, MeshError::Unreachable { tried, .. } if tried[0].address == other.address().to_string()));
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    let mut stream = with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap();
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.unwrap().starts_with("peer heard"));
}

#[tokio::test]
async fn user_supplied_address_is_used_only_for_members() {
    let ca = authority(1);
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    start.members = Arc::new(|node| node != NodeId(3));
    let (n1, n2, removed) =
        (start.run(), TestNodeBuilder::new(identity(&ca, 2)).run(), TestNodeBuilder::new(identity(&ca, 3)).run());
    let foreign = TestNodeBuilder::new(identity(&authority(9), 2)).run();
    for target in [&foreign, &removed, &n1].map(|node| node.address().to_string()) {
        with_timeout(n1.mesh.probe_endpoint(&target)).await;
    }
    with_timeout(n1.mesh.probe_endpoint("a place without a port")).await;
    assert_eq!(with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err(), MeshError::NoAddress(n2.id()));
    assert!(n1.mesh.peers().borrow().is_empty(), "no other node is dialled");
    with_timeout(n1.mesh.probe_endpoint(&n2.address().to_string())).await;
    assert!(round_trip(&n1, n2.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn removed_node_is_disconnected_and_rejected() {
    let ca = authority(1);
    let removed = Arc::new(AtomicBool::new(false));
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    let members = Arc::clone(&removed);
    start.members = Arc::new(move |node| node != NodeId(2) || !members.load(Ordering::SeqCst));
    let n1 = start.run();
    let n2 = TestNodeBuilder::new(identity(&ca, 2)).run();
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let mut stream = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
    let mut refused_by = n2.mesh.rejected_by();
    assert!(refused_by.borrow_and_update().is_empty());
    removed.store(true, Ordering::SeqCst);
    n1.mesh.forget(n2.id());
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.is_err(), "its streams are reset");
    assert_eq!(with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err(), MeshError::NotMember(n2.id()));
    let error = with_timeout(async {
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
    assert!(refused_by.borrow_and_update().contains_key(&n1.id()), "the node learns that it was removed");
    removed.store(false, Ordering::SeqCst);
    with_timeout(async {
        while n2.mesh.open(n1.id(), Alpn::Peer).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert!(
        with_timeout(refused_by.wait_for(|by| by.is_empty())).await.is_ok(),
        "the rejection clears once it is a member again"
    );
}

#[tokio::test]
async fn deleted_node_stays_connected_while_in_raft_group() {
    let ca = authority(1);
    let deleted = Arc::new(AtomicBool::new(false));
    let named = Arc::clone(&deleted);
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    start.members = Arc::new(move |node| node != NodeId(2) || !named.load(Ordering::SeqCst));
    let (n1, n2) = (start.run(), TestNodeBuilder::new(identity(&ca, 2)).run());
    n1.mesh.set_group([n1.id(), n2.id()].into());
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let mut stream = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
    deleted.store(true, Ordering::SeqCst);
    n1.mesh.forget(n2.id());
    assert!(with_timeout(echo_request(&mut stream, "is my vote still needed?")).await.is_ok());
    assert!(round_trip(&n2, n1.id(), Alpn::Data).await.starts_with("data heard"), "it may also open new connections");
    n1.mesh.set_group([n1.id()].into());
    assert!(with_timeout(echo_request(&mut stream, "and now?")).await.is_err());
    assert_eq!(with_timeout(n1.mesh.open(n2.id(), Alpn::Peer)).await.unwrap_err(), MeshError::NotMember(n2.id()));
}

#[tokio::test]
async fn removed_node_loses_its_client_and_superseded_connections() {
    let ca = authority(1);
    let removed = Arc::new(AtomicBool::new(false));
    let members = Arc::clone(&removed);
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    start.members = Arc::new(move |node| node != NodeId(2) || !members.load(Ordering::SeqCst));
    let (n1, n2) = (start.run(), TestNodeBuilder::new(identity(&ca, 2)).run());

    let (endpoints, own) = ([n1.address().to_string()], n2.mesh.identity());
    let connecting = crate::Client::connect_as_node(&endpoints, &own, Arc::new(FakeClock::default()));
    let client = with_timeout(connecting).await.unwrap();
    let mut as_client = client.open().await.unwrap();
    with_timeout(echo_request(&mut as_client, "hi")).await.unwrap();

    // An open stream keeps its connection alive after a newer one has replaced it.
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let mut superseded = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut superseded, "hi")).await.unwrap();
    let first = link(&n1, n2.id());
    n2.mesh.replace_identity(identity(&ca, 2)).unwrap();
    with_timeout(async {
        while link(&n1, n2.id()) == first {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    with_timeout(echo_request(&mut superseded, "hi")).await.unwrap();

    removed.store(true, Ordering::SeqCst);
    n1.mesh.forget(n2.id());
    for stream in [&mut as_client, &mut superseded] {
        with_timeout(async { while echo_request(stream, "hi").await.is_ok() {} }).await;
    }
}

/// A cluster in which every node is registered, and all peers are workers once the flag is set.
struct Demotable(AtomicBool);

impl Membership for Demotable {
    fn is_member(&self, _: NodeId) -> bool {
        true
    }

    fn is_worker(&self, _: NodeId) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn demoted_node_loses_its_streams_when_it_leaves_the_raft_group() {
    let ca = authority(1);
    let members = Arc::new(Demotable(AtomicBool::new(false)));
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    start.members = Arc::<Demotable>::clone(&members);
    let (n1, n2) = (start.run(), TestNodeBuilder::new(identity(&ca, 2)).run());
    n1.mesh.set_group([n1.id(), n2.id()].into());
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let mut stream = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut stream, "hi")).await.unwrap();

    members.0.store(true, Ordering::SeqCst);
    n1.mesh.recheck_connections();
    assert!(with_timeout(echo_request(&mut stream, "is my vote still needed?")).await.is_ok());
    n1.mesh.set_group([n1.id()].into());
    with_timeout(async { while echo_request(&mut stream, "hi").await.is_ok() {} }).await;
    assert!(round_trip(&n2, n1.id(), Alpn::Peer).await.starts_with("peer heard"), "it is still a worker");
}

#[tokio::test]
async fn non_member_learns_revision_and_can_be_admitted() {
    let ca = authority(1);
    for epoch in [Epoch::default(), Epoch { number: 1, survivor: NodeId(1) }] {
        let n1 = TestNodeBuilder {
            epoch,
            members: Arc::new(|node| node != NodeId(2)),
            ..TestNodeBuilder::new(identity(&ca, 1))
        }
        .run();
        let n2 = TestNodeBuilder { epoch, ..TestNodeBuilder::new(identity(&ca, 2)) }.run();
        n1.mesh.set_revision_source(|| Revision(42));
        n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
        let mut refused_by = n2.mesh.rejected_by();
        assert!(with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.is_err());
        assert_eq!(*refused_by.borrow_and_update(), [(n1.id(), Revision(42))].into());
        assert_eq!(with_timeout(n1.mesh.take_rejected()).await, [(n2.id(), None)].into());

        n1.mesh.set_guests([n2.id()].into());
        assert!(round_trip(&n2, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
        assert!(refused_by.borrow_and_update().is_empty());
        let mut stream = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
        with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
        n1.mesh.set_guests(BTreeSet::new());
        assert!(with_timeout(echo_request(&mut stream, "hi")).await.is_err(), "its admission was revoked");
        assert!(with_timeout(refused_by.wait_for(|by| by.get(&n1.id()) == Some(&Revision(42)))).await.is_ok());
    }
}

#[tokio::test]
async fn shutdown_notifies_peers_and_stops_all_tasks() {
    let (n1, n2) = pair();
    let id = n2.id();
    n1.mesh.set_recorded_addresses(id, vec![n2.address()]);
    let mut stream = with_timeout(n1.mesh.open(id, Alpn::Peer)).await.unwrap();
    with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
    n2.stop().await;
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.is_err());
    wait_for_peers(&n1.mesh, |peers| !peers[&id].is_up).await;
    n1.stop().await;
}

/// Returns the certificate that a peer presented on the active connection.
fn peer_certificate(node: &TestNode, peer: NodeId, alpn: Alpn) -> Option<Vec<u8>> {
    let link = node.mesh.0.table.lock().slots.get(&(peer, alpn)).and_then(Slot::link)?;
    let chain = link.connection.peer_identity()?.downcast::<Vec<rustls_pki_types::CertificateDer<'static>>>().ok()?;
    Some(chain[0].to_vec())
}

#[tokio::test]
async fn new_connections_present_renewed_certificate() {
    let ca = authority(1);
    let (n1, n2) = (TestNodeBuilder::new(identity(&ca, 1)).run(), TestNodeBuilder::new(identity(&ca, 2)).run());
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    let renewed = identity(&ca, 2);
    n2.mesh.replace_identity(renewed.clone()).unwrap();
    round_trip(&n1, n2.id(), Alpn::Peer).await;
    assert_eq!(peer_certificate(&n1, n2.id(), Alpn::Peer).unwrap(), renewed.credentials.leaf);
}

#[tokio::test]
async fn renewal_replaces_connections_and_keeps_open_streams() {
    let ca = authority(1);
    let (n1, n2) = (TestNodeBuilder::new(identity(&ca, 1)).run(), TestNodeBuilder::new(identity(&ca, 2)).run());
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    let mut open_streams = Vec::new();
    for alpn in [Alpn::Peer, Alpn::Data] {
        let mut stream = with_timeout(n1.mesh.open(n2.id(), alpn)).await.unwrap();
        with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
        open_streams.push(stream);
    }
    let renewed = identity(&ca, 2);
    n2.mesh.replace_identity(renewed.clone()).unwrap();
    for alpn in [Alpn::Peer, Alpn::Data] {
        with_timeout(async {
            while peer_certificate(&n1, n2.id(), alpn).is_none_or(|leaf| leaf != renewed.credentials.leaf) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }
    for mut stream in open_streams {
        assert!(with_timeout(echo_request(&mut stream, "still there?")).await.unwrap().contains("heard still there?"));
    }
}

#[tokio::test]
async fn node_with_slow_clock_accepts_renewed_certificates() {
    let ca = authority(1);
    let renewed = Identity::issue(&ca, NodeId(1), days(21), &SeededRandom::new(1)).unwrap();
    let (n1, behind) = (TestNodeBuilder::new(renewed).run(), TestNodeBuilder::new(identity(&ca, 2)).run());
    behind.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    assert!(round_trip(&behind, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn registered_nodes_connect_and_state_their_time_whatever_their_clocks_show() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let clock = Arc::new(FakeClock::new(days(365)));
    let ahead = TestNodeBuilder { clock, ..TestNodeBuilder::new(identity(&ca, 2)) }.run();
    n1.mesh.set_recorded_addresses(ahead.id(), vec![ahead.address()]);
    ahead.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);

    assert!(round_trip(&ahead, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
    assert!(round_trip(&n1, ahead.id(), Alpn::Data).await.starts_with("data heard"));
    let stated = |node: &TestNode, peer: &TestNode| node.mesh.peers().borrow()[&peer.id()].clock.map(|time| time.wall);
    assert_eq!([stated(&n1, &ahead), stated(&ahead, &n1)], [Some(days(365)), Some(days(0))]);
}

#[tokio::test]
async fn only_peers_within_one_release_are_connected() {
    let ca = authority(1);
    let start = |node, build| TestNodeBuilder { build, ..TestNodeBuilder::new(identity(&ca, node)) }.run();
    let (new, last, old) = (start(1, "0.6.0"), start(2, "0.5.1"), start(3, "0.4.0"));
    for peer in [&last, &old] {
        peer.mesh.set_recorded_addresses(new.id(), vec![new.address()]);
    }
    assert!(round_trip(&last, new.id(), Alpn::Peer).await.starts_with("peer heard"));
    for alpn in [Alpn::Peer, Alpn::Data] {
        let error = with_timeout(old.mesh.open(new.id(), alpn)).await.unwrap_err().to_string();
        assert!(error.contains("more than one release apart"), "{error}");
    }
    let refused = new.mesh.peers().borrow()[&old.id()].clone();
    assert_eq!((refused.is_up, refused.build.as_str()), (false, "0.4.0"));
}

#[tokio::test]
async fn clock_skew_is_reported_until_corrected() {
    let ca = authority(1);
    let day = Duration::from_secs(86_400);
    let renewed = |node| Identity::issue(&ca, NodeId(node), days(40), &SeededRandom::new(1)).unwrap();
    let [right, wrong] = [(); 2].map(|()| Arc::new(FakeClock::default()));
    right.advance(40 * day);
    // Expiry applies to a node that is admitted without being registered.
    let mut n1 = TestNodeBuilder { clock: right, ..TestNodeBuilder::new(renewed(1)) };
    n1.members = Arc::new(|node: NodeId| node == NodeId(1));
    let n1 = n1.run();
    n1.mesh.set_guests([NodeId(2)].into());
    let behind = TestNodeBuilder { clock: Arc::clone(&wrong), ..TestNodeBuilder::new(identity(&ca, 2)) }.run();
    n1.mesh.set_recorded_addresses(behind.id(), vec![behind.address()]);
    behind.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);

    let error = with_timeout(behind.mesh.open(n1.id(), Alpn::Peer)).await.unwrap_err().to_string();
    assert!(error.contains("certificate has expired: the time here is 2027-02-24T08:00:00Z"), "{error}");
    let ahead = |node: &TestNode, peer: &TestNode| node.mesh.peers().borrow()[&peer.id()].clock_skew_secs;
    assert_eq!(ahead(&behind, &n1), Some(40 * 86_400));
    assert_eq!(behind.mesh.peers().borrow()[&n1.id()].clock.map(|time| time.wall), Some(days(40)));
    assert_eq!(ahead(&n1, &behind), Some(-10 * 86_400), "at least the time since its certificate expired");

    wrong.advance(40 * day);
    behind.mesh.replace_identity(renewed(2)).unwrap();
    assert!(round_trip(&behind, n1.id(), Alpn::Peer).await.starts_with("peer heard"));
    assert_eq!([ahead(&behind, &n1), ahead(&n1, &behind)], [None; 2]);
}

#[tokio::test]
async fn open_rejects_non_peer_alpns() {
    let (n1, n2) = pair();
    for alpn in [Alpn::Client, Alpn::Join, Alpn::Doq] {
        assert_eq!(n1.mesh.open(n2.id(), alpn).await.unwrap_err(), MeshError::UnsupportedAlpn(alpn));
    }
    assert_eq!(n1.mesh.open(n1.id(), Alpn::Peer).await.unwrap_err(), MeshError::NotMember(n1.id()));
}

#[tokio::test]
async fn forged_hello_closes_connection() {
    let (n1, n2) = pair();
    let honest = n2.mesh.0.introduction(1, n1.address());
    let (cluster, node) = (ClusterId::from(9), NodeId::from(9));
    for forged in [PeerInfo { node, ..honest.clone() }, PeerInfo { cluster, ..honest.clone() }] {
        let connection = with_timeout(n2.mesh.0.port.dial(n1.id(), (Alpn::Peer, None), n1.address())).await.unwrap();
        let streams = connection.open_bi().await.unwrap();
        let mut stream = Stream::new(&connection, TaskTracker::new().token(), streams);
        stream.write_frame(&Hello::V1(forged), cap::CONTROL).await.unwrap();
        assert!(with_timeout(stream.read_frame::<Hello>(cap::CONTROL)).await.is_err());
        assert!(CloseReason::Protocol.is(&with_timeout(connection.closed()).await));
    }
    assert_eq!(link(&n1, n2.id()), None, "no link was installed");
}

#[tokio::test]
async fn epoch_mismatch_is_rejected_and_older_side_is_stale() {
    let ca = authority(1);
    let start = |node: u64, number: u64, members: bool| TestNodeBuilder {
        epoch: Epoch { number, survivor: NodeId::from(u64::from(number > 0)) },
        members: Arc::new(move |_| members),
        ..TestNodeBuilder::new(identity(&ca, node))
    };
    let why = async |from: &TestNode, to: &TestNode| {
        from.mesh.set_recorded_addresses(to.id(), vec![to.address()]);
        match with_timeout(from.mesh.open(to.id(), Alpn::Peer)).await {
            Err(MeshError::Unreachable { tried, .. }) => tried[0].because.clone(),
            other => panic!("{other:?}"),
        }
    };
    let restarted = "refused: the cluster was recovered and the caller is not part of the new epoch: it must rejoin \
        as a new node; this is epoch 1";
    let behind = "refused: this node was left behind when the cluster was recovered";
    let reported = |nodes: [&TestNode; 2]| nodes.map(|node| node.mesh.later_epochs().borrow().values().copied().next());

    let (survivor, old) = (start(1, 1, true).run(), start(2, 0, true).run());
    assert_eq!(why(&old, &survivor).await, restarted);
    assert_eq!(reported([&old, &survivor]), [Some(1), None]);
    assert!(old.mesh.rejected_by().borrow().is_empty(), "it would terminate its pods as if it had been deleted");
    let old = start(3, 0, true).run();
    assert_eq!(why(&survivor, &old).await, behind);
    assert_eq!(reported([&old, &survivor]), [Some(1), None]);
    // The surviving member no longer counts the old node as a member, but still reports the epoch.
    let (survivor, old) = (start(1, 1, false).run(), start(2, 0, true).run());
    assert_eq!(why(&old, &survivor).await, restarted);
    assert_eq!(reported([&old, &survivor]), [Some(1), None]);
    // It responds the same way to a newly joined node that it does not know yet.
    let new = start(4, 1, true).run();
    assert_eq!(why(&new, &survivor).await, restarted);
    assert_eq!(reported([&new, &survivor]), [None; 2]);
    assert!(new.mesh.rejected_by().borrow().contains_key(&survivor.id()));
    // Two members that recovered independently form different clusters, and neither epoch is older.
    let other = TestNodeBuilder { epoch: Epoch { number: 1, survivor: NodeId(9) }, ..start(2, 1, true) };
    let (one, other) = (start(1, 1, true).run(), other.run());
    assert_eq!(why(&other, &one).await, restarted);
    assert_eq!(reported([&one, &other]), [None; 2]);
    // Nodes of the same epoch connect.
    let (one, two) = (start(1, 1, true).run(), start(2, 1, true).run());
    one.mesh.set_recorded_addresses(two.id(), vec![two.address()]);
    assert!(round_trip(&one, two.id(), Alpn::Peer).await.starts_with("peer heard"));
}

#[tokio::test]
async fn port_is_released_on_shutdown_although_the_endpoint_is_still_held() {
    let (n1, n2) = pair();
    n1.mesh.set_recorded_addresses(n2.id(), vec![n2.address()]);
    round_trip(&n1, n2.id(), Alpn::Peer).await;
    let (address, held, weak) = (n1.address(), n1.mesh.clone(), n1.mesh.downgrade());
    assert!(crate::quic::bind::bind(address).is_err());
    n1.stop().await;
    crate::quic::bind::bind(address).unwrap();
    drop(held);
    assert!(weak.upgrade().is_none());
}
