//! The parent cgroup of the native runtime's containers. Everything here blocks.
//!
//! The first daemon after a boot pins the parent in the run directory, which lasts as long as the
//! cgroups do.
//!
//! Invariant: the parent does not change while containers may run below it, as it would when a
//! foreground node becomes a service.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists};
use quorate_runtime::RuntimeError;

use super::{RuntimeSettings, systemd};

/// The cgroup of the pods' unit, and the parent below it.
const UNIT_CGROUP: &str = "quorate.slice/quorate-pods.service";
pub(super) const DELEGATED_PARENT: &str = "/quorate.slice/quorate-pods.service/pods";

/// The parent on a machine without that unit.
const ROOT_PARENT: &str = "/quorate";

/// Returns the file with the pinned parent. It also marks the run directory as the runtime's own.
pub(super) fn pin_file(settings: &RuntimeSettings) -> PathBuf {
    settings.run_dir.join("cgroup-parent")
}

fn pinned(settings: &RuntimeSettings) -> Result<Option<String>, RuntimeError> {
    let file = pin_file(settings);
    if_exists(fs::read_to_string(&file)).map_err(|error| file_error("read", &file, &error))
}

/// Returns the parent of the containers that may be running. Changes nothing.
pub(super) fn current(settings: &RuntimeSettings) -> Result<String, RuntimeError> {
    let parent = pinned(settings)?.or_else(|| settings.cgroup_parent.clone());
    Ok(parent.unwrap_or_else(|| ROOT_PARENT.to_owned()))
}

/// Returns the parent for new containers, after pinning it and starting its unit.
pub(super) fn acquire(settings: &RuntimeSettings) -> Result<String, RuntimeError> {
    let parent = match pinned(settings)? {
        Some(parent) => parent,
        None => pin(settings)?,
    };
    if settings.cgroup_parent.as_ref().is_some_and(|requested| *requested != parent) {
        tracing::warn!(parent, "ignoring --cgroup-parent until the next boot, because containers may use another");
    }
    if parent == DELEGATED_PARENT {
        systemd::start_pods_unit()?;
    }
    Ok(parent)
}

fn pin(settings: &RuntimeSettings) -> Result<String, RuntimeError> {
    let parent = match &settings.cgroup_parent {
        Some(parent) => parent.as_str(),
        None if systemd::has_pods_unit()? => DELEGATED_PARENT,
        None => ROOT_PARENT,
    };
    let file = pin_file(settings);
    // The users of a pod's user namespace must be able to pass through it.
    let created = atomic_file::create_directory(&settings.run_dir, 0o711);
    let written = created.and_then(|()| atomic_file::write(&file, parent.as_bytes()));
    written.map_err(|error| file_error("write", &file, &error))?;
    Ok(parent.to_owned())
}

/// Returns whether `parent` belongs to the pods' unit, and someone has stopped that.
pub(super) fn is_unit_stopped(parent: &str) -> bool {
    // systemd tracks a unit in the unified hierarchy, or in its own on cgroup v1.
    let hierarchies = ["/sys/fs/cgroup", "/sys/fs/cgroup/systemd"];
    parent == DELEGATED_PARENT && !hierarchies.iter().any(|root| Path::new(root).join(UNIT_CGROUP).is_dir())
}

fn file_error(doing: &str, file: &Path, error: &io::Error) -> RuntimeError {
    RuntimeError::host(format!("failed to {doing} {}", file.display()), error)
}
