//! The workspaces on the disks of volumes in place, which are often far larger than the node's own.
//!
//! A workspace is the directory `.quorate-volumes` at the top of a mount. It holds what `pods/volumes` holds for other
//! volumes: new data until it is complete, and the data that this replaces. The markers stay on the node's disk.
//!
//! Invariant: no copy or backup of a volume includes a workspace, even if the volume is the whole mount.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use data_encoding::HEXLOWER;
use nix::unistd::geteuid;
use quorate_fs::{atomic_file, if_exists, mount_table};
use quorate_storage::in_place::InPlace;
use ring::digest;

use super::{
    DISPLACED, Layout, WORK, WorkDir, component, exists, names_in, remove_file, remove_if_empty, replaced::REPLACED,
    write,
};
use crate::{
    disk::Space,
    error::VolumeError,
    files::{self, WORKSPACE},
};

/// The directory among the volumes with a file for each workspace, which has its inode number and its path.
const REGISTER: &str = ".disks";

/// The directory in a work directory with the workspace that each volume has got. It is empty for the node's disk.
const CHOICES: &str = "workspaces";

impl Layout {
    /// Returns the layout and the work directory in which an operation stages a volume in place, unless those of the
    /// node's disk serve. `undone` is the restore whose replaced data it brings back.
    ///
    /// # Errors
    /// Fails if the disks cannot be inspected.
    pub async fn open_beside(
        &self,
        local: &WorkDir,
        name: &str,
        place: &InPlace,
        undone: Option<&str>,
    ) -> Result<Option<(Self, WorkDir)>, VolumeError> {
        // Without its disk, the next step would take the missing copy for one that is installed.
        let choice = local.path.join(CHOICES).join(component(name)?);
        if let Some(chosen) = files::blocking("read", &choice, |file| if_exists(fs::read_to_string(file))).await? {
            if chosen.is_empty() {
                return Ok(None);
            }
            let layout = self.with_workspace(chosen.clone().into()).await?;
            let layout = layout.ok_or_else(|| VolumeError::Missing(chosen.into()))?;
            let work = layout.open_work(&local.id).await?;
            return Ok(Some((layout, work)));
        }
        // If one of these paths exists, version 0.4 has begun the work on the node's disk, so the work stays there.
        let mut earlier = vec![local.staged(name)?, local.path.join(DISPLACED).join(name)];
        if let Some(id) = undone {
            earlier.extend([self.replaced(id)?.join(name), local.with_recalled(id)?.staged(name)?]);
        }
        for path in earlier {
            if exists(&path).await? {
                return Ok(None);
            }
        }
        let Some(mount_point) = self.other_mount(place).await? else { return Ok(None) };
        if self.has_more_room_than(&mount_point, place).await? {
            return write(&choice, "").await.map(|()| None);
        }
        let workspace = mount_point.join(WORKSPACE);
        // This takes an earlier workspace back from a container.
        self.with_workspace(workspace.clone()).await?;
        let inode = match files::blocking("create", &workspace, create_private).await {
            Ok(inode) => inode,
            Err(error) => {
                tracing::warn!(%error, "staging a volume on the node's disk instead of its own");
                return Ok(None);
            }
        };
        let layout = Self { workspace, ..self.clone() };
        let work = layout.open_work(&local.id).await?;
        let path = layout.workspace.to_string_lossy().into_owned();
        write(&layout.register_entry(), &format!("{inode} {path}")).await?;
        write(&choice, &path).await?;
        Ok(Some((layout, work)))
    }

    /// Returns whether a copy of `bytes` would fit beside a volume, as its restore needs.
    ///
    /// # Errors
    /// Fails if the disk cannot be measured.
    pub async fn has_room_beside(&self, place: Option<&InPlace>, bytes: u64) -> Result<bool, VolumeError> {
        let mut other = None;
        if let Some(place) = place {
            other = self.other_mount(place).await?;
        }
        let Some(mount_point) = other else { return self.has_room(bytes).await };
        let fits_beside = Space::measure(&mount_point).await?.admit_to_volume(bytes).is_ok();
        Ok(fits_beside || self.has_room(bytes.saturating_mul(2)).await?)
    }

    /// Returns whether only the node's disk can stage a volume. It then holds both the new and the replaced data.
    async fn has_more_room_than(&self, mount_point: &Path, place: &InPlace) -> Result<bool, VolumeError> {
        let space = Space::measure(mount_point).await?;
        let directory = Path::new(&place.directory).join(".");
        // A disk that could hold all of its data twice spares the walk.
        if space.admit_to_volume(space.total_bytes.saturating_sub(space.free_bytes)).is_ok()
            || !exists(&directory).await?
        {
            return Ok(false);
        }
        let bytes = Box::pin(files::usage(&directory)).await?;
        Ok(space.admit_to_volume(bytes).is_err() && self.has_room(bytes.saturating_mul(2)).await?)
    }

    async fn has_room(&self, bytes: u64) -> Result<bool, VolumeError> {
        let disk = if exists(&self.volumes).await? { &self.volumes } else { &self.data_dir };
        Ok(Space::measure(disk).await?.admit(bytes).is_ok())
    }

    /// Returns the mount that has a volume in place, or would get it, unless that is the file system of the volumes.
    async fn other_mount(&self, place: &InPlace) -> Result<Option<PathBuf>, VolumeError> {
        // A list of files is small, and its entries may be on several disks.
        if place.files.is_some() {
            return Ok(None);
        }
        let volumes = self.volumes.clone();
        files::blocking("find the disk of", Path::new(&place.directory), move |directory| {
            let nearest = |path: &Path| path.ancestors().find(|it| it.is_dir()).unwrap_or(path).to_owned();
            let (directory, volumes) = (nearest(directory), nearest(&volumes));
            let mount_point = mount_table::containing(&directory)?.mount_point;
            let device = fs::metadata(&directory)?.dev();
            // A subvolume of Btrfs has a device of its own, to which nothing can be renamed.
            let is_usable = device != fs::metadata(volumes)?.dev() && device == fs::metadata(&mount_point)?.dev();
            Ok(is_usable.then_some(mount_point))
        })
        .await
    }

    /// Returns the paths of the workspaces, without touching their disks.
    ///
    /// # Errors
    /// Fails if the register cannot be read.
    pub async fn other_disks(&self) -> Result<Vec<PathBuf>, VolumeError> {
        files::blocking("read", &self.volumes.join(REGISTER), |register| {
            let read = |name: String| if_exists(fs::read_to_string(register.join(name))).transpose();
            let path = |entry: String| PathBuf::from(entry.split_once(' ').map_or("", |(_, path)| path));
            names_in(register)?.into_iter().filter_map(read).map(|entry| entry.map(path)).collect()
        })
        .await
    }

    /// Returns this layout with a workspace that [`Self::other_disks`] has listed, if its disk is mounted.
    ///
    /// # Errors
    /// Fails if the workspace cannot be inspected.
    pub async fn with_workspace(&self, workspace: PathBuf) -> Result<Option<Self>, VolumeError> {
        let layout = Self { workspace, ..self.clone() };
        let entry = layout.register_entry();
        let is_usable = files::blocking("inspect", &layout.workspace, move |path| {
            let Some(found) = if_exists(fs::symlink_metadata(path))? else { return Ok(false) };
            if is_private(&found) {
                return Ok(true);
            }
            // A container that mounts the whole disk may give all of it to its user, as PostgreSQL's image does.
            let inode = format!("{} ", found.ino());
            if !found.is_dir() || !if_exists(fs::read_to_string(entry))?.is_some_and(|entry| entry.starts_with(&inode))
            {
                return Ok(false);
            }
            std::os::unix::fs::lchown(path, Some(geteuid().as_raw()), None)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map(|()| true)
        });
        Ok(is_usable.await?.then_some(layout))
    }

    /// Removes a workspace that holds nothing.
    ///
    /// # Errors
    /// Fails if a directory cannot be removed.
    pub async fn remove_workspace_if_empty(&self) -> Result<(), VolumeError> {
        for part in [WORK, REPLACED].map(|name| self.workspace.join(name)) {
            if exists(&part).await? && !remove_if_empty(&part).await? {
                return Ok(());
            }
        }
        if remove_if_empty(&self.workspace).await? { remove_file(&self.register_entry()).await } else { Ok(()) }
    }

    pub(super) fn is_on_other_disk(&self) -> bool {
        self.workspace != self.volumes
    }

    fn register_entry(&self) -> PathBuf {
        let id = digest::digest(&digest::SHA256, self.workspace.as_os_str().as_encoded_bytes());
        self.volumes.join(REGISTER).join(HEXLOWER.encode(&id.as_ref()[..8]))
    }
}

/// Returns the inode number.
fn create_private(workspace: &Path) -> io::Result<u64> {
    if if_exists(fs::symlink_metadata(workspace))?.is_none() {
        fs::DirBuilder::new().mode(0o700).create(workspace)?;
        atomic_file::sync_parent(workspace)?;
    }
    let found = fs::symlink_metadata(workspace)?;
    if is_private(&found) { Ok(found.ino()) } else { Err(io::Error::other("others can write to it")) }
}

/// Anyone who may write to the top of the mount could have put a link or a directory there.
fn is_private(found: &fs::Metadata) -> bool {
    found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o022 == 0
}
