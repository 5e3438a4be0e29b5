//! Endpoint draining: waits until no node sends new connections to a pod before the pod is stopped.
//!
//! The pod's node queries every member. Each responds once its DNS records and routes, and those of
//! the workers that it serves, have reached the revision that removed the endpoint, and its earlier dials have completed. Only then
//! is the pod stopped, so a rolling update drops no requests. Requests that queue up together are
//! batched into one round.
//!
//! Invariant: a node confirms a revision only after reaching it. A node that does not respond
//! within [`DRAIN_TIMEOUT`] is skipped.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;
use quorate_agent::EndpointDrain;
use quorate_network::proxy::Proxy;
use quorate_objects::live_nodes::live_members;
use quorate_peer::{self as peer, LinkError, PeerTransport, StreamHeader};
use quorate_proto::{codec::cap, ids::NodeId, kv::txn::Revision};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use quorate_worker_sync::hub::WorkerHub;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

/// Maximum time to wait for a node.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Capacity of the request queue. A full queue applies backpressure to the callers.
const QUEUE_CAPACITY: usize = 1024;

/// Tracks the revision that this node's routes have reached.
#[derive(Clone)]
pub(crate) struct RouteProgress {
    /// The revision that the DNS records and routes reflect.
    pub(crate) revision: watch::Receiver<Revision>,
    /// The proxy. `None` on a simulated node.
    pub(crate) proxy: Option<Proxy>,
    /// The workers that get their routes from this node. `None` unless it is a member.
    pub(crate) workers: Option<WorkerHub>,
}

impl RouteProgress {
    /// Waits until this node no longer dials endpoints that were removed by `revision`, and earlier
    /// dials have completed. Returns `false` if that takes longer than [`DRAIN_TIMEOUT`].
    pub(crate) async fn wait_for_revision(&self, revision: Revision) -> bool {
        let mut routed = self.revision.clone();
        let past = async {
            let reached = routed.wait_for(|routed| *routed >= revision).await.is_ok();
            if let Some(traffic) = &self.proxy {
                traffic.wait_for_stale_dials().await;
            }
            if let Some(workers) = &self.workers {
                workers.wait_until_routed(revision).await;
            }
            reached
        };
        timeout(DRAIN_TIMEOUT, past).await.unwrap_or(false)
    }
}

/// The revision to drain, and the channel to notify on completion.
type DrainRequest = (Revision, oneshot::Sender<()>);

/// The agent's handle for requesting an endpoint drain on all nodes.
pub(crate) struct DrainHandle(mpsc::Sender<DrainRequest>);

#[async_trait]
impl EndpointDrain for DrainHandle {
    async fn wait_until_drained(&self, revision: Revision) {
        let (done_tx, done_rx) = oneshot::channel();
        // A closed channel means that this node is shutting down, and it must not stop any pod.
        if self.0.send((revision, done_tx)).await.is_err() || done_rx.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The task that queries all nodes for drain requests.
pub(crate) struct DrainCoordinator {
    pub(crate) local_id: NodeId,
    pub(crate) routed: RouteProgress,
    pub(crate) links: Arc<dyn PeerTransport>,
    pub(crate) snapshots: Snapshots,
    requests: mpsc::Receiver<DrainRequest>,
    /// The requests for the next round.
    batch: Vec<DrainRequest>,
    runner: Runner,
}

impl Task for DrainCoordinator {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let count = self.requests.recv_many(&mut self.batch, QUEUE_CAPACITY).await;
        if count == 0 { Err(Closed) } else { Ok(()) }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        // A round ends by its own deadline, and must not delay the next.
        let batch = std::mem::take(&mut self.batch);
        if !batch.is_empty() {
            self.runner.tracker.spawn(self.runner.shutdown.clone().run_until_cancelled_owned(self.round(batch)));
        }
        Ok(Next::OnWork)
    }
}

impl DrainCoordinator {
    /// Starts the task that processes drain requests, and returns the handle that makes them.
    pub(crate) fn spawn(
        local_id: NodeId,
        routed: RouteProgress,
        links: Arc<dyn PeerTransport>,
        snapshots: Snapshots,
        runner: &Runner,
    ) -> DrainHandle {
        let (sender, requests) = mpsc::channel(QUEUE_CAPACITY);
        let coordinator =
            Self { local_id, routed, links, snapshots, requests, batch: Vec::new(), runner: runner.clone() };
        runner.spawn("endpoint_drain", coordinator);
        DrainHandle(sender)
    }

    /// Queries every node once for a batch of requests.
    fn round(&self, requests: Vec<DrainRequest>) -> impl Future<Output = ()> + use<> {
        let revision = requests.iter().map(|(revision, _)| *revision).max().unwrap_or_default();
        let others = live_members(&self.snapshots.borrow(), self.local_id);
        let (links, routed) = (Arc::clone(&self.links), self.routed.clone());
        async move {
            let queries = others.into_iter().map(|node| query_peer(&*links, node, revision));
            tokio::join!(routed.wait_for_revision(revision), join_all(queries));
            for (_, done_tx) in requests {
                // The receiver is dropped if the pod has terminated in the meantime.
                done_tx.send(()).unwrap_or_default();
            }
        }
    }
}

async fn query_peer(links: &dyn PeerTransport, node: NodeId, revision: Revision) {
    let queries = peer::call(links, node, StreamHeader::Withdrawal, &revision, cap::CONTROL);
    match timeout(DRAIN_TIMEOUT, queries).await {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) => {
            tracing::info!(%node, %revision, "peer's routes are lagging; continuing without it");
        }
        Ok(Err(error)) => tracing::debug!(%node, %error, "failed to query peer's route revision"),
        Err(_) => tracing::debug!(%node, %revision, "route revision query timed out"),
    }
}

/// Serves another node's drain query.
///
/// # Errors
/// Fails if the stream breaks.
pub(crate) async fn serve(
    routed: &RouteProgress,
    writer: &mut peer::Writer,
    reader: &mut peer::Reader,
) -> Result<(), LinkError> {
    let revision = peer::receive::<Revision>(reader, cap::CONTROL).await?;
    peer::send(writer, &routed.wait_for_revision(revision).await, cap::CONTROL).await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use parking_lot::Mutex;
    use quorate_objects::{kinds::NODES, object::Object, snapshot::Snapshot};
    use quorate_peer::{ConnectionClass, Reader, StreamPriority, Writer};
    use quorate_proto::{ids::ClusterId, kv::txn::Txn};
    use quorate_task::TaskRegistry;
    use serde_json::json;
    use tokio::io::AsyncWriteExt as _;
    use tokio_util::{sync::CancellationToken, task::TaskTracker};

    use super::*;

    fn snapshot(nodes: &[(u64, &str)]) -> Arc<Snapshot> {
        let mut snapshot = Snapshot::default();
        for (node, ready) in nodes {
            let name = format!("n{node}");
            let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
                "spec": {"providerID": quorate_membership::registration::provider_id(ClusterId(7), NodeId::from(*node))},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            let object = Object::from_value(object).unwrap();
            snapshot.commit(&Txn::new().create(NODES.key(None, &name).unwrap(), object.to_document())).unwrap();
        }
        Arc::new(snapshot)
    }

    /// Fake peers with controllable route revisions. Unlisted nodes are unreachable.
    #[derive(Default)]
    struct FakePeers {
        routed: BTreeMap<NodeId, watch::Sender<Revision>>,
        queried: Mutex<Vec<NodeId>>,
        tasks: TaskTracker,
    }

    #[async_trait]
    impl PeerTransport for FakePeers {
        async fn open(&self, to: NodeId, _: ConnectionClass, _: StreamPriority) -> Result<(Writer, Reader), LinkError> {
            self.queried.lock().push(to);
            let Some(routed) = self.routed.get(&to) else {
                return Err(LinkError::Unreachable { to, because: "it is dead".to_owned() });
            };
            let routed = RouteProgress { revision: routed.subscribe(), proxy: None, workers: None };
            let (near, far) = tokio::io::duplex(4096);
            self.tasks.spawn(async move {
                let (reader, writer) = tokio::io::split(far);
                let (mut writer, mut reader): (Writer, Reader) = (Box::new(writer), Box::new(reader));
                assert_eq!(
                    peer::receive::<StreamHeader>(&mut reader, cap::CONTROL).await.unwrap(),
                    StreamHeader::Withdrawal
                );
                serve(&routed, &mut writer, &mut reader).await.unwrap();
                writer.shutdown().await.unwrap();
            });
            let (reader, writer) = tokio::io::split(near);
            Ok((Box::new(writer), Box::new(reader)))
        }
    }

    struct Fixture {
        others: Arc<FakePeers>,
        own: watch::Sender<Revision>,
        withdrawals: Arc<DrainHandle>,
        _snapshots: watch::Sender<Arc<Snapshot>>,
        _stop: tokio_util::sync::DropGuard,
    }

    /// Creates a fixture in which this node is 1 and the peers are 2 and 3.
    fn fixture(nodes: &[(u64, &str)], reachable: &[u64]) -> Fixture {
        let routed = reachable.iter().map(|node| (NodeId::from(*node), watch::Sender::new(Revision(1))));
        let others = Arc::new(FakePeers { routed: routed.collect(), ..FakePeers::default() });
        let own = watch::Sender::new(Revision(1));
        let (snapshots, seen) = watch::channel(snapshot(nodes));
        let routed = RouteProgress { revision: own.subscribe(), proxy: None, workers: None };
        let stop = CancellationToken::new();
        let runner = Runner::new(&others.tasks, &TaskRegistry::default(), &stop);
        let withdrawals = DrainCoordinator::spawn(NodeId(1), routed, Arc::clone(&others) as _, seen, &runner);
        Fixture { others, own, withdrawals: Arc::new(withdrawals), _snapshots: snapshots, _stop: stop.drop_guard() }
    }

    impl Fixture {
        /// Returns whether a pod removed at revision 7 can be stopped within `seconds`.
        async fn drains_within(&self, seconds: u64) -> bool {
            timeout(Duration::from_secs(seconds), self.withdrawals.wait_until_drained(Revision(7))).await.is_ok()
        }

        fn reach(&self, node: u64, revision: u64) {
            match node {
                1 => self.own.send_replace(Revision(revision)),
                _ => self.others.routed[&NodeId::from(node)].send_replace(Revision(revision)),
            };
        }
    }

    #[tokio::test(start_paused = true)]
    async fn drain_waits_for_every_node() {
        let setup = fixture(&[(1, "True"), (2, "True"), (3, "False")], &[2, 3]);
        for node in [3, 1] {
            setup.reach(node, 7);
            assert!(!setup.drains_within(1).await, "another node still routes to the pod");
        }
        setup.reach(2, 6);
        assert!(!setup.drains_within(1).await, "node 2 has not reached the revision");
        setup.reach(2, 8);
        assert!(setup.drains_within(1).await);
    }

    #[tokio::test(start_paused = true)]
    async fn drain_skips_dead_nodes_and_times_out_on_silent_ones() {
        let dead = fixture(&[(1, "True"), (2, "True"), (3, "Unknown")], &[]);
        dead.reach(1, 7);
        assert!(dead.drains_within(1).await);
        assert_eq!(*dead.others.queried.lock(), [NodeId(2)], "a node with Ready=Unknown is not queried");
        let silent = fixture(&[(1, "True"), (2, "True")], &[2]);
        silent.reach(1, 7);
        assert!(!silent.drains_within(DRAIN_TIMEOUT.as_secs() - 1).await);
        assert!(silent.drains_within(DRAIN_TIMEOUT.as_secs() + 1).await);
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_drains_are_batched() {
        let setup = fixture(&[(1, "True"), (2, "True")], &[2]);
        setup.reach(1, 7);
        setup.reach(2, 7);
        let all = join_all((0..50).map(|_| setup.drains_within(1))).await;
        assert_eq!(all, [true; 50]);
        assert!(setup.others.queried.lock().len() <= 2);
    }
}
