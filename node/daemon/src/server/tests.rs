use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_keys::testing::CLUSTER;
use quorate_mesh::{Client, ClusterAuthority, Handler, Identity, Mesh, Stream, UserIdentity};
use quorate_proto::rpc::cluster::NodeRole;
use serde_json::json;
use tokio::sync::SetOnce;

use super::{quic::NodeServices, *};
use crate::{
    server::{quic::StreamAcceptor, request_limits::MAX_WATCHES},
    testing::{SingleNode, namespace, start_mesh, wait_until, watch, within},
};

/// Counts the streams that are being served.
struct CountingHandler {
    inner: StreamAcceptor,
    open: Arc<AtomicUsize>,
}

#[async_trait]
impl Handler for CountingHandler {
    async fn stream(&self, caller: quorate_mesh::Caller, stream: Stream) {
        self.open.fetch_add(1, Ordering::SeqCst);
        self.inner.stream(caller, stream).await;
        self.open.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Opens a watch and reads its first response. Like the CLI, it finishes its send side immediately.
async fn open_watch(client: &Client) -> Stream {
    let mut stream = client.open().await.unwrap();
    stream.write_frame(&watch(), cap::API).await.unwrap();
    stream.finish().unwrap();
    next_response(&mut stream).await;
    stream
}

async fn next_response(stream: &mut Stream) -> Response {
    within(stream.read_frame(cap::API)).await.unwrap().unwrap()
}

/// A node that serves clients on its QUIC port.
pub(crate) struct TestServer {
    pub(crate) alone: SingleNode,
    /// Number of streams being served.
    open: Arc<AtomicUsize>,
    user: UserIdentity,
    pub(crate) clock: Arc<SystemClock>,
    pub(crate) mesh: Mesh,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        let alone = SingleNode::start().await;
        let services = Arc::new(SetOnce::new());
        services.set(NodeServices::Replica(Box::new(alone.node.services.clone()))).unwrap_or_default();
        let open = Arc::new(AtomicUsize::new(0));
        let handler = Arc::new(CountingHandler { inner: StreamAcceptor::new(services), open: Arc::clone(&open) });
        let (clock, random) = (Arc::new(SystemClock::start()), Arc::new(SystemRandom));
        let authority = ClusterAuthority::generate(CLUSTER, clock.wall(), &*random).unwrap();
        let identity = Identity::issue(&authority, NodeId(1), clock.wall(), &*random).unwrap();
        let user = UserIdentity::issue(&authority, "ada", clock.wall(), &*random).unwrap();
        let mesh = start_mesh(identity, handler, None, Arc::clone(&clock) as _, &alone.shutdown);
        Self { alone, open, user, clock, mesh }
    }

    async fn connect(&self) -> Client {
        let endpoints = [self.mesh.local_address().to_string()];
        within(Client::connect(&endpoints, &self.user, Arc::clone(&self.clock) as _)).await.unwrap()
    }
}

#[tokio::test]
async fn client_disconnect_ends_only_its_own_idle_watches() {
    let served = TestServer::start().await;
    let open = &served.open;
    let (client, other) = (served.connect().await, served.connect().await);
    let mut stays = open_watch(&client).await;
    let mut transient = Vec::new();
    for _ in 0..20 {
        transient.push(open_watch(&client).await);
        transient.push(open_watch(&other).await);
    }
    assert_eq!(open.load(Ordering::SeqCst), 41);
    // One client drops its streams, and the other closes its connection.
    other.close().await;
    drop(transient);
    wait_until(|| open.load(Ordering::SeqCst) == 1).await;

    served.alone.put(namespace("shop")).await;
    assert!(matches!(next_response(&mut stays).await, Response::Table(table) if table.rows.len() == 1));
    drop(stays);
    wait_until(|| open.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn watch_limit_is_enforced_per_connection() {
    let served = TestServer::start().await;
    let client = served.connect().await;
    let mut watches = Vec::new();
    for _ in 0..MAX_WATCHES {
        watches.push(open_watch(&client).await);
    }
    let refused = async |client: &Client| {
        let mut stream = client.open().await.unwrap();
        stream.write_frame(&watch(), cap::API).await.unwrap();
        match next_response(&mut stream).await {
            Response::Error(error) => Some(error.because),
            _ => None,
        }
    };
    let because = refused(&client).await;
    assert_eq!(because.as_deref(), Some("this client has reached the limit of 200 watches"));
    assert_eq!(refused(&served.connect().await).await, None, "other clients can still watch");
}

/// Registers a second node, `n2`.
async fn register_second_node(alone: &SingleNode) -> NodeId {
    let id = NodeId(2);
    let spec = json!({"providerID": format!("quorate://{CLUSTER}/{id}")});
    alone.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2", "uid": "2"}, "spec": spec})).await;
    id
}

#[tokio::test]
async fn member_certificate_without_a_node_has_the_rights_of_a_witness() {
    let alone = SingleNode::start().await;
    let (id, services) = (register_second_node(&alone).await, &alone.node.services);
    assert_eq!(services.role_of(id, NodeRole::Member), NodeRole::Member);
    assert_eq!(services.role_of(NodeId(3), NodeRole::Member), NodeRole::Witness);
}

#[tokio::test]
async fn address_lookup_does_not_count_as_heartbeat() {
    let alone = SingleNode::start().await;
    let (id, services) = (register_second_node(&alone).await, alone.node.services.clone());
    let (mut near, far) = tokio::io::duplex(1024);
    let (reader, writer) = tokio::io::split(far);
    peer::send(&mut near, &StreamHeader::AddressLookup, cap::CONTROL).await.unwrap();
    peer::send(&mut near, &Vec::from([NodeId(3)]), cap::CONTROL).await.unwrap();
    let served = services.serve_peer(
        (id, NodeRole::Member),
        ConnectionClass::Peer,
        Box::new(writer),
        Box::new(reader),
        Box::pin(std::future::pending()),
    );
    within(served).await.unwrap();
    assert!(!services.heartbeats.last().contains_key("n2"));
}

#[tokio::test]
async fn peer_stream_counts_as_heartbeat_before_response() {
    let alone = SingleNode::start().await;
    let (id, services) = (register_second_node(&alone).await, alone.node.services.clone());
    assert!(!services.heartbeats.last().contains_key("n2"));
    let (near, far) = tokio::io::duplex(1024);
    let (reader, writer) = tokio::io::split(far);
    let (_keep, mut near) = tokio::io::split(near);
    let serving = services.serve_peer(
        (id, NodeRole::Member),
        ConnectionClass::Peer,
        Box::new(writer),
        Box::new(reader),
        Box::pin(std::future::pending()),
    );
    let peer = async {
        peer::send(&mut near, &StreamHeader::RaftCall, cap::CONTROL).await.unwrap();
        wait_until(|| services.heartbeats.last().contains_key("n2")).await;
    };
    tokio::select! {
        () = peer => {}
        served = serving => panic!("the stream ended before a request was sent: {served:?}"),
    }
}
