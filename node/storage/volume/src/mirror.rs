//! A staged copy of a volume, which each pass brings up to date.
//!
//! A pass compares the source's manifest with the baseline, which is the manifest of the last complete
//! live pass. It copies the changed files whatever their size and mtime, and then lets rsync compare the
//! trees for deletions, links and metadata. A live pass does that only if a directory has changed.
//!
//! Invariant: a file whose record is in the baseline has been copied, so an interrupted pass can be
//! repeated. After a pass over a quiet source, the copy equals it.

pub mod blocks;
mod plan;
pub mod updater;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use quorate_proto::rpc::volume::Progress;

use self::{
    plan::{IN_PLACE_SIZE, Plan},
    updater::{Update, Updater},
};
use crate::{
    error::VolumeError,
    files,
    layout::{WorkDir, checkpoint::EarlierCopy},
    manifest::{Activity, still::StillDirectory},
    rsync::{MAX_PATH, Pull, Route, Selection},
    space,
};

/// Live passes end with one that copies less than this many bytes.
const SMALL_PASS: u64 = 4 << 20;
const MAX_LIVE_PASSES: usize = 6;

/// The number of bytes of a path that an error shows.
const SHOWN_PATH: usize = 100;

/// Receives the progress of a pass.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Sync);

/// A volume that is copied, on this node or on another one.
#[async_trait]
pub trait Source: Send + Sync {
    /// Writes the result of a new [`crate::manifest::scan`] to `file`.
    ///
    /// # Errors
    /// Fails if the volume cannot be read or reached.
    async fn scan(&self, work: &WorkDir, activity: Activity, file: &Path) -> Result<(), VolumeError>;

    /// Opens a route for one run of rsync.
    ///
    /// # Errors
    /// Fails if the volume cannot be reached.
    async fn route(&self) -> Result<Route, VolumeError>;

    /// Returns the directories that its scans show as empty, and whose contents are not copied.
    fn skipped(&self) -> &[StillDirectory] {
        &[]
    }
}

/// The copy of one volume at [`WorkDir::staged`].
pub struct Mirror<'a> {
    /// The work directory.
    pub work: &'a WorkDir,
    /// The name of the copy.
    pub name: &'a str,
    /// The volume.
    pub source: &'a dyn Source,
    /// Whether each pass is synced. Without that, passes cannot be resumed after a power cut.
    pub is_durable: bool,
    /// What updates the large files of a local volume, if it outlasts a pass.
    pub updater: Option<&'a Updater>,
}

/// The work of a pass.
struct Changes {
    /// The copies of the changed files, in order, each with the size of its files.
    selections: Vec<(Selection, u64)>,
    /// Whether entries may have been created or deleted that these do not cover.
    has_changed_tree: bool,
}

impl Mirror<'_> {
    /// Removes the copy and its baseline.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub async fn reset(&self) -> Result<(), VolumeError> {
        files::remove(&self.state()).await?;
        files::remove(&self.work.staged(self.name)?).await
    }

    /// Starts an empty copy from an earlier one and its baseline. The two share their files, which is safe because a
    /// pass replaces a file that has several links.
    ///
    /// # Errors
    /// Fails if the links cannot be created.
    pub async fn seed(&self, earlier: &EarlierCopy) -> Result<(), VolumeError> {
        let link = self.work.program("cp", &["--archive", "--link", "--no-target-directory", "--"]);
        link.arg(&earlier.directory).arg(self.work.staged(self.name)?).run().await?;
        let baseline = self.state().join("baseline");
        files::blocking("create", &self.state(), |state| fs::create_dir_all(state)).await?;
        // If the earlier copy has expired meanwhile, files may be missing, and this fails.
        files::blocking("copy", &earlier.baseline, move |kept| fs::copy(kept, baseline).map(drop)).await
    }

    /// Runs one pass, and returns the size of the files that had changed.
    ///
    /// # Errors
    /// Fails if the source cannot be read, or the disk is down to its reserve.
    pub fn pass<'p>(
        &'p self,
        activity: Activity,
        on_progress: OnProgress<'p>,
    ) -> BoxFuture<'p, Result<u64, VolumeError>> {
        Box::pin(space::watch(self.work, Box::pin(self.copy(activity, on_progress))))
    }

    async fn copy(&self, activity: Activity, on_progress: OnProgress<'_>) -> Result<u64, VolumeError> {
        let changes = Box::pin(self.find_changes(activity)).await?;
        let total_bytes = changes.selections.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let mut done_before = 0_u64;
        let mut is_complete = true;
        for (selection, bytes) in changes.selections {
            let report = move |done: u64| {
                on_progress(Progress { done_bytes: done_before.saturating_add(done.min(bytes)), total_bytes });
            };
            is_complete &= self.pull(selection, activity, &report).await?;
            done_before = done_before.saturating_add(bytes);
        }
        if activity == Activity::Quiet || changes.has_changed_tree {
            // The quiet pass compares the trees again, so a live one need not be complete.
            self.pull(Selection::Tree, activity, &|_| {}).await?;
        }
        on_progress(Progress { done_bytes: total_bytes, total_bytes });

        if self.is_durable {
            files::sync(self.work.path()).await?;
        }
        // A quiet scan leaves dirty pages, through which a thawed pod can write without changing a ctime.
        if is_complete && activity == Activity::Live {
            let (current, baseline) = (self.state().join("current"), self.state().join("baseline"));
            files::blocking("rename", &current, move |current| fs::rename(current, baseline)).await?;
        }
        Ok(total_bytes)
    }

    /// Scans the source, checks that it can be copied, and lists what differs from the baseline.
    async fn find_changes(&self, activity: Activity) -> Result<Changes, VolumeError> {
        let (staged, state) = (self.work.staged(self.name)?, self.state());
        let is_new = files::blocking("create", &staged, |staged| {
            let is_new = !staged.try_exists()?;
            fs::create_dir_all(staged)?;
            Ok(is_new)
        });
        let is_new = is_new.await?;
        let has_baseline = files::blocking("create", &state, |state| {
            fs::create_dir_all(state)?;
            state.join("baseline").try_exists()
        });
        let has_baseline = has_baseline.await?;
        self.source.scan(self.work, activity, &state.join("current")).await?;
        let compare = move |state: &Path| Plan::from_manifests(state, is_new);
        let mut plan = files::blocking("compare the lists of files in", &state, compare).await?;
        if let Some(path) = &plan.overlong_path {
            let start = String::from_utf8_lossy(&path[..SHOWN_PATH]).into_owned();
            return Err(VolumeError::PathTooLong { start, limit: MAX_PATH });
        }
        if !has_baseline {
            let present = files::usage(&staged).await?;
            space::check(self.work, plan.allocated.saturating_sub(present)).await?;
        }

        if plan.has_large_files() {
            let large = state.join("large");
            self.list_large_files(&staged, &large).await?;
            plan = files::blocking("read", &large, move |large| plan.allow_in_place(large).map(|()| plan)).await?;
        }
        let has_changed_tree = plan.has_changed_tree && !is_new;
        let mut selections = Vec::from_iter(is_new.then_some((Selection::Initial, plan.initial_bytes)));
        let listed = files::blocking("write the lists of files in", &state, move |_| plan.into_selections()).await?;
        selections.extend(listed);
        Ok(Changes { selections, has_changed_tree })
    }

    async fn pull(
        &self,
        selection: Selection,
        activity: Activity,
        on_bytes: &(dyn Fn(u64) + Sync),
    ) -> Result<bool, VolumeError> {
        let route = self.source.route().await?;
        let local_volume = match &route {
            Route::Local(volume) => Some(volume.clone()),
            Route::Remote { .. } => None,
        };
        if let Some(volume) = local_volume
            && let Selection::Listed { list, is_in_place: true, .. } = &selection
        {
            let staged = self.work.staged(self.name)?;
            let (update, plain) = (Update { volume: &volume, copy: &staged, list, activity }, Updater::default());
            match Box::pin(self.updater.unwrap_or(&plain).update(self.work, update, on_bytes)).await {
                Ok(is_complete) if is_complete || activity == Activity::Live => return Ok(is_complete),
                // rsync knows what a missing file means in a quiet pass, and copes with kernels before 5.6.
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "failed to update large files by block; copying them whole"),
            }
        }
        let pull = Pull { work: self.work, name: self.name, selection, activity, skipped: self.source.skipped() };
        Box::pin(pull.run(route, on_bytes)).await
    }

    /// Lists the files of the copy that can be updated in place. One with several links cannot,
    /// because they may be separate files in the source by now.
    async fn list_large_files(&self, staged: &Path, list: &Path) -> Result<(), VolumeError> {
        let output = files::blocking("create", list, |list| File::create(list)).await?;
        let size = format!("+{IN_PLACE_SIZE}c");
        let tests = ["-type", "f", "-links", "1", "-size", size.as_str(), "-printf", r"%P\0"];
        self.work.program("find", &[]).arg(staged).args(tests).stdout(output).run().await?;
        Ok(())
    }

    fn state(&self) -> PathBuf {
        self.work.mirror_state(self.name)
    }
}

/// Repeats live passes over all mirrors while they shrink, so that little is left for the last one.
///
/// # Errors
/// Fails like [`Mirror::pass`].
pub async fn converge(mirrors: &[Mirror<'_>], on_progress: OnProgress<'_>) -> Result<(), VolumeError> {
    let mut previous = u64::MAX;
    let mut copied = 0_u64;
    for _ in 0..MAX_LIVE_PASSES {
        let before = copied;
        for mirror in mirrors {
            let report = move |pass: Progress| {
                let done_bytes = copied.saturating_add(pass.done_bytes);
                on_progress(Progress { done_bytes, total_bytes: copied.saturating_add(pass.total_bytes) });
            };
            let bytes = mirror.pass(Activity::Live, &report).await?;
            copied = copied.saturating_add(bytes);
        }
        let changed = copied - before;
        if changed < SMALL_PASS || changed > previous / 4 * 3 {
            break;
        }
        previous = changed;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
