//! Test fixtures: a cluster CA and stream handlers.

pub(crate) mod openssl;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_proto::{
    clock::Timestamp,
    codec::cap,
    ids::{ClusterId, NodeId},
    rpc::handshake::Epoch,
    testing::{FakeClock, SeededRandom},
};
use quorate_task::TaskRegistry;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Caller, ClusterAuthority, Config, Handler, Handlers, Identity, LinkClass, Membership, Mesh, Stream,
    join::JoinAdmission,
};

/// An arbitrary fixed time, 2027-01-15.
pub(crate) fn wall() -> Timestamp {
    Timestamp::from_second(1_800_000_000).unwrap()
}

pub(crate) fn days(days: i64) -> Timestamp {
    Timestamp::from_second(wall().as_second() + days * 86_400).unwrap()
}

pub(crate) fn authority(cluster: u64) -> ClusterAuthority {
    ClusterAuthority::generate(ClusterId::from(cluster), wall(), &SeededRandom::new(cluster)).unwrap()
}

pub(crate) fn identity(authority: &ClusterAuthority, node: u64) -> Identity {
    Identity::issue(authority, NodeId::from(node), wall(), &SeededRandom::new(node)).unwrap()
}

/// Responds to each frame with the handler's name, the caller and the frame's contents.
pub(crate) struct Echo(pub(crate) &'static str);

#[async_trait]
impl Handler for Echo {
    async fn stream(&self, caller: Caller, mut stream: Stream) {
        while let Ok(Some(message)) = stream.read_frame::<String>(cap::CONTROL).await {
            let subject = caller.subject.as_ref().map_or("nobody".to_owned(), ToString::to_string);
            let response = format!("{} heard {message} from {subject} for {}", self.0, caller.alpn);
            if stream.write_frame(&response, cap::CONTROL).await.is_err() {
                return;
            }
        }
        stream.finish().unwrap_or_default();
    }
}

/// Sends one frame and reads the response.
pub(crate) async fn echo_request(stream: &mut Stream, word: &str) -> Result<String, crate::quic::frame::FrameError> {
    stream.write_frame(&word, cap::CONTROL).await?;
    stream.read_frame(cap::CONTROL).await?.ok_or(crate::quic::frame::FrameError::UnexpectedEnd)
}

/// A node of a test cluster. Dropping it shuts it down.
pub(crate) struct TestNode {
    pub(crate) mesh: Mesh,
    pub(crate) authorities: Vec<bytes::Bytes>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl TestNode {
    pub(crate) fn id(&self) -> NodeId {
        self.mesh.node()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.mesh.local_address()
    }

    /// Shuts the node down and waits for all its tasks to exit.
    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        self.tasks.close();
        with_timeout(self.tasks.wait()).await;
    }
}

/// Startup parameters of a test node.
pub(crate) struct TestNodeBuilder {
    pub(crate) identity: Identity,
    pub(crate) incarnation: u64,
    pub(crate) epoch: Epoch,
    pub(crate) members: Arc<dyn Membership>,
    pub(crate) admission: Option<Arc<dyn JoinAdmission>>,
    pub(crate) data: Arc<dyn Handler>,
    pub(crate) packets: Option<Arc<dyn crate::PacketSink>>,
    pub(crate) clock: Arc<FakeClock>,
    pub(crate) listen: SocketAddr,
    pub(crate) build: &'static str,
}

impl TestNodeBuilder {
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            identity,
            incarnation: 1,
            epoch: Epoch::default(),
            members: Arc::new(|_| true),
            admission: None,
            data: Arc::new(Echo("data")),
            packets: None,
            clock: Arc::default(),
            listen: ([127, 0, 0, 1], 0).into(),
            build: "test",
        }
    }

    pub(crate) fn run(self) -> TestNode {
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let (node, authorities) = (self.identity.node, self.identity.credentials.authorities.clone());
        let config = Config {
            listen: self.listen,
            addresses: Vec::new(),
            identity: self.identity,
            incarnation: self.incarnation,
            epoch: self.epoch,
            build: self.build.to_owned(),
            link: LinkClass::Lan,
            segmentation_offload: true,
            task_registry: TaskRegistry::default(),
        };
        let handlers = Handlers {
            packets: self.packets,
            peer: Arc::new(Echo("peer")),
            data: self.data,
            client: Arc::new(Echo("client")),
            doq: Some(Arc::new(Echo("doq"))),
            admission: self.admission,
        };
        let random = Arc::new(SeededRandom::new(node.0 as u64 ^ self.incarnation));
        let mesh =
            Mesh::start(config, handlers, self.members, self.clock, random, tasks.clone(), shutdown.clone()).unwrap();
        TestNode { mesh, authorities, tasks, shutdown }
    }
}

/// Awaits a future, with a timeout that is generous enough for slow machines.
pub(crate) async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("timed out after 30 s")
}

/// Waits until the peer table satisfies `predicate`.
pub(crate) async fn wait_for_peers(mesh: &Mesh, predicate: impl Fn(&crate::Peers) -> bool) {
    let mut peers: watch::Receiver<crate::Peers> = mesh.peers();
    with_timeout(peers.wait_for(|peers| predicate(peers))).await.unwrap();
}
