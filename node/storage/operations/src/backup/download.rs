//! The step in which a node downloads the backup of a restore.

use quorate_fs::atomic_file;
use quorate_proto::rpc::volume::Progress;
use quorate_volume::{
    error::VolumeError,
    files,
    layout::{Layout, WorkDir, replaced::Room},
    repository::{RepositoryError, SnapshotId},
    space,
};

use super::Session;
use crate::step::{Place, Step, StepError};

/// The directory in the work directory to which restic restores.
const DOWNLOAD: &str = "download";

/// Restores the operation's backup to the staged copies of its volumes, and syncs them.
pub(crate) async fn run(step: &Step) -> Result<(), StepError> {
    let session = Box::pin(Session::open(step)).await?;
    let repository = &session.repository;
    let failed = |error: RepositoryError| session.error(&error);
    let names = step.volumes()?;
    let (id, directories) = session.find_backup().await?;
    let mut downloads: Vec<Download> = Vec::new();
    for (index, volume) in step.operation.volumes.iter().enumerate() {
        let Place { layout, work } = step.place(volume).await?;
        let position = downloads.iter().position(|download| download.work.path() == work.path());
        let position = position.unwrap_or_else(|| {
            downloads.push(Download { layout, work, directories: Vec::new(), names: Vec::new(), bytes: 0 });
            downloads.len() - 1
        });
        downloads[position].directories.push(directories[index].clone());
        downloads[position].names.push(names[index].clone());
    }

    // The size includes holes. If restic skips them, only a watch can tell whether the data fits.
    let restores_holes = repository.restores_holes().await.map_err(failed)?;
    for download in &mut downloads {
        download.reset().await?;
        download.bytes = Box::pin(repository.restore_size(&id, &download.directories)).await.map_err(failed)?;
        download.make_room().await?;
        space::check(&download.work, if restores_holes { 0 } else { download.bytes }).await?;
    }
    let total_bytes = downloads.iter().map(|download| download.bytes).fold(0, u64::saturating_add);
    let mut done_before = 0_u64;
    for download in &downloads {
        let on_progress = move |bytes: u64| {
            step.progress(Progress { done_bytes: done_before.saturating_add(bytes.min(download.bytes)), total_bytes });
        };
        on_progress(0);
        Box::pin(download.run(&session, &id, &on_progress)).await?;
        on_progress(download.bytes);
        done_before = done_before.saturating_add(download.bytes);
    }
    Ok(())
}

/// The volumes of a restore that are on one file system: all local ones, or a replicated one.
struct Download {
    layout: Layout,
    work: WorkDir,
    /// The volumes' directories in the backup.
    directories: Vec<String>,
    /// The volumes' names, in the same order.
    names: Vec<String>,
    /// The size of their files.
    bytes: u64,
}

impl Download {
    /// Removes what an earlier attempt has left, which may not have reached the disk.
    async fn reset(&self) -> Result<(), VolumeError> {
        let target = self.work.path().join(DOWNLOAD);
        files::remove(&target).await?;
        for name in &self.names {
            files::remove(&self.work.staged(name)?).await?;
        }
        files::blocking("create", &target, |path| atomic_file::create_directory(path, 0o700)).await
    }

    /// Deletes the data that earlier restores have replaced, as far as this one needs its space.
    async fn make_room(&self) -> Result<(), VolumeError> {
        if space::check(&self.work, self.bytes).await.is_ok() {
            return Ok(());
        }
        let needed = self.bytes;
        // A backup that does not fit anyway, or only because of its holes, must not cost anybody their undo.
        if space::check(&self.work, needed.saturating_sub(self.layout.replaced_bytes().await?)).await.is_err() {
            return Ok(());
        }
        let room = if self.work.is_replicated() { Room::Volume { needed } } else { Room::Disk { needed } };
        self.layout.expire_replaced(0, room).await
    }

    async fn run(
        &self,
        session: &Session<'_>,
        id: &SnapshotId,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(), StepError> {
        let target = self.work.path().join(DOWNLOAD);
        let repository = session.repository.clone().with_process_lock(self.work.lock());
        let restore = async {
            let restored = repository.restore(id, &self.directories, &target, on_progress).await;
            if matches!(restored, Err(RepositoryError::DiskFull { .. })) {
                // restic can be faster than the watch, and does not say which disk is full.
                space::check(&self.work, 0).await?;
            }
            restored.map_err(|error| session.error(&error))
        };
        space::watch(&self.work, Box::pin(restore)).await?;
        for (directory, name) in self.directories.iter().zip(&self.names) {
            let (restored, staged) = (target.join(directory), self.work.staged(name)?);
            files::blocking("rename", &restored, move |restored| std::fs::rename(restored, staged)).await?;
        }
        Ok(files::sync(self.work.path()).await?)
    }
}
