//! The directories of a node's volumes, and the renames that put a copy in place or take it away.
//!
//! | Path in the data directory | Contents |
//! |---|---|
//! | `pods/volumes/NAME` | A volume |
//! | `pods/made/NAME` | Exists once the volume does. It shows that a dedicated disk is missing. |
//! | `pods/disks/NAME` | The file system on which a volume in place was last seen. See [`disk_identity`]. |
//! | `pods/migrated/NAME` | The tombstone of a volume whose data has moved into a replicated one |
//! | `pods/volumes/.markers/NAME` | The operation that has last touched this copy, and its role in it |
//! | `pods/volumes/.work/ID` | The work directory of an operation |
//! | `pods/volumes/.replaced/ID/NAME` | The data that a restore has [`replaced`], or a [`checkpoint`] |
//! | `pods/volumes/.kept/NAME-ID` | Data that was in an operation's way. Nothing deletes it. |
//! | `pods/volumes/.disks/ID` | The path of a workspace on another disk. See [`other_disks`]. |
//!
//! The file system of a replicated volume has the same layout, for that one volume.
//!
//! Invariant: a volume's directory appears and disappears by one rename, and each function can be
//! repeated after a power cut at any point.

pub mod checkpoint;
pub mod disk_identity;
pub mod in_place;
pub mod other_disks;
pub mod replaced;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_fs::{atomic_file, if_exists, list_names, submounts};
use quorate_process::Program;

use crate::{error::VolumeError, files};

const WORK: &str = ".work";
const LOCK: &str = "lock";
const STAGED: &str = "staged";
const DISPLACED: &str = "displaced";

/// How long the programs of an earlier attempt are given to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The directories of one node.
#[derive(Debug, Clone)]
pub struct Layout {
    data_dir: PathBuf,
    volumes: PathBuf,
    /// The directory with the work directories, and with the data that is replaced or kept.
    workspace: PathBuf,
    made: PathBuf,
    migrated: PathBuf,
}

/// The private directory of one operation, on the file system of the volumes.
#[derive(Debug, Clone)]
pub struct WorkDir {
    id: String,
    path: PathBuf,
    /// The operation's work directory on the node's disk, if this one is in a replicated volume.
    local: Option<PathBuf>,
    /// See [`Self::staging`].
    staging: PathBuf,
    /// Whether it is on a disk of the user's, which needs no reserve for the node.
    pub(crate) is_on_other_disk: bool,
}

/// The fate of a volume's directory that is renamed away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It is left to [`WorkDir::remove_displaced`] or [`Layout::keep_replaced`].
    Delete,
    /// It is set aside for the operator.
    Keep,
}

impl Layout {
    /// Returns the layout of a data directory.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        // rsync runs in the work directory, where a relative path would mean something else.
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self {
            volumes: data_dir.join("pods/volumes"),
            workspace: data_dir.join("pods/volumes"),
            made: data_dir.join("pods/made"),
            migrated: data_dir.join("pods/migrated"),
            data_dir,
        }
    }

    /// Returns the directory that contains the volumes.
    #[must_use]
    pub fn volumes(&self) -> &Path {
        &self.volumes
    }

    /// Returns the path of a volume, which may not exist.
    ///
    /// # Errors
    /// Fails if the name is not safe in a path.
    pub fn volume(&self, name: &str) -> Result<PathBuf, VolumeError> {
        Ok(self.volumes.join(component(name)?))
    }

    /// Returns the path of a volume for reading. One that no pod has used yet is created empty.
    ///
    /// # Errors
    /// Fails if the volume has existed and is missing, or if the disk of the volumes is.
    pub async fn existing(&self, name: &str) -> Result<PathBuf, VolumeError> {
        let path = self.volume(name)?;
        if exists(&path).await? {
            return Ok(path);
        }
        if exists(&self.made.join(name)).await? || exists(&self.migrated.join(name)).await? {
            return Err(VolumeError::Missing(path));
        }
        self.check_disk(&[]).await?;
        files::blocking("create", &path, |path| {
            fs::create_dir_all(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o777))
        })
        .await?;
        Ok(path)
    }

    /// Checks that new data would not be written below the mount point of a missing disk.
    ///
    /// # Errors
    /// Fails if volumes besides `except` have been created, none of them exists, and no disk is mounted.
    pub async fn check_disk(&self, except: &[String]) -> Result<(), VolumeError> {
        let (made, except) = (self.made.clone(), except.to_vec());
        let missing = files::blocking("inspect", &self.volumes, move |volumes| {
            let names = names_in(&made)?;
            if names.iter().any(|name| volumes.join(name).exists()) || submounts::is_mount_point(volumes)? {
                return Ok(None);
            }
            Ok(names.iter().find(|name| !except.contains(name)).map(|name| volumes.join(name)))
        });
        missing.await?.map_or(Ok(()), |path| Err(VolumeError::Missing(path)))
    }

    /// Returns the marker of this node's copy of a volume.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    pub async fn marker(&self, name: &str) -> Result<Option<String>, VolumeError> {
        files::blocking("read", &self.marker_path(name)?, |path| if_exists(fs::read_to_string(path))).await
    }

    /// Writes the marker of this node's copy of a volume durably.
    ///
    /// # Errors
    /// Fails if it cannot be written.
    pub async fn mark(&self, name: &str, marker: &str) -> Result<(), VolumeError> {
        write(&self.marker_path(name)?, marker).await
    }

    /// Creates or opens the work directory of an operation, and waits until the programs of earlier
    /// attempts have ended, including those of a daemon that was killed.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or such a program does not end.
    pub async fn open_work(&self, id: &str) -> Result<WorkDir, VolumeError> {
        let work = self.work(id)?;
        let volumes = self.volumes.clone();
        files::blocking("create", &work.path, move |path| {
            atomic_file::create_directory(&volumes, 0o755)?;
            atomic_file::create_directory(&path.join(STAGED), 0o700)
        })
        .await?;
        work.await_programs().await?;
        Ok(work)
    }

    /// Like [`Self::open_work`], for the layout of a replicated volume. `local` is the operation's work
    /// directory on the node's disk.
    ///
    /// # Errors
    /// Fails like [`Self::open_work`], or if the volume is not mounted.
    pub async fn open_replicated_work(&self, local: &WorkDir) -> Result<WorkDir, VolumeError> {
        self.await_responsive().await?;
        let work = self.open_work(&local.id).await?;
        Ok(WorkDir { local: Some(local.path.clone()), ..work })
    }

    /// Waits in a child process while the file system is frozen. A thread that waited there could not be
    /// cancelled, so each attempt would leave one behind.
    async fn await_responsive(&self) -> Result<(), VolumeError> {
        files::sync(&self.volumes).await
    }

    /// Returns the work directory of an operation without creating it.
    ///
    /// # Errors
    /// Fails if the ID is not safe in a path.
    pub fn work(&self, id: &str) -> Result<WorkDir, VolumeError> {
        let path = self.workspace.join(WORK).join(component(id)?);
        Ok(WorkDir {
            id: id.to_owned(),
            staging: path.join(STAGED),
            path,
            local: None,
            is_on_other_disk: self.is_on_other_disk(),
        })
    }

    /// Returns the IDs of the operations that have a work directory.
    ///
    /// # Errors
    /// Fails if they cannot be listed.
    pub async fn work_ids(&self) -> Result<Vec<String>, VolumeError> {
        files::blocking("list", &self.workspace.join(WORK), names_in).await
    }

    /// Deletes the work directory of an operation. Data that the operation has displaced, and has not
    /// deleted, may be the only copy, and is set aside. Data that it has recalled returns to its place.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub async fn remove_work(&self, id: &str) -> Result<(), VolumeError> {
        if !exists(self.work(id)?.path()).await? {
            return Ok(());
        }
        let work = self.open_work(id).await?;
        let displaced = work.path.join(DISPLACED);
        for name in files::blocking("list", &displaced, names_in).await? {
            self.set_aside(&displaced.join(&name), &name, id).await?;
        }
        self.return_recalled(&work).await?;
        files::remove(&work.path).await
    }

    /// Returns whether [`Self::install`] has put the copy with this marker in place.
    ///
    /// # Errors
    /// Fails if the directories cannot be read.
    pub async fn is_installed(&self, work: &WorkDir, name: &str, marker: &str) -> Result<bool, VolumeError> {
        let is_marked = self.marker(name).await?.as_deref() == Some(marker);
        Ok(is_marked && exists(&self.volume(name)?).await? && !exists(&work.staged(name)?).await?)
    }

    /// Makes the staged copy the volume. It must be complete and synced, and no pod may use the volume.
    ///
    /// # Errors
    /// Fails if there is no staged copy, or a rename fails.
    pub async fn install(&self, work: &WorkDir, name: &str, marker: &str, fate: Fate) -> Result<(), VolumeError> {
        let (staged, volume) = (work.staged(name)?, self.volume(name)?);
        if !self.is_installed(work, name, marker).await? {
            let found = files::blocking("inspect", &staged, |path| if_exists(fs::symlink_metadata(path))).await?;
            // The agent would follow a symbolic link, and mount its target in a pod.
            if !found.is_some_and(|found| found.is_dir()) {
                return Err(VolumeError::io("find the directory", &staged)(io::ErrorKind::NotFound.into()));
            }
            self.displace(work, name, fate).await?;
            // The marker is written while the place is empty, so it never describes other data.
            self.mark(name, marker).await?;
            rename(&staged, &volume).await?;
        }
        // An earlier attempt may have ended between the rename and its sync.
        files::blocking("sync the directory of", &volume, atomic_file::sync_parent).await?;
        write(&self.made.join(name), "").await?;
        remove_file(&self.migrated.join(name)).await
    }

    /// Takes this node's copy of a volume away if it has this marker.
    ///
    /// # Errors
    /// Fails if the volume's disk is missing, or a rename fails.
    pub async fn withdraw(&self, work: &WorkDir, name: &str, marker: &str, fate: Fate) -> Result<(), VolumeError> {
        let (volume, made) = (self.volume(name)?, self.made.join(name));
        if self.marker(name).await?.as_deref() != Some(marker) {
            // The marker is on the same disk as the copy, which would return with it.
            let is_missing = exists(&made).await? && !exists(&volume).await?;
            return if is_missing { Err(VolumeError::Missing(volume)) } else { Ok(()) };
        }
        // In this order, an interrupted attempt does not look like a missing disk.
        remove_file(&made).await?;
        self.displace(work, name, fate).await?;
        remove_file(&self.marker_path(name)?).await
    }

    /// Like [`Self::withdraw`], for the source of a migration, and leaves a tombstone. A recovery of the store
    /// can lose the migration's commit, and the volume must then be missing instead of empty.
    ///
    /// # Errors
    /// Fails like [`Self::withdraw`], or if the tombstone cannot be written.
    pub async fn withdraw_migrated(&self, work: &WorkDir, name: &str, marker: &str) -> Result<(), VolumeError> {
        write(&self.migrated.join(component(name)?), "").await?;
        self.withdraw(work, name, marker, Fate::Delete).await
    }

    /// Sets the staged copy of a volume aside, if there is one.
    ///
    /// # Errors
    /// Fails if the rename does.
    pub async fn keep_staged(&self, work: &WorkDir, name: &str) -> Result<(), VolumeError> {
        let staged = work.staged(name)?;
        if exists(&staged).await? {
            self.set_aside(&staged, name, &format!("{}-partial", work.id)).await
        } else {
            Ok(())
        }
    }

    /// Renames a volume's directory away, if it exists.
    async fn displace(&self, work: &WorkDir, name: &str, fate: Fate) -> Result<(), VolumeError> {
        let volume = self.volume(name)?;
        let displaced = work.path.join(DISPLACED).join(name);
        // A replicated volume that is mounted between two attempts gets an empty directory in this place. A volume that
        // really is empty is displaced like any other, because an undo needs all volumes of its restore.
        if !exists(&volume).await? || exists(&displaced).await? && remove_if_empty(&volume).await? {
            return Ok(());
        }
        match fate {
            Fate::Delete => rename(&volume, &displaced).await,
            Fate::Keep => self.set_aside(&volume, name, &work.id).await,
        }
    }

    async fn set_aside(&self, path: &Path, name: &str, id: &str) -> Result<(), VolumeError> {
        if !remove_if_empty(path).await? {
            let kept = self.kept(name, id).await?;
            rename(path, &kept).await?;
            tracing::warn!(volume = name, path = %kept.display(), "kept old data; delete it if it is not needed");
        }
        Ok(())
    }

    /// Returns the path at which an operation sets the data of a volume aside, in a directory that only root can enter.
    async fn kept(&self, name: &str, id: &str) -> Result<PathBuf, VolumeError> {
        let kept = self.workspace.join(".kept").join(format!("{name}-{id}"));
        files::blocking("create the directory of", &kept, create_parent).await?;
        Ok(kept)
    }

    fn marker_path(&self, name: &str) -> Result<PathBuf, VolumeError> {
        Ok(self.volumes.join(".markers").join(component(name)?))
    }
}

impl WorkDir {
    /// Returns the directory with the manifests of the staged copy that has this name.
    pub(crate) fn mirror_state(&self, name: &str) -> PathBuf {
        self.scratch().join(format!("mirror-{name}"))
    }

    /// Returns the directory, which only root can enter.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory is in a replicated volume.
    #[must_use]
    pub const fn is_replicated(&self) -> bool {
        self.local.is_some()
    }

    /// Returns the directory for lists and other files that the daemon itself opens. It is always on the
    /// node's disk, which does not freeze.
    #[must_use]
    pub fn scratch(&self) -> &Path {
        self.local.as_deref().unwrap_or(&self.path)
    }

    /// Returns the directory that has the new copies, and nothing else.
    #[must_use]
    pub fn staging(&self) -> PathBuf {
        self.staging.clone()
    }

    /// Returns the path of the new copy of a volume in [`Self::staging`].
    ///
    /// # Errors
    /// Fails if the name is not safe in a path.
    pub fn staged(&self, name: &str) -> Result<PathBuf, VolumeError> {
        Ok(self.staging().join(component(name)?))
    }

    /// Returns the file for [`Program::shared_lock`].
    #[must_use]
    pub fn lock(&self) -> PathBuf {
        self.path.join(LOCK)
    }

    /// Prepares a program that reads or writes this directory. The next attempt waits for its end.
    pub fn program(&self, name: &str, arguments: &[&str]) -> Program {
        Program::new(name).args(arguments).shared_lock(Some(self.lock())).idle_timeout(files::WALK_LIMIT)
    }

    /// Waits until every [`Self::program`] has ended.
    pub(crate) async fn await_programs(&self) -> Result<(), VolumeError> {
        Program::new("flock").arg("--exclusive").arg(self.lock()).arg("true").timeout(LOCK_TIMEOUT).run().await?;
        Ok(())
    }

    /// Deletes the data that [`Fate::Delete`] has moved here.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub async fn remove_displaced(&self) -> Result<(), VolumeError> {
        files::remove(&self.path.join(DISPLACED)).await
    }
}

fn component(name: &str) -> Result<&str, VolumeError> {
    let is_safe = |character: char| character.is_ascii_alphanumeric() || matches!(character, '-' | '.' | '_');
    if name.is_empty() || name.starts_with(['.', '-']) || !name.chars().all(is_safe) {
        return Err(VolumeError::InvalidName(name.to_owned()));
    }
    Ok(name)
}

fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = list_names(directory)?;
    names.retain(|name| component(name).is_ok());
    Ok(names)
}

async fn exists(path: &Path) -> Result<bool, VolumeError> {
    files::blocking("inspect", path, Path::try_exists).await
}

/// Returns whether `path` was an empty directory, and is gone.
async fn remove_if_empty(path: &Path) -> Result<bool, VolumeError> {
    files::blocking("remove", path, |path| match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::NotADirectory) => {
            Ok(false)
        }
        removed => removed.and_then(|()| atomic_file::sync_parent(path)).map(|()| true),
    })
    .await
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| atomic_file::create_directory(parent, 0o700))
}

async fn write(path: &Path, text: &str) -> Result<(), VolumeError> {
    let text = text.to_owned();
    files::blocking("write", path, move |path| {
        create_parent(path)?;
        atomic_file::write_durable(path, text.as_bytes())
    })
    .await
}

async fn remove_file(path: &Path) -> Result<(), VolumeError> {
    files::blocking("remove", path, atomic_file::remove_durable).await
}

async fn rename(from: &Path, to: &Path) -> Result<(), VolumeError> {
    let to = to.to_owned();
    files::blocking("rename", from, move |from| {
        create_parent(&to)?;
        fs::rename(from, &to)?;
        File::open(&to)?.sync_all()?;
        atomic_file::sync_parent(&to)?;
        atomic_file::sync_parent(from)
    })
    .await
}

#[cfg(test)]
mod tests;
