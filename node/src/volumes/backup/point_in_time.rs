//! The three methods that write volumes as one point in time, and the choice between them.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_agent::VolumeUserError;
use quorate_proto::{clock::Timestamp, rpc::volume::Progress};
use quorate_volume::{
    capture::{self, Capture, Original},
    error::VolumeError,
    files,
    manifest::{self, Activity},
    program::ProgramError,
    repository::{RepositoryError, SnapshotId, Source},
    rsync,
    space::Space,
};
use tokio::time::{sleep, timeout};

use super::Session;
use crate::volumes::step::{Step, StepError};

/// A scan takes a file as settled once the clock has passed this many full seconds since its last change.
const SETTLE_SECONDS: i64 = 2;

/// The time by which the clock of ctimes can lag.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Maximum number of live passes before a frozen one. A pass fails if a file vanishes under it.
const MAX_LIVE_PASSES: u32 = 3;

/// A way to write one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// restic reads the volumes, and a scan then shows that nothing has changed. No pod is frozen.
    InPlace,
    /// restic reads a copy, for whose last changes the pods were frozen.
    Capture,
    /// restic reads the volumes, and then what has changed while the pods are frozen.
    FrozenPass,
}

/// The facts that decide the method.
#[derive(Debug, Clone, Copy)]
struct Conditions {
    /// Whether no file has changed in the last seconds.
    is_quiet: bool,
    /// Whether a copy is possible and fits. It is only measured if the volumes are not quiet.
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
    pub id: SnapshotId,
    pub method: Method,
    /// How long the pods were frozen.
    pub frozen: Option<Duration>,
}

/// The volumes of a backup.
pub(super) struct Volumes<'a> {
    session: &'a Session<'a>,
    names: &'a [String],
    tags: &'a [String],
    originals: Vec<Original>,
    /// The directory that contains them.
    root: PathBuf,
}

impl<'a> Volumes<'a> {
    pub(super) async fn find(
        session: &'a Session<'a>,
        names: &'a [String],
        tags: &'a [String],
    ) -> Result<Self, StepError> {
        let mut originals = Vec::new();
        for name in names {
            let path = session.step.layout.existing(name).await?;
            // restic would save the link instead of the data.
            if files::blocking("inspect", &path, |path| Ok(path.is_symlink())).await? {
                let error = format!("{} is a symbolic link; use a bind mount instead", path.display());
                return Err(StepError::Failed(error));
            }
            originals.push(Original { name: name.clone(), path });
        }
        let root = originals.first().and_then(|original| original.path.parent()).map(Path::to_owned);
        let root = root.ok_or_else(|| StepError::Failed("the operation has no volumes".to_owned()))?;
        Ok(Self { session, names, tags, originals, root })
    }

    /// Writes a snapshot. A method that turns out not to apply gives way to the next one.
    pub(super) async fn write(&self) -> Result<Written, StepError> {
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
        let clock = &self.session.step.host.clock;
        let settled_at = clock.system_wall().as_second() + SETTLE_SECONDS;
        for _ in 0..SETTLE_SECONDS {
            if self.scan_is_settled().await? {
                return Ok(true);
            }
            // Files settle only at full seconds.
            sleep(until_next_second(clock.system_wall())).await;
            if clock.system_wall().as_second() >= settled_at {
                break;
            }
        }
        self.scan_is_settled().await
    }

    /// Writes the manifests that [`Self::has_changed`] compares with, unless a file has just changed.
    async fn scan_is_settled(&self) -> Result<bool, VolumeError> {
        for (index, original) in self.originals.iter().enumerate() {
            let before = self.manifest("before", index);
            Box::pin(manifest::scan(&self.session.step.work, &original.path, Activity::Live, &before)).await?;
            // A record that is not settled differs even from itself.
            if manifest::has_changed(&before, &before).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn has_changed(&self) -> Result<bool, VolumeError> {
        for (index, original) in self.originals.iter().enumerate() {
            let (before, after) = (self.manifest("before", index), self.manifest("after", index));
            match Box::pin(manifest::scan(&self.session.step.work, &original.path, Activity::Quiet, &after)).await {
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

    async fn can_capture(&self) -> Result<bool, VolumeError> {
        let work = &self.session.step.work;
        if capture::has_reflinks(work).await? {
            return Ok(true);
        }
        let mut needed: u64 = 0;
        for original in &self.originals {
            needed = needed.saturating_add(files::usage(&original.path).await?);
        }
        let has_room = Space::measure(work.path()).await?.admit(needed).is_ok();
        Ok(has_room && rsync::check_installed().is_ok())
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
        let Some(id) = self.live_pass(parent.as_ref()).await? else { return Ok(None) };
        let has_changed = self.has_changed().await?;
        Ok((!has_changed).then_some(Written { id, method: Method::InPlace, frozen: None }))
    }

    /// Returns `None` if no copy can be made after all.
    async fn write_capture(&self) -> Result<Option<Written>, StepError> {
        let step = self.session.step;
        let on_progress = |progress: Progress| step.progress(progress);
        let capture = match Box::pin(Capture::prepare(&step.work, &self.originals, &on_progress)).await {
            Err(VolumeError::NoSpace { .. } | VolumeError::NoInodes(_) | VolumeError::RsyncMissing) => return Ok(None),
            prepared => prepared?,
        };
        let finish = async { capture.finish().await.map_err(StepError::from) };
        let ((), frozen) = while_frozen(step, Box::pin(finish)).await?;
        let copies = step.work.staging();
        let written = self.session.when_unlocked(|| self.run_restic(&copies, None)).await;
        let id = written.map_err(|error| self.session.error(&error))?;
        Ok(Some(Written { id, method: Method::Capture, frozen: Some(frozen) }))
    }

    async fn write_frozen_pass(&self) -> Result<Written, StepError> {
        let step = self.session.step;
        // ctimes are coarse, and are set at the start of a write.
        let since = step.host.clock.system_wall().as_second() - 2;
        // After writeback, the next write through mmap changes the ctime.
        files::sync(&self.root).await?;
        let mut parent = self.parent().await?;
        for _ in 0..MAX_LIVE_PASSES {
            if let Some(id) = self.live_pass(parent.as_ref()).await? {
                parent = Some(id);
                break;
            }
        }
        let pass = async {
            self.touch_changed(since).await?;
            self.run_restic(&self.root, parent.as_ref()).await.map_err(|error| self.session.error(&error))
        };
        match while_frozen(step, Box::pin(pass)).await {
            Ok((id, frozen)) => Ok(Written { id, method: Method::FrozenPass, frozen: Some(frozen) }),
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

    async fn parent(&self) -> Result<Option<SnapshotId>, StepError> {
        self.session.repository.parent(self.names).await.map_err(|error| self.session.error(&error))
    }

    /// Reads the volumes while the pods run. Returns `None` if a file could not be read.
    async fn live_pass(&self, parent: Option<&SnapshotId>) -> Result<Option<SnapshotId>, StepError> {
        match self.session.when_unlocked(|| self.run_restic(&self.root, parent)).await {
            Ok(id) => Ok(Some(id)),
            Err(RepositoryError::Incomplete { .. }) => Ok(None),
            Err(error) => Err(self.session.error(&error)),
        }
    }

    async fn run_restic(&self, root: &Path, parent: Option<&SnapshotId>) -> Result<SnapshotId, RepositoryError> {
        let source = Source { root, directories: self.names, tags: self.tags, parent };
        let step = self.session.step;
        let on_progress = |progress: Progress| step.progress(progress);
        Box::pin(self.session.repository.back_up(source, &on_progress)).await
    }
}

/// Returns the time until new ctimes are in the next second.
fn until_next_second(now: Timestamp) -> Duration {
    let elapsed = Duration::from_nanos(now.subsec_nanosecond().unsigned_abs().into());
    Duration::from_secs(1).saturating_sub(elapsed) + CLOCK_TICK
}

/// Runs `work` while the pods are frozen. Returns its result, and how long they were frozen.
async fn while_frozen<T>(
    step: &Step,
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<(T, Duration), StepError> {
    let claims = step.claims();
    let limit = step.freeze_limit(&claims)?;
    let freeze = step.host.agent.freeze(step.namespace(), &claims, limit);
    let frozen = Box::pin(freeze).await?;
    let outcome = timeout(limit, work).await;
    let frozen_for = frozen.thaw().await?;
    let result = outcome.map_err(|_| VolumeUserError::FreezeExpired { limit })??;
    Ok((result, frozen_for))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_just_after_the_next_full_second() {
        for (nanosecond, millis) in [(0, 1020), (900_000_000, 120)] {
            let now = Timestamp::new(1_800_000_000, nanosecond).unwrap();
            assert_eq!(until_next_second(now), Duration::from_millis(millis));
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
