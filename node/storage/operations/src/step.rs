//! The context of a step that a node runs: its operation, its directories, its progress and its errors.

pub(crate) mod driver;
pub(crate) mod expired_freezes;
pub(crate) mod freeze;
pub(crate) mod mounts;

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_agent::{Agent, VolumeUserError};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, record::RecordError, snapshot::Snapshot};
use quorate_offload::FairSlots;
use quorate_peer::PeerTransport;
use quorate_proto::{clock::Clock, ids::NodeId, random::Random, rpc::volume::Progress};
use quorate_runtime::ReplicatedMounts;
use quorate_storage::{
    in_place::InPlace,
    standby::TRACK_WRITES,
    volume_backup,
    volume_operation::{Operation, OperationVolume},
};
use quorate_volume::{
    capture::{Capture, Original},
    error::VolumeError,
    layout::{Fate, Layout, WorkDir},
};
use thiserror::Error;
use tokio::sync::watch;

use super::{
    calls::{CallError, Report, RepositoryAccess, VolumeCalls},
    replicated::{HostMachine, MachineError},
    standby_state::Standbys,
};

/// Time for which a restore retries a target that it has not reached yet, and any transfer since its last progress.
pub(crate) const TRANSFER_PATIENCE: Duration = Duration::from_mins(15);

/// The parts of a node that its steps use. Cheap to clone.
#[derive(Clone)]
pub struct VolumeHost {
    /// This node's ID.
    pub own: NodeId,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// Reports and freezes the users of a volume.
    pub agent: Agent,
    /// The snapshots that the agent gets.
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    /// The client for this node's steps.
    pub calls: VolumeCalls,
    /// Carries the copies of moving volumes.
    pub links: Arc<dyn PeerTransport>,
    /// The node's part in standbys.
    pub standbys: Standbys,
    /// The source of seeds.
    pub random: Arc<dyn Random>,
    /// The cluster's clock.
    pub clock: Arc<dyn Clock>,
    /// The replicated volumes that this node has mounted.
    pub replicated_mounts: watch::Receiver<ReplicatedMounts>,
    /// Runs the commands for snapshots of replicated volumes.
    pub machine: HostMachine,
}

impl VolumeHost {
    pub(crate) fn layout(&self) -> Layout {
        Layout::new(&self.data_dir)
    }

    /// Returns the latest snapshot, which may be stale.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    /// Returns whether this node may trace the writes to its disks.
    pub(crate) fn tracks_writes(&self) -> bool {
        self.snapshot().node_by_id(self.own).is_some_and(|node| node.object.annotation(TRACK_WRITES) != Some("false"))
    }
}

/// One attempt at a step. Its future is dropped when the operation leaves the phase.
pub(crate) struct Step {
    pub host: VolumeHost,
    /// The record, from a linearizable read at the start of this attempt.
    pub operation: Operation,
    /// The repository, in the `Copying` phase of an operation that uses one, and while a backup aborts.
    pub repository: Option<RepositoryAccess>,
    /// The directories on the node's disk.
    pub layout: Layout,
    /// It has what earlier attempts have left, and none of their programs still runs. The janitor
    /// removes the directory.
    pub work: WorkDir,
    /// The latest report, which the runner sends.
    pub reports: driver::ReportSender,
    pub backups: Arc<Backups>,
}

/// What the backups of a node share.
pub(crate) struct Backups {
    /// Limits the backups that it writes at once.
    pub slots: FairSlots,
    /// The same for separate volumes, which must not delay the others.
    pub separate_slots: FairSlots,
    pub expired_freezes: expired_freezes::ExpiredFreezes,
}

/// The directories on the file system that has a volume.
pub(crate) struct Place {
    pub layout: Layout,
    pub work: WorkDir,
}

/// The reason why an attempt has not completed its step.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum StepError {
    /// The runner shows the text as what the operation waits for, and makes another attempt.
    #[error("{0}")]
    Transient(String),
    /// Like [`Self::Transient`], until the step has made no progress for `patience`.
    #[error("{because}")]
    Unreachable { because: String, patience: Duration },
    /// The step has failed. The tenant reads the text.
    #[error("{0}")]
    Failed(String),
}

impl From<VolumeError> for StepError {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::Interrupted(_) => Self::Transient(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<RecordError> for StepError {
    fn from(error: RecordError) -> Self {
        Self::Transient(error.to_string())
    }
}

impl From<CallError> for StepError {
    fn from(error: CallError) -> Self {
        match error {
            // The next attempt ends at its own check if the step is superseded.
            CallError::Superseded | CallError::Unavailable(_) => Self::Transient(error.to_string()),
            CallError::Refused(because) => Self::Failed(because),
        }
    }
}

impl From<VolumeUserError> for StepError {
    fn from(error: VolumeUserError) -> Self {
        match error {
            VolumeUserError::Stopped => Self::Transient(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<MachineError> for StepError {
    fn from(error: MachineError) -> Self {
        Self::Failed(error.0)
    }
}

/// Returns the name of a claim's PersistentVolume.
pub(crate) fn volume_name(volume: &OperationVolume) -> Result<&str, StepError> {
    volume.volume.as_deref().ok_or_else(|| StepError::Failed(format!("claim {} has no volume", volume.claim)))
}

/// Returns a volume on the node's own disks, for reading.
pub(crate) async fn local_original(
    layout: &Layout,
    work: &WorkDir,
    name: &str,
    in_place: Option<&InPlace>,
) -> Result<Original, VolumeError> {
    let path = match in_place {
        Some(place) => Box::pin(layout.readable(work, name, place)).await?,
        None => layout.existing(name).await?,
    };
    Ok(Original { in_place: in_place.cloned(), ..Original::local(name, path) })
}

impl Place {
    /// Makes the staged copy of a volume its data.
    pub(crate) async fn install(&self, volume: &OperationVolume, marker: &str, fate: Fate) -> Result<(), StepError> {
        let (name, Self { layout, work }) = (volume_name(volume)?, self);
        match &volume.in_place {
            Some(place) => Ok(Box::pin(layout.install_in_place(work, name, place, marker, fate)).await?),
            None => Ok(layout.install(work, name, marker, fate).await?),
        }
    }
}

impl Step {
    /// Returns the namespace of the claims.
    pub(crate) fn namespace(&self) -> &str {
        self.operation.namespace.as_deref().unwrap_or_default()
    }

    /// Returns the names of the claims.
    pub(crate) fn claims(&self) -> Vec<String> {
        self.operation.volumes.iter().map(|volume| volume.claim.clone()).collect()
    }

    /// Returns the names of the PersistentVolumes, in the order of the claims.
    pub(crate) fn volumes(&self) -> Result<Vec<String>, StepError> {
        self.operation.volumes.iter().map(|volume| volume_name(volume).map(str::to_owned)).collect()
    }

    /// Like [`Self::volumes`], without the replicated ones.
    pub(crate) fn local_volumes(&self) -> Result<Vec<String>, StepError> {
        let local = self.operation.volumes.iter().filter(|volume| volume.slot.is_none());
        local.map(|volume| volume_name(volume).map(str::to_owned)).collect()
    }

    /// Returns the directories in which new data for a volume is staged and put in place.
    pub(crate) async fn place(&self, volume: &OperationVolume) -> Result<Place, StepError> {
        // A standby's files are linked into place, so they are staged on the disk that has them.
        if let Some(place) = volume.in_place.as_ref().filter(|_| self.operation.standby.is_none()) {
            let undone = self.operation.undoes.as_deref();
            let beside = Box::pin(self.layout.open_beside(&self.work, volume_name(volume)?, place, undone)).await?;
            if let Some((layout, work)) = beside {
                return Ok(Place { layout, work });
            }
        }
        if volume.slot.is_none() {
            return Ok(Place { layout: self.layout.clone(), work: self.work.clone() });
        }
        let mount = mounts::find(&self.host.replicated_mounts, volume_name(volume)?)?;
        let layout = Layout::new(&mount.root);
        let work = Box::pin(layout.open_replicated_work(&self.work)).await?;
        Ok(Place { layout, work })
    }

    /// Returns the name and the [place](Self::place) of each volume that is not replicated.
    pub(crate) async fn local_places(&self) -> Result<Vec<(&str, Place)>, StepError> {
        let mut places = Vec::new();
        for volume in self.operation.volumes.iter().filter(|volume| volume.slot.is_none()) {
            places.push((volume_name(volume)?, self.place(volume).await?));
        }
        Ok(places)
    }

    /// Returns the directory that a volume's pods see, for reading.
    pub(crate) async fn original(&self, volume: &OperationVolume) -> Result<Original, StepError> {
        let name = volume_name(volume)?;
        if volume.slot.is_some() {
            let path = mounts::find(&self.host.replicated_mounts, name)?.data;
            return Ok(Original { is_replicated: true, ..Original::local(name, path) });
        }
        let original = local_original(&self.layout, &self.work, name, volume.in_place.as_ref()).await?;
        Ok(Original { tracks_writes: self.host.tracks_writes(), ..original })
    }

    /// Shows the step's progress, and ends a wait. It can be called at any rate.
    pub(crate) fn progress(&self, progress: Progress) {
        self.show(Report::Progress(progress));
    }

    /// Shows what the step waits for.
    pub(crate) fn waiting(&self, reason: String) {
        self.show(Report::Waiting(Some(reason)));
    }

    /// Ends a wait.
    pub(crate) fn resume(&self) {
        self.show(Report::Waiting(None));
    }

    /// Checks again that the step is current, before it replaces data.
    pub(crate) async fn confirm(&self) -> Result<(), StepError> {
        self.host.calls.begin(&self.operation.id, self.operation.phase).await?;
        Ok(())
    }

    /// Copies volumes into the [`WorkDir::staging`] of `work` at one point in time. Returns how long the
    /// pods of `claims` were frozen for it.
    pub(crate) async fn capture(
        &self,
        work: &WorkDir,
        originals: &[Original],
        claims: &[String],
    ) -> Result<Duration, StepError> {
        let limit = self.freeze_limit(claims)?;
        let on_progress = |progress: Progress| self.progress(progress);
        let mut capture = Capture::prepare(work, originals, &on_progress).await?;
        loop {
            let finish = async { capture.finish().await.map_err(StepError::from) };
            let finished = Box::pin(freeze::while_frozen(self, claims, limit, finish)).await?;
            capture.stop_traces().await;
            if let Some(((), frozen)) = finished {
                return Ok(frozen);
            }
            capture.prepare_again(limit, &on_progress).await?;
        }
    }

    /// Returns the shortest freeze limit among the unfinished pods of `claims`.
    pub(crate) fn freeze_limit(&self, claims: &[String]) -> Result<Duration, StepError> {
        let snapshot = self.host.snapshot();
        let mut limits = Vec::new();
        for name in claims {
            let Some(claim) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(self.namespace()), name) else { continue };
            for pod in snapshot.pods_using_claim(&claim.object).filter(|pod| !pod.object.as_pod().is_finished()) {
                let invalid = |error| StepError::Failed(format!("pod {}: {error}", pod.object.name()));
                limits.push(volume_backup::freeze_limit(&pod.object).map_err(invalid)?);
            }
        }
        Ok(limits.into_iter().min().unwrap_or(volume_backup::DEFAULT_FREEZE_LIMIT))
    }

    fn show(&self, report: Report) {
        self.reports.send_if_modified(|shown| shown.replace(report.clone()) != Some(report));
    }
}
