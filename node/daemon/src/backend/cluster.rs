//! Node-level operations behind the API: cluster status, join tokens, heartbeats, pod logs and
//! backups.
//!
//! Invariant: a request is forwarded at most once.

use std::{io, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::join,
    stream::{self, BoxStream},
};
use quorate_agent::Agent;
use quorate_apiserver::{ClusterBackend, Connection, Destination, NodeReport, ObjectStore as _, VolumeBackend};
use quorate_distribution::ImageService;
use quorate_http::{Url, proxy_environment::ProxyEnvironment};
use quorate_keys::{rotation, sealer::SecretSealer, token_key::ClusterTokenKey};
use quorate_leader::{heartbeats::NodeHeartbeats, pending_reasons::PendingReasons, voters::VoterPlanner};
use quorate_membership::{join_tokens, registration};
use quorate_metrics::{MetricsReader, reports::NodeReports};
use quorate_objects::{identity::token::TokenKey, node_fault::NodeFault, snapshot::Snapshot};
use quorate_peer::{self as peer, ConnectionClass, PeerTransport, StreamHeader};
use quorate_proto::{
    clock::{Clock, Timestamp},
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::{ClusterId, NodeId, RequestId},
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Document, Outcome},
    },
    random::Random,
    rpc::{
        ClusterStatus, Logs, MAX_ENDPOINTS, Request, Response, TokenInfo,
        cluster::{ClusterRequest, NodeRole},
        cluster_status::{ClusterHealth, MemberState, NodeAlarm},
        image::{ImageRequest, ImageResponse},
        problem::Problem,
    },
};
use quorate_raft::{Status, Store};
use quorate_recovery::{backup_stream, scheduled_backup};
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_task::TaskRegistry;
use quorate_upgrade::service::UpgradeService;
use tokio::sync::{OnceCell, watch};

use crate::{
    backend::{
        cluster_status::{self, LeaderViewError},
        node_loss::LossPredictor,
        objects::RaftObjectStore,
        problem_cache::ProblemCache,
        task_status,
        volumes::NodeVolumeBackend,
    },
    problems,
};

/// Time that the pod's node or the leader has to start its response.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Implements the cluster operations that the API server delegates to its node.
pub(crate) struct NodeClusterBackend {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub own: NodeId,
    /// This node's name.
    pub name: String,
    /// This node's advertised addresses, preferred first.
    pub addresses: Vec<SocketAddr>,
    /// Whether pods are simulated here.
    pub simulated: bool,
    /// The replicated object store.
    pub objects: RaftObjectStore,
    /// The Raft group.
    pub store: Store,
    /// This node's cached view of the cluster state.
    pub snapshots: Snapshots,
    /// The last heartbeat of each node.
    pub heartbeats: Arc<NodeHeartbeats>,
    /// Connections to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// Seals and unseals secrets.
    pub sealer: SecretSealer,
    /// The directory of scheduled backups, if this node writes them.
    pub backups: Option<std::path::PathBuf>,
    /// The membership planner.
    pub planner: VoterPlanner,
    /// This node's membership state.
    pub member_state: watch::Receiver<MemberState>,
    /// This node's agent. It is set later, because the agent needs the API, which needs this
    /// backend.
    pub agent: Arc<OnceCell<Agent>>,
    /// Reads the resource usage of containers.
    pub metrics: MetricsReader,
    /// Produces the metrics and the usage history of nodes.
    pub reports: NodeReports,
    /// The reasons why objects are pending, while this node is the leader.
    pub reasons: Arc<PendingReasons>,
    /// The latest list of problems.
    pub problem_cache: ProblemCache,
    /// Predicts the loss of nodes.
    pub loss_predictor: LossPredictor,
    /// This node's faults.
    pub faults: NodeFaults,
    /// Measures volumes, and reads the backup target.
    pub volumes: NodeVolumeBackend,
    /// Handles image requests.
    pub images: ImageService,
    /// Holds the packages of upgrades, and asks nodes for their progress.
    pub upgrades: UpgradeService,
    /// The health of this node's background tasks.
    pub task_registry: TaskRegistry,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The source of IDs and secrets.
    pub random: Arc<dyn Random>,
}

impl NodeClusterBackend {
    /// Returns the part that `Request::Status` and `Request::Overview` have in common.
    fn local_status(&self, raft: &Status, snapshot: &Snapshot) -> ClusterStatus {
        cluster_status::local_status(raft, snapshot, self.cluster, (self.own, &self.name), self.simulated)
    }

    /// Adds what only the leader knows, or else the reason why that is missing.
    async fn add_leader_view(
        &self,
        overview: &mut ClusterHealth,
        leader: Option<NodeId>,
        snapshot: &Snapshot,
        forwarded: bool,
    ) {
        if let Some((view, plan)) = self.planner.current_plan() {
            return cluster_status::add_plan(overview, &view, &plan, snapshot);
        }
        let merged = match leader.filter(|leader| *leader != self.own && !forwarded) {
            Some(leader) => cluster_status::merge_leader_view(overview, leader, &*self.links).await,
            None => Err(LeaderViewError::NoQuorum),
        };
        let Err(error) = merged else { return };
        cluster_status::mark_readiness_unknown(overview, |member| member != self.own);
        overview.problem = Some(match &overview.leader {
            Some(leader) => format!("the last known leader, {leader}, does not respond: {}", chain(&error)),
            None => "no leader: writes are blocked until a majority of the voters can reach each other".to_owned(),
        });
    }

    async fn remote_logs(
        &self,
        node: NodeId,
        name: &str,
        logs: Logs,
        since: Option<Timestamp>,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let unreachable = |because: String| {
            ApiError::new(Reason::Unavailable, format!("failed to read the logs of pod {}", logs.pod), because)
                .hint(format!("pod {} runs on node {name}: see `quorate get nodes`", logs.pod))
        };
        let request = Logs { forwarded: true, ..logs.clone() }.request(since);
        // On the peer connection, logs that a user leaves open or unread would take Raft's streams
        // and its flow control window.
        let result = tokio::time::timeout(
            REMOTE_TIMEOUT,
            peer::open_request(&*self.links, node, ConnectionClass::Data, &request),
        )
        .await;
        let (writer, reader) = result
            .map_err(|_| unreachable(format!("node {name} did not respond within {} s", REMOTE_TIMEOUT.as_secs())))?
            .map_err(|error| unreachable(peer::describe_error(&error, node, name)))?;
        let responses = stream::try_unfold((writer, reader), |(writer, mut reader)| async move {
            match peer::receive::<Response>(&mut reader, cap::API).await {
                Ok(response) => Ok(Some((response, (writer, reader)))),
                Err(peer::LinkError::Ended) => Ok(None),
                Err(error) => {
                    let because = chain(&error);
                    Err(ApiError::new(Reason::Unavailable, "the log stream was interrupted", because))
                }
            }
        });
        let data = responses.try_filter_map(|response| async move {
            match response {
                Response::Data(bytes) => Ok(Some(bytes)),
                Response::Error(error) => Err(error),
                _ => Ok(None),
            }
        });
        Ok(data.boxed())
    }
}

#[async_trait]
impl ClusterBackend for NodeClusterBackend {
    async fn status(&self) -> Result<ClusterStatus, ApiError> {
        let raft = self.store.status().borrow().clone();
        Ok(self.local_status(&raft, &self.snapshots.borrow()))
    }

    fn endpoints(&self) -> Vec<String> {
        let snapshot = self.snapshots.borrow();
        let nodes: Vec<_> = snapshot.members().map(|stored| registration::addresses(&stored.object)).collect();
        let nodes = &nodes[..nodes.len().min(MAX_ENDPOINTS)];
        // List one address per node first, so that a client that tries them in order soon reaches
        // another node.
        let most = nodes.iter().map(Vec::len).max().unwrap_or_default();
        let turns = (0..most).flat_map(|turn| nodes.iter().filter_map(move |addresses| addresses.get(turn)));
        turns.map(ToString::to_string).collect()
    }

    async fn overview(&self, forwarded: bool) -> Result<Document, ApiError> {
        let raft = self.store.status().borrow().clone();
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let status = self.local_status(&raft, &snapshot);
        let mut overview = cluster_status::from_local_state(&status, &raft, &snapshot, *self.member_state.borrow());
        overview.elections = Some(cluster_status::elections(self.store.timing()));
        let backup_alarm = |directory| scheduled_backup::alarm(&self.name, &snapshot, directory, self.clock.wall());
        if let Some(message) = self.backups.as_deref().and_then(backup_alarm) {
            // The member's scheduled [backup file](backups.md#scheduled-files) is overdue, or its schedule is
            // suspended. The list shows this only for the responding node and for the leader.
            // Manual: problems/nodes
            let alarm = NodeAlarm { node: self.name.clone(), reason: "BackupOverdue".to_owned(), message };
            cluster_status::add_node_alarm(&mut overview, alarm);
        }
        overview.keys = rotation::status(&snapshot, self.clock.wall()).ok();
        for alarm in cluster_status::clock_skew_alarms(&self.name, &self.links.clock_skews(), &snapshot) {
            cluster_status::add_node_alarm(&mut overview, alarm);
        }
        for (node, address) in self.links.foreign_addresses() {
            cluster_status::add_node_alarm(
                &mut overview,
                cluster_status::foreign_address_alarm(node, address, &snapshot),
            );
        }
        for (node, step) in self.links.refused_versions() {
            cluster_status::add_node_alarm(&mut overview, cluster_status::version_alarm(node, step, &snapshot));
        }
        for fork in self.store.forks() {
            cluster_status::add_node_alarm(&mut overview, cluster_status::fork_alarm(self.own, &fork, &snapshot));
        }
        let mut to_ask = Vec::new();
        if !forwarded {
            to_ask.extend(status.members.iter().map(|member| member.id).filter(|member| *member != self.own));
        }
        let leader_view = self.add_leader_view(&mut overview, status.leader, &snapshot, forwarded);
        let ((), of_members) = join(leader_view, task_status::of_members(&*self.links, &to_ask)).await;
        for reported in of_members {
            if let Some(alarm) = problems::disk_failure(&reported, &reported.answered)
                && problems::disk_failure(&overview, &alarm.node).is_none()
            {
                cluster_status::add_node_alarm(&mut overview, alarm.clone());
            }
            cluster_status::add_reported_forks(&mut overview, &reported);
            cluster_status::merge_outdated_state(&mut overview, &reported);
            overview.tasks.extend(reported.tasks);
        }
        if let Some(message) = self.faults.message(NodeFault::DiskFailed) {
            cluster_status::add_own_disk_failure(&mut overview, &message);
        } else if let Some(message) = self.faults.message(NodeFault::StateOutdated) {
            cluster_status::add_own_outdated_state(&mut overview, &message, forwarded);
        }
        // If the store is on the same disk, the condition cannot be written.
        let fault = NodeFault::VolumeDiskFailing;
        let is_stored = snapshot.node_by_id(self.own).is_some_and(|node| fault.message(&node.object).is_some());
        if let Some(message) = self.faults.message(fault).filter(|_| !is_stored) {
            let (node, reason) = (self.name.clone(), fault.condition_type().to_owned());
            cluster_status::add_node_alarm(
                &mut overview,
                NodeAlarm { message: format!("{node}: {message}"), node, reason },
            );
        }
        task_status::add_local(&mut overview, &self.task_registry);
        let because = |error: serde_json::Error| {
            ApiError::new(Reason::Internal, "failed to encode the cluster status", error.to_string())
        };
        Ok(Document(serde_json::to_vec(&overview).map_err(because)?.into()))
    }

    async fn usage(&self, forwarded: bool) -> Result<Vec<Document>, ApiError> {
        let readings = if forwarded { vec![self.metrics.read_local().await] } else { self.metrics.read_all().await };
        let written = readings.iter().map(|reading| Ok(Document(serde_json::to_vec(reading)?.into())));
        written.collect::<Result<_, serde_json::Error>>().map_err(|error| {
            ApiError::new(Reason::Internal, "failed to encode container resource usage", error.to_string())
        })
    }

    async fn problems(&self) -> Result<Arc<[Problem]>, ApiError> {
        self.problem_cache.get(self.overview(false), &self.snapshots, &*self.clock).await
    }

    async fn node_loss(&self, node: Option<&str>) -> Result<Document, ApiError> {
        let internal = |error: serde_json::Error| {
            ApiError::new(Reason::Internal, "failed to predict the loss of a node", error.to_string())
        };
        let health: ClusterHealth = serde_json::from_slice(&self.overview(false).await?.0).map_err(internal)?;
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let encoded = match node {
            Some(name) => serde_json::to_vec(
                &self.loss_predictor.node(name, &snapshot, &health, &*self.clock, &*self.random).await?,
            ),
            None => {
                serde_json::to_vec(&self.loss_predictor.summary(&snapshot, &health, &*self.clock, &*self.random).await)
            }
        };
        Ok(Document(encoded.map_err(internal)?.into()))
    }

    async fn node_report(&self, node: Option<&str>, report: NodeReport) -> Result<Bytes, ApiError> {
        self.reports.get(node, &report).await
    }

    async fn reasons(&self, object: Key, forwarded: bool) -> Result<Vec<String>, ApiError> {
        if let Some(reasons) = self.reasons.get(&object) {
            return Ok(reasons);
        }
        let unknown = |because: String| {
            ApiError::new(Reason::Unavailable, format!("failed to determine why {object} is pending"), because)
        };
        let leader = self.store.status().borrow().leader.filter(|leader| *leader != self.own && !forwarded);
        let leader =
            leader.ok_or_else(|| unknown("no leader has reconciled it recently".to_owned()).hint("try again"))?;
        let request = Request::Reasons { object: object.clone(), forwarded: true };
        let result = tokio::time::timeout(
            REMOTE_TIMEOUT,
            peer::call(&*self.links, leader, StreamHeader::ApiRequest, &request, cap::API),
        )
        .await;
        let response =
            result.map_err(|_| unknown(format!("the leader did not respond within {} s", REMOTE_TIMEOUT.as_secs())))?;
        match response.map_err(|error: peer::LinkError| unknown(chain(&error)))? {
            Response::Reasons(reasons) => Ok(reasons),
            Response::Error(error) => Err(error),
            _ => Err(unknown("unexpected response from the leader".to_owned())),
        }
    }

    async fn logs(
        &self,
        node: String,
        logs: Logs,
        since: Option<Timestamp>,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let missing = |because: String| {
            ApiError::new(Reason::NotFound, format!("failed to read the logs of pod {}", logs.pod), because)
        };
        if node == self.name {
            let agent =
                self.agent.get().ok_or_else(|| missing("this node is still starting".to_owned()).hint("try again"))?;
            return match since {
                Some(since) => agent.logs_since(&logs, Some(since)).await,
                None => agent.logs(&logs).await,
            };
        }
        if logs.forwarded {
            return Err(missing(format!("the pod runs on node {node}, not on {}", self.name)));
        }
        let id = registration::id_of(&self.snapshots.borrow(), &node);
        let id = id.ok_or_else(|| missing(format!("its node {node} is no longer a member")))?;
        self.remote_logs(id, &node, logs, since).await
    }

    async fn backup(&self, read: ReadConsistency) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        backup_stream::stream(&self.store, &self.sealer, read, self.clock.wall()).await
    }

    async fn image(
        &self,
        request: ImageRequest,
        forwarded: bool,
    ) -> Result<BoxStream<'static, Result<ImageResponse, ApiError>>, ApiError> {
        self.images.handle(request, forwarded).await
    }

    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        self.connect(destination).await
    }

    async fn http_proxy(&self, url: &Url) -> io::Result<Option<Url>> {
        Ok(ProxyEnvironment::from_process().select(url.into(), &|address| self.is_in_cluster(address)).await?)
    }

    async fn heartbeat(&self, node: NodeId, _incarnation: u64) -> Result<(), ApiError> {
        let reject = |because: &str| ApiError::new(Reason::Unavailable, "failed to record the heartbeat", because);
        if !self.store.status().borrow().leading {
            return Err(reject("this node is not the leader"));
        }
        let is_known = self.heartbeats.record_by_id(&self.snapshots.borrow(), node, self.clock.now());
        if is_known { Ok(()) } else { Err(reject("the node is not a member")) }
    }

    async fn create_token(&self, request: RequestId, lifetime: Duration, uses: u32) -> Result<String, ApiError> {
        self.create_join_token(request, lifetime, (uses, NodeRole::Member)).await
    }

    async fn administer(&self, request: ClusterRequest) -> Result<Response, ApiError> {
        self.handle_cluster_request(request).await
    }

    async fn list_tokens(&self) -> Result<Vec<TokenInfo>, ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        Ok(join_tokens::list(&snapshot, self.clock.wall()))
    }

    async fn revoke_token(&self, request: RequestId, id: String) -> Result<(), ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        match self.objects.propose(request, join_tokens::revoke(&snapshot, &id)?).await? {
            Outcome::Applied(_) => Ok(()),
            Outcome::Stale(_) => {
                Err(ApiError::new(Reason::Conflict, format!("failed to revoke token {id}"), "it was used concurrently")
                    .hint("try again"))
            }
        }
    }

    fn certify(
        &self,
        user: &str,
        credential_id: Option<&str>,
        signing_request: &[u8],
        lifetime: Option<Duration>,
    ) -> Result<(Bytes, Bytes), ApiError> {
        // The local state is enough, even without a quorum.
        let authority = self.sealer.authority(&self.snapshots.borrow())?;
        let (wall, random) = (self.clock.wall(), &*self.random);
        let leaf = match credential_id {
            Some(id) => authority.issue_registered_user(signing_request, (user, id), lifetime, wall, random),
            None => authority.issue_user(signing_request, user, wall, random),
        };
        let leaf =
            leaf.map_err(|error| ApiError::new(Reason::Invalid, "failed to issue a certificate", chain(&error)))?;
        Ok((leaf, authority.certificate().clone()))
    }

    fn token_key(&self) -> Arc<dyn TokenKey> {
        Arc::new(ClusterTokenKey::new(self.sealer.clone(), self.snapshots.clone()))
    }

    fn volumes(&self) -> &dyn VolumeBackend {
        &self.volumes
    }
}

#[cfg(test)]
mod tests {
    use quorate_apiserver::Caller;
    use quorate_host::clock::{SystemClock, SystemRandom};
    use quorate_keys::testing::CLUSTER;
    use quorate_mesh::{ClusterAuthority, ClusterKey, PrivateKey, UserIdentity};
    use quorate_objects::kinds::{CLUSTERS, JOINTOKENS};
    use quorate_state::cluster_config;
    use serde_json::json;

    use super::*;
    use crate::testing::{SingleNode, within};

    #[tokio::test]
    async fn any_node_issues_user_certificate_for_existing_key() {
        let alone = SingleNode::start().await;
        let (wall, random) = (SystemClock::start().wall(), Arc::new(SystemRandom));
        let authority = ClusterAuthority::generate(CLUSTER, wall, &*random).unwrap();
        let sealer = SecretSealer::new(ClusterKey::from_bytes([7; 32]), random);
        let cluster = json!({
            "apiVersion": CLUSTERS.api_version(), "kind": CLUSTERS.kind, "metadata": {"name": cluster_config::CLUSTER},
            "spec": sealer.initial_state(&authority).unwrap(),
        });
        alone.put(cluster).await;

        let key = PrivateKey::generate().unwrap();
        let request = Request::Certify { signing_request: key.signing_request().unwrap() };
        let mut responses = alone.node.services.api.handle(Caller::local("ada"), request);
        let Some(Response::Certified { leaf, authority: signed_by }) = within(responses.next()).await else { panic!() };
        assert_eq!(&signed_by, authority.certificate());
        let renewed = UserIdentity::assemble(key, leaf, vec![signed_by], wall).unwrap();
        assert_eq!((renewed.name.as_str(), renewed.cluster), ("ada", CLUSTER));
    }

    #[tokio::test]
    async fn overview_shows_the_tasks_of_the_responding_node() {
        let alone = SingleNode::start().await;
        let runner = quorate_task::Runner { registry: alone.task_registry.clone(), ..Default::default() };
        #[expect(clippy::disallowed_methods, reason = "it fails at once")]
        runner.spawn_server("example", async |pass| pass.failed_permanently("the disk is full"));
        runner.tracker.close();
        runner.tracker.wait().await;
        let mut responses =
            alone.node.services.api.handle(Caller::local("ada"), Request::Overview { forwarded: false });
        let Some(Response::Overview(document)) = within(responses.next()).await else { panic!() };
        let health: ClusterHealth = serde_json::from_slice(&document.0).unwrap();
        let find = |name| health.tasks.iter().find(|task| task.node == "n1" && task.name == name).unwrap();
        assert!(find("object_cache").running);
        assert_eq!(find("object_cache").failing_seconds, None);
        assert!(find("example").failing_seconds.is_some());
        assert_eq!(find("example").last_error.as_deref(), Some("the disk is full"));
    }

    #[tokio::test]
    async fn retried_token_revocation_is_idempotent() {
        let alone = SingleNode::start().await;
        let token =
            json!({"apiVersion": JOINTOKENS.api_version(), "kind": JOINTOKENS.kind, "metadata": {"name": "lost"}});
        alone.put(token).await;
        let revoke = async |request| {
            let request = Request::RevokeToken { request: RequestId(request), id: "lost".to_owned() };
            within(alone.node.services.api.handle(Caller::local("ada"), request).next()).await
        };
        assert_eq!(revoke(1 << 64).await, Some(Response::Done));
        assert_eq!(revoke(1 << 64).await, Some(Response::Done));
        let Some(Response::Error(error)) = revoke(2 << 64).await else {
            panic!("a new request must not find the revoked token")
        };
        assert_eq!(error.reason, Reason::NotFound);
    }
}
