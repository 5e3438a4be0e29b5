//! The step in which a node downloads the backup of a restore.

use std::{collections::BTreeSet, path::Path};

use quorate_fs::atomic_file;
use quorate_objects::kinds::PERSISTENTVOLUMECLAIMS;
use quorate_proto::rpc::volume::Progress;
use quorate_storage::{persistent_volume::is_bound_to, volume_backup::restores::UNDO_DAYS};
use quorate_volume::{
    error::VolumeError,
    files,
    layout::{Layout, WorkDir},
    repository::{RepositoryError, SnapshotId},
    space,
};

use super::Session;
use crate::{
    checkpoint::{self, DISK_MARGIN},
    step::{Place, Step, StepError},
};

/// The directory in the work directory to which restic restores.
const DOWNLOAD: &str = "download";

/// The file in the work directory that has the time of the last attempt.
const STARTED: &str = "download-started";

/// Restores the operation's backup to the staged copies of its volumes, and syncs them.
pub(crate) async fn run(step: &Step) -> Result<(), StepError> {
    let session = Box::pin(Session::open(step)).await?;
    let repository = &session.repository;
    let failed = |error: RepositoryError| session.error(&error);
    let names = step.volumes()?;
    let (id, directories) = session.find_backup()?;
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
    let version = repository.version().await.map_err(failed)?;
    let own_volumes = volumes_of_namespace(step);
    for download in &mut downloads {
        let present = download.reset(version.resumes_restores()).await?;
        download.bytes = Box::pin(repository.restore_size(&id, &download.directories)).await.map_err(failed)?;
        let needed = download.bytes.saturating_sub(present);
        download.make_room(&own_volumes, &checkpoint::last_good_copies(&step.host), needed).await?;
        space::check(&download.work, if version.restores_holes() { 0 } else { needed }).await?;
    }

    let total_bytes = downloads.iter().map(|download| download.bytes).fold(0, u64::saturating_add);
    let mut done_before = 0_u64;
    for download in &downloads {
        let on_progress = move |bytes: u64| {
            step.progress(Progress { done_bytes: done_before.saturating_add(bytes.min(download.bytes)), total_bytes });
        };
        on_progress(0);
        Box::pin(download.run(&session, &id, version.resumes_restores(), &on_progress)).await?;
        on_progress(download.bytes);
        done_before = done_before.saturating_add(download.bytes);
    }
    Ok(())
}

fn volumes_of_namespace(step: &Step) -> BTreeSet<String> {
    let snapshot = step.host.snapshot();
    let claims = snapshot.list_in(&PERSISTENTVOLUMECLAIMS, step.namespace());
    // Any editor of a claim can name a volume, so only the volume proves the binding.
    let volumes = claims.filter_map(|claim| {
        snapshot.named_volume(&claim.object).filter(|volume| is_bound_to(&volume.object, &claim.object))
    });
    volumes.map(|volume| volume.object.name().to_owned()).collect()
}

/// The volumes of a restore that are on one file system: the node's, a replicated one, or the disk of volumes in place.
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
    /// Removes what an earlier attempt has left, which may not have reached the disk, unless restic checks it and
    /// `resumes`. Returns the size of what stays.
    async fn reset(&self, resumes: bool) -> Result<u64, VolumeError> {
        let target = self.work.path().join(DOWNLOAD);
        if !resumes {
            files::remove(&target).await?;
        }
        for name in &self.names {
            files::remove(&self.work.staged(name)?).await?;
        }
        files::blocking("create", &target, |path| atomic_file::create_directory(path, 0o700)).await?;
        files::usage(&target).await
    }

    /// Deletes the data that earlier restores of the namespace's `volumes` have replaced, as far as this one needs its
    /// space, except for the copies in `kept`. Fails if it would take that of another namespace.
    async fn make_room(&self, volumes: &BTreeSet<String>, kept: &[String], needed: u64) -> Result<(), StepError> {
        // The janitor deletes any replaced data within its margin.
        let with_margin = needed.saturating_add(DISK_MARGIN);
        if space::check(&self.work, with_margin).await.is_ok() {
            return Ok(());
        }
        let replaced = self.layout.replaced_bytes(volumes).await?;
        let needed = if replaced.others > 0 { with_margin } else { needed };
        match space::check(&self.work, needed.saturating_sub(replaced.own)).await {
            Ok(()) if space::check(&self.work, needed).await.is_ok() => Ok(()),
            Ok(()) => Ok(self.layout.expire_replaced(0, self.work.room(needed), Some(volumes), kept).await?),
            Err(error) if replaced.others > 0 => Err(StepError::Failed(format!(
                "{error}, or wait: the node keeps {} MiB for up to {UNDO_DAYS} days, so that the restores of other \
                 namespaces can be undone",
                replaced.others.div_ceil(1 << 20)
            ))),
            // A backup that does not fit anyway, or only because of its holes, must not cost anybody their undo.
            Err(_) => Ok(()),
        }
    }

    async fn has_written_since(&self, marker: &Path) -> Result<bool, VolumeError> {
        let find = self.work.program("find", &[]).arg(self.work.path().join(DOWNLOAD)).args(["-type", "f", "-cnewer"]);
        Ok(!find.arg(marker).args(["-print", "-quit"]).run().await?.stdout.is_empty())
    }

    async fn run(
        &self,
        session: &Session<'_>,
        id: &SnapshotId,
        resumes: bool,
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
        let started = self.work.path().join(STARTED);
        files::blocking("write", &started, |path| atomic_file::write(path, b"")).await?;
        match space::watch(&self.work, Box::pin(restore)).await {
            // restic allocates a large file at once, so the size of the download does not show this progress.
            Err(StepError::Unreachable { because, .. }) if resumes && self.has_written_since(&started).await? => {
                return Err(StepError::Transient(because));
            }
            restored => restored?,
        }
        for (directory, name) in self.directories.iter().zip(&self.names) {
            let (restored, staged) = (target.join(directory), self.work.staged(name)?);
            files::blocking("rename", &restored, move |restored| std::fs::rename(restored, staged)).await?;
        }
        Ok(files::sync(self.work.path()).await?)
    }
}
