//! Test fixtures: an in-memory object store and a synchronous driver for the pipeline.
//!
//! The in-memory store behaves like the real one: transactions compare, request IDs are
//! deduplicated, and changes are ordered and complete.

pub(crate) mod site_backup;

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    pin::Pin,
    sync::{Arc, LazyLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use quorate_objects::{
    kinds::{Kind, Registry},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId, RequestId},
    kv::{
        key::Key,
        lease::{Lease, LeaseId},
        query::{Page, Query, ReadConsistency, Row},
        txn::{Change, Command, CommandOutcome, Document, Outcome, Revision, Txn, Versioned, Write},
        watch::WatchSpec,
    },
    random::Random,
    rpc::{
        ClusterStatus, Logs, Reference, TokenInfo,
        image::{ImageRequest, ImageResponse, LoadedImage},
        volume::{BackedUpVolume, BackupSnapshot, ClaimMetadata, TargetCredentials, VolumeList},
        write::{DeleteOptions, Patch, PatchType, WriteOperation, WriteRequest},
    },
    testing::{FakeClock, SeededRandom},
};
use quorate_storage::backup_target::{BackupTarget, repository::BackupRepository};
use serde_json::{Value, json};
use tokio::{net::TcpStream, sync::watch};

use crate::{
    backend::{
        ApiSettings, Caller, ChangeStream, ClusterBackend, Connection, DeliveryStream, Destination, KeyValue,
        ObjectStore, QueryError, SiteObjects, VolumeBackend, WatchEnd,
    },
    handlers::Api,
    pipeline::{RequestContext, WritePlan},
};

pub(crate) const CLUSTER: ClusterId = ClusterId(7);

pub(crate) fn settings() -> ApiSettings {
    ApiSettings { cluster: CLUSTER, service_range: (Ipv4Addr::new(10, 213, 0, 0), 16), build_id: "" }
}

/// 2027-01-15T08:00:00Z.
pub(crate) fn wall() -> Timestamp {
    Timestamp::from_second(1_800_000_000).unwrap()
}

/// Replaces the list of served kinds in a message, so that adding a kind changes no snapshot.
pub(crate) fn redact_kinds(text: &str) -> String {
    text.replace(&Registry::builtin().list_served(|kind| &kind.plural), "[served kinds]")
}

pub(crate) fn document(value: &Value) -> Document {
    Document(Bytes::from(value.to_string()))
}

pub(crate) fn reference(kind: &str, name: &str) -> Reference {
    Reference { kind: kind.to_owned(), namespace: None, name: name.to_owned() }
}

/// A synchronous test cluster with one user, which plans and commits requests on a snapshot.
pub(crate) struct TestCluster {
    pub(crate) snapshot: Snapshot,
    pub(crate) wall: Timestamp,
    random: SeededRandom,
    settings: ApiSettings,
}

impl TestCluster {
    /// Creates a cluster with the namespace `default` and one ready node, `n1`.
    pub(crate) fn new() -> Self {
        let mut world =
            Self { snapshot: Snapshot::default(), wall: wall(), random: SeededRandom::default(), settings: settings() };
        world.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "uid": "ns"}}));
        world.put(node("n1", NodeId(1), "True"));
        world
    }

    pub(crate) fn settings_mut(&mut self) -> &mut ApiSettings {
        &mut self.settings
    }

    /// Writes an object directly, bypassing the API server as controllers do.
    pub(crate) fn put(&mut self, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        self.snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    /// Plans a request without committing it.
    pub(crate) fn dry_run<E: Into<ApiError>>(
        &self,
        decide: impl FnOnce(&Snapshot, &RequestContext<'_>) -> Result<WritePlan, E>,
    ) -> Result<WritePlan, ApiError> {
        let context = RequestContext {
            wall: self.wall,
            request: self.random.request_id(),
            nonce: None,
            settings: &self.settings,
            registry: crate::ResourceRegistry::builtin(),
            options: crate::pipeline::WriteOptions::default(),
            mutation: Default::default(),
        };
        decide(&self.snapshot, &context).map_err(Into::into)
    }

    /// Plans and commits a request.
    pub(crate) fn run<E: Into<ApiError>>(
        &mut self,
        decide: impl FnOnce(&Snapshot, &RequestContext<'_>) -> Result<WritePlan, E>,
    ) -> Result<WritePlan, ApiError> {
        let plan = self.dry_run(decide)?;
        self.snapshot.commit(&plan.txn).unwrap();
        Ok(plan)
    }

    /// Plans and commits an operation with the options that `configure` sets.
    pub(crate) fn write(
        &mut self,
        operation: WriteOperation,
        configure: impl FnOnce(&mut WriteRequest),
    ) -> Result<WritePlan, ApiError> {
        self.run(|snapshot, context| {
            let mut write = WriteRequest::new(context.request, operation, false);
            configure(&mut write);
            crate::pipeline::plan(&write, snapshot, context)
        })
    }

    pub(crate) fn apply(&mut self, value: &Value) -> Result<WritePlan, ApiError> {
        self.run(|snapshot, context| crate::pipeline::apply(&document(value), snapshot, context))
    }

    pub(crate) fn create(&mut self, value: &Value) -> Result<WritePlan, ApiError> {
        self.run(|snapshot, context| crate::pipeline::create(&document(value), snapshot, context))
    }

    pub(crate) fn replace(&mut self, value: &Value) -> Result<WritePlan, ApiError> {
        self.run(|snapshot, context| crate::pipeline::replace(&document(value), snapshot, context))
    }

    pub(crate) fn patch(&mut self, kind: &str, name: &str, patch: &Value) -> Result<WritePlan, ApiError> {
        let patch = Patch::new(PatchType::Merge, document(patch));
        self.run(|snapshot, context| crate::pipeline::patch::plan(&reference(kind, name), &patch, snapshot, context))
    }

    pub(crate) fn scale(&mut self, kind: &str, name: &str, replicas: u32) -> Result<WritePlan, ApiError> {
        self.run(|snapshot, context| crate::pipeline::scale(&reference(kind, name), replicas, snapshot, context))
    }

    pub(crate) fn delete(&mut self, kind: &str, name: &str, grace: Option<u32>) -> Result<WritePlan, ApiError> {
        let options = DeleteOptions { grace_seconds: grace, ..DeleteOptions::default() };
        self.run(|snapshot, context| crate::pipeline::delete::plan(&reference(kind, name), &options, snapshot, context))
    }

    /// Returns a stored object that is cluster-scoped or in `default`.
    pub(crate) fn get(&self, kind: &str, name: &str) -> Option<Object> {
        self.snapshot.find(Kind::from_name(kind).unwrap(), None, name).map(|stored| stored.object.clone())
    }
}

pub(crate) fn node(name: &str, id: NodeId, ready: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "uid": format!("node-{name}"), "generation": 1},
        "spec": {"providerID": format!("quorate://{CLUSTER}/{id}")},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    })
}

pub(crate) fn deployment(name: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {
            "replicas": 3,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "web", "image": "web:1"}]},
            },
        },
    })
}

pub(crate) fn daemonset(name: &str) -> Value {
    let mut set = deployment(name);
    set["kind"] = json!("DaemonSet");
    set["spec"].as_object_mut().unwrap().remove("replicas");
    set
}

pub(crate) fn job(name: &str) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "work:1"}]}}},
    })
}

pub(crate) fn cronjob(name: &str) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name},
        "spec": {"schedule": "30 2 * * *", "jobTemplate": {"spec": job(name)["spec"]}},
    })
}

pub(crate) fn autoscaler(name: &str) -> Value {
    json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": name},
        "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}, "maxReplicas": 5},
    })
}

pub(crate) fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "web", "image": "web:1"}]},
    })
}

pub(crate) fn budget(name: &str) -> Value {
    json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": name},
        "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": name}}},
    })
}

pub(crate) fn service(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80}]},
    })
}

pub(crate) fn config_map(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

#[derive(Default)]
struct State {
    snapshot: Snapshot,
    /// The state before the first change in `log`.
    initial: Snapshot,
    log: Vec<Change>,
    /// The last revision whose changes cannot be watched.
    compacted: Option<Revision>,
    outcomes: BTreeMap<RequestId, Outcome>,
    /// Transactions that another client commits just before the next proposal.
    racing: Vec<Txn>,
}

impl State {
    /// Fails if the changes of `revision` are compacted.
    fn check_retained(&self, revision: Revision) -> Result<(), ApiError> {
        if self.compacted.is_some_and(|compacted| revision <= compacted) {
            return Err(ApiError::new(Reason::Expired, "the watch expired", "the revision is compacted"));
        }
        Ok(())
    }

    fn commit(&mut self, txn: &Txn) -> Outcome {
        match self.snapshot.commit(txn) {
            Err(key) => Outcome::Stale(key),
            Ok(revision) => {
                for write in &txn.writes {
                    let key = write.key().clone();
                    let now = match write {
                        Write::Put(_, document) => self.snapshot.get(&key).map(|stored| Versioned {
                            document: document.clone(),
                            created: stored.created,
                            modified: revision,
                        }),
                        Write::Delete(_) => None,
                    };
                    self.log.push(Change { revision, key, now });
                }
                Outcome::Applied(revision)
            }
        }
    }
}

/// An in-memory object store.
pub(crate) struct MemoryStore {
    state: Arc<Mutex<State>>,
    length: watch::Sender<usize>,
}

impl MemoryStore {
    pub(crate) fn new(snapshot: Snapshot) -> Arc<Self> {
        let state = State { initial: snapshot.clone(), snapshot, ..State::default() };
        Arc::new(Self { state: Arc::new(Mutex::new(state)), length: watch::Sender::new(0) })
    }

    pub(crate) fn current(&self) -> Snapshot {
        self.state.lock().snapshot.clone()
    }

    /// Commits a transaction directly, bypassing the API server.
    pub(crate) fn commit(&self, txn: &Txn) -> Outcome {
        let mut state = self.state.lock();
        let outcome = state.commit(txn);
        self.length.send_replace(state.log.len());
        outcome
    }

    /// Compacts the changes of all revisions so far.
    pub(crate) fn compact(&self) {
        let mut state = self.state.lock();
        state.compacted = Some(state.snapshot.revision());
    }

    /// Queues another client's transaction, which wins the race against the next proposal.
    pub(crate) fn inject_race(&self, txn: Txn) {
        self.state.lock().racing.push(txn);
    }
}

#[async_trait]
impl ObjectStore for MemoryStore {
    async fn snapshot(&self, _read: ReadConsistency) -> Result<Arc<Snapshot>, ApiError> {
        Ok(self.latest())
    }

    fn latest(&self) -> Arc<Snapshot> {
        Arc::new(self.current())
    }

    async fn propose(&self, request: RequestId, txn: Txn) -> Result<Outcome, ApiError> {
        tokio::task::yield_now().await; // Let other tasks run between planning and proposing.
        let mut state = self.state.lock();
        if let Some(response) = state.outcomes.get(&request) {
            return Ok(response.clone());
        }
        if let Some(other) = state.racing.pop() {
            state.commit(&other);
        }
        let outcome = state.commit(&txn);
        state.outcomes.insert(request, outcome.clone());
        self.length.send_replace(state.log.len());
        Ok(outcome)
    }

    fn changes(&self, _prefix: String, after: Revision, _read: ReadConsistency) -> ChangeStream {
        let retained = self.state.lock().check_retained(Revision(after.0.saturating_add(1)));
        if let Err(error) = retained {
            return stream::iter([Err(error)]).boxed();
        }
        let (state, length) = (Arc::clone(&self.state), self.length.subscribe());
        stream::unfold((state, length, after), move |(state, mut length, after)| async move {
            loop {
                let next: Arc<[Change]> = {
                    let state = state.lock();
                    let mut later = state.log.iter().filter(|change| change.revision > after).peekable();
                    let revision = later.peek().map(|change| change.revision);
                    later.take_while(|change| Some(change.revision) == revision).cloned().collect()
                };
                match next.first().map(|change| change.revision) {
                    Some(revision) => return Some((Ok(next), (state, length, revision))),
                    None => length.changed().await.ok()?,
                }
            }
        })
        .boxed()
    }

    async fn changed_keys(&self, revision: Revision) -> Result<Vec<Key>, ApiError> {
        let state = self.state.lock();
        state.check_retained(revision)?;
        Ok(state.log.iter().filter(|change| change.revision == revision).map(|change| change.key.clone()).collect())
    }

    async fn get_at(&self, key: &Key, revision: Revision) -> Result<Option<Versioned>, ApiError> {
        let state = self.state.lock();
        let last = state.log.iter().rev().find(|change| change.key == *key && change.revision <= revision);
        let initial = state.initial.get(key).map(|stored| Versioned {
            document: stored.object.to_document(),
            created: stored.created,
            modified: stored.modified,
        });
        Ok(last.map_or(initial, |change| change.now.clone()))
    }

    async fn query(&self, query: &Query) -> Result<Page, ApiError> {
        let state = self.state.lock();
        let mut past = state.initial.clone();
        for change in state.log.iter().filter(|change| query.at.is_none_or(|at| change.revision <= at)) {
            past.apply(change).unwrap();
        }
        let found: Vec<_> = past.all().filter(|stored| query.range.contains(&stored.key)).collect();
        let rows = found.iter().take(query.row_limit() as usize).map(|stored| {
            let (key, created, modified) = (stored.key.clone(), stored.created, stored.modified);
            Row { key, created, modified, version: 1, lease: None, document: None }
        });
        let rows: Vec<_> = rows.collect();
        Ok(Page {
            revision: state.snapshot.revision(),
            more: rows.len() < found.len(),
            count: found.len() as u64,
            rows,
        })
    }
}

/// A stub backend with canned responses.
pub(crate) struct StubBackend;

#[async_trait]
impl KeyValue for StubBackend {
    async fn query(&self, _read: ReadConsistency, _query: &Query) -> Result<Page, QueryError> {
        Ok(Page::default())
    }

    async fn execute(&self, _command: Command) -> Result<CommandOutcome, ApiError> {
        Ok(CommandOutcome::Granted)
    }

    async fn watch(&self, _spec: WatchSpec) -> Result<(Revision, DeliveryStream), WatchEnd> {
        Ok((Revision(0), stream::pending().boxed()))
    }

    async fn keep_alive(&self, _lease: LeaseId) -> Result<Option<Duration>, ApiError> {
        Ok(None)
    }

    async fn lease(&self, id: LeaseId) -> Result<Option<Lease>, ApiError> {
        Ok(Some(Lease { id, ttl_seconds: 9, remaining_millis: 9000, keys: self.attached_keys(id)? }))
    }

    /// Lease 1 has a key of `shop`, lease 2 one of `bank`, lease 3 both, and any other has none.
    fn attached_keys(&self, lease: LeaseId) -> Result<Vec<Key>, ApiError> {
        let keys: &[&str] = match lease.0.get() {
            1 => &["/kv/b/shop/a"],
            2 => &["/kv/b/bank/a"],
            3 => &["/kv/b/bank/b", "/kv/b/shop/b"],
            _ => &[],
        };
        Ok(keys.iter().map(|key| Key::parse(key).unwrap()).collect())
    }

    fn usage(&self) -> Result<crate::StoreUsage, ApiError> {
        Ok(crate::StoreUsage::default())
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, ApiError> {
        Ok((1..=4).filter_map(LeaseId::new).collect())
    }
}

#[async_trait]
impl ClusterBackend for StubBackend {
    async fn status(&self) -> Result<ClusterStatus, ApiError> {
        Err(ApiError::new(Reason::Unavailable, "no status", "the stub has no members"))
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["10.99.0.1:7443".to_owned(), "10.99.0.2:7443".to_owned()]
    }

    async fn overview(&self, _forwarded: bool) -> Result<Document, ApiError> {
        Err(ApiError::new(Reason::Unavailable, "no overview", "the stub has no members"))
    }

    async fn problems(&self) -> Result<Arc<[quorate_proto::rpc::problem::Problem]>, ApiError> {
        Ok(Vec::new().into())
    }

    async fn node_loss(&self, _node: Option<&str>) -> Result<Document, ApiError> {
        Err(ApiError::new(Reason::Unavailable, "no prediction", "the stub has no members"))
    }

    async fn node_report(&self, node: Option<&str>, report: crate::NodeReport) -> Result<Bytes, ApiError> {
        Ok(format!("{report:?} of {node:?}").into())
    }

    async fn usage(&self, forwarded: bool) -> Result<Vec<Document>, ApiError> {
        let nodes = if forwarded { 1 } else { 2 };
        Ok(vec![Document(Bytes::from_static(b"{}")); nodes])
    }

    async fn reasons(&self, object: Key, forwarded: bool) -> Result<Vec<String>, ApiError> {
        Ok(vec![format!("{object} {forwarded}")])
    }

    async fn logs(
        &self,
        node: String,
        logs: Logs,
        since: Option<Timestamp>,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let since = since.map(|since| format!(" since {since}")).unwrap_or_default();
        let line = format!("{node} {} {}{since}\n", logs.container.unwrap_or_default(), logs.forwarded);
        let lines = vec![Ok(Bytes::from(line)), Ok(Bytes::from(vec![b'x'; 100_000]))];
        let broken = ApiError::new(Reason::Unavailable, "the log ended early", "the node went away");
        Ok(stream::iter(lines.into_iter().chain(logs.follow.then_some(Err(broken)))).boxed())
    }

    async fn backup(&self, _read: ReadConsistency) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        Ok(stream::iter([Ok(Bytes::from_static(b"all of it"))]).boxed())
    }

    async fn image(
        &self,
        request: ImageRequest,
        forwarded: bool,
    ) -> Result<BoxStream<'static, Result<ImageResponse, ApiError>>, ApiError> {
        let name = format!("{request:?} {forwarded}");
        let images = vec![LoadedImage { name, id: String::new(), nodes: Vec::new() }];
        Ok(stream::iter([Ok(ImageResponse::Images(images))]).boxed())
    }

    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        assert_eq!(destination.host, "127.0.0.1", "tests connect only to their own servers");
        Ok(Box::pin(TcpStream::connect(("127.0.0.1", destination.port)).await?))
    }

    async fn heartbeat(&self, _node: NodeId, _incarnation: u64) -> Result<(), ApiError> {
        Ok(())
    }

    async fn create_token(&self, _request: RequestId, _lifetime: Duration, _uses: u32) -> Result<String, ApiError> {
        Ok("token".to_owned())
    }

    async fn administer(
        &self,
        _: quorate_proto::rpc::cluster::ClusterRequest,
    ) -> Result<quorate_proto::rpc::Response, ApiError> {
        Ok(quorate_proto::rpc::Response::Done)
    }

    async fn list_tokens(&self) -> Result<Vec<TokenInfo>, ApiError> {
        Ok(Vec::new())
    }

    async fn revoke_token(&self, _request: RequestId, _id: String) -> Result<(), ApiError> {
        Ok(())
    }

    fn certify(
        &self,
        user: &str,
        id: Option<&str>,
        signing_request: &[u8],
        _: Option<std::time::Duration>,
    ) -> Result<(Bytes, Bytes), ApiError> {
        Ok((Bytes::from(format!("{user}{}", id.unwrap_or_default())), Bytes::copy_from_slice(signing_request)))
    }

    fn token_key(&self) -> Arc<dyn quorate_objects::identity::token::TokenKey> {
        Arc::new(crate::access::tests::TestKey::generate())
    }

    fn volumes(&self) -> &dyn VolumeBackend {
        self
    }
}

#[async_trait]
impl VolumeBackend for StubBackend {
    fn is_simulated(&self) -> bool {
        false
    }

    async fn standbys(
        &self,
        _snapshot: &Snapshot,
        _namespace: Option<&str>,
    ) -> Vec<quorate_proto::rpc::volume::StandbyStatus> {
        Vec::new()
    }

    async fn list(&self, _snapshot: &Snapshot, _namespace: Option<&str>) -> VolumeList {
        VolumeList::default()
    }

    async fn check_target(
        &self,
        _snapshot: &Snapshot,
        target: &BackupTarget,
        _credentials: &TargetCredentials,
    ) -> Result<BackupRepository, ApiError> {
        Ok(BackupRepository { target: target.id.clone(), ..BackupRepository::default() })
    }

    async fn read_backup(
        &self,
        _snapshot: &Snapshot,
        wanted: quorate_proto::rpc::volume::BackupPath,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        Ok(futures_util::stream::iter([Ok(wanted.path.into())]).boxed())
    }

    async fn snapshots(&self, _snapshot: &Snapshot, namespace: &str) -> Result<Vec<BackupSnapshot>, ApiError> {
        let volume = |claim: &str| BackedUpVolume {
            claim: claim.to_owned(),
            directory: claim.to_owned(),
            requested_bytes: 1 << 30,
            metadata: Some(ClaimMetadata {
                labels: [("app".to_owned(), "shop".to_owned())].into(),
                annotations: [("quorate.dev/backup-every".to_owned(), "6h".to_owned())].into(),
                ..ClaimMetadata::default()
            }),
            ..BackedUpVolume::default()
        };
        let volumes = vec![volume("db"), volume("wal")];
        let backup =
            |id: &str| BackupSnapshot { id: id.to_owned(), volumes: volumes.clone(), ..BackupSnapshot::default() };
        let mut backups = vec![backup("aa01"), backup("aa02")];
        if namespace == "reused" {
            // The claim was created again between the backups.
            backups[1].volumes[0].directory = "second".to_owned();
        }
        Ok(backups)
    }

    async fn site_objects(
        &self,
        _snapshot: &Snapshot,
        _namespace: &str,
        _id: Option<&str>,
        _now: i64,
    ) -> Result<SiteObjects, ApiError> {
        Ok(SiteObjects {
            images: std::collections::BTreeMap::new(),
            id: "cc01".to_owned(),
            time: 60,
            cluster: "7".to_owned(),
            revision: None,
            objects: site_backup::objects(),
        })
    }
}

/// An API server without objects.
pub(crate) static EMPTY_API: LazyLock<Api> = LazyLock::new(|| api(&MemoryStore::new(Snapshot::default())));

/// Creates an API server on top of an in-memory store.
pub(crate) fn api(memory: &Arc<MemoryStore>) -> Api {
    Api::new(
        Arc::clone(memory) as _,
        Arc::new(StubBackend),
        Arc::new(StubBackend),
        Arc::new(FakeClock::default()),
        Arc::new(SeededRandom::default()),
        settings(),
    )
}

pub(crate) fn user() -> Caller {
    Caller::local("anna")
}

/// Returns an HTTPS client with the certificate of the administrator `ada`.
pub(crate) fn client() -> crate::rest::Client {
    let access = Arc::clone(api(&MemoryStore::new(Snapshot::default())).access());
    crate::rest::Client { access, certificate: Some(crate::Credential::Administrator("ada".to_owned())), address: None }
}

pub(crate) fn caller(id: u128) -> Caller {
    Caller::Node { id: NodeId(id), name: Some(format!("n{id}")) }
}
