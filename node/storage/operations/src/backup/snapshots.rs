//! The device-mapper snapshots from which a backup reads replicated volumes.
//!
//! Invariant: what was read from a snapshot counts only if the snapshot was still valid afterwards.

use std::path::{Path, PathBuf};

use quorate_drbd::{commands::Layout as DeviceLayout, snapshot};
use quorate_fs::atomic_file;
use quorate_objects::record::Record;
use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    replicated_volume::Slot,
    volume_operation::{Action, Operation},
};
use quorate_volume::{capture::Original, error::VolumeError, files, layout::Layout, space::Space};

use crate::{
    replicated::Machine as _,
    step::{Step, StepError, VolumeHost, mounts, volume_name},
};

/// The directory in the work directory in which all volumes of a backup are mounted side by side.
const VIEW: &str = "view";

/// The size below which a copy-on-write file is not reduced, in bytes.
const MIN_COW_BYTES: u64 = 64 << 20;

/// The snapshots of a backup's replicated volumes, and the view that shows all of its volumes in one directory.
pub(super) struct Snapshots<'a> {
    step: &'a Step,
    replicas: Vec<Replica>,
}

struct Replica {
    name: String,
    devices: DeviceLayout,
}

impl<'a> Snapshots<'a> {
    pub(super) async fn new(step: &'a Step) -> Result<Self, StepError> {
        let mut replicas = Vec::new();
        for volume in &step.operation.volumes {
            let Some(slot) = volume.slot else { continue };
            let devices = step.host.machine.layout(slot).await?;
            replicas.push(Replica { name: volume_name(volume)?.to_owned(), devices });
        }
        Ok(Self { step, replicas })
    }

    /// Removes earlier snapshots, and allocates the space for the next ones. It blocks no write.
    pub(super) async fn prepare(&self) -> Result<(), StepError> {
        self.remove().await?;
        for Replica { name, devices } in &self.replicas {
            let mount = mounts::find(&self.step.host.replicated_mounts, name)?;
            // ext4 answers from memory, so this returns even while the volume is frozen.
            let volume_bytes = Space::measure(&mount.root).await?.total_bytes;
            let disk = Space::measure(&devices.directory).await?;
            let bytes = fit_cow_bytes(snapshot::cow_bytes(volume_bytes), disk)?;
            let actions = snapshot::prepare(devices, bytes).map_err(|error| StepError::Failed(error.to_string()))?;
            self.step.host.machine.perform(actions).await?;
        }
        Ok(())
    }

    /// Takes the prepared snapshots at one point in time. Writes resume even if it fails or is cancelled.
    pub(super) async fn take(&self) -> Result<(), StepError> {
        if self.replicas.is_empty() {
            return Ok(());
        }
        let layouts: Vec<DeviceLayout> = self.replicas.iter().map(|replica| replica.devices.clone()).collect();
        Ok(self.step.host.machine.perform(snapshot::take(&layouts)).await?)
    }

    /// Mounts the snapshots, and returns a directory that has each volume under its name, as restic needs
    /// them. The local volumes are taken from `local_root`, except those in `elsewhere`.
    pub(super) async fn mount(&self, local_root: &Path, elsewhere: &[Original]) -> Result<PathBuf, StepError> {
        if self.replicas.is_empty() && elsewhere.is_empty() {
            return Ok(local_root.to_owned());
        }
        let view = self.step.work.path().join(VIEW);
        for Replica { name, devices } in &self.replicas {
            self.step.host.machine.perform(snapshot::mount(devices)).await?;
            let data = Layout::new(&devices.snapshot_mount_point()).volume(name)?;
            self.bind(&data, &view.join(name)).await?;
        }
        for name in self.step.local_volumes()? {
            let original = elsewhere.iter().find(|original| original.name == name);
            let directory = original.map_or_else(|| local_root.join(&name), |original| original.path.clone());
            self.bind(&directory, &view.join(&name)).await?;
        }
        Ok(view)
    }

    async fn bind(&self, directory: &Path, mount_point: &Path) -> Result<(), VolumeError> {
        files::blocking("create", mount_point, |path| atomic_file::create_directory(path, 0o700)).await?;
        self.step.work.program("mount", &["--bind", "--read-only"]).arg(directory).arg(mount_point).run().await?;
        Ok(())
    }

    /// Checks that no snapshot has overflowed or is gone. restic may have taken it for an empty volume.
    pub(super) async fn verify(&self) -> Result<(), StepError> {
        for replica in &self.replicas {
            let verified = self.step.host.machine.perform(snapshot::verify(&replica.devices)).await;
            verified.map_err(|error| StepError::Failed(format!("volume {}: {error}", replica.name)))?;
        }
        Ok(())
    }

    /// Removes the snapshots, in whatever state they are.
    pub(super) async fn remove(&self) -> Result<(), StepError> {
        // Its mounts keep the snapshots open.
        files::remove(&self.step.work.path().join(VIEW)).await?;
        for replica in &self.replicas {
            self.step.host.machine.perform(snapshot::remove(&replica.devices)).await?;
        }
        Ok(())
    }
}

/// Returns the size of a copy-on-write file that leaves the disk's reserve free. A file that is smaller
/// than `wanted` is enough for a volume that changes little during its backup.
fn fit_cow_bytes(wanted: u64, disk: Space) -> Result<u64, VolumeError> {
    const MIB: u64 = 1 << 20;
    let mut bytes = wanted.next_multiple_of(MIB);
    while bytes / 2 >= MIN_COW_BYTES && disk.admit(bytes).is_err() {
        bytes = (bytes / 2).next_multiple_of(MIB);
    }
    disk.admit(bytes).map(|()| bytes)
}

/// Removes the snapshots that a cancelled backup or a crash has left. Returns the last failure.
pub(crate) async fn remove_abandoned(host: &VolumeHost) -> Result<(), StepError> {
    let mut result = Ok(());
    for slot in host.machine.slots().await? {
        result = remove_if_abandoned(host, slot).await.and(result);
    }
    result
}

async fn remove_if_abandoned(host: &VolumeHost, slot: Slot) -> Result<(), StepError> {
    let devices = host.machine.layout(slot).await?;
    let exists = files::blocking("inspect", &devices.snapshot_cow_file(), Path::try_exists).await?;
    // A backup's step starts only after this node's snapshot of the store has shown it.
    if exists && !is_being_backed_up(host, slot) {
        host.machine.perform(snapshot::remove(&devices)).await?;
    }
    Ok(())
}

fn is_being_backed_up(host: &VolumeHost, slot: Slot) -> bool {
    let snapshot = host.snapshot();
    Record::any_may_match(&snapshot, |operation: Operation| {
        let is_reading = matches!(operation.action, Action::Backup { .. }) && operation.phase == Phase::Copying;
        is_reading && operation.volumes.iter().any(|volume| volume.slot == Some(slot))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_on_write_file_never_uses_the_reserve() {
        // The reserve of this disk is 1100 MiB.
        for (free, expected) in [(5000, Some(1024)), (1700, Some(512)), (1164, Some(64)), (1163, None)] {
            let disk = Space { total_bytes: 10_000 << 20, free_bytes: free << 20, total_inodes: 0, free_inodes: 0 };
            assert_eq!(fit_cow_bytes(1 << 30, disk).ok().map(|bytes| bytes >> 20), expected, "{free}");
        }
    }
}
