//! Test fixtures: a single-node cluster whose fake store applies the agent's reports and feeds them
//! back as snapshots.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use quorate_objects::{
    image::template_owner,
    kinds::{Kind, PERSISTENTVOLUMES, PODS, REPLICASETS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Clock,
    kv::txn::{Revision, Txn},
    rpc::{StatusUpdate, image::TemplateImage},
    testing::ConstantRandom,
};
use quorate_runtime::{Runtime, RuntimeError, testing::uid};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Agent, AgentDependencies, Config, EndpointDrain, ImagePeers, LocalEndpoint, ReportError, Reporter,
    image::{ImageOffer, check_architecture},
};

/// An in-memory store for one agent.
pub(crate) struct FakeStore {
    snapshots: watch::Sender<Arc<Snapshot>>,
    pub(crate) updates: Mutex<Vec<StatusUpdate>>,
    /// Simulates a partition by rejecting all reports.
    pub(crate) partitioned: Mutex<bool>,
    /// The revision up to which removed endpoints have been drained.
    pub(crate) drained: watch::Sender<Revision>,
    /// Other nodes, which serve their images.
    pub(crate) others: Mutex<Vec<(String, Arc<dyn Runtime>)>>,
}

impl FakeStore {
    pub(crate) fn new() -> Arc<Self> {
        let (snapshots, _) = watch::channel(Arc::default());
        let store = Arc::new(Self {
            snapshots,
            updates: Mutex::default(),
            partitioned: Mutex::new(false),
            drained: watch::Sender::new(Revision(u64::MAX)),
            others: Mutex::default(),
        });
        store.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
        store
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.subscribe()
    }

    fn change(&self, change: impl FnOnce(&Snapshot) -> Txn) {
        self.snapshots.send_modify(|current| {
            let mut next = Snapshot::clone(current);
            next.commit(&change(current)).unwrap();
            *current = Arc::new(next);
        });
    }

    pub(crate) fn put(&self, object: Value) {
        let object = Object::from_value(object).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        self.change(|_| Txn::new().put(key, object.to_document()));
    }

    /// Creates a pod in namespace `shop`, bound to node `n1`.
    pub(crate) fn pod(&self, name: &str, mut spec: Value) {
        spec["nodeName"] = json!("n1");
        self.put(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "uid": uid(name)}, "spec": spec}));
    }

    /// Creates a pod of a ReplicaSet, and the ReplicaSet if necessary.
    pub(crate) fn pod_of(&self, set: &str, name: &str, mut spec: Value) {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        if snapshot.find(&REPLICASETS, Some("shop"), set).is_none() {
            self.put(json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": set, "namespace": "shop", "uid": set}}));
        }
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": set, "uid": set, "controller": true});
        spec["nodeName"] = json!("n1");
        self.put(json!({"apiVersion": "v1", "kind": "Pod", "spec": spec,
            "metadata": {"name": name, "namespace": "shop", "uid": uid(name), "ownerReferences": [owner]}}));
    }

    pub(crate) fn patch(&self, name: &str, patch: &Value) {
        let key = PODS.key(Some("shop"), name).unwrap();
        self.change(|snapshot| match snapshot.get(&key) {
            Some(stored) => {
                let mut object = stored.object.clone();
                object.merge(patch);
                Txn::new().put(key.clone(), object.to_document())
            }
            None => Txn::new(),
        });
    }

    /// Starts a graceful deletion. The pod is removed when the agent reports it as cleaned up.
    pub(crate) fn delete(&self, name: &str, grace: u32) {
        let deletion = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": grace});
        self.patch(name, &json!({ "metadata": deletion }));
    }

    /// Removes a pod immediately.
    pub(crate) fn force_delete(&self, name: &str) {
        let key = PODS.key(Some("shop"), name).unwrap();
        self.change(|_| Txn::new().delete(key));
    }

    /// Pins the first image that a pod of a ReplicaSet reports.
    fn pin_image(&self, pod: &str, container: &str, image: &TemplateImage, gone: Option<&TemplateImage>) {
        self.change(|snapshot| {
            let pod = snapshot.find(&PODS, Some("shop"), pod);
            let Some(set) = pod.and_then(|pod| template_owner(&pod.object, snapshot)) else { return Txn::new() };
            if quorate_objects::image::pinned(&set.object, container, &image.name, snapshot).as_ref() != gone {
                return Txn::new();
            }
            let mut object = set.object.clone();
            object.set(
                &["metadata", "annotations", &quorate_objects::image::pin_annotation(container)],
                image.to_string(),
            );
            Txn::new().put(set.key.clone(), object.to_document())
        });
    }

    pub(crate) fn status(&self, name: &str) -> Option<Value> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let stored = snapshot.find(&PODS, Some("shop"), name)?;
        Some(stored.object.at(&["status"]).cloned().unwrap_or(Value::Null))
    }

    /// Waits until a predicate holds for the store.
    pub(crate) async fn until(&self, what: &str, predicate: impl Fn(&Self) -> bool) {
        let mut changes = self.watch();
        let waited = tokio::time::timeout(Duration::from_secs(90), async {
            while !predicate(self) {
                changes.changed().await.unwrap();
            }
        });
        if waited.await.is_err() {
            let snapshot = Arc::clone(&self.snapshots.borrow());
            let pods: Vec<String> = snapshot.list(&PODS).map(|pod| pod.object.to_string()).collect();
            panic!("timed out after 90 s waiting until {what}; pods: {pods:#?}; events: {:#?}", self.events());
        }
    }

    pub(crate) async fn until_ready(&self, name: &str) {
        self.until(&format!("{name} is ready"), |store| {
            store.status(name).is_some_and(|status| condition(&status, "Ready") == "True")
        })
        .await;
    }

    /// Returns `reason message` for every event, in order.
    pub(crate) fn events(&self) -> Vec<String> {
        let updates = self.updates.lock();
        let events = updates.iter().filter_map(|update| match update {
            StatusUpdate::Event { event } => serde_json::from_slice::<Value>(&event.0).ok(),
            _ => None,
        });
        let text = |event: &Value, field: &str| event[field].as_str().unwrap_or_default().to_owned();
        events.map(|event| format!("{} {}", text(&event, "reason"), text(&event, "message"))).collect()
    }
}

pub(crate) fn condition(status: &Value, kind: &str) -> String {
    let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    let found = conditions.into_iter().find(|condition| condition["type"] == kind);
    found.map_or_else(String::new, |condition| condition["status"].as_str().unwrap_or_default().to_owned())
}

#[async_trait]
impl Reporter for Arc<FakeStore> {
    async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError> {
        if *self.partitioned.lock() {
            return Err(ReportError("no node is reachable".into()));
        }
        // Record the updates first, so that a test that sees a status also sees the events sent
        // with it.
        self.updates.lock().extend(updates.iter().cloned());
        for update in &updates {
            match update {
                StatusUpdate::Pod { name, status, .. } => {
                    let status: Value = serde_json::from_slice(&status.0).unwrap();
                    self.patch(name, &json!({ "status": status }));
                }
                StatusUpdate::PodTerminated { name, .. } => self.force_delete(name),
                StatusUpdate::VolumeRemoved { volume, .. } => {
                    let key = PERSISTENTVOLUMES.key(None, volume).unwrap();
                    self.change(|_| Txn::new().delete(key));
                }
                StatusUpdate::Image { name, container, image, .. } => self.pin_image(name, container, image, None),
                StatusUpdate::ImageReplaced { name, container, image, gone, .. } => {
                    self.pin_image(name, container, image, Some(&**gone));
                }
                StatusUpdate::Event { .. }
                | StatusUpdate::Node { .. }
                | StatusUpdate::CsiDrivers { .. }
                | StatusUpdate::DraDriverRemoved { .. }
                | StatusUpdate::VolumeSpace(_)
                | StatusUpdate::ClaimExpansion { .. } => {}
            }
        }
        // Wake the tests that are waiting for an event.
        self.snapshots.send_modify(|_| {});
        Ok(())
    }
}

#[async_trait]
impl EndpointDrain for Arc<FakeStore> {
    async fn wait_until_drained(&self, revision: Revision) {
        self.drained.subscribe().wait_for(|withdrawn| *withdrawn >= revision).await.unwrap();
    }
}

#[async_trait]
impl ImagePeers for Arc<FakeStore> {
    async fn image(&self, id: &str, except: &BTreeSet<String>) -> Result<(String, ImageOffer), RuntimeError> {
        let others = self.others.lock().clone();
        let mut missing = RuntimeError::NotFound("no reachable node has the image".to_owned());
        for (name, runtime) in others.into_iter().filter(|(name, _)| !except.contains(name)) {
            let Some(image) = runtime.image(id).await? else { continue };
            match check_architecture(&image, "amd64") {
                Ok(()) => {
                    let archive = runtime.export(id).await?;
                    return Ok((name, ImageOffer::new(Vec::new(), |_| archive)));
                }
                Err(mismatch) => missing = mismatch,
            }
        }
        Err(missing)
    }

    async fn is_held_by_preceding_node(&self, id: &str) -> bool {
        self.image(id, &BTreeSet::new()).await.is_ok()
    }
}

/// A running agent. Dropping it stops the agent and leaves its containers running.
pub(crate) struct RunningAgent {
    pub(crate) token_key: Arc<CountingKey>,
    pub(crate) agent: Agent,
    /// The local endpoints that the agent publishes.
    pub(crate) local_endpoints: watch::Receiver<Vec<LocalEndpoint>>,
    /// Stands in for the daemon's list of replicated volumes, which is empty at first.
    pub(crate) replicated_mounts: watch::Sender<quorate_runtime::ReplicatedMounts>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl RunningAgent {
    pub(crate) fn start(runtime: Arc<dyn Runtime>, store: &Arc<FakeStore>, clock: Arc<dyn Clock>) -> Self {
        Self::start_in(runtime, store, clock, None)
    }

    /// Starts an agent that serves plugins if it has a kubelet directory.
    pub(crate) fn start_in(
        runtime: Arc<dyn Runtime>,
        store: &Arc<FakeStore>,
        clock: Arc<dyn Clock>,
        kubelet_dir: Option<std::path::PathBuf>,
    ) -> Self {
        let config = Config {
            cluster: quorate_proto::ids::ClusterId(1),
            node: "n1".to_owned(),
            host_address: [192, 0, 2, 1].into(),
            ipv6: crate::Ipv6Config::default(),
            dns: [10, 213, 0, 10].into(),
            zone: "cluster.local".to_owned(),
            allowed_unsafe_sysctls: vec!["net.core.*".parse().unwrap()],
            drain: Duration::from_secs(60),
            parallel_starts: 3,
            kubelet_dir,
        };
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let reporter: Arc<dyn Reporter> = Arc::new(Arc::clone(store));
        let random = Arc::new(ConstantRandom(0));
        let (snapshots, withdrawal) = (store.watch(), Arc::new(Arc::clone(store)));
        let peers = Arc::new(Arc::clone(store));
        let (presence, endpoint_updates) = watch::channel(Vec::new());
        let token_key = Arc::new(CountingKey::default());
        let replicated_mounts = watch::Sender::new(quorate_runtime::ReplicatedMounts::new());
        let parts = AgentDependencies {
            config,
            runtime,
            snapshots,
            replicated_mounts: replicated_mounts.subscribe(),
            reporter,
            withdrawal,
            network_gate: None,
            peers,
            tokens: Arc::new(crate::LocalTokenSigner {
                key: Arc::clone(&token_key) as _,
                clock: Arc::new(quorate_proto::testing::FakeClock::default()),
                random: Arc::new(quorate_proto::testing::CountingRandom::new(0)),
            }),
            presence,
            clock,
            random,
            verify_incremental: false,
            task_registry: Default::default(),
        };
        let agent = Agent::start(parts, &tasks, &shutdown);
        Self { agent, token_key, local_endpoints: endpoint_updates, replicated_mounts, tasks, shutdown }
    }

    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        self.tasks.close();
        let stopped = tokio::time::timeout(Duration::from_secs(60), self.tasks.wait()).await;
        assert!(stopped.is_ok(), "a task did not stop with the agent");
    }
}

impl Drop for RunningAgent {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// A token key that counts its signatures, which are empty.
#[derive(Default)]
pub(crate) struct CountingKey {
    pub(crate) signed: std::sync::atomic::AtomicUsize,
}

impl quorate_objects::identity::token::TokenKey for CountingKey {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, quorate_proto::error::ApiError> {
        self.signed.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        Ok(Vec::new())
    }

    fn public_key(&self) -> Result<Vec<u8>, quorate_proto::error::ApiError> {
        Ok(Vec::new())
    }
}
