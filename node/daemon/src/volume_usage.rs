//! The task that reports the free space for this node's volumes, and the volumes that are short of space.
//!
//! It compares each measurement with the stored figure, so a restart repeats no report.
//!
//! Invariant: a volume that cannot be measured is a problem of its claim. It never fails the task, because a
//! pod can cause that.

mod listing;

use std::{
    collections::BTreeMap,
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_agent::Reporter;
use quorate_objects::{
    capability::Capability, feature_gate, kinds::PERSISTENTVOLUMES, object::Object, snapshot::Snapshot,
};
use quorate_proto::{
    clock::Instant,
    error::chain,
    kv::txn::Document,
    rpc::{StatusUpdate, storage::SpaceReport},
    task_health::TaskHandle,
};
use quorate_storage::{
    persistent_volume,
    replicated_volume::{DIRECTORY, MOUNTS, Slot},
    volume_space,
};
use quorate_volume::{error::VolumeError, files, space::Space};
use serde_json::json;
use tokio_util::sync::CancellationToken;

pub(crate) use self::listing::list;
use crate::{
    metrics::{
        MetricsReader,
        reports::NodeReports,
        volume_meter::{FileSystem, VolumeMeter, place_of},
    },
    task::Spawner,
};

/// Interval at which the free space is measured and compared.
const INTERVAL: Duration = Duration::from_secs(15);

/// Interval at which a node that has just joined looks for its Node, so that the scheduler soon knows its space.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of updates in one report. The others follow with the next pass.
const MAX_UPDATES: usize = 256;

/// Starts the task. A simulated node has no volumes to measure.
pub(crate) fn spawn(
    reports: &NodeReports,
    data_dir: &Path,
    reporter: Arc<dyn Reporter>,
    spawner: &Spawner,
    shutdown: &CancellationToken,
) {
    if reports.reader.simulated {
        return;
    }
    let monitor = SpaceMonitor {
        reader: reports.reader.clone(),
        meter: reports.volume_meter.clone(),
        data_dir: data_dir.to_owned(),
        reporter,
    };
    spawner.spawn_until("volume_space", shutdown, |task| monitor.run(task));
}

struct SpaceMonitor {
    reader: MetricsReader,
    meter: VolumeMeter,
    data_dir: PathBuf,
    reporter: Arc<dyn Reporter>,
}

impl SpaceMonitor {
    async fn run(self, task: TaskHandle) {
        let MetricsReader { local, snapshots, clock, .. } = &self.reader;
        let reporting = async {
            let mut warned_at = BTreeMap::new();
            loop {
                let has_joined = snapshots.borrow().node_by_id(local.node).is_some();
                let reported = self.report().await;
                let warned = self.warn_of_failures(&mut warned_at).await;
                match reported.and(warned) {
                    Ok(()) => task.succeeded(),
                    Err(error) => task.failed(chain(&*error)),
                }
                tokio::time::sleep(if has_joined { INTERVAL } else { JOIN_INTERVAL }).await;
            }
        };
        tokio::select! {
            () = self.meter.run(&self.data_dir, local.node, snapshots, &**clock) => {}
            () = reporting => {}
        }
    }

    /// Records an event for each claim whose volume cannot be measured, unless `warned_at` has a recent one.
    async fn warn_of_failures(
        &self,
        warned_at: &mut BTreeMap<String, Instant>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let now = self.reader.clock.now();
        warned_at.retain(|_, at| now.since(*at) < volume_space::UNMEASURED_INTERVAL);
        for (volume, error) in self.meter.failures() {
            if warned_at.contains_key(&volume) {
                continue;
            }
            tracing::warn!(%volume, %error, "failed to measure a volume");
            let event = failure_event(&self.reader.snapshots.borrow(), &volume, &error);
            if let Some(event) = event {
                self.reporter.report(vec![event]).await.map_err(|error| error.0)?;
            }
            warned_at.insert(volume, now);
        }
        Ok(())
    }

    async fn report(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let free_bytes = free_bytes(&self.data_dir).await?;
        let snapshot = Arc::clone(&self.reader.snapshots.borrow());
        let Some(node) = snapshot.node_by_id(self.reader.local.node) else { return Ok(()) };
        // An older member cannot decode the update, and would let any editor of Nodes forge its result.
        if feature_gate::member_without(&snapshot, Capability::VolumeUsage).is_some() {
            return Ok(());
        }
        let volumes = persistent_volume::on_node(&snapshot, &node.object);
        let slots: Vec<Slot> = volumes.filter_map(|volume| Slot::of(&volume.object)).collect();
        let file_systems = measure_file_systems(&self.data_dir, slots).await?;
        let reports = plan(&snapshot, &node.object, free_bytes, &file_systems, |volume| self.meter.used_bytes(volume));
        if reports.is_empty() {
            return Ok(());
        }
        let updates = reports.into_iter().take(MAX_UPDATES).map(StatusUpdate::VolumeSpace).collect();
        self.reporter.report(updates).await.map_err(|error| error.0)
    }
}

/// Returns the event that a volume cannot be measured, if it has a claim.
fn failure_event(snapshot: &Snapshot, volume: &str, error: &str) -> Option<StatusUpdate> {
    let claim = snapshot.find(&PERSISTENTVOLUMES, None, volume)?.object.as_volume().claim_ref();
    let (namespace, name, uid) = (claim.namespace()?, claim.name()?, claim.uid()?);
    let event = json!({
        "involvedObject":
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": namespace, "name": name, "uid": uid},
        "type": "Warning",
        "reason": volume_space::UNMEASURED_REASON,
        "message": error,
        "source": {"component": "kubelet"},
    });
    Some(StatusUpdate::Event { event: Document(event.to_string().into()) })
}

/// Measures the file system on which a new volume would be created.
async fn free_bytes(data_dir: &Path) -> Result<u64, VolumeError> {
    let volumes = data_dir.join(persistent_volume::path(""));
    let exists = files::blocking("inspect", &volumes, Path::try_exists).await?;
    let space = Space::measure(if exists { volumes.as_path() } else { data_dir }).await?;
    Ok(space.free_bytes)
}

/// Measures those of the replicated volumes that are mounted.
async fn measure_file_systems(data_dir: &Path, slots: Vec<Slot>) -> Result<BTreeMap<Slot, FileSystem>, VolumeError> {
    let mounts = data_dir.join(DIRECTORY).join(MOUNTS);
    files::blocking("measure the volumes in", &mounts, move |mounts| {
        let mut measured = BTreeMap::new();
        for slot in slots {
            if let Some(file_system) = FileSystem::measure(&mounts.join(slot.to_string()))? {
                measured.insert(slot, file_system);
            }
        }
        Ok(measured)
    })
    .await
}

/// Returns the measurements that differ widely from the stored figures.
fn plan(
    snapshot: &Snapshot,
    node: &Object,
    free_bytes: u64,
    file_systems: &BTreeMap<Slot, FileSystem>,
    used_bytes: impl Fn(&str) -> Option<u64>,
) -> Vec<SpaceReport> {
    let mut reports = Vec::new();
    if volume_space::is_free_space_stale(volume_space::free_bytes(node), free_bytes) {
        reports.push(SpaceReport::Free { bytes: free_bytes });
    }
    for volume in persistent_volume::on_node(snapshot, node).map(|stored| &stored.object) {
        let stored = volume_space::used_bytes(volume);
        let bytes = if let Some(slot) = Slot::of(volume) {
            let Some(measured) = file_systems.get(&slot) else { continue };
            let total_bytes = measured.used_bytes.saturating_add(measured.available_bytes);
            volume_space::next_replicated_used_bytes(stored, measured.used_bytes, total_bytes)
        } else if place_of(snapshot, volume).is_some() {
            None // The request of a volume in place is nominal.
        } else {
            let Some(measured) = used_bytes(volume.name()) else { continue };
            // The capacity follows the claim's request, and a worker does not see a claim without a pod.
            volume_space::next_used_bytes(stored, measured, volume_space::capacity_bytes(volume))
        };
        if bytes != stored {
            reports.push(SpaceReport::Used { volume: volume.name().to_owned(), uid: volume.uid().to_owned(), bytes });
        }
    }
    reports
}

#[cfg(test)]
mod tests;
