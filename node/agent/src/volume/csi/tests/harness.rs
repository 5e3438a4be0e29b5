//! A node with a fake driver, a kubelet directory of its own, and a cluster that stores its reports.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use quorate_objects::{
    kinds::{Kind, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    object::Object,
};
use quorate_plugins::{
    grpc,
    registration::{Handler as _, Plugin},
};
use quorate_process::Program;
use quorate_proto::{
    rpc::StatusUpdate,
    testing::{CountingRandom, FakeClock},
};
use quorate_runtime::{
    ContainerSpec, CsiVolume, FsGroup, PodRef, Runtime, SandboxSpec, SeLinuxLabel, Volume, VolumeSource,
    simulated::{Config, Simulated},
    testing::TestClock,
};
use quorate_storage::{
    csi::{attachment_name, is_in_use, unique_name},
    single_writer::{OBSERVED_GENERATION, apply_in_use_report},
};
use quorate_task::Runner;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::task::TaskTracker;

use super::fake_driver::FakeDriver;
use crate::{
    LocalTokenSigner, ReportError, Reporter,
    pod::BoundPod,
    testing::{CountingKey, FakeStore},
    volume::{
        csi::{CsiInputs, CsiVolumes, driver::Capability, layout::Layout, ownership, resolve},
        plugin::VolumePlugin as _,
    },
};

pub(super) const DRIVER: &str = "fake.example.com";
pub(super) const HANDLE: &str = "abc";

/// The `fsGroup` whose application never ends.
pub(super) const HANGING_GROUP: u32 = 9999;

/// The variable with the group and the path for a child process that applies `fsGroup`.
const CHILD_VARIABLE: &str = "QUORATE_TEST_FS_GROUP";

const DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Applies the reports about CSI, and records all of them in the store.
struct Cluster(Arc<FakeStore>);

#[async_trait]
impl Reporter for Cluster {
    async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError> {
        Reporter::report(&self.0, updates.clone()).await?;
        for update in updates {
            match update {
                StatusUpdate::Node { status } => {
                    let status: Value = serde_json::from_slice(&status.0).unwrap();
                    let listed = serde_json::from_value(status["volumesInUse"].clone()).unwrap();
                    let mut node = find(&self.0, &NODES, None, "n1").unwrap();
                    apply_in_use_report(&mut node, listed, status[OBSERVED_GENERATION].as_u64());
                    self.0.put(node.into_value());
                }
                StatusUpdate::CsiDrivers { drivers } => {
                    let mut listed = Vec::new();
                    for driver in drivers {
                        patch(&self.0, &NODES, None, "n1", &json!({"metadata": {"labels": driver.topology}}));
                        let keys: Vec<&String> = driver.topology.keys().collect();
                        listed.push(json!({
                            "name": driver.name, "nodeID": driver.node_id, "topologyKeys": keys,
                            "allocatable": {"count": driver.max_volumes},
                        }));
                    }
                    self.0.put(json!({
                        "apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": "n1"},
                        "spec": {"drivers": listed},
                    }));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

pub(super) fn find(store: &FakeStore, kind: &Kind, namespace: Option<&str>, name: &str) -> Option<Object> {
    let snapshot = Arc::clone(&store.watch().borrow());
    snapshot.find(kind, namespace, name).map(|stored| stored.object.clone())
}

pub(super) fn patch(store: &FakeStore, kind: &Kind, namespace: Option<&str>, name: &str, change: &Value) {
    let mut object = find(store, kind, namespace, name).unwrap();
    object.merge(change);
    store.put(object.into_value());
}

/// Polls until `attempt` returns true.
pub(super) async fn until(what: &str, mut attempt: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !attempt().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// A pod with one CSI volume, named `data`.
pub(super) struct TestPod {
    pub(super) reference: PodRef,
    pub(super) volumes: [Volume; 1],
}

impl TestPod {
    fn new(bound: BoundPod, source: CsiVolume, group: Option<u32>) -> Self {
        let group = group.map(|id| FsGroup { id, always: true });
        let volume = Volume { name: "data".to_owned(), source: VolumeSource::Csi(Box::new(source)), group };
        Self { reference: bound.reference, volumes: [volume] }
    }
}

pub(super) struct TestNode {
    pub(super) dir: TempDir,
    pub(super) store: Arc<FakeStore>,
    pub(super) driver: Arc<FakeDriver>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) csi: Arc<CsiVolumes>,
    daemon: JoinHandle<()>,
}

impl TestNode {
    /// Starts a node with a registered driver, and the attached volume `pv` of the claim `data`.
    pub(super) async fn start(capabilities: &[Capability]) -> Self {
        let (dir, store) = (tempfile::tempdir().unwrap(), FakeStore::new());
        store.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "node"}}));
        store.put(json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data", "namespace": "shop", "uid": "claim"},
            "spec": {"volumeName": "pv"}, "status": {"capacity": {"storage": "1Ki"}},
        }));
        store.put(json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv"},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Ki"}, "mountOptions": ["noatime"],
                "csi": {"driver": DRIVER, "volumeHandle": HANDLE, "fsType": "ext4", "volumeAttributes": {"pool": "a"}},
            },
        }));
        store.put(json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment",
            "metadata": {"name": attachment_name(DRIVER, HANDLE, "n1")},
            "status": {"attached": true, "attachmentMetadata": {"lun": "3"}},
        }));
        let driver = Arc::new(FakeDriver::default());
        driver.state().capabilities = capabilities.to_vec();
        let listener = grpc::bind(&dir.path().join("csi.sock")).unwrap();
        let service: Arc<FakeDriver> = Arc::clone(&driver);
        TaskTracker::new().spawn(grpc::serve(listener, service));
        let config =
            Config { node: "n1".into(), pod_range: "10.214.1.0/24".parse().unwrap(), cpus: 4, memory: 8 << 30 };
        let simulated = Arc::new(Simulated::new(config, Arc::new(TestClock::new())));
        let runtime: Arc<dyn Runtime> = Arc::new(simulated);
        let csi = create(dir.path(), &store, &runtime);
        let daemon = TaskTracker::new().spawn(Runner::default().run("csi", Arc::clone(&csi).into_task()));
        let node = Self { dir, store, driver, runtime, csi, daemon };
        node.set_grant(true);
        node.register().await;
        node
    }

    pub(super) fn plugin(&self) -> Plugin {
        Plugin {
            name: DRIVER.to_owned(),
            endpoint: self.dir.path().join("csi.sock"),
            versions: vec!["1.0.0".to_owned()],
            socket: self.dir.path().join("registration.sock"),
        }
    }

    pub(super) async fn register(&self) {
        self.csi.register(&self.plugin()).await.unwrap();
    }

    /// Kills the daemon and starts another, with which no driver has registered yet.
    pub(super) async fn restart(&mut self) {
        self.kill().await;
        self.resume();
    }

    /// Like [`Self::restart`], but the driver's mounts and the boot end too.
    pub(super) async fn reboot(&mut self) {
        self.kill().await;
        self.driver.state().paths.clear();
        for path in self.records() {
            let mut record = read_json(&path);
            record["boot"] = json!("earlier");
            fs::write(path, record.to_string()).unwrap();
        }
        self.resume();
    }

    async fn kill(&mut self) {
        self.daemon.abort();
        assert!((&mut self.daemon).await.unwrap_err().is_cancelled());
    }

    fn resume(&mut self) {
        self.csi = create(self.dir.path(), &self.store, &self.runtime);
        self.daemon = TaskTracker::new().spawn(Runner::default().run("csi", Arc::clone(&self.csi).into_task()));
    }

    pub(super) fn records(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(Layout(self.dir.path().to_owned()).records_dir()).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    pub(super) fn set_grant(&self, is_granted: bool) {
        let grant = json!([{"name": unique_name(DRIVER, HANDLE), "devicePath": ""}]);
        patch(&self.store, &NODES, None, "n1", &json!({"status": {"volumesAttached": is_granted.then_some(grant)}}));
    }

    pub(super) fn is_in_use(&self) -> bool {
        is_in_use(&find(&self.store, &NODES, None, "n1").unwrap(), &unique_name(DRIVER, HANDLE))
    }

    pub(super) fn updates(&self) -> Vec<StatusUpdate> {
        self.store.updates.lock().clone()
    }

    /// Delivers an update to the cluster, as if it had been delayed.
    pub(super) async fn deliver(&self, update: StatusUpdate) {
        Cluster(Arc::clone(&self.store)).report(vec![update]).await.unwrap();
    }

    pub(super) fn patch_volume(&self, spec: &Value) {
        patch(&self.store, &PERSISTENTVOLUMES, None, "pv", &json!({"spec": spec}));
    }

    fn bound_pod(&self, name: &str) -> BoundPod {
        self.store.pod(name, json!({"containers": [{"name": "c", "image": "web"}]}));
        let snapshot = Arc::clone(&self.store.watch().borrow());
        BoundPod::from_stored(snapshot.find(&PODS, Some("shop"), name).unwrap(), "n1").unwrap()
    }

    /// Returns a pod that uses the claim.
    pub(super) fn pod(&self, name: &str, group: Option<u32>) -> TestPod {
        let bound = self.bound_pod(name);
        let claim = find(&self.store, &PERSISTENTVOLUMECLAIMS, Some("shop"), "data").unwrap();
        let volume = find(&self.store, &PERSISTENTVOLUMES, None, "pv").unwrap();
        let source = resolve::persistent(&self.store.watch().borrow(), "n1", &bound, &claim, &volume, false).unwrap();
        TestPod::new(bound, source, group)
    }

    pub(super) fn inline_pod(&self, name: &str, source: Value) -> TestPod {
        let bound = self.bound_pod(name);
        let source = serde_json::from_value(source).unwrap();
        let source = resolve::inline(&self.store.watch().borrow(), "n1", &bound, "data", &source).unwrap();
        TestPod::new(bound, source, None)
    }

    /// Starts a container of a pod, and returns its ID.
    pub(super) async fn start_container(&self, pod: &PodRef) -> String {
        let sandbox = SandboxSpec {
            pod: pod.clone(),
            attempt: 0,
            grace: Duration::ZERO,
            host_network: true,
            published_addresses: [].into(),
            hostname: pod.name.clone(),
            domain: None,
            fqdn_as_hostname: false,
            dns: None,
            hosts: Vec::new(),
            sysctls: BTreeMap::new(),
            share_processes: false,
            selinux: SeLinuxLabel::default(),
            user_namespace: false,
            pod_limits: None,
            cluster_dns: None,
        };
        self.runtime.start_sandbox(&sandbox).await.unwrap();
        let container = ContainerSpec {
            namespace: pod.namespace.clone(),
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            name: "c".to_owned(),
            image: "web".to_owned(),
            sandbox: self.runtime.list().await.unwrap().remove(0).id,
            ..ContainerSpec::default()
        };
        let id = self.runtime.create(&container).await.unwrap();
        self.runtime.start(&id).await.unwrap();
        id
    }

    /// Makes one attempt to mount a pod's volume, and returns its path.
    pub(super) async fn try_mount(&self, pod: &TestPod) -> Result<PathBuf, String> {
        let published = self.csi.publish(&pod.reference, &pod.volumes).await.map_err(|error| error.to_string())?;
        Ok(PathBuf::from(&published.paths["data"]))
    }

    pub(super) async fn mount(&self, pod: &TestPod) -> PathBuf {
        until("the volume is mounted", async || self.try_mount(pod).await.is_ok()).await;
        self.try_mount(pod).await.unwrap()
    }

    pub(super) async fn until_mount_fails(&self, pod: &TestPod, cause: &str) {
        until(cause, async || self.try_mount(pod).await.unwrap_err().contains(cause)).await;
    }

    pub(super) async fn release(&self, pod: &TestPod) {
        until("the pod is released", async || self.csi.release(&pod.reference.uid).await.is_ok()).await;
    }

    /// Waits until nothing of any volume is left in the driver, on disk or in the Node.
    pub(super) async fn until_clean(&self) {
        until("the volume is given up", async || self.records().is_empty() && !self.is_in_use()).await;
        assert!(self.driver.state().paths.is_empty());
        for dir in ["pods".to_owned(), format!("plugins/kubernetes.io/csi/{DRIVER}")] {
            assert_eq!(fs::read_dir(self.dir.path().join(&dir)).into_iter().flatten().count(), 0, "{dir}");
        }
    }
}

fn create(dir: &Path, store: &Arc<FakeStore>, runtime: &Arc<dyn Runtime>) -> Arc<CsiVolumes> {
    let tokens = LocalTokenSigner {
        key: Arc::new(CountingKey::default()),
        clock: Arc::new(FakeClock::default()),
        random: Arc::new(CountingRandom::new(0)),
    };
    let mut csi = CsiVolumes::new(CsiInputs {
        node: "n1".to_owned(),
        kubelet_dir: Some(dir.to_owned()),
        snapshots: store.watch(),
        runtime: Arc::clone(runtime),
        reporter: Arc::new(Cluster(Arc::clone(store))),
        tokens: Arc::new(tokens),
        clock: Arc::new(TestClock::new()),
    });
    let settings = Arc::get_mut(&mut csi).unwrap();
    settings.max_wait = Duration::from_millis(20);
    settings.fs_group_command = fs_group_command;
    csi
}

/// Returns a command that runs the test which calls [`act_as_fs_group_child`], because the test binary
/// has no `fs-group` command.
fn fs_group_command(path: &Path, group: FsGroup) -> Program {
    if group.id == HANGING_GROUP {
        return Program::new("sleep").arg("3600");
    }
    let command =
        Program::new(env::current_exe().unwrap()).env(CHILD_VARIABLE, format!("{} {}", group.id, path.display()));
    command.args(["--exact", "volume::csi::tests::root_mount_is_redone_if_it_vanishes_and_never_deleted_through"])
}

/// Applies `fsGroup` if this process was started for that. Returns whether it was.
pub(super) fn act_as_fs_group_child() -> bool {
    let Ok(arguments) = env::var(CHILD_VARIABLE) else { return false };
    let (id, path) = arguments.split_once(' ').unwrap();
    ownership::apply_fs_group(Path::new(path), id.parse().unwrap(), true).unwrap();
    true
}
