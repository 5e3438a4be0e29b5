//! The task that reports the free space for this node's volumes, and the volumes that are short of space.
//!
//! It compares each measurement with the stored figure, so a restart repeats no report.
//!
//! Invariant: a volume that cannot be measured is a problem of its claim. It never fails the task, because a
//! pod can cause that.

mod listing;
mod standbys;

use std::{
    collections::BTreeMap,
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_agent::Reporter;
use quorate_objects::{kinds::PERSISTENTVOLUMES, node_fault::NodeFault, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::Instant,
    error::chain,
    kv::txn::Document,
    limits::backoff::Backoff,
    rpc::{StatusUpdate, storage::SpaceReport},
};
use quorate_state::faults::NodeFaults;
use quorate_storage::{
    in_place, persistent_volume,
    replicated_volume::{DIRECTORY, MOUNTS, Slot},
    volume_space,
};
use quorate_task::{Next, Pass, PassResult, Runner, Task};
use quorate_volume::{error::VolumeError, files, space::Space};
use serde_json::json;

pub use self::{listing::list, standbys::list as list_standbys};
use super::{MetricsReader, reports::NodeReports};
use crate::volume_meter::{FileSystem, VolumeMeter, place_of};

/// Interval at which the free space is measured and compared.
const INTERVAL: Duration = Duration::from_secs(15);

/// Interval at which a node that has just joined looks for its Node, so that the scheduler soon knows its space.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of updates in one report. The others follow with the next pass.
const MAX_UPDATES: usize = 256;

/// Maximum number of claims in a condition of the Node.
const MAX_LISTED_CLAIMS: usize = 16;

/// Starts the task. A simulated node has no volumes to measure.
pub fn spawn(
    reports: &NodeReports,
    data_dir: &Path,
    reporter: Arc<dyn Reporter>,
    faults: &NodeFaults,
    runner: &Runner,
) {
    if reports.reader.simulated {
        return;
    }
    let monitor = SpaceMonitor {
        reader: reports.reader.clone(),
        meter: reports.volume_meter.clone(),
        data_dir: data_dir.to_owned(),
        reporter,
        faults: faults.clone(),
        warned_at: BTreeMap::new(),
    };
    let (reader, meter, data_dir) = (monitor.reader.clone(), monitor.meter.clone(), monitor.data_dir.clone());
    #[expect(clippy::disallowed_methods, reason = "it supervises measurements that overlap")]
    runner.spawn_server("volume_meter", move |_| async move {
        meter.run(&data_dir, reader.local.node, &reader.snapshots, &*reader.clock).await;
    });
    // The task fails if the node cannot measure its free space, or report the [space of its
    // volumes](volumes.md#local-volumes).
    // Manual: problems/tasks
    runner.spawn("volume_space", monitor);
}

struct SpaceMonitor {
    reader: MetricsReader,
    meter: VolumeMeter,
    data_dir: PathBuf,
    reporter: Arc<dyn Reporter>,
    faults: NodeFaults,
    warned_at: BTreeMap<String, Instant>,
}

impl Task for SpaceMonitor {
    const RETRY: Backoff = Backoff::new(JOIN_INTERVAL, INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let has_joined = self.reader.snapshots.borrow().node_by_id(self.reader.local.node).is_some();
        let without_room = list_claims(&self.reader.snapshots.borrow(), &self.meter.without_room_for_copy());
        self.faults.set(NodeFault::RestoreSpaceLacking, without_room);
        let reported = self.report().await;
        let mut warned_at = std::mem::take(&mut self.warned_at);
        let warned = self.warn_of_failures(&mut warned_at).await;
        self.warned_at = warned_at;
        reported.and(warned).map_err(|error| chain(&*error))?;
        Ok(Next::After(if has_joined { INTERVAL } else { JOIN_INTERVAL }))
    }
}

impl SpaceMonitor {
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

/// Returns the claims of volumes as the message of a fault lists them, or `None` if there are none.
fn list_claims(snapshot: &Snapshot, volumes: &[String]) -> Option<String> {
    let claim_of = |volume: &String| {
        let volume = &snapshot.find(&PERSISTENTVOLUMES, None, volume)?.object;
        // The restore of a project writes to a separate volume only if that is empty, so it needs no second copy.
        if persistent_volume::bound_claim(snapshot, volume).is_some_and(|claim| in_place::is_separate(&claim.object)) {
            return None;
        }
        let claim = volume.as_volume().claim_ref();
        Some(format!("{}/{}", claim.namespace()?, claim.name()?))
    };
    let claims: Vec<String> = volumes.iter().filter_map(claim_of).take(MAX_LISTED_CLAIMS).collect();
    (!claims.is_empty()).then(|| claims.join(" "))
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
