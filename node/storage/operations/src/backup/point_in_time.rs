//! The three methods that write volumes as one point in time, and the choice between them.
//!
//! Each method reads a replicated volume from a snapshot, which it takes at its point in time. A snapshot
//! of a busy volume can have a file's new data with its old ctime, or the reverse. restic would skip that
//! file, so such a volume is read whole, like a copy of a local one.

use std::{
    collections::BTreeSet,
    iter,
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
    layout::WorkDir,
    manifest::{self, Activity, still},
    mirror::Source as _,
    repository::{RepositoryError, Snapshot, SnapshotId, Source, WrittenSnapshot},
    rsync,
};
use tokio::time::sleep;

use super::{Session, snapshots::Snapshots};
use crate::step::{
    StepError,
    expired_freezes::{Freeze, PAUSE},
    freeze::while_frozen,
};

/// The time by which the clock of ctimes can lag.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Maximum number of live passes before a frozen one. A pass fails if a file vanishes under it.
const MAX_LIVE_PASSES: u32 = 3;

/// A directory counts as still if nothing in it has changed since the last backup, or for this long.
const MAX_STILL_TIME: Duration = Duration::from_hours(1);

/// The same if the copy would not fit otherwise.
const MIN_STILL_TIME: Duration = Duration::from_secs(10);

/// The number of captures after which no directory is expected to stay still.
const MAX_PARTIAL_CAPTURES: u32 = 3;

/// A way to write one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    /// restic reads the volumes, and a scan then shows that nothing has changed. No pod is frozen.
    InPlace,
    /// restic reads a copy of the busy directories, for whose last changes the pods were frozen, and the still ones in
    /// place. Replicated volumes need neither.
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
    /// Whether it has files with their own inodes, and with ctimes that every later write changes.
    pub can_be_parent: bool,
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
        self.remove_copies(&self.session.step.work).await?;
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
                    if let Some(written) = Box::pin(self.write_capture_on_any_disk()).await? {
                        return Ok(written);
                    }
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

    /// Returns the size of each volume's files at the last scan, in the order of their names.
    pub(super) async fn sizes(&self) -> Result<Vec<u64>, VolumeError> {
        let mut sizes = Vec::new();
        for index in 0..self.originals.len() {
            sizes.push(manifest::total_size(&self.manifest("before", index)).await?);
        }
        Ok(sizes)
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

    async fn remove_copies(&self, work: &WorkDir) -> Result<(), VolumeError> {
        for name in self.names {
            let copy = work.staged(name)?;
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
        Ok((!has_changed).then_some(Written { snapshot, can_be_parent: true, frozen: None }))
    }

    /// Tries the node's disk, and then those of the volumes in place. Returns `None` if no copy can be made after all.
    async fn write_capture_on_any_disk(&self) -> Result<Option<Written>, StepError> {
        let step = self.session.step;
        let mut tried = BTreeSet::new();
        let in_place = step.operation.volumes.iter().filter(|volume| volume.in_place.is_some());
        for volume in iter::once(None).chain(in_place.map(Some)) {
            let work = match volume {
                Some(volume) => step.place(volume).await?.work,
                None => step.work.clone(),
            };
            if !tried.insert(work.path().to_owned()) {
                continue;
            }
            if let Some(written) = Box::pin(self.write_capture(&work)).await? {
                return Ok(Some(written));
            }
            self.remove_copies(&work).await?;
        }
        Ok(None)
    }

    /// Returns `None` if no copy can be made in `work`.
    async fn write_capture(&self, work: &WorkDir) -> Result<Option<Written>, StepError> {
        let step = self.session.step;
        if self.locals.is_empty() {
            self.snapshots.prepare().await?;
            self.snapshots.take().await?;
            return Ok(Some(Written {
                snapshot: self.write_copies(work, false).await?,
                can_be_parent: false,
                frozen: None,
            }));
        }
        let now = step.host.clock.system_wall().as_duration().unsigned_abs();
        let latest = now.saturating_sub(MIN_STILL_TIME);
        let mut since = now.saturating_sub(MAX_STILL_TIME).max(self.last_backup_time()).min(latest);
        // A view with replicated volumes would not show the mounts of still directories.
        let mut partial_captures = if self.locals.len() == self.originals.len() { MAX_PARTIAL_CAPTURES } else { 0 };
        loop {
            let locals =
                if partial_captures > 0 { self.with_still_directories(since).await? } else { self.locals.clone() };
            let has_still = locals.iter().any(|local| !local.still.is_empty());
            let Some((capture, frozen)) = Box::pin(self.capture_locals(work, &locals)).await? else {
                if since == latest || partial_captures == 0 {
                    return Ok(None);
                }
                since = latest;
                continue;
            };
            if capture.attach_still().await? {
                let written = self.write_copies(work, has_still).await;
                // A change is also the cause of files that could not be read.
                if !self.have_still_directories_changed(&locals).await? {
                    return Ok(Some(Written { snapshot: written?, can_be_parent: has_still, frozen: Some(frozen) }));
                }
            }
            partial_captures = partial_captures.saturating_sub(1);
        }
    }

    /// Returns the Unix time of the last backup of any of the volumes.
    fn last_backup_time(&self) -> Duration {
        let backups = self.session.listed.iter().filter_map(Snapshot::to_backup);
        let own = backups.filter(|backup| backup.volumes.iter().any(|volume| self.names.contains(&volume.directory)));
        own.filter_map(|backup| u64::try_from(backup.time).ok()).max().map_or(Duration::ZERO, Duration::from_secs)
    }

    /// Returns the volumes, which are all local, each with the directories that have not changed since a Unix time.
    async fn with_still_directories(&self, since: Duration) -> Result<Vec<Original>, VolumeError> {
        self.scan().await?;
        let mut locals = self.locals.clone();
        for (index, local) in locals.iter_mut().enumerate() {
            // A list of files is a copy already, which each scan may replace.
            if local.in_place.as_ref().is_none_or(|place| place.files.is_none()) {
                local.still = still::find(&self.manifest("before", index), since).await?;
            }
        }
        Ok(locals)
    }

    async fn have_still_directories_changed(&self, locals: &[Original]) -> Result<bool, VolumeError> {
        for (index, local) in locals.iter().enumerate().filter(|(_, local)| !local.still.is_empty()) {
            let (before, after) = (self.manifest("before", index), self.manifest("after", index));
            manifest::scan(&self.session.step.work, &local.path, Activity::Live, &after).await?;
            if still::has_changed(&before, &after, &local.still).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the copies of the local volumes, and the snapshots of the replicated ones.
    async fn write_copies(&self, work: &WorkDir, has_still: bool) -> Result<WrittenSnapshot, StepError> {
        let root = self.snapshots.mount(&work.staging(), &[]).await?;
        let parent = if has_still { self.parent().await? } else { None };
        let written = self.session.when_unlocked(|| self.run_restic(&root, parent.as_ref(), has_still)).await;
        // An overflow is also the cause of files that could not be read.
        self.snapshots.verify().await?;
        written.map_err(|error| self.session.error(&error))
    }

    /// Copies the local volumes and takes the snapshots at one point in time. Returns the copy and how long the
    /// pods were frozen for it, or `None` if no copy can be made.
    async fn capture_locals<'c>(
        &'c self,
        work: &'c WorkDir,
        locals: &'c [Original],
    ) -> Result<Option<(Capture<'c>, Duration)>, StepError> {
        let step = self.session.step;
        let claims = step.claims();
        let freeze = self.plan_freeze(true)?;
        let on_progress = |progress: Progress| step.progress(progress);
        let mut capture = match Capture::prepare(work, locals, &on_progress).await {
            Err(error) if prevents_copy(&error) => return Ok(None),
            prepared => prepared?,
        };
        loop {
            self.snapshots.prepare().await?;
            let limit = freeze.limit;
            let finish = async {
                capture.finish().await?;
                self.snapshots.take().await
            };
            let finished = while_frozen(step, &claims, limit, Box::pin(finish)).await?;
            capture.stop_traces().await;
            if let Some(((), frozen)) = finished {
                step.backups.expired_freezes.forget(&freeze);
                return Ok(Some((capture, frozen)));
            }
            match capture.prepare_again(limit, &on_progress).await {
                Err(error @ VolumeError::FreezeTooShort(_)) => return Err(self.expire(freeze, error.to_string())),
                Err(error) if prevents_copy(&error) => return Ok(None),
                prepared => prepared?,
            }
        }
    }

    async fn write_frozen_pass(&self) -> Result<Written, StepError> {
        let step = self.session.step;
        let freeze = self.plan_freeze(false)?;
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
            let written = self.run_restic(&root, parent.as_ref(), false).await;
            self.snapshots.verify().await?;
            written.map_err(|error| self.session.error(&error))
        };
        let advice = "the freeze is shorter on a node that has rsync and room for a copy of the busy directories";
        let limit = freeze.limit;
        match while_frozen(step, &step.claims(), limit, Box::pin(pass)).await {
            Ok(Some((snapshot, frozen))) => {
                step.backups.expired_freezes.forget(&freeze);
                Ok(Written { snapshot, can_be_parent: false, frozen: Some(frozen) })
            }
            Ok(None) => Err(self.expire(freeze, format!("{} ({advice})", VolumeUserError::FreezeExpired { limit }))),
            Err(StepError::Failed(error)) => Err(StepError::Failed(format!("{error} ({advice})"))),
            Err(transient) => Err(transient),
        }
    }

    /// Describes the freeze of a method. A scheduled backup fails here if the same one has recently met its limit.
    fn plan_freeze(&self, has_copy: bool) -> Result<Freeze, StepError> {
        let step = self.session.step;
        let freeze = Freeze { volumes: self.names.to_vec(), has_copy, limit: step.freeze_limit(&step.claims())? };
        match step.backups.expired_freezes.recent_error(&freeze, step.host.clock.now()) {
            Some(error) if step.operation.action.is_scheduled() => Err(StepError::Failed(format!(
                "{error}; the schedule does not try that again for {} hours, but `quorate backup now` does",
                PAUSE.as_secs() / 3600
            ))),
            _ => Ok(freeze),
        }
    }

    /// Remembers that a freeze has met its limit.
    fn expire(&self, freeze: Freeze, error: String) -> StepError {
        let step = self.session.step;
        step.backups.expired_freezes.record(freeze, error.clone(), step.host.clock.now());
        StepError::Failed(error)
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
        let written = self.session.when_unlocked(|| self.run_restic(root, parent, false)).await;
        self.snapshots.verify().await?;
        match written {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(RepositoryError::Incomplete { .. }) => Ok(None),
            Err(error) => Err(self.session.error(&error)),
        }
    }

    async fn run_restic(
        &self,
        root: &Path,
        parent: Option<&SnapshotId>,
        includes_mounts: bool,
    ) -> Result<WrittenSnapshot, RepositoryError> {
        let source = Source { root, directories: self.names, tags: self.tags, parent, includes_mounts };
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
    matches!(
        error,
        VolumeError::NoSpace { .. }
            | VolumeError::NoRoomBeside { .. }
            | VolumeError::NoInodes(_)
            | VolumeError::RsyncMissing
    )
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
