//! The cgroup freezer, in cgroup v1 and v2. Everything here blocks.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::PathBuf,
    time::Duration,
};

use procfs::{ProcessCGroup, process::MountInfo};

use super::{
    cgroup,
    wait::{TIMEOUT, wait_within},
};
use crate::{FreezerState, RuntimeError};

/// When an incomplete freeze first starts anew. The time doubles, because a process that waits for a
/// slow disk needs one long attempt.
const FIRST_THAW: Duration = Duration::from_millis(150);

/// The directory with the freezer's files of one cgroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Freezer {
    /// In the cgroup v1 freezer hierarchy.
    V1(PathBuf),
    /// In the unified hierarchy.
    V2(PathBuf),
}

impl Freezer {
    /// Locates a process's freezer. On a hybrid host, OCI runtimes use that of v1.
    pub(super) fn locate(groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Option<Self> {
        let v1 = cgroup::v1_directory("freezer", groups, mounts).map(Self::V1);
        v1.or_else(|| cgroup::v2_directory(groups, mounts).map(Self::V2))
    }

    /// Asks for a state, without waiting for it.
    pub fn request(&self, state: FreezerState) -> io::Result<()> {
        let (file, value) = match (self, state) {
            (Self::V1(directory), FreezerState::Frozen) => (directory.join("freezer.state"), "FROZEN"),
            (Self::V1(directory), FreezerState::Thawed) => (directory.join("freezer.state"), "THAWED"),
            (Self::V2(directory), FreezerState::Frozen) => (directory.join("cgroup.freeze"), "1"),
            (Self::V2(directory), FreezerState::Thawed) => (directory.join("cgroup.freeze"), "0"),
        };
        // The file is not created, so that a missing one is reported as such.
        File::options().write(true).open(file)?.write_all(value.as_bytes())
    }

    /// Returns whether all processes have stopped.
    pub fn is_frozen(&self) -> io::Result<bool> {
        let (file, frozen) = match self {
            Self::V1(directory) => (directory.join("freezer.state"), "FROZEN"),
            Self::V2(directory) => (directory.join("cgroup.events"), "frozen 1"),
        };
        Ok(fs::read_to_string(file)?.lines().any(|line| line == frozen))
    }

    /// Freezes or thaws the container `id`. Fails if it is in that state already.
    pub fn change(&self, id: &str, state: FreezerState) -> Result<(), RuntimeError> {
        let failed =
            |error: io::Error| RuntimeError::host(format!("failed to use the freezer of container {id}"), error);
        // While a process joins a frozen cgroup, that does not read as frozen.
        let was_requested = self.is_requested().map_err(failed)?;
        match state {
            FreezerState::Frozen if was_requested => {
                Err(RuntimeError::Rejected(format!("container {id} is already frozen")))
            }
            FreezerState::Frozen => {
                let mut next_thaw = FIRST_THAW;
                let frozen = wait_within("freezing a container", TIMEOUT, |waited| {
                    let is_stalled = waited >= next_thaw;
                    if is_stalled {
                        next_thaw *= 2;
                    }
                    self.poll_freeze(is_stalled).map_err(failed)
                });
                if frozen.is_err() {
                    self.request(FreezerState::Thawed).map_err(failed)?;
                }
                frozen
            }
            FreezerState::Thawed if was_requested => self.request(state).map_err(failed),
            FreezerState::Thawed => Err(RuntimeError::Rejected(format!("container {id} is not frozen"))),
        }
    }

    /// Takes one step of a freeze, and returns whether all processes have stopped.
    fn poll_freeze(&self, is_stalled: bool) -> io::Result<bool> {
        // In v1, a thread never stops while it waits for a frozen one, as `execve` does for the other
        // threads of its process. They may run until the next step.
        if matches!(self, Self::V1(_)) && is_stalled {
            self.request(FreezerState::Thawed)?;
            return Ok(false);
        }
        // In v1, a process that was busy is tried again only by another request.
        self.request(FreezerState::Frozen)?;
        self.is_frozen()
    }

    /// Returns whether a freeze is in force, even if not all processes have stopped yet.
    fn is_requested(&self) -> io::Result<bool> {
        let file = match self {
            Self::V1(directory) => directory.join("freezer.self_freezing"),
            Self::V2(directory) => directory.join("cgroup.freeze"),
        };
        Ok(fs::read_to_string(file)?.trim() == "1")
    }
}
