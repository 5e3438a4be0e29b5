//! The root directory of a running container, as a command in it would see it. Everything here blocks.

use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    thread,
};

use nix::{
    fcntl::{OFlag, open},
    sched::{CloneFlags, setns, unshare},
    sys::stat::Mode,
};
use quorate_fs::if_exists;

use super::stats;
use crate::RuntimeError;

/// Runs `work` on a thread that ends with it. A thread that takes a container's point of view cannot
/// return to the daemon's, so it must not be from a pool.
pub fn run_isolated<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("copy".to_owned()).spawn_scoped(scope, work)?;
        thread.join().map_err(|_| io::Error::other("the thread panicked"))?
    })
}

pub(super) fn not_running(id: &str) -> RuntimeError {
    RuntimeError::Rejected(format!("container {id} is not running"))
}

/// Opens the namespace of a container's main process that has the name `kind` in `/proc`.
pub(super) fn open_namespace(id: &str, pid: i32, kind: &str) -> Result<File, RuntimeError> {
    let namespace = if_exists(File::open(format!("/proc/{pid}/ns/{kind}")));
    // Checked afterwards, because a reused PID would have led to the host's namespace.
    if !stats::contains_pid(id, pid) {
        return Err(not_running(id));
    }
    let failed = |error| RuntimeError::host(format!("failed to open the {kind} namespace of container {id}"), error);
    namespace.map_err(failed)?.ok_or_else(|| not_running(id))
}

/// Returns whether an open file is the one at `path`.
pub(super) fn is_same_file(file: &File, path: &str) -> io::Result<bool> {
    let (one, other) = (file.metadata()?, fs::metadata(path)?);
    Ok(one.dev() == other.dev() && one.ino() == other.ino())
}

/// Opens the root of the mount namespace of a container's main process. That process's own root is another
/// directory if it has called `chroot`.
pub fn open_container_root(id: &str, pid: i32) -> Result<OwnedFd, RuntimeError> {
    let failed = |error| RuntimeError::host(format!("failed to open the root of container {id}"), error);
    let namespace = open_namespace(id, pid, "mnt")?;
    let root = run_isolated(|| {
        unshare(CloneFlags::CLONE_FS)?;
        setns(&namespace, CloneFlags::CLONE_NEWNS)?;
        Ok(File::from(open("/", OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?))
    });
    let root = root.map_err(failed)?;
    // An OCI runtime with virtual machines reports a process of the node.
    if is_same_file(&root, "/").map_err(failed)? {
        let message = format!("the OCI runtime of container {id} hides its files from the node; use `kubectl cp`");
        return Err(RuntimeError::Rejected(message));
    }
    Ok(root.into())
}
