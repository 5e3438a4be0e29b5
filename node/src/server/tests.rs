use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use quorate_mesh::{Client, ClusterAuthority, Handler, Identity, Mesh, Stream, UserIdentity};
use serde_json::json;
use tokio::sync::SetOnce;

use super::*;
use crate::{
    clock::{SystemClock, SystemRandom},
    peer::mesh::Reception,
    server::watch_limit::MAX_WATCHES,
    testing::{Alone, CLUSTER, answering, namespace, until, watch, within},
};

/// Counts the streams that are being served.
struct Counting {
    inner: Reception,
    open: Arc<AtomicUsize>,
}

#[async_trait]
impl Handler for Counting {
    async fn stream(&self, caller: quorate_mesh::Caller, stream: Stream) {
        self.open.fetch_add(1, Ordering::SeqCst);
        self.inner.stream(caller, stream).await;
        self.open.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A client's stream that watches, and has its first answer. As the command line does, it says at once that it will ask nothing more.
async fn watching(client: &Client) -> Stream {
    let mut stream = client.open().await.unwrap();
    stream.write_frame(&watch(), cap::API).await.unwrap();
    stream.finish().unwrap();
    next(&mut stream).await;
    stream
}

async fn next(stream: &mut Stream) -> Answer {
    within(stream.read_frame(cap::API)).await.unwrap().unwrap()
}

/// A node whose port serves clients.
pub(crate) struct Served {
    pub(crate) alone: Alone,
    /// How many streams are being served.
    open: Arc<AtomicUsize>,
    user: UserIdentity,
    pub(crate) clock: Arc<SystemClock>,
    pub(crate) mesh: Mesh,
}

impl Served {
    pub(crate) async fn start() -> Self {
        let alone = Alone::start().await;
        let services = Arc::new(SetOnce::new());
        services.set(alone.node.services.clone()).unwrap_or_default();
        let open = Arc::new(AtomicUsize::new(0));
        let handler = Arc::new(Counting { inner: Reception::new(services), open: Arc::clone(&open) });
        let (clock, random) = (Arc::new(SystemClock::start()), Arc::new(SystemRandom));
        let authority = ClusterAuthority::generate(CLUSTER, clock.wall(), &*random).unwrap();
        let identity = Identity::issue(&authority, NodeId(1), clock.wall(), &*random).unwrap();
        let user = UserIdentity::issue(&authority, "ada", clock.wall(), &*random).unwrap();
        let mesh = answering(identity, handler, None, Arc::clone(&clock) as _, &alone.shutdown);
        Self { alone, open, user, clock, mesh }
    }

    async fn connect(&self) -> Client {
        let endpoints = [self.mesh.local_address().to_string()];
        within(Client::connect(&endpoints, &self.user, Arc::clone(&self.clock) as _)).await.unwrap()
    }
}

#[tokio::test]
async fn a_client_of_the_port_that_goes_away_ends_its_quiet_watch_at_once_and_nobody_elses() {
    let served = Served::start().await;
    let open = &served.open;
    let (client, other) = (served.connect().await, served.connect().await);
    let mut stays = watching(&client).await;
    let mut come_and_go = Vec::new();
    for _ in 0..20 {
        come_and_go.push(watching(&client).await);
        come_and_go.push(watching(&other).await);
    }
    assert_eq!(open.load(Ordering::SeqCst), 41);
    // Some let go of their streams, the others close their connection.
    other.close().await;
    drop(come_and_go);
    until(|| open.load(Ordering::SeqCst) == 1).await;

    served.alone.put(namespace("shop")).await;
    assert!(matches!(next(&mut stays).await, Answer::Table(table) if table.rows.len() == 1));
    drop(stays);
    until(|| open.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn a_connection_that_has_all_the_watches_it_may_have_is_told_so() {
    let served = Served::start().await;
    let client = served.connect().await;
    let mut watches = Vec::new();
    for _ in 0..MAX_WATCHES {
        watches.push(watching(&client).await);
    }
    let refused = async |client: &Client| {
        let mut stream = client.open().await.unwrap();
        stream.write_frame(&watch(), cap::API).await.unwrap();
        match next(&mut stream).await {
            Answer::Refused(refusal) => Some(refusal.because),
            _ => None,
        }
    };
    let because = refused(&client).await;
    assert_eq!(because.as_deref(), Some("this client has 200 watches, which is the limit"));
    assert_eq!(refused(&served.connect().await).await, None, "others may watch");
}

/// Makes another node known, `n2`.
async fn second(alone: &Alone) -> NodeId {
    let id = NodeId(2);
    let spec = json!({"providerID": format!("quorate://{CLUSTER}/{id}")});
    alone.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2", "uid": "2"}, "spec": spec})).await;
    id
}

#[tokio::test]
async fn a_node_that_hears_no_leader_and_looks_for_others_is_not_heard() {
    let alone = Alone::start().await;
    let (id, services) = (second(&alone).await, alone.node.services.clone());
    let (mut near, far) = tokio::io::duplex(1024);
    let (reader, writer) = tokio::io::split(far);
    peer::send(&mut near, &Opening::Whereabouts, cap::CONTROL).await.unwrap();
    peer::send(&mut near, &Vec::from([NodeId(3)]), cap::CONTROL).await.unwrap();
    let served = services.node(id, Lane::Peer, Box::new(writer), Box::new(reader), std::future::pending());
    within(served).await.unwrap();
    assert!(!services.heard.last().contains_key("n2"));
}

#[tokio::test]
async fn a_node_that_speaks_is_heard_before_it_is_answered() {
    let alone = Alone::start().await;
    let (id, services) = (second(&alone).await, alone.node.services.clone());
    assert!(!services.heard.last().contains_key("n2"));
    let (near, far) = tokio::io::duplex(1024);
    let (reader, writer) = tokio::io::split(far);
    let (_keep, mut near) = tokio::io::split(near);
    let serving = services.node(id, Lane::Peer, Box::new(writer), Box::new(reader), std::future::pending());
    let speaks = async {
        peer::send(&mut near, &Opening::RaftCall, cap::CONTROL).await.unwrap();
        until(|| services.heard.last().contains_key("n2")).await;
    };
    tokio::select! {
        () = speaks => {}
        served = serving => panic!("it asked nothing yet: {served:?}"),
    }
}
