//! A copy of several volumes at one point in time, in the work directory.
//!
//! The caller prepares the capture while the pods run, freezes them, finishes it, and thaws them. With
//! reflinks, finishing clones the files. Otherwise, preparing copies them, and finishing copies what
//! has changed since. If the freeze expires first, the capture can be prepared once more.

use std::{
    fs, mem,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use quorate_storage::in_place::InPlace;
use tokio::time::timeout;

use crate::{
    error::VolumeError,
    files,
    layout::{WorkDir, checkpoint::EarlierCopy, in_place},
    manifest::{self, Activity, still::StillDirectory},
    mirror::{self, Mirror, OnProgress, Source, blocks::Method, updater::Updater},
    rsync::{self, Route},
    space,
};

/// Cloning more files than this takes longer than comparing them with a live copy.
const MAX_REFLINKED_FILES: u64 = 20_000;

/// The number of short passes that may follow those which compare whole files.
const MAX_TRACED_PASSES: usize = 3;

/// The exit code of `mount` if the kernel refuses.
const MOUNT_FAILED: i32 = 32;

/// A volume on this node that is captured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Original {
    /// The name of its copy, for [`WorkDir::staged`].
    pub name: String,
    /// Its directory.
    pub path: PathBuf,
    /// Whether it is a replicated volume, which has a file system of its own.
    pub is_replicated: bool,
    /// The place of its data, if it is a volume in place.
    pub in_place: Option<InPlace>,
    /// The directories whose contents a capture leaves out. See [`Capture::attach_still`].
    pub still: Vec<StillDirectory>,
    /// A copy on the file system of the capture, with which it shares the files that have not changed.
    pub earlier: Option<EarlierCopy>,
    /// Whether the writes to its disk may be traced.
    pub tracks_writes: bool,
}

impl Original {
    /// Describes a volume in the node's own directory for volumes.
    #[must_use]
    pub fn local(name: &str, path: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            path,
            is_replicated: false,
            in_place: None,
            still: Vec::new(),
            earlier: None,
            tracks_writes: true,
        }
    }

    /// Brings the directory up to date, if it is the copy of a list of files. Each scan does that too.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or the copy does not fit.
    pub async fn refresh(&self, work: &WorkDir) -> Result<(), VolumeError> {
        match &self.in_place {
            Some(place) => Box::pin(in_place::gather(work, place, &self.path)).await,
            None => Ok(()),
        }
    }
}

#[async_trait]
impl Source for Original {
    async fn scan(&self, work: &WorkDir, activity: Activity, file: &Path) -> Result<(), VolumeError> {
        self.refresh(work).await?;
        manifest::scan_around(work, &self.path, &self.still, activity, file).await
    }

    async fn route(&self) -> Result<Route, VolumeError> {
        Ok(Route::Local(self.path.clone()))
    }

    fn skipped(&self) -> &[StillDirectory] {
        &self.still
    }
}

/// A prepared capture. Its copies are not synced.
pub struct Capture<'a> {
    work: &'a WorkDir,
    originals: &'a [Original],
    /// One for each original.
    updaters: Vec<Updater>,
    uses_reflinks: bool,
    /// Whether a freeze has expired.
    is_repeated: bool,
}

impl<'a> Capture<'a> {
    fn new(work: &'a WorkDir, originals: &'a [Original], uses_reflinks: bool) -> Self {
        let updaters = originals.iter().map(|_| Updater::default()).collect();
        Self { work, originals, updaters, uses_reflinks, is_repeated: false }
    }

    /// Does all that can be done while the pods run. It discards what an earlier attempt has left.
    ///
    /// # Errors
    /// Fails if a volume cannot be read, rsync is needed and missing, or the copy does not fit.
    pub fn prepare<'p>(
        work: &'a WorkDir,
        originals: &'a [Original],
        on_progress: OnProgress<'p>,
    ) -> BoxFuture<'p, Result<Self, VolumeError>>
    where
        'a: 'p,
    {
        Box::pin(async move {
            let mut capture = Self::new(work, originals, false);
            capture.reset().await?;
            space::check(work, 0).await?;
            let mut shares_file_system = !work.is_replicated();
            for original in originals {
                original.refresh(work).await?;
                shares_file_system = shares_file_system
                    && !original.is_replicated
                    && in_place::device(&original.path).await? == in_place::device(work.path()).await?;
            }
            capture.uses_reflinks = shares_file_system && has_reflinks(work).await? && capture.has_few_files().await?;
            if capture.uses_reflinks {
                // Cloning a file first writes its dirty pages, which should not happen in the freeze.
                files::sync(work.path()).await?;
            } else {
                capture.seed().await?;
                capture.converge(on_progress).await?;
            }
            Ok(capture)
        })
    }

    /// Prepares for a second freeze, after the first has reached `limit` before [`Self::finish`] ended. That
    /// can be due to a burst of writes, to a cold cache, or to files that reflinks cannot clone.
    ///
    /// # Errors
    /// Fails like [`Self::prepare`], or if the second freeze would also be too short or has been.
    pub fn prepare_again<'p>(
        &'p mut self,
        limit: Duration,
        on_progress: OnProgress<'p>,
    ) -> BoxFuture<'p, Result<(), VolumeError>> {
        Box::pin(async move {
            if mem::replace(&mut self.is_repeated, true) {
                return Err(VolumeError::FreezeTooShort(limit));
            }
            self.stop_traces().await;
            // The programs of the expired freeze have been killed, but may still be in a write.
            self.work.await_programs().await?;
            if mem::take(&mut self.uses_reflinks) {
                self.reset().await?;
            }
            self.converge(on_progress).await?;
            // This pass reads about as much as the frozen one would, which spares the pods a useless freeze.
            let trial = timeout(limit, self.pass(Activity::Live)).await;
            trial.map_err(|_| VolumeError::FreezeTooShort(limit))?
        })
    }

    /// Completes the copies. Nothing may write to the volumes meanwhile.
    ///
    /// # Errors
    /// Fails if a volume cannot be read, or the disk is down to its reserve.
    pub fn finish(&self) -> BoxFuture<'_, Result<(), VolumeError>> {
        Box::pin(async move {
            if !self.uses_reflinks {
                return self.pass(Activity::Quiet).await;
            }
            // `auto` copies the files that cannot be cloned, such as those with the No_COW attribute of Btrfs.
            let options = ["--archive", "--reflink=auto", "--one-file-system", "--no-target-directory", "--"];
            for original in self.originals {
                original.refresh(self.work).await?;
                let copy = self.work.staged(&original.name)?;
                let clone = self.work.program("cp", &options).arg(original.path.join(".")).arg(copy);
                space::watch(self.work, async { clone.run().await.map_err(VolumeError::from) }).await?;
            }
            Ok(())
        })
    }

    /// Mounts each still directory of the volumes at its place in their copies. Returns `false` if one has been moved or
    /// replaced. The caller must check afterwards that they have not changed.
    ///
    /// # Errors
    /// Fails if a path cannot be inspected.
    pub async fn attach_still(&self) -> Result<bool, VolumeError> {
        for original in self.originals {
            let copy = files::blocking("inspect", &self.work.staged(&original.name)?, Path::canonicalize).await?;
            for StillDirectory { path, inode } in &original.still {
                // A pod can put a symbolic link in the place of any directory, and the copy then has one too.
                let mount_point = copy.join(path);
                let resolved = files::blocking("inspect", &mount_point, |path| Ok(path.canonicalize().ok())).await?;
                if resolved.as_ref() != Some(&mount_point) {
                    return Ok(false);
                }
                let mount = self.work.program("mount", &["--bind", "--read-only"]).accept(&[MOUNT_FAILED]);
                let exit = mount.arg(original.path.join(path)).arg(&mount_point).run().await?;
                let mounted = files::blocking("inspect", &mount_point, |path| fs::metadata(path)).await?;
                let expected = (in_place::device(&original.path).await?, *inode);
                if exit.code != 0 || (mounted.dev(), mounted.ino()) != expected {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    async fn reset(&self) -> Result<(), VolumeError> {
        for mirror in self.mirrors() {
            mirror.reset().await?;
        }
        Ok(())
    }

    async fn seed(&self) -> Result<(), VolumeError> {
        for (mirror, original) in self.mirrors().iter().zip(self.originals) {
            if let Some(earlier) = &original.earlier
                && let Err(error) = mirror.seed(earlier).await
            {
                tracing::warn!(%error, volume = original.name, "failed to reuse an earlier copy; copying all files");
                mirror.reset().await?;
            }
        }
        Ok(())
    }

    async fn converge(&self, on_progress: OnProgress<'_>) -> Result<(), VolumeError> {
        rsync::check_installed()?;
        self.switch_to(Method::WholeAndTrace).await;
        mirror::converge(&self.mirrors(), on_progress).await?;
        // A long pass gives further files the time to change, and the frozen pass would have to read those whole.
        for _ in 0..MAX_TRACED_PASSES {
            if !self.switch_to(Method::Trace).await {
                break;
            }
            self.pass(Activity::Live).await?;
        }
        Ok(())
    }

    /// Returns whether a traced file has been compared whole since the last call.
    async fn switch_to(&self, method: Method) -> bool {
        let mut is_behind = false;
        for (updater, _) in self.updaters.iter().zip(self.originals).filter(|(_, original)| original.tracks_writes) {
            is_behind |= updater.switch_to(method).await;
        }
        is_behind
    }

    /// Ends the traces of the disks. That takes a moment, so it belongs after the thaw.
    pub async fn stop_traces(&self) {
        for updater in &self.updaters {
            updater.stop().await;
        }
    }

    async fn pass(&self, activity: Activity) -> Result<(), VolumeError> {
        for mirror in self.mirrors() {
            mirror.pass(activity, &|_| {}).await?;
        }
        Ok(())
    }

    fn mirrors(&self) -> Vec<Mirror<'_>> {
        let (work, pairs) = (self.work, self.originals.iter().zip(&self.updaters));
        pairs
            .map(|(source, updater)| Mirror {
                work,
                name: &source.name,
                source,
                is_durable: false,
                updater: Some(updater),
            })
            .collect()
    }

    async fn has_few_files(&self) -> Result<bool, VolumeError> {
        let mut count = 0;
        for original in self.originals {
            count += files::count(&original.path).await?;
        }
        Ok(count <= MAX_REFLINKED_FILES)
    }
}

/// Returns whether the file system of the volumes can clone files.
///
/// # Errors
/// Fails if the work directory cannot be written.
pub async fn has_reflinks(work: &WorkDir) -> Result<bool, VolumeError> {
    let probe = work.path().join("reflink-probe");
    files::blocking("write", &probe, |probe| fs::write(probe, [1; 4096])).await?;
    let clone = work.program("cp", &["--reflink=always", "--"]).arg(&probe).arg(probe.with_extension("clone"));
    Ok(clone.accept(&[1]).run().await?.code == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;

    #[tokio::test]
    async fn root_capture_has_the_state_at_its_finish() {
        for uses_reflinks in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let layout = Layout::new(dir.path());
            let work = layout.open_work("op").await.unwrap();
            let mut originals = Vec::new();
            for name in ["a", "b"] {
                let path = layout.existing(name).await.unwrap();
                fs::write(path.join("rows"), "1").unwrap();
                originals.push(Original::local(name, path));
            }
            // Where the file system has no reflinks, `cp` copies.
            let capture = if uses_reflinks {
                Capture::new(&work, &originals, uses_reflinks)
            } else {
                Capture::prepare(&work, &originals, &|_| {}).await.unwrap()
            };
            for original in &originals {
                fs::write(original.path.join("rows"), "2").unwrap();
            }
            capture.finish().await.unwrap();
            for original in &originals {
                fs::write(original.path.join("rows"), "3").unwrap();
                assert_eq!(fs::read(work.staged(&original.name).unwrap().join("rows")).unwrap(), b"2");
            }
        }
    }

    #[tokio::test]
    async fn root_expired_freeze_is_repeated_once_if_it_can_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let work = layout.open_work("op").await.unwrap();
        let path = layout.existing("a").await.unwrap();
        let rows = path.join("rows");
        fs::write(&rows, "1").unwrap();
        let originals = [Original::local("a", path)];
        let limit = Duration::from_secs(600);

        let mut capture = Capture::new(&work, &originals, true);
        capture.finish().await.unwrap();
        capture.prepare_again(limit, &|_| {}).await.unwrap();
        fs::write(&rows, "2").unwrap();
        capture.finish().await.unwrap();
        assert_eq!(fs::read(work.staged("a").unwrap().join("rows")).unwrap(), b"2");
        assert!(!capture.uses_reflinks);
        assert!(matches!(capture.prepare_again(limit, &|_| {}).await, Err(VolumeError::FreezeTooShort(_))));

        let mut capture = Capture::prepare(&work, &originals, &|_| {}).await.unwrap();
        assert!(matches!(capture.prepare_again(Duration::ZERO, &|_| {}).await, Err(VolumeError::FreezeTooShort(_))));
    }
}
