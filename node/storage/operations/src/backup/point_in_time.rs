//! The three methods that write volumes as one point in time, and the choice between them.
//!
//! Each method reads a replicated volume from a snapshot, which it takes at its point in time. A snapshot
//! of a busy volume can have a file's new data with its old ctime, or the reverse. restic would skip that
//! file, so such a volume is read whole, like a copy of a local one.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_agent::VolumeUserError;
use quorate_process::ProgramError;
use quorate_proto::{clock::Timestamp, rpc::volume::Progress};
use quorate_volume::{
    capture::{self, Capture, Original},
    error::VolumeError,
    files,
    manifest::{self, Activity},
    mirror::Source as _,
    repository::{RepositoryError, SnapshotId, Source, WrittenSnapshot},
    rsync,
};
use tokio::time::sleep;

use super::{Session, snapshots::Snapshots};
use crate::step::{StepError, freeze::while_frozen};

/// The time by which the clock of ctimes can lag.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Maximum number of live passes before a frozen one. A pass fails if a file vanishes under it.
const MAX_LIVE_PASSES: u32 = 3;

/// A way to write one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// restic reads the volumes, and a scan then shows that nothing has changed. No pod is frozen.
    InPlace,
    /// restic reads a copy, for whose last changes the pods were frozen. Replicated volumes need neither.
    Capture,
    /// restic reads the volumes, and then what has changed while the pods are frozen.
    FrozenPass,
}

/// The facts that decide the method.
#[derive(Debug, Clone, Copy)]
struct Conditions {
    /// Whether no file has changed in the last seconds.
    is_quiet: bool,
    /// Whether a copy may be possible. It is only checked if the volumes are not quiet.
    can_capture: bool,
}

/// Quiet volumes are read in place even with reflinks, because a copy has new inodes, and so makes
/// restic read every file again.
const fn choose_method(conditions: Conditions) -> Method {
    match conditions {
        Conditions { is_quiet: true, .. } => Method::InPlace,
        Conditions { can_capture: true, .. } => Method::Capture,
        Conditions { .. } => Method::FrozenPass,
    }
}

/// A snapshot of one point in time, which is not yet marked.
pub(super) struct Written {
    pub snapshot: WrittenSnapshot,
    pub method: Method,
    /// How long the pods were frozen.
    pub frozen: Option<Duration>,
}

/// The volumes of a backup.
pub(super) struct Volumes<'a> {
    session: &'a Session<'a>,
    names: &'a [String],
    tags: &'a [String],
    /// The directories that the pods see.
    originals: Vec<Original>,
    /// Those of `originals` that are not replicated.
    locals: Vec<Original>,
    snapshots: Snapshots<'a>,
    /// The directory that contains the local volumes.
    root: PathBuf,
}

impl<'a> Volumes<'a> {
    pub(super) async fn find(
        session: &'a Session<'a>,
        names: &'a [String],
        tags: &'a [String],
    ) -> Result<Self, StepError> {
        let step = session.step;
        let mut originals = Vec::new();
        for volume in &step.operation.volumes {
            originals.push(step.original(volume).await?);
        }
        let locals: Vec<Original> = originals.iter().filter(|original| !original.is_replicated).cloned().collect();
        for Original { path, .. } in &locals {
            // restic would save the link instead of the data.
            if files::blocking("inspect", path, |path| Ok(path.is_symlink())).await? {
                let error = format!("{} is a symbolic link; use a bind mount instead", path.display());
                return Err(StepError::Failed(error));
            }
        }
        if originals.is_empty() {
            return Err(StepError::Failed("the operation has no volumes".to_owned()));
        }
        let snapshots = Snapshots::new(step).await?;
        Ok(Self { session, names, tags, originals, locals, snapshots, root: step.layout.volumes().to_owned() })
    }

    /// Writes a snapshot. A method that turns out not to apply gives way to the next one.
    pub(super) async fn write(&self) -> Result<Written, StepError> {
        let written = Box::pin(self.write_with_best_method()).await;
        if let Err(error) = self.snapshots.remove().await {
            tracing::warn!(%error, "failed to remove the snapshots of a backup; retrying after its end");
        }
        written
    }

    async fn write_with_best_method(&self) -> Result<Written, StepError> {
        self.remove_copies().await?;
        let is_quiet = self.await_quiet().await?;
        let mut conditions = Conditions { is_quiet, can_capture: !is_quiet && self.can_capture().await? };
        loop {
            match choose_method(conditions) {
                Method::InPlace => {
                    if let Some(written) = Box::pin(self.write_in_place()).await? {
                        return Ok(written);
                    }
                    conditions = Conditions { is_quiet: false, can_capture: self.can_capture().await? };
                }
                Method::Capture => {
                    if let Some(written) = Box::pin(self.write_capture()).await? {
                        return Ok(written);
                    }
                    self.remove_copies().await?;
                    conditions.can_capture = false;
                }
                Method::FrozenPass => return Box::pin(self.write_frozen_pass()).await,
            }
        }
    }

    /// Returns whether the volumes are quiet. It gives the output of a backup command time to settle.
    async fn await_quiet(&self) -> Result<bool, VolumeError> {
        let Some(settled_at) = self.scan().await? else { return Ok(true) };
        sleep(settle_delay(settled_at, self.session.step.host.clock.system_wall())).await;
        Ok(self.scan().await?.is_none())
    }

    /// Writes the manifests that [`Self::has_changed`] compares with. If a file has just changed, returns
    /// the Unix time at which all are settled.
    async fn scan(&self) -> Result<Option<Duration>, VolumeError> {
        let mut settled_at: Option<Duration> = None;
        for (index, original) in self.originals.iter().enumerate() {
            let before = self.manifest("before", index);
            original.scan(&self.session.step.work, Activity::Live, &before).await?;
            settled_at = settled_at.max(manifest::settled_at(&before).await?);
        }
        Ok(settled_at)
    }

    /// Returns whether a selected volume has changed since [`Self::scan`].
    async fn has_changed(&self, is_selected: fn(&Original) -> bool) -> Result<bool, VolumeError> {
        for (index, original) in self.originals.iter().enumerate() {
            if !is_selected(original) {
                continue;
            }
            let (before, after) = (self.manifest("before", index), self.manifest("after", index));
            match original.scan(&self.session.step.work, Activity::Quiet, &after).await {
                // A directory has vanished. The next method reports any other cause.
                Err(VolumeError::Program(ProgramError::Failed { .. })) => return Ok(true),
                scanned => scanned?,
            }
            if manifest::has_changed(&before, &after).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn manifest(&self, moment: &str, index: usize) -> PathBuf {
        self.session.step.work.path().join(format!("{moment}-{index}"))
    }

    /// The capture itself finds out whether it fits, from its first scan.
    async fn can_capture(&self) -> Result<bool, VolumeError> {
        if self.locals.is_empty() || rsync::check_installed().is_ok() {
            return Ok(true);
        }
        capture::has_reflinks(&self.session.step.work).await
    }

    async fn remove_copies(&self) -> Result<(), VolumeError> {
        for name in self.names {
            let copy = self.session.step.work.staged(name)?;
            if files::blocking("inspect", &copy, Path::try_exists).await? {
                files::remove(&copy).await?;
            }
        }
        Ok(())
    }

    /// Returns `None` if a file has changed meanwhile.
    async fn write_in_place(&self) -> Result<Option<Written>, StepError> {
        let parent = self.parent().await?;
        self.snapshots.prepare().await?;
        self.snapshots.take().await?;
        if self.has_changed(|original| original.is_replicated).await? {
            return Ok(None);
        }
        let root = self.mount_originals().await?;
        let Some(snapshot) = self.live_pass(&root, parent.as_ref()).await? else { return Ok(None) };
        let has_changed = self.has_changed(|original| !original.is_replicated).await?;
        Ok((!has_changed).then_some(Written { snapshot, method: Method::InPlace, frozen: None }))
    }

    /// Returns `None` if no copy can be made after all.
    async fn write_capture(&self) -> Result<Option<Written>, StepError> {
        let step = self.session.step;
        let frozen = if self.locals.is_empty() {
            self.snapshots.prepare().await?;
            self.snapshots.take().await?;
            None
        } else {
            let Some(frozen) = Box::pin(self.capture_locals()).await? else { return Ok(None) };
            Some(frozen)
        };
        let root = self.snapshots.mount(&step.work.staging(), &[]).await?;
        let written = self.session.when_unlocked(|| self.run_restic(&root, None)).await;
        // An overflow is also the cause of files that could not be read.
        self.snapshots.verify().await?;
        let snapshot = written.map_err(|error| self.session.error(&error))?;
        Ok(Some(Written { snapshot, method: Method::Capture, frozen }))
    }

    /// Copies the local volumes and takes the snapshots at one point in time. Returns how long the pods were
    /// frozen for it, or `None` if no copy can be made.
    async fn capture_locals(&self) -> Result<Option<Duration>, StepError> {
        let step = self.session.step;
        let claims = step.claims();
        let on_progress = |progress: Progress| step.progress(progress);
        let mut capture = match Capture::prepare(&step.work, &self.locals, &on_progress).await {
            Err(error) if prevents_copy(&error) => return Ok(None),
            prepared => prepared?,
        };
        loop {
            self.snapshots.prepare().await?;
            let limit = step.freeze_limit(&claims)?;
            let finish = async {
                capture.finish().await?;
                self.snapshots.take().await
            };
            let finished = while_frozen(step, &claims, limit, Box::pin(finish)).await?;
            if let Some(((), frozen)) = finished {
                return Ok(Some(frozen));
            }
            match capture.prepare_again(limit, &on_progress).await {
                Err(error) if prevents_copy(&error) => return Ok(None),
                prepared => prepared?,
            }
        }
    }

    async fn write_frozen_pass(&self) -> Result<Written, StepError> {
        let step = self.session.step;
        // ctimes are coarse, and are set at the start of a write.
        let since = step.host.clock.system_wall().as_second() - 2;
        // After writeback, the next write through mmap changes the ctime.
        for original in &self.originals {
            files::sync(&original.path).await?;
        }
        let mut parent = self.parent().await?;
        self.snapshots.prepare().await?;
        self.snapshots.take().await?;
        let root = self.mount_originals().await?;
        for _ in 0..MAX_LIVE_PASSES {
            if let Some(snapshot) = self.live_pass(&root, parent.as_ref()).await? {
                parent = Some(snapshot.id);
                break;
            }
        }
        self.snapshots.prepare().await?;
        let pass = async {
            for original in &self.locals {
                original.refresh(&step.work).await?;
            }
            self.touch_changed(since).await?;
            self.snapshots.take().await?;
            let root = self.mount_originals().await?;
            let written = self.run_restic(&root, parent.as_ref()).await;
            self.snapshots.verify().await?;
            written.map_err(|error| self.session.error(&error))
        };
        let claims = step.claims();
        let limit = step.freeze_limit(&claims)?;
        let outcome = while_frozen(step, &claims, limit, Box::pin(pass)).await;
        let expired = StepError::from(VolumeUserError::FreezeExpired { limit });
        match outcome.and_then(|finished| finished.ok_or(expired)) {
            Ok((snapshot, frozen)) => Ok(Written { snapshot, method: Method::FrozenPass, frozen: Some(frozen) }),
            Err(StepError::Failed(error)) => Err(StepError::Failed(format!(
                "{error} (the freeze is shorter on a node that has rsync and room for a copy of the volumes)"
            ))),
            Err(transient) => Err(transient),
        }
    }

    /// Renews the ctime of each file that has changed since a Unix time. Further writes to a dirty
    /// page keep the ctime that the live pass has seen, so restic would skip the file.
    async fn touch_changed(&self, since: i64) -> Result<(), VolumeError> {
        let since = format!("@{since}");
        let paths = self.originals.iter().map(|original| original.path.clone()).collect::<Vec<_>>();
        let find = self.session.step.work.program("find", &[]).args(paths);
        let find = find.args(["-xdev", "-type", "f", "-newerct", since.as_str()]);
        find.args(["-exec", "touch", "-a", "-c", "-h", "--", "{}", "+"]).run().await?;
        Ok(())
    }

    /// Returns a directory that has the volumes as their pods see them, and the snapshots of the replicated ones.
    async fn mount_originals(&self) -> Result<PathBuf, StepError> {
        let in_place: Vec<Original> = self.locals.iter().filter(|local| local.in_place.is_some()).cloned().collect();
        self.snapshots.mount(&self.root, &in_place).await
    }

    async fn parent(&self) -> Result<Option<SnapshotId>, StepError> {
        self.session.repository.parent(self.names).await.map_err(|error| self.session.error(&error))
    }

    /// Reads the volumes while the pods run. Returns `None` if a file could not be read.
    async fn live_pass(&self, root: &Path, parent: Option<&SnapshotId>) -> Result<Option<WrittenSnapshot>, StepError> {
        let written = self.session.when_unlocked(|| self.run_restic(root, parent)).await;
        self.snapshots.verify().await?;
        match written {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(RepositoryError::Incomplete { .. }) => Ok(None),
            Err(error) => Err(self.session.error(&error)),
        }
    }

    async fn run_restic(&self, root: &Path, parent: Option<&SnapshotId>) -> Result<WrittenSnapshot, RepositoryError> {
        let source = Source { root, directories: self.names, tags: self.tags, parent };
        let step = self.session.step;
        let on_progress = |progress: Progress| step.progress(progress);
        self.session.repository.back_up(source, &on_progress).await
    }
}

/// Returns the time until new ctimes are past the Unix time `settled_at`. A ctime in the future does not
/// prolong it.
fn settle_delay(settled_at: Duration, now: Timestamp) -> Duration {
    let remaining = settled_at.saturating_sub(now.as_duration().unsigned_abs());
    remaining.min(manifest::SETTLE_TIME) + CLOCK_TICK
}

/// Returns whether an error rules out a copy, but not a method that needs none.
const fn prevents_copy(error: &VolumeError) -> bool {
    matches!(error, VolumeError::NoSpace { .. } | VolumeError::NoInodes(_) | VolumeError::RsyncMissing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_just_after_the_latest_change_has_settled() {
        let now = Timestamp::new(1000, 500_000_000).unwrap();
        for (settled_at, millis) in [(999_000, 20), (1_000_800, 320), (5_000_000, 1020)] {
            assert_eq!(settle_delay(Duration::from_millis(settled_at), now), Duration::from_millis(millis));
        }
    }

    #[test]
    fn method_with_the_shortest_freeze_is_chosen() {
        for (is_quiet, can_capture, expected) in [
            (true, true, Method::InPlace),
            (true, false, Method::InPlace),
            (false, true, Method::Capture),
            (false, false, Method::FrozenPass),
        ] {
            assert_eq!(choose_method(Conditions { is_quiet, can_capture }), expected);
        }
    }
}
