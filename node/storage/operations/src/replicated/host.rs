//! The real machine: its files, loop devices, mounts and DRBD.
//!
//! | Path in `pods/replicas/` of the data directory | Contents |
//! |---|---|
//! | `SLOT/` | A copy: its images, its generation, and the addresses of its last link |
//! | `mounts/SLOT/` | The mount point. While unmounted, it has a file `pods`, so nothing can be written there. |
//! | `kept/SLOT-GENERATION/` | A copy that the cluster has dropped and whose slot was needed. Nothing deletes it. |
//! | `handler` | The program that DRBD calls |
//!
//! Invariant: the daemon itself reads only procfs, sysfs and these files. Child processes touch the volumes.

mod handler;
mod kernel;
mod requirements;
mod users;

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use quorate_drbd::{
    commands::{self, Action, Layout},
    snapshot,
    status::Role,
    step::{Image, Observation, Operation},
};
use quorate_fs::{atomic_file, if_exists, list_names, mount_table, submounts};
use quorate_process::Program;
use quorate_runtime::ReplicatedMount;
use quorate_storage::{
    persistent_volume,
    replicated_volume::{self, Slot},
};
use quorate_volume::{error::VolumeError, files::blocking, space::Space};

use self::kernel::LoopDevices;
use super::machine::{FenceRequest, Link, Machine, MachineError};

/// The deadline of a program. Formatting or allocating a large volume on a slow disk takes minutes.
const PROGRAM_LIMIT: Duration = Duration::from_secs(30 * 60);
/// The deadline of `drbdsetup`, whose requests end within DRBD's own timeouts.
const DRBDSETUP_LIMIT: Duration = Duration::from_secs(60);

const LINK_FILE: &str = "link";

/// Keeps copies in a data directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct HostMachine {
    data_dir: PathBuf,
    loop_devices: LoopDevices,
    publications: Arc<AtomicU64>,
}

impl From<VolumeError> for MachineError {
    fn from(error: VolumeError) -> Self {
        Self(error.to_string())
    }
}

impl HostMachine {
    /// Returns the machine of a data directory, which need not exist.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        // The kernel lists loop devices and mounts by their real paths.
        let resolved = fs::canonicalize(data_dir).or_else(|_| std::path::absolute(data_dir));
        let data_dir = resolved.unwrap_or_else(|_| data_dir.to_owned());
        Self { data_dir, loop_devices: LoopDevices::default(), publications: Arc::default() }
    }

    fn root(&self) -> PathBuf {
        self.data_dir.join(replicated_volume::DIRECTORY)
    }

    fn handler(&self) -> PathBuf {
        self.root().join("handler")
    }

    /// Returns the paths of a copy, with its current loop devices and the addresses of its last link.
    pub(crate) async fn layout(&self, slot: Slot) -> Result<Layout, MachineError> {
        let machine = self.clone();
        Ok(blocking("inspect", &self.root(), move |_| machine.read_layout(slot)).await?)
    }

    fn read_layout(&self, slot: Slot) -> io::Result<Layout> {
        // An operator may have put the copies on another disk, behind a symbolic link.
        let root = if_exists(fs::canonicalize(self.root()))?.unwrap_or_else(|| self.root());
        let directory = root.join(slot.to_string());
        let unused = SocketAddr::from((Ipv4Addr::UNSPECIFIED, slot.port()));
        let link = match if_exists(fs::read(directory.join(LINK_FILE)))? {
            Some(text) => serde_json::from_slice(&text)?,
            None => Link { local: unused, remote: unused },
        };
        let mut layout = Layout {
            minor: slot.minor(),
            directory,
            mount_point: root.join(replicated_volume::MOUNTS).join(slot.to_string()),
            local: link.local,
            remote: link.remote,
            data_loop: None,
            metadata_loop: None,
        };
        layout.data_loop = self.loop_devices.find(&layout.image(Image::Data))?;
        layout.metadata_loop = self.loop_devices.find(&layout.image(Image::Metadata))?;
        Ok(layout)
    }

    fn read_observation(&self, slot: Slot, find_users: bool) -> io::Result<Observation> {
        let layout = self.read_layout(slot)?;
        let generation = if_exists(fs::read_to_string(layout.marker()))?;
        let generation = generation.map(|text| text.trim().parse().map_err(io::Error::other)).transpose()?;
        let status = kernel::own_status(layout.minor, &self.handler())?;
        let mut seen = Observation {
            generation,
            data_loop_bytes: layout
                .data_loop
                .map(|number| kernel::device_bytes(&format!("loop{number}")))
                .transpose()?,
            has_metadata_loop: layout.metadata_loop.is_some(),
            status,
            ..Observation::default()
        };
        // Only a primary can be open.
        if status.role == Role::Primary {
            let device = kernel::device_number(layout.minor);
            let mounts = mount_table::read()?;
            seen.device_bytes = kernel::device_bytes(&format!("drbd{}", layout.minor))?;
            seen.is_mounted =
                mounts.iter().any(|mount| mount.device == device && mount.mount_point == layout.mount_point);
            seen.has_errors = seen.is_mounted && kernel::has_file_system_errors(layout.minor)?;
            seen.has_users =
                if find_users || status.is_suspended { !users::find(&device)?.is_empty() } else { seen.is_mounted };
        }
        Ok(seen)
    }

    /// Carries out actions in order, until one fails.
    pub(crate) async fn perform(&self, actions: Vec<Action>) -> Result<(), MachineError> {
        for action in actions {
            match action {
                Action::Run { program, arguments } => {
                    let limit = if program == "drbdsetup" { DRBDSETUP_LIMIT } else { PROGRAM_LIMIT };
                    let program = Program::new(program).args(arguments).timeout(limit);
                    program.run().await.map_err(VolumeError::from)?;
                }
                Action::SetAttribute { path, value } => {
                    blocking("write", &path, move |path| fs::write(path, value)).await?;
                }
                Action::WriteFile { path, text } => {
                    blocking("write", &path, move |path| atomic_file::write_durable(path, text.as_bytes())).await?;
                }
                Action::KillUsers { minor } => {
                    let device = PathBuf::from(format!("/dev/drbd{minor}"));
                    blocking("kill the users of", &device, move |_| users::kill(&kernel::device_number(minor))).await?;
                }
            }
        }
        Ok(())
    }

    /// Does what an operation needs besides DRBD's commands.
    async fn prepare(&self, layout: &Layout, operation: &Operation) -> Result<(), MachineError> {
        match operation {
            Operation::Create { bytes, .. } | Operation::Extend { bytes } => {
                self.load_module().await?;
                self.check_space(layout, *bytes).await
            }
            Operation::BindLoop(_) | Operation::Attach => self.load_module().await,
            Operation::Mount => Ok(blocking("create", &layout.mount_point, create_mount_point).await?),
            // The agent's bind mounts would keep the device open.
            Operation::Unmount | Operation::Demote => {
                let device = kernel::device_number(layout.minor);
                Ok(blocking("detach the mounts of", &layout.mount_point, move |own| {
                    detach_binds(&device, own)?;
                    renew_mount_point(own)
                })
                .await?)
            }
            // So would those of a backup that was interrupted.
            Operation::Down => Ok(blocking("detach", &layout.snapshot_mount_point(), detach_snapshot_binds).await?),
            _ => Ok(()),
        }
    }

    /// Loads DRBD with this node's handler.
    async fn load_module(&self) -> Result<(), MachineError> {
        self.check_support().await?;
        let handler = self.handler();
        blocking("install", &handler, handler::install).await?;
        if !kernel::is_drbd_loaded() {
            self.perform(vec![commands::load_module(&handler)]).await?;
        }
        Ok(blocking("register", &handler, kernel::set_handler).await?)
    }

    /// A failed `fallocate` keeps what it has allocated, and would leave the node's disk full.
    async fn check_space(&self, layout: &Layout, bytes: u64) -> Result<(), MachineError> {
        let image = layout.image(Image::Data);
        let allocated = blocking("inspect", &image, |image| {
            Ok(if_exists(fs::metadata(image))?.map_or(0, |found| found.blocks().saturating_mul(kernel::SECTOR_BYTES)))
        });
        let needed = bytes.saturating_sub(allocated.await?);
        if needed > 0 {
            Space::measure(&self.root()).await?.admit(needed + commands::metadata_bytes(needed))?;
        }
        Ok(())
    }
}

/// Creates a mount point in which every path of the volume's layout fails with `ENOTDIR`.
fn create_mount_point(mount_point: &Path) -> io::Result<()> {
    fs::create_dir_all(mount_point)?;
    fs::write(mount_point.join("pods"), "The replicated volume is not mounted.\n")
}

/// Replaces a mount point that this namespace no longer uses. That ends its mounts in all other namespaces,
/// such as that of a container with a private copy of the host's mounts.
fn renew_mount_point(mount_point: &Path) -> io::Result<()> {
    if submounts::is_mount_point(mount_point)? {
        return Ok(());
    }
    if_exists(fs::remove_file(mount_point.join("pods")))?;
    let removed = if_exists(fs::remove_dir(mount_point));
    create_mount_point(mount_point)?;
    match removed {
        // An operator's files stay, and matter only if another namespace has the mount.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        other => other.map(drop),
    }
}

fn detach_binds(device: &str, own: &Path) -> io::Result<()> {
    let mut binds = mount_table::read()?;
    binds.retain(|mount| mount.device == device && mount.mount_point != own);
    submounts::detach(|mount_point| binds.iter().any(|bind| bind.mount_point == mount_point))
}

fn detach_snapshot_binds(mount_point: &Path) -> io::Result<()> {
    let snapshot = mount_table::read()?.into_iter().find(|mount| mount.mount_point == mount_point);
    snapshot.map_or(Ok(()), |snapshot| detach_binds(&snapshot.device, mount_point))
}

fn rename_copy(directory: &Path, marker: &Path) -> io::Result<PathBuf> {
    let generation = fs::read_to_string(marker)?;
    let kept = directory.with_file_name("kept");
    atomic_file::create_directory(&kept, 0o700)?;
    let slot = directory.file_name().unwrap_or_default().to_string_lossy();
    let target = kept.join(format!("{slot}-{}", generation.trim()));
    fs::rename(directory, &target)?;
    atomic_file::sync_parent(&target)?;
    atomic_file::sync_parent(directory)?;
    Ok(target)
}

fn list_slots(root: &Path) -> io::Result<Vec<Slot>> {
    Ok(list_names(root)?.iter().filter_map(|name| Slot::parse(name)).collect())
}

#[async_trait]
impl Machine for HostMachine {
    async fn check_support(&self) -> Result<(), MachineError> {
        let lack = blocking("check the requirements of", &self.handler(), requirements::lack).await?;
        lack.map_or(Ok(()), |lack| Err(MachineError(lack.to_string())))
    }

    async fn slots(&self) -> Result<Vec<Slot>, MachineError> {
        Ok(blocking("list", &self.root(), list_slots).await?)
    }

    async fn recover(&self, slot: Slot) -> Result<(), MachineError> {
        let layout = self.layout(slot).await?;
        if layout.data_loop.is_some() && blocking("inspect", &layout.snapshot_cow_file(), Path::try_exists).await? {
            self.perform(snapshot::resume(&layout)).await?;
        }
        Ok(())
    }

    async fn observe(&self, slot: Slot, find_users: bool) -> Result<Observation, MachineError> {
        let machine = self.clone();
        let directory = self.root().join(slot.to_string());
        Ok(blocking("inspect", &directory, move |_| machine.read_observation(slot, find_users)).await?)
    }

    async fn run(&self, slot: Slot, operation: &Operation, link: Option<Link>) -> Result<(), MachineError> {
        let mut layout = self.layout(slot).await?;
        if let Some(link) = link.filter(|link| (link.local, link.remote) != (layout.local, layout.remote)) {
            // DRBD finds a link by its addresses, which the next daemon needs when the peer has changed.
            let text = serde_json::to_string(&link).map_err(|error| MachineError(error.to_string()))?;
            self.perform(vec![Action::WriteFile { path: layout.directory.join(LINK_FILE), text }]).await?;
            layout.local = link.local;
            layout.remote = link.remote;
        }
        self.prepare(&layout, operation).await?;
        let result = self.perform(layout.actions(operation).map_err(|error| MachineError(error.to_string()))?).await;
        result.map_err(|error| match operation {
            Operation::Unmount | Operation::Demote => MachineError(format!(
                "{error}; if this lasts, end what `fuser -vm {}` lists on the node",
                layout.device()
            )),
            _ => error,
        })
    }

    async fn publish(&self, slot: Slot, volume: &str) -> Result<ReplicatedMount, MachineError> {
        let root = self.layout(slot).await?.mount_point;
        let data = root.join(persistent_volume::path(volume));
        // As for a local volume, a container of any user can write to a new one. An existing one keeps its mode.
        Program::new("mkdir").args(["-p", "-m", "777"]).arg(&data).run().await.map_err(VolumeError::from)?;
        Ok(ReplicatedMount { root, data, generation: self.publications.fetch_add(1, Ordering::Relaxed) })
    }

    async fn set_aside(&self, slot: Slot) -> Result<(), MachineError> {
        let layout = self.layout(slot).await?;
        let marker = layout.marker();
        let kept = blocking("set aside", &layout.directory, move |directory| rename_copy(directory, &marker)).await?;
        tracing::warn!(path = %kept.display(), "set aside a copy that the cluster does not know; delete it if it is not needed");
        Ok(())
    }

    async fn fence_requests(&self) -> Result<Vec<FenceRequest>, MachineError> {
        Ok(blocking("list", Path::new(handler::REQUESTS), handler::requests).await?)
    }

    async fn answer(&self, request: &FenceRequest, exit_code: u8) -> Result<(), MachineError> {
        let path = Path::new(handler::REQUESTS).join(&request.id);
        Ok(blocking("write", &path, move |path| handler::answer(path, exit_code)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_can_be_created_for_pods_in_an_unmounted_volume() {
        let directory = tempfile::tempdir().unwrap();
        let mount_point = directory.path().join("mounts/7");
        create_mount_point(&mount_point).unwrap();
        let error = fs::create_dir_all(mount_point.join(persistent_volume::path("pvc-1"))).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
    }

    #[tokio::test]
    async fn copy_that_is_set_aside_frees_its_slot_and_keeps_its_files() {
        let directory = tempfile::tempdir().unwrap();
        let machine = HostMachine::new(directory.path());
        let slot = Slot::parse("7").unwrap();
        let copy = machine.layout(slot).await.unwrap();
        fs::create_dir_all(&copy.directory).unwrap();
        fs::write(copy.marker(), "42").unwrap();
        fs::write(copy.image(Image::Data), "blocks").unwrap();
        assert_eq!(machine.slots().await.unwrap(), [slot]);
        assert_eq!(machine.observe(slot, true).await.unwrap().generation, Some(42));

        machine.set_aside(slot).await.unwrap();
        assert_eq!(machine.slots().await.unwrap(), []);
        assert_eq!(fs::read(machine.root().join("kept/7-42/data")).unwrap(), b"blocks");
    }
}
