//! The versions of the program on this machine, and the choice between them at each start.
//!
//! The installed program is not touched until an upgrade is finalised. It runs a staged program as
//! its child, and so can go back even if that program cannot start. See
//! `docs/decisions/0026-installed-program-launches-upgrades.md`.
//!
//! ```text
//! upgrade/state.json      which program runs (state.rs)
//! upgrade/programs/NAME/  a staged program, and the .deb that it came from
//! upgrade/packages/       the packages that the cluster distributes
//! upgrade/notify.sock     receives a staged program's notifications for systemd
//! upgrade/state.lock      held while the state changes
//! upgrade/programs.lock   held while programs are added, installed or removed
//! ```
//!
//! Invariant: the state names a program only while that is complete on disk, so a power failure at
//! any step leaves a machine that starts one of the two versions.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use quorate_fs::{atomic_file, if_exists};
use quorate_process::ProgramError;
use quorate_proto::version::StepTooLong;
use thiserror::Error;

pub use self::state::{AfterExit, Launch};
use quorate_host::version::version;

use self::state::{Phase, State};
use crate::{
    package::{PackageError, PackageFormat},
    process,
};

mod dependencies;
mod install;
mod staging;
mod state;

/// The subdirectory of the data directory that holds everything about upgrades.
pub const DIRECTORY: &str = "upgrade";

const STATE_FILE: &str = "state.json";
const STATE_LOCK: &str = "state.lock";
const PROGRAMS_LOCK: &str = "programs.lock";

/// The reason of a trial that was abandoned because the state could not be written.
const UNRECORDED: &str = "was abandoned, because the data directory was full or not writable";

/// The ID of such a trial, which the state on disk still shows as running.
static UNRECORDED_TRIAL: OnceLock<String> = OnceLock::new();

/// The progress of an upgrade on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalPhase {
    /// The new program is on disk, and the previous one runs.
    Staged,
    /// The new program runs, and must be confirmed in time.
    Trial,
    /// The new program has become Ready.
    Confirmed,
    /// The previous program runs again.
    Reverted {
        /// Why the machine went back.
        reason: String,
    },
    /// There is no way back.
    Finalized,
}

/// The latest upgrade of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalUpgrade {
    /// The upgrade's ID in the cluster.
    pub id: String,
    /// Its progress on this machine.
    pub phase: LocalPhase,
}

/// The reason why a step of an upgrade failed on this machine.
#[derive(Debug, Error)]
pub enum InstallError {
    /// A file cannot be read or written.
    #[error("failed to access {}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The package is unusable.
    #[error(transparent)]
    Package(#[from] PackageError),
    /// The disk is too full for the new program.
    #[error("the upgrade needs {} MiB in {}, but only {} MiB are free", needed >> 20, path.display(), free >> 20)]
    NoSpace {
        /// The directory.
        path: PathBuf,
        /// The required space in bytes.
        needed: u64,
        /// The free space in bytes.
        free: u64,
    },
    /// The new program does not run on this machine.
    #[error("the new program does not run on this machine: {0}")]
    Unrunnable(String),
    /// dpkg failed.
    #[error("{0}")]
    Dpkg(String),
    /// The step does not apply to the machine's state.
    #[error("{0}")]
    Conflict(String),
}

impl From<ProgramError> for InstallError {
    fn from(error: ProgramError) -> Self {
        Self::Dpkg(error.plain_message())
    }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> InstallError + '_ {
    move |source| InstallError::File { path: path.to_owned(), source }
}

/// The programs of the node in a data directory. Every method blocks on I/O, is idempotent, and is
/// durable when it returns.
#[derive(Debug, Clone)]
pub struct Installation {
    directory: PathBuf,
}

impl Installation {
    /// Creates the handle without touching the disk.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { directory: data_dir.join(DIRECTORY) }
    }

    /// Returns the directory that holds everything about upgrades, which may not exist.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the directory for packages, which may not exist. Its user also removes them.
    #[must_use]
    pub fn packages_dir(&self) -> PathBuf {
        self.directory.join("packages")
    }

    /// Returns the format from which this machine can install a new version completely.
    #[must_use]
    pub fn preferred_format(&self) -> PackageFormat {
        install::preferred_format()
    }

    /// Returns the latest upgrade, unless it was discarded.
    ///
    /// # Errors
    /// Fails if the state is unreadable.
    pub fn current(&self) -> Result<Option<LocalUpgrade>, InstallError> {
        let Some(upgrade) = self.read()?.upgrade else { return Ok(None) };
        let phase = match upgrade.phase {
            Phase::Staged => LocalPhase::Staged,
            Phase::Trial { .. } => LocalPhase::Trial,
            Phase::Confirmed { .. } | Phase::Finalizing => LocalPhase::Confirmed,
            Phase::Reverted { reason } => LocalPhase::Reverted { reason },
            Phase::Finalized => LocalPhase::Finalized,
        };
        Ok(Some(LocalUpgrade { id: upgrade.id, phase }))
    }

    /// Extracts the program from a package, and checks that it runs on this machine. `store_format` is
    /// the latest format of the store that the running program can open.
    ///
    /// # Errors
    /// Fails if the package is unusable here, the disk is too full, or another upgrade is on trial.
    /// The selected program is then unchanged.
    pub fn stage(&self, id: &str, package: &Path, store_format: u32) -> Result<(), InstallError> {
        let _lock = self.lock(PROGRAMS_LOCK)?;
        if !self.read()?.needs_staging(id)? {
            return Ok(());
        }
        self.remove_unused_programs()?;
        let name = staging::directory_name(id);
        let directory = self.program_dir(&name);
        let staged = staging::stage(package, &directory).and_then(|package| {
            install::check(&directory, package.format)?;
            let upgrade = state::Upgrade {
                id: id.to_owned(),
                program: name,
                version: package.version,
                format: package.format,
                previous_store_format: store_format,
                phase: Phase::Staged,
            };
            // A supervised process is not the installed program, whose version the state already has.
            let installed = (!process::is_supervised()).then(version);
            self.update(|state| state.stage(upgrade, installed))
        });
        let removed = self.remove_unused_programs();
        staged.and(removed)
    }

    /// Selects the staged program for the next start. It is abandoned unless it calls
    /// [`Self::confirm`] within `ready_timeout` of that start.
    ///
    /// # Errors
    /// Fails if the upgrade is not staged or was reverted, or on an I/O error.
    pub fn begin_trial(&self, id: &str, ready_timeout: Duration) -> Result<(), InstallError> {
        self.update(|state| state.begin_trial(id, ready_timeout))
    }

    /// Records that the new program is Ready.
    ///
    /// # Errors
    /// Fails if its trial has not begun or has already failed, or on an I/O error.
    pub fn confirm(&self, id: &str) -> Result<(), InstallError> {
        self.update(|state| state.confirm(id))
    }

    /// Selects the previous program for the next start. The first reason is kept.
    ///
    /// # Errors
    /// Fails if finalising has begun, or on an I/O error.
    pub fn revert(&self, id: &str, reason: &str) -> Result<(), InstallError> {
        self.update(|state| state.revert(id, reason))
    }

    /// Makes the new program permanent, without a restart.
    ///
    /// # Errors
    /// Fails if the upgrade is not confirmed or cannot be installed. The new program stays selected,
    /// and the call can be repeated.
    pub fn finalize(&self, id: &str) -> Result<(), InstallError> {
        let _lock = self.lock(PROGRAMS_LOCK)?;
        if let Some(upgrade) = self.update(|state| state.begin_finalizing(id))? {
            let is_installed = install::install(&self.program_dir(&upgrade.program), upgrade.format)?;
            self.update(|state| state.finish_finalizing(id, is_installed))?;
        }
        self.remove_unused_programs()
    }

    /// Forgets a staged or reverted upgrade, and removes its program.
    ///
    /// # Errors
    /// Fails if the upgrade's program is selected, or on an I/O error.
    pub fn discard(&self, id: &str) -> Result<(), InstallError> {
        let _lock = self.lock(PROGRAMS_LOCK)?;
        self.update(|state| state.discard(id))?;
        self.remove_unused_programs()
    }

    /// Returns whether this process is the new version of [`Self::current`], which also reports an
    /// unreadable state.
    #[must_use]
    pub fn runs_staged_program(&self) -> bool {
        let Ok(State { upgrade: Some(upgrade), .. }) = self.read() else { return false };
        if matches!(upgrade.phase, Phase::Finalizing | Phase::Finalized) {
            return upgrade.version == version();
        }
        let executable = std::env::current_exe();
        executable.is_ok_and(|path| path.parent().is_some_and(|directory| directory.ends_with(&upgrade.program)))
    }

    /// Stops the daemon in order, as on `SIGTERM`, and then starts the selected program.
    pub fn request_restart(&self) {
        process::request_restart();
    }

    /// Checks that the previous version could still open a store of this format.
    ///
    /// # Errors
    /// Fails if it could not, or if the state is unreadable.
    pub fn check_store_format(&self, format: u32) -> Result<(), InstallError> {
        if process::is_supervised() { self.read()?.check_store_format(format) } else { Ok(()) }
    }

    /// Ends this program's trial if the previous version is more than one release older, and returns the reason.
    /// Releases up to 0.5 start an upgrade of any length, so the program on trial must refuse it.
    ///
    /// # Errors
    /// Fails if the previous version cannot be determined, or on an I/O error.
    pub fn refuse_long_step(&self) -> Result<Option<String>, InstallError> {
        let state = self.read()?;
        let on_trial = state.upgrade.filter(|upgrade| matches!(upgrade.phase, Phase::Trial { .. }));
        let Some(upgrade) = on_trial else { return Ok(None) };
        let previous = match &state.retained {
            // The state has only the name of a program that runs instead of the installed one.
            Some(name) => staging::printed_version(&self.program_dir(name).join(staging::PROGRAM))?,
            None => state.installed_version,
        };
        let previous = previous.trim_start_matches("quorate ");
        let Some(step) = StepTooLong::between(previous, &upgrade.version) else { return Ok(None) };
        let reason = format!("{step}. Nothing was changed. To go on, {}", step.ways_forward());
        self.revert(&upgrade.id, &reason)?;
        Ok(Some(reason))
    }

    /// Returns whether [`Self::begin_launch`] would change the state. It must then wait until no other daemon
    /// uses the data directory, because a second daemon must not count as a failed trial.
    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        self.read().is_ok_and(|state| !state.is_settled())
    }

    /// Decides which program this start runs, and counts the attempt of a trial. Returns `None` for
    /// the installed program, which must be the caller.
    ///
    /// A node must start even if its disk is full or the state is damaged, so errors are only logged.
    #[must_use]
    pub fn begin_launch(&self) -> Option<Launch> {
        let mut state = match self.read() {
            Ok(state) if state.is_settled() => return None,
            Ok(state) => state,
            Err(error) => {
                let error = quorate_proto::error::chain(&error);
                let hint = format!("remove {} to take part in upgrades again", self.directory.display());
                tracing::error!(error, hint, "the upgrade state is unreadable; running the installed version");
                return None;
            }
        };
        self.update(|state| Ok(state.begin_launch(version()))).unwrap_or_else(|error| {
            tracing::error!(error = quorate_proto::error::chain(&error), "failed to save the upgrade state");
            // A trial whose attempts cannot be counted could be repeated forever.
            state.fail_trial(UNRECORDED);
            state.begin_launch(version())
        })
    }

    /// Notes that this process is about to be the daemon. If another program is on trial, the launcher
    /// has abandoned it without being able to record that, and the daemon must not restart for it.
    pub fn note_daemon_start(&self) {
        if let Ok(Some(LocalUpgrade { id, phase: LocalPhase::Trial })) = self.current()
            && !self.runs_staged_program()
        {
            UNRECORDED_TRIAL.get_or_init(|| id);
        }
    }

    /// Returns the path of the program that a launch runs.
    #[must_use]
    pub fn program_path(&self, launch: &Launch) -> PathBuf {
        self.program_dir(&launch.program).join(staging::PROGRAM)
    }

    /// Ends the trial of a launch whose time is up. Returns whether it was still unconfirmed.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn expire_trial(&self, launch: &Launch) -> Result<bool, InstallError> {
        self.update(|state| Ok(state.expire_trial(launch)))
    }

    /// Records that the program of a launch has ended without being asked to, and decides what
    /// follows. `how` completes the sentence "the new version …".
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn record_exit(&self, launch: &Launch, how: &str, is_crash: bool) -> Result<AfterExit, InstallError> {
        self.update(|state| Ok(state.record_exit(launch, how, is_crash)))
    }

    fn program_dir(&self, name: &str) -> PathBuf {
        self.directory.join("programs").join(name)
    }

    fn read(&self) -> Result<State, InstallError> {
        let path = self.directory.join(STATE_FILE);
        let Some(bytes) = if_exists(fs::read(&path)).map_err(file_error(&path))? else { return Ok(State::default()) };
        let mut state: State = serde_json::from_slice(&bytes).map_err(io::Error::from).map_err(file_error(&path))?;
        if state.upgrade.as_ref().is_some_and(|upgrade| UNRECORDED_TRIAL.get() == Some(&upgrade.id)) {
            state.fail_trial(UNRECORDED);
        }
        Ok(state)
    }

    /// Changes the state atomically. The launcher and the daemon are two processes that both do so.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> Result<T, InstallError>) -> Result<T, InstallError> {
        let _lock = self.lock(STATE_LOCK)?;
        let before = self.read()?;
        let mut state = before.clone();
        let result = change(&mut state)?;
        if state != before {
            let path = self.directory.join(STATE_FILE);
            let bytes = serde_json::to_vec_pretty(&state).map_err(io::Error::from);
            bytes.and_then(|bytes| atomic_file::write_durable(&path, &bytes)).map_err(file_error(&path))?;
        }
        Ok(result)
    }

    /// Waits for an exclusive lock, which lasts until the file is dropped.
    fn lock(&self, name: &str) -> Result<File, InstallError> {
        let path = self.directory.join(name);
        let lock = || -> io::Result<File> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            // Storing a package may have created the directory with a wider mode.
            fs::set_permissions(&self.directory, fs::Permissions::from_mode(0o700))?;
            let file = File::options().create(true).truncate(false).write(true).open(&path)?;
            file.lock()?;
            Ok(file)
        };
        lock().map_err(file_error(&path))
    }

    /// Removes the programs that the state does not need. The caller holds [`PROGRAMS_LOCK`].
    fn remove_unused_programs(&self) -> Result<(), InstallError> {
        let state = self.read()?;
        let programs = self.directory.join("programs");
        let Some(entries) = if_exists(fs::read_dir(&programs)).map_err(file_error(&programs))? else { return Ok(()) };
        for entry in entries {
            let entry = entry.map_err(file_error(&programs))?;
            if !state.needs_program(&entry.file_name().to_string_lossy()) {
                let path = entry.path();
                fs::remove_dir_all(&path).map_err(file_error(&path))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Puts 0.6.0 on trial, and returns its phase after the check.
    fn trial_after(installed: &str, retained: Option<&str>) -> LocalPhase {
        let directory = tempfile::tempdir().unwrap();
        let installation = Installation::new(directory.path());
        if let Some(version) = retained {
            let script = format!("#!/bin/sh\necho quorate {version}\n");
            let program = installation.program_dir("kept").join(staging::PROGRAM);
            atomic_file::write_program(&program, script.as_bytes()).unwrap();
        }
        let upgrade = state::Upgrade {
            id: "u-1".to_owned(),
            program: "new".to_owned(),
            version: "0.6.0+bb".to_owned(),
            format: PackageFormat::Deb,
            previous_store_format: 5,
            phase: Phase::Trial { timeout: Duration::from_secs(1), attempts: 1 },
        };
        let retained = retained.map(|_| "kept".to_owned());
        let on_trial = State { installed_version: installed.to_owned(), retained, upgrade: Some(upgrade) };
        installation.update(|state| Ok(std::mem::replace(state, on_trial))).unwrap();
        installation.refuse_long_step().unwrap();
        installation.current().unwrap().unwrap().phase
    }

    #[test]
    fn trial_ends_if_the_program_that_ran_before_is_too_old() {
        assert_eq!(trial_after("0.5.0+aa", None), LocalPhase::Trial);
        assert_eq!(trial_after("0.3.0+aa", Some("0.5.0+cc")), LocalPhase::Trial);
        for phase in [trial_after("0.4.0+aa", None), trial_after("0.3.0+aa", Some("0.4.0+cc"))] {
            let LocalPhase::Reverted { reason } = phase else { panic!("{phase:?}") };
            assert!(reason.contains("upgrade to 0.5.0") && reason.contains("install 0.6.0 on each"), "{reason}");
        }
    }
}
