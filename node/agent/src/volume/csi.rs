//! CSI volumes: the kubelet's side of the Container Storage Interface.
//!
//! Pods only state which volumes they want, and wait briefly for the result. The calls to drivers
//! run in the background, one at a time for each volume. A pod that stops waiting therefore
//! interrupts no call, and a driver that hangs holds up nothing but its own volumes.
//!
//! Invariant: a volume that is published in this boot needs neither its driver nor the cluster to
//! stay available to its pod. It is unpublished only when the pod is released.

mod arguments;
mod context;
pub(crate) mod disk;
mod driver;
mod error;
mod expansion;
pub(crate) mod flex;
mod in_use;
mod layout;
mod limits;
mod operation;
pub(crate) mod ownership;
mod plan;
mod record;
mod report;
pub(crate) mod resolve;
mod service;
mod state;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::join3;
use parking_lot::Mutex;
use quorate_objects::{flex_volume, kinds::NODES, snapshot::Snapshot};
use quorate_plugins::registration::{Handler, Plugin, Refusal};
use quorate_proto::{
    clock::{Clock, Instant},
    limits::backoff::Backoff,
};
use quorate_runtime::{PodRef, Runtime, RuntimeError, Volume, VolumeSource};
use quorate_storage::csi::unique_name;
use quorate_task::{Next, Pass, PassResult, TaskError};
use tokio::{
    sync::{OnceCell, watch},
    time::timeout,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::{
    context::Context,
    disk::{DiskDriver, Host},
    driver::Driver,
    error::CsiError,
    layout::Layout,
    ownership::ChildCommand,
    record::Target,
    state::{Consumer, InUseEntry, MAX_RETRY_DELAY, State, Task, VolumeState},
};
use crate::{
    status::reporter::Reporter,
    volume::{
        plugin::{Published, VolumePlugin, VolumeStats},
        token::TokenSource,
    },
};

/// How long a pod waits for its volumes before it reports what it is waiting for.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The dependencies of [`CsiVolumes`].
pub(crate) struct CsiInputs {
    pub(crate) node: String,
    /// `None` if the node cannot run plugins.
    pub(crate) kubelet_dir: Option<PathBuf>,
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) reporter: Arc<dyn Reporter>,
    pub(crate) tokens: Arc<dyn TokenSource>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The CSI drivers and volumes of this node.
pub(crate) struct CsiVolumes {
    node: String,
    layout: Option<Layout>,
    state: watch::Sender<State>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Arc<dyn Clock>,
    /// The identity of this boot. It is set once the records are loaded.
    boot: OnceCell<String>,
    /// Moved into [`Self::run`], so that they end with it. They keep the agent's owner alive.
    cluster: Mutex<Option<ClusterHandles>>,
    stopped: CancellationToken,
    max_wait: Duration,
    fs_group_command: ChildCommand,
}

struct ClusterHandles {
    runtime: Arc<dyn Runtime>,
    reporter: Arc<dyn Reporter>,
    tokens: Arc<dyn TokenSource>,
}

struct CsiTask {
    volumes: Arc<CsiVolumes>,
    cluster: Option<ClusterHandles>,
    _stop_guard: DropGuard,
}

impl quorate_task::Task for CsiTask {
    const RETRY: Backoff = Backoff::fixed(MAX_RETRY_DELAY);

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let volumes = &self.volumes;
        let Some(layout) = volumes.layout.clone() else { return Ok(Next::Done) };
        let boot = volumes.load(&layout).await.map_err(TaskError::new)?;
        let Some(cluster) = self.cluster.take() else { return Ok(Next::Done) };
        for error in volumes.state.borrow().damaged.values() {
            pass.failed_permanently(error);
        }
        let context = Context {
            node: volumes.node.clone(),
            layout,
            boot,
            state: volumes.state.clone(),
            snapshots: volumes.snapshots.clone(),
            clock: Arc::clone(&volumes.clock),
            runtime: cluster.runtime,
            reporter: cluster.reporter,
            tokens: cluster.tokens,
            fs_group_command: volumes.fs_group_command,
            pass: pass.clone(),
            failing: Mutex::default(),
        };
        let activities = join3(
            operation::run_operations(&context),
            report::report_volumes_in_use(&context),
            report::report_drivers(&context),
        );
        pass.serve(activities).await;
        Ok(Next::Done)
    }
}

impl CsiVolumes {
    pub(crate) fn new(inputs: CsiInputs) -> Arc<Self> {
        let CsiInputs { node, kubelet_dir, snapshots, runtime, reporter, tokens, clock } = inputs;
        let disks = kubelet_dir.as_deref().map(|dir| DiskDriver::new(dir, Host::default()));
        let mut drivers = disks.map(Driver::built_in).unwrap_or_default();
        if kubelet_dir.is_some() {
            drivers.insert(flex_volume::DRIVER.to_owned(), Driver::flex(PathBuf::from(flex::PLUGIN_DIR)));
        }
        Arc::new(Self {
            node,
            layout: kubelet_dir.map(Layout),
            state: watch::Sender::new(State { drivers, ..State::default() }),
            snapshots,
            clock,
            boot: OnceCell::new(),
            cluster: Mutex::new(Some(ClusterHandles { runtime, reporter, tokens })),
            stopped: CancellationToken::new(),
            max_wait: MAX_WAIT,
            fs_group_command: ownership::own_command,
        })
    }

    /// Returns the task that calls the drivers and reports to the cluster. The mounts stay when it ends.
    /// On a node without a kubelet directory, it ends at once, and the node's `volumesInUse` stays.
    pub(crate) fn into_task(self: Arc<Self>) -> impl quorate_task::Task {
        // The reporter must not outlive the task, or it would keep the store open.
        let cluster = self.cluster.lock().take();
        CsiTask { _stop_guard: self.stopped.clone().drop_guard(), volumes: self, cluster }
    }

    /// Loads the records, unless that has been done. Returns the identity of this boot.
    async fn load(&self, layout: &Layout) -> Result<String, CsiError> {
        self.boot.get_or_try_init(|| self.restore(layout.clone())).await.cloned()
    }

    async fn restore(&self, dir: Layout) -> Result<String, CsiError> {
        let boot = layout::blocking(layout::boot_identity).await?;
        let current = boot.clone();
        let restored = layout::blocking(move || read_state(&dir, &current)).await?;
        self.state.send_modify(|state| {
            state.volumes = restored.volumes;
            state.damaged = restored.damaged;
        });
        Ok(boot)
    }

    /// Asks for a consumer's volume to be published. Returns the path at which it will be.
    async fn request(&self, consumer: &Arc<Consumer>) -> Result<PathBuf, CsiError> {
        let dir = self.layout.as_ref().ok_or(CsiError::NoKubeletDirectory)?;
        self.load(dir).await?;
        let key = consumer.key();
        let expected = {
            let state = self.state.borrow();
            if let Some(error) = state.damaged.get(&layout::record_name(&key)) {
                return Err(error.clone());
            }
            let record = state.volumes.get(&key).and_then(|volume| volume.record.as_ref());
            record.map(|record| dir.mount_points(record)).unwrap_or_default()
        };
        // Where a mount has vanished, the pod would write to the node's own disk.
        let path = dir.target_path(consumer.volume.is_block, &consumer.target());
        let lost = layout::blocking(move || unmounted(expected)).await?;
        self.state.send_modify(|state| {
            let volume = state.volumes.entry(key).or_default();
            volume.lost_mounts.extend(lost);
            volume.released.remove(&consumer.pod.uid);
            volume.consumers.insert(consumer.target(), Arc::clone(consumer));
        });
        Ok(path)
    }

    /// Returns why a consumer cannot use its volume, or `None` if it can.
    fn mount_error(&self, consumer: &Consumer) -> Option<CsiError> {
        let Some(layout) = &self.layout else { return Some(CsiError::NoKubeletDirectory) };
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let state = self.state.borrow();
        let unknown = VolumeState::default();
        let volume = state.volumes.get(&consumer.key()).unwrap_or(&unknown);
        if volume.is_published(layout, &consumer.target()) {
            return None;
        }
        let inputs = plan::Inputs { node: &self.node, layout, snapshot: &snapshot, now: self.clock.now() };
        Some(plan::explain_mount(&state, volume, consumer, inputs))
    }

    /// Returns whether a consumer's volume is published, or an attempt has failed since `start`.
    fn is_mount_settled(&self, state: &State, consumer: &Consumer, start: Instant) -> bool {
        let (Some(layout), Some(volume)) = (&self.layout, state.volumes.get(&consumer.key())) else { return true };
        let target = consumer.target();
        volume.is_published(layout, &target)
            || has_failed_since(volume, &Task::Stage, start)
            || has_failed_since(volume, &Task::Publish(target), start)
    }

    /// Waits for a condition, but not for long, and not beyond shutdown. The caller then looks at the
    /// state itself.
    async fn wait_briefly(&self, condition: impl FnMut(&State) -> bool + Send) {
        let mut changes = self.state.subscribe();
        let met = async move { changes.wait_for(condition).await.is_ok() };
        let _ = timeout(self.max_wait, self.stopped.run_until_cancelled(met)).await;
    }
}

#[async_trait]
impl VolumePlugin for CsiVolumes {
    fn handles(&self, source: &VolumeSource) -> bool {
        matches!(source, VolumeSource::Csi(_))
    }

    /// Also publishes, because that follows staging in the background anyway.
    async fn prepare(&self, pod: &PodRef, volumes: &[Volume]) -> Result<(), RuntimeError> {
        self.publish(pod, volumes).await.map(drop)
    }

    async fn publish(&self, pod: &PodRef, volumes: &[Volume]) -> Result<Published, RuntimeError> {
        let start = self.clock.now();
        let consumers = consumers(pod, volumes);
        let mut paths = BTreeMap::new();
        for consumer in &consumers {
            let path = self.request(consumer).await.map_err(|error| setup_error(consumer, &error))?;
            for name in &consumer.names {
                paths.insert(name.clone(), path.display().to_string());
            }
        }
        self.wait_briefly(|state| consumers.iter().all(|consumer| self.is_mount_settled(state, consumer, start))).await;
        for consumer in &consumers {
            if let Some(error) = self.mount_error(consumer) {
                return Err(setup_error(consumer, &error));
            }
        }
        // Republishing happens in the background, where its failure cannot disturb the pod.
        Ok(Published { paths, repeat_at: None })
    }

    /// Returns when the pod's volumes are unpublished. Unstaging follows in the background.
    async fn release(&self, uid: &str) -> Result<(), RuntimeError> {
        let Some(layout) = &self.layout else { return Ok(()) };
        self.load(layout).await.map_err(|error| error.to_runtime_error("failed to release CSI volumes"))?;
        let start = self.clock.now();
        self.state.send_if_modified(|state| {
            let mut is_known = false;
            for volume in state.volumes.values_mut() {
                if volume.held_targets().chain(volume.consumers.keys()).any(|target| target.pod_uid == uid) {
                    volume.consumers.retain(|target, _| target.pod_uid != uid);
                    volume.released.insert(uid.to_owned());
                    is_known = true;
                }
            }
            is_known
        });
        self.wait_briefly(|state| {
            held_by(state, uid)
                .iter()
                .all(|(volume, target)| has_failed_since(volume, &Task::Unpublish((*target).clone()), start))
        })
        .await;
        teardown_error(&self.state.borrow(), uid).map_or(Ok(()), Err)
    }

    /// Has the drivers measure now, because the caller caches the result.
    async fn measure(&self, pod: &PodRef) -> BTreeMap<String, VolumeStats> {
        let mut measured = BTreeMap::new();
        let Some(layout) = &self.layout else { return measured };
        let mut requested = Vec::new();
        self.state.send_if_modified(|state| {
            requested = state.request_measurements(layout, &pod.uid);
            !requested.is_empty()
        });
        self.wait_briefly(|state| requested.iter().all(|consumer| !state.is_measuring(consumer))).await;
        let state = self.state.borrow();
        for consumer in &requested {
            let Some(stats) = state.measurement(consumer) else { continue };
            measured.extend(consumer.names.iter().map(|name| (name.clone(), stats.clone())));
        }
        measured
    }

    async fn pods(&self) -> Result<Vec<String>, RuntimeError> {
        let Some(layout) = &self.layout else { return Ok(Vec::new()) };
        self.load(layout).await.map_err(|error| error.to_runtime_error("failed to list CSI volumes"))?;
        let mut uids = BTreeSet::new();
        for volume in self.state.borrow().volumes.values() {
            uids.extend(volume.held_targets().chain(volume.consumers.keys()).map(|target| target.pod_uid.clone()));
        }
        Ok(uids.into_iter().collect())
    }
}

#[async_trait]
impl Handler for CsiVolumes {
    async fn register(&self, plugin: &Plugin) -> Result<(), Refusal> {
        let driver = Driver::connect(plugin).await?;
        let snapshot = Arc::clone(&self.snapshots.borrow());
        limits::check_driver(&plugin.name, self.state.borrow().drivers.keys())?;
        if let Some(node) = snapshot.find(&NODES, None, &self.node) {
            limits::check_label_count(&driver.report, &node.object)?;
            driver.check_topology(&node.object, &snapshot)?;
        }
        tracing::info!(driver = %plugin.name, "registered a CSI driver");
        let prefix = unique_name(&plugin.name, "");
        self.state.send_modify(|state| {
            state.drivers.insert(plugin.name.clone(), Arc::new(driver));
            // What failed with the driver's previous instance is retried at once.
            for (_, volume) in state.volumes.iter_mut().filter(|(key, _)| key.starts_with(&prefix)) {
                volume.timers.retain(|_, timer| timer.failure.is_none());
            }
        });
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        self.state.send_if_modified(|state| {
            let is_current = state.drivers.get(&plugin.name).is_some_and(|driver| driver.socket == plugin.socket);
            if is_current {
                tracing::info!(driver = %plugin.name, "a CSI driver has deregistered");
                state.drivers.remove(&plugin.name);
                state.deregistered.insert(plugin.name.clone());
            }
            is_current
        });
    }
}

/// Builds the state of the volumes from their records. Blocks on I/O.
fn read_state(dir: &Layout, boot: &str) -> Result<State, CsiError> {
    let stored = dir.read_records()?;
    let mut state = State { damaged: stored.damaged, ..State::default() };
    for mut record in stored.records {
        let expected = dir.mount_points(&record);
        // A mount that still exists proves that only the daemon's container has restarted.
        let count = expected.len();
        let is_same_boot = record.boot == boot || unmounted(expected)?.len() < count;
        if !is_same_boot {
            record.invalidate();
        }
        // While a record exists, its entry is not withdrawn. But a node that was down may have been
        // taken out of service, and a single-node volume may have a new writer.
        // A report that lists a volume without a grant fails, and would hold up all other volumes.
        let is_trusted = !record.is_ungranted && (is_same_boot || record.allows_several_nodes);
        let entry = if is_trusted { InUseEntry::Reported } else { InUseEntry::Unknown };
        let key = unique_name(&record.driver, &record.handle);
        state.volumes.insert(key, VolumeState { record: Some(record), entry, ..VolumeState::default() });
    }
    Ok(state)
}

/// Returns those of `paths` that are not mount points. Blocks on I/O.
fn unmounted(paths: Vec<PathBuf>) -> Result<Vec<PathBuf>, CsiError> {
    let mut missing = Vec::new();
    for path in paths {
        if !layout::is_mounted(&path)? {
            missing.push(path);
        }
    }
    Ok(missing)
}

/// Returns one consumer for each distinct CSI volume of a pod.
fn consumers(pod: &PodRef, volumes: &[Volume]) -> Vec<Arc<Consumer>> {
    let mut by_name: BTreeMap<(&str, &str), Consumer> = BTreeMap::new();
    for volume in volumes {
        let VolumeSource::Csi(source) = &volume.source else { continue };
        let consumer = by_name.entry((source.name.as_str(), source.handle.as_str())).or_insert_with(|| Consumer {
            pod: pod.clone(),
            volume: (**source).clone(),
            group: None,
            names: Vec::new(),
        });
        // The names share one mount, so it must be writable if any of them is.
        consumer.volume.read_only &= source.read_only;
        consumer.group = consumer.group.or(volume.group);
        consumer.names.push(volume.name.clone());
    }
    by_name.into_values().map(Arc::new).collect()
}

fn has_failed_since(volume: &VolumeState, task: &Task, start: Instant) -> bool {
    volume.failure(task).is_some_and(|failure| failure.time >= start)
}

/// Returns the volumes that may be published for a pod, each with the pod's target.
fn held_by<'a>(state: &'a State, uid: &str) -> Vec<(&'a VolumeState, &'a Target)> {
    let mut held = Vec::new();
    for volume in state.volumes.values() {
        held.extend(volume.held_targets().filter(|target| target.pod_uid == uid).map(|target| (volume, target)));
    }
    held
}

fn setup_error(consumer: &Consumer, error: &CsiError) -> RuntimeError {
    error.to_runtime_error(format!("MountVolume.SetUp failed for volume {:?}", consumer.volume.name))
}

/// Returns why a released pod still has a volume, or `None` if it has none.
fn teardown_error(state: &State, uid: &str) -> Option<RuntimeError> {
    let (volume, target) = held_by(state, uid).into_iter().next()?;
    let driver = volume.record.as_ref().map_or("", |record| record.driver.as_str());
    let error = plan::explain(state, volume, driver, &Task::Unpublish(target.clone()));
    Some(error.to_runtime_error(format!("UnmountVolume.TearDown failed for volume {:?}", target.name)))
}
