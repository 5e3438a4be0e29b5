//! The task that reports the free space for this node's volumes, and the volumes that outgrow their request.
//!
//! It compares each measurement with the stored figure, so a restart repeats no report.

mod listing;

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_agent::Reporter;
use quorate_objects::{
    feature_gate, object::Object, persistent_volume, release::Release, replicated_volume::Slot, snapshot::Snapshot,
    volume_space,
};
use quorate_proto::{
    error::chain,
    rpc::{StatusUpdate, storage::SpaceReport},
    task_health::TaskHandle,
};
use quorate_volume::{error::VolumeError, files, space::Space};
use tokio_util::sync::CancellationToken;

pub(crate) use self::listing::list;
use crate::{
    metrics::{MetricsReader, reports::NodeReports, volume_meter::VolumeMeter},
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
            loop {
                let has_joined = snapshots.borrow().node_by_id(local.node).is_some();
                let failure = self.report().await.err().map(|error| chain(&*error));
                match failure.or_else(|| self.meter.failure()) {
                    Some(error) => task.failed(error),
                    None => task.succeeded(),
                }
                tokio::time::sleep(if has_joined { INTERVAL } else { JOIN_INTERVAL }).await;
            }
        };
        tokio::select! {
            () = self.meter.run(&self.data_dir, local.node, snapshots, &**clock) => {}
            () = reporting => {}
        }
    }

    async fn report(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let free_bytes = free_bytes(&self.data_dir).await?;
        let snapshot = Arc::clone(&self.reader.snapshots.borrow());
        let Some(node) = snapshot.node_by_id(self.reader.local.node) else { return Ok(()) };
        // An older member cannot decode the update, and would let any editor of Nodes forge its result.
        if feature_gate::member_before(&snapshot, Release::V0_3).is_some() {
            return Ok(());
        }
        let reports = plan(&snapshot, &node.object, free_bytes, |volume| self.meter.used_bytes(volume));
        if reports.is_empty() {
            return Ok(());
        }
        let updates = reports.into_iter().take(MAX_UPDATES).map(StatusUpdate::VolumeSpace).collect();
        self.reporter.report(updates).await.map_err(|error| error.0)
    }
}

/// Measures the file system on which a new volume would be created.
async fn free_bytes(data_dir: &Path) -> Result<u64, VolumeError> {
    let volumes = data_dir.join(persistent_volume::path(""));
    let exists = files::blocking("inspect", &volumes, Path::try_exists).await?;
    let space = Space::measure(if exists { volumes.as_path() } else { data_dir }).await?;
    Ok(space.free_bytes)
}

/// Returns the measurements that differ widely from the stored figures.
fn plan(
    snapshot: &Snapshot,
    node: &Object,
    free_bytes: u64,
    used_bytes: impl Fn(&str) -> Option<u64>,
) -> Vec<SpaceReport> {
    let mut reports = Vec::new();
    if volume_space::is_free_space_stale(volume_space::free_bytes(node), free_bytes) {
        reports.push(SpaceReport::Free { bytes: free_bytes });
    }
    for volume in persistent_volume::on_node(snapshot, node).map(|stored| &stored.object) {
        let Some(measured) = used_bytes(volume.name()) else { continue };
        let stored = volume_space::used_bytes(volume);
        let bytes = if Slot::of(volume).is_some() {
            // It cannot outgrow its file system. A stored figure dates from before its migration.
            None
        } else {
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
