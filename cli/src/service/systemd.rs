//! Control of `quorate.service` through `systemctl`.
//!
//! The package installs the units. For any other binary, the same units are written to
//! `/etc/systemd/system` with that binary's path.

use std::{env, fs, io, path::Path};

use quorate_fs::if_exists;
use quorate_process::{Program, ProgramError};
use quorate_proto::error::{ApiError, Reason};

use super::config_file::write_public_file;

const UNIT: &str = "quorate.service";

/// The packaged unit, and the path of the binary in it.
const PACKAGED_UNIT: &str = include_str!("../../packaging/quorate.service");
const PACKAGED_BINARY: &str = "/usr/bin/quorate";

/// The path of the unit on a machine without the package.
const LOCAL_UNIT: &str = "/etc/systemd/system/quorate.service";

/// The unit that stops pods gracefully when the machine shuts down: its name, its contents, and its
/// path on a machine without the package.
const SHUTDOWN_UNIT: &str = "quorate-shutdown.service";
const PACKAGED_SHUTDOWN_UNIT: &str = include_str!("../../packaging/quorate-shutdown.service");
const LOCAL_SHUTDOWN_UNIT: &str = "/etc/systemd/system/quorate-shutdown.service";

/// The unit that holds the cgroups of a native node's pods, in the same three forms. It names no binary.
const PODS_UNIT: &str = "quorate-pods.service";
const PACKAGED_PODS_UNIT: &str = include_str!("../../packaging/quorate-pods.service");
const LOCAL_PODS_UNIT: &str = "/etc/systemd/system/quorate-pods.service";

/// The drop-in that starts the service only after its data and kubelet directories are mounted.
const MOUNT_DROP_IN: &str = "/etc/systemd/system/quorate.service.d/data-dir.conf";

/// The hint for a service that does not run as expected.
pub(crate) const JOURNAL_HINT: &str = "see the daemon's log with `journalctl -u quorate`";

/// The state of the unit.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UnitState {
    /// Whether systemd has a definition of the unit.
    pub(crate) is_installed: bool,
    /// Whether the unit starts at boot.
    pub(crate) is_enabled: bool,
    /// Whether the unit is running, starting or waiting for a restart.
    pub(crate) is_running: bool,
    /// Whether the unit has failed and is not being restarted.
    pub(crate) has_failed: bool,
    /// Whether the unit runs something other than `quorate daemon`, as the unit of release 0.1 does.
    pub(crate) runs_other_command: bool,
    /// The path of the unit file.
    pub(crate) path: String,
    /// The daemon's last status text.
    pub(crate) status: String,
}

impl UnitState {
    /// Parses the output of `systemctl show`.
    fn parse(properties: &str) -> Self {
        let property = |name: &str| {
            properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
        };
        let command = property("ExecStart");
        Self {
            is_installed: !matches!(property("LoadState"), "" | "not-found"),
            is_enabled: property("UnitFileState") == "enabled",
            is_running: !matches!(property("ActiveState"), "" | "inactive" | "failed"),
            has_failed: property("ActiveState") == "failed",
            runs_other_command: !command.is_empty() && !command.split(' ').any(|word| word == "daemon"),
            path: property("FragmentPath").to_owned(),
            status: property("StatusText").to_owned(),
        }
    }
}

/// Returns whether systemd is this machine's service manager.
pub(crate) fn is_booted() -> bool {
    sd_notify::booted().unwrap_or(false)
}

/// A client of systemd. `what` is the summary line of its errors.
pub(crate) struct Systemd {
    pub(crate) what: &'static str,
}

impl Systemd {
    /// Returns the unit's state.
    pub(crate) async fn state(&self) -> Result<UnitState, ApiError> {
        let properties = "--property=LoadState,UnitFileState,ActiveState,ExecStart,FragmentPath,StatusText";
        Ok(UnitState::parse(&self.systemctl(&["show", properties, UNIT]).await?))
    }

    /// Makes systemd read the unit files again.
    pub(crate) async fn reload(&self) -> Result<(), ApiError> {
        self.systemctl(&["daemon-reload"]).await.map(drop)
    }

    /// Renders the units for the running binary, for a machine that has none.
    pub(crate) fn render_local_units(&self) -> Result<LocalUnits, ApiError> {
        let binary = env::current_exe().map_err(|error| self.file_error("/proc/self/exe", &error))?;
        render_units(&binary).ok_or_else(|| {
            ApiError::new(Reason::Invalid, self.what, format!("systemd cannot run a binary at {binary:?}"))
                .hint("copy the binary to /usr/local/bin, and run the command from there")
        })
    }

    /// Installs `local` units if there are any, and orders the service after the mounts of `directories`.
    pub(crate) async fn install(&self, local: Option<&LocalUnits>, directories: &[&Path]) -> Result<(), ApiError> {
        let paths: Vec<String> = directories.iter().copied().filter_map(quote).collect();
        let drop_in = (!paths.is_empty()).then(|| format!("[Unit]\nRequiresMountsFor={}\n", paths.join(" ")));
        // The main unit comes after the shutdown unit, because its presence marks both as installed.
        let shutdown_unit = local.map(|units| units.shutdown.as_str());
        let local_unit = local.map(|units| units.main.as_str());
        // The units of an earlier release lack this one.
        let pods_state = UnitState::parse(&self.systemctl(&["show", "--property=LoadState", PODS_UNIT]).await?);
        let pods_unit = (!pods_state.is_installed).then_some(PACKAGED_PODS_UNIT);
        for (path, text) in [
            (LOCAL_PODS_UNIT, pods_unit),
            (LOCAL_SHUTDOWN_UNIT, shutdown_unit),
            (LOCAL_UNIT, local_unit),
            (MOUNT_DROP_IN, drop_in.as_deref()),
        ] {
            if let Some(text) = text {
                write_public_file(Path::new(path), text).map_err(|error| self.file_error(path, &error))?;
            }
        }
        self.reload().await
    }

    /// Enables the service and waits until it has started, or until systemd has scheduled another attempt.
    /// Idempotent.
    pub(crate) async fn enable_and_start(&self) -> Result<(), ApiError> {
        self.systemctl(&["enable", UNIT]).await?;
        // systemd does not sync the link that starts the service at boot.
        sync_file_system(Path::new(LOCAL_UNIT)).map_err(|error| self.file_error(LOCAL_UNIT, &error))?;
        self.reset_failed().await?;
        let Err(error) = self.systemctl(&["start", UNIT]).await else { return Ok(()) };
        match self.state().await {
            // `systemctl start` reports only the first attempt.
            Ok(state) if state.is_running => Ok(()),
            Ok(state) if !state.status.is_empty() => {
                Err(ApiError { because: format!("the service did not start: {}", state.status), ..error })
            }
            _ => Err(error),
        }
    }

    /// Stops the service. Containers keep running.
    pub(crate) async fn stop(&self) -> Result<(), ApiError> {
        self.systemctl(&["stop", UNIT]).await.map(drop)
    }

    /// Disables the stopped service and removes the files that [`Self::install`] writes.
    pub(crate) async fn uninstall(&self) -> Result<(), ApiError> {
        if self.state().await?.is_installed {
            self.systemctl(&["disable", UNIT]).await?;
            self.reset_failed().await?;
        }
        remove_file_and_empty_parent(Path::new(MOUNT_DROP_IN))
            .map_err(|error| self.file_error(MOUNT_DROP_IN, &error))?;
        if Path::new(LOCAL_SHUTDOWN_UNIT).exists() {
            self.systemctl(&["stop", SHUTDOWN_UNIT]).await?;
        }
        for path in [LOCAL_UNIT, LOCAL_SHUTDOWN_UNIT, LOCAL_PODS_UNIT] {
            if_exists(fs::remove_file(path)).map_err(|error| self.file_error(path, &error))?;
        }
        self.reload().await
    }

    /// Clears an earlier failure, which may have exhausted the unit's start limit.
    async fn reset_failed(&self) -> Result<(), ApiError> {
        if self.state().await?.has_failed {
            self.systemctl(&["reset-failed", UNIT]).await?;
        }
        Ok(())
    }

    async fn systemctl(&self, arguments: &[&str]) -> Result<String, ApiError> {
        let systemctl = Program::new("systemctl").args(arguments).share_process_group().no_timeout();
        let because = match systemctl.run().await {
            Ok(exit) => return Ok(exit.stdout),
            Err(ProgramError::Failed { stderr, .. }) => stderr.replace('\n', " "),
            Err(error) => error.into_cause().to_string(),
        };
        let because = format!("`systemctl {}` failed: {because}", arguments.join(" "));
        Err(ApiError::new(Reason::Internal, self.what, because).hint(JOURNAL_HINT))
    }

    fn file_error(&self, path: &str, error: &io::Error) -> ApiError {
        ApiError::new(Reason::Internal, self.what, format!("{path}: {error}"))
            .hint("fix the cause, then run the command again")
    }
}

/// Syncs the file system that holds `path`, or that held it before it was removed.
pub(crate) fn sync_file_system(path: &Path) -> io::Result<()> {
    let directory = path.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(Path::new("."));
    nix::unistd::syncfs(fs::File::open(directory)?).map_err(io::Error::from)
}

/// Removes a file, and its directory if that is then empty. Idempotent.
pub(crate) fn remove_file_and_empty_parent(path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path))?;
    match path.parent().map_or(Ok(()), fs::remove_dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::ResourceBusy) => Ok(()),
        removed => if_exists(removed).map(drop),
    }
}

/// The texts of the units on a machine without the package.
pub(crate) struct LocalUnits {
    main: String,
    shutdown: String,
}

/// Returns the packaged units with another path to the binary, if a unit can contain that path.
fn render_units(binary: &Path) -> Option<LocalUnits> {
    let binary = quote(binary)?;
    let render = |line: &str| match line.starts_with("Exec") {
        true => line.replace(PACKAGED_BINARY, &binary),
        false => line.to_owned(),
    };
    let render_unit = |unit: &str| unit.split_inclusive('\n').map(render).collect();
    Some(LocalUnits { main: render_unit(PACKAGED_UNIT), shutdown: render_unit(PACKAGED_SHUTDOWN_UNIT) })
}

/// Quotes a path for a unit file. Returns `None` for characters that systemd rejects or expands.
fn quote(path: &Path) -> Option<String> {
    let is_special = |character: char| character.is_control() || "\"'\\$".contains(character);
    let path = path.to_str().filter(|path| !path.contains(is_special))?.replace('%', "%%");
    Some(if path.contains(' ') { format!("\"{path}\"") } else { path })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_unit_runs_the_given_binary() {
        let unit = |path: &str| render_units(Path::new(path)).map(|units| units.main);
        assert!(!render_units(Path::new("/opt/q/quorate")).unwrap().shutdown.contains(PACKAGED_BINARY));
        assert_eq!(unit(PACKAGED_BINARY).as_deref(), Some(PACKAGED_UNIT));
        assert!(unit("/opt/q/quorate").unwrap().contains("\nExecStart=/opt/q/quorate daemon\n"));
        assert!(unit("/my apps/100%/quorate").unwrap().contains("\nExecStart=\"/my apps/100%%/quorate\" daemon\n"));
        assert_eq!(["/a\nb", "/a\"b", "/$HOME/b", "/a\\b"].map(unit), [None, None, None, None]);
    }

    #[test]
    fn unit_state_is_parsed_from_properties() {
        let missing = UnitState::parse("LoadState=not-found\nActiveState=inactive\nFragmentPath=\nUnitFileState=\n");
        assert_eq!(missing, UnitState::default());
        let state = |verb: &str| {
            UnitState::parse(&format!(
                "StatusText=a=b\nExecStart={{ path=/bin/quorate ; argv[]=/bin/quorate {verb} ; pid=0 }}\n\
                 LoadState=loaded\nActiveState=activating\nUnitFileState=enabled\n"
            ))
        };
        let current = state("daemon");
        assert!(current.is_installed && current.is_enabled && current.is_running && current.status == "a=b");
        assert!(!current.runs_other_command && state("up").runs_other_command);
    }
}
