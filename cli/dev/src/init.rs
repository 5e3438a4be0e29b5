//! The init process (PID 1) of a dev host.
//!
//! It sets the hostname, mounts a private `/run`, `/dev`, `/var/log` and `/var/lib/kubelet`, and then
//! reaps children. It runs in new PID, mount and UTS namespaces, inside the host's network namespace. Every
//! process of the host descends from it or enters these namespaces. Killing it therefore simulates a
//! power failure: the kernel kills them all and removes their mounts.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sys::wait::{WaitPidFlag, WaitStatus, waitpid},
    unistd::sethostname,
};
use quorate_args::{DevInit, HostRuntime};
use quorate_client::output::console;
use quorate_fs::null_device;
use quorate_proto::error::{ApiError, Reason};
use tokio::signal::unix::{SignalKind, signal};

use crate::{cgroup_view, devices, kubelet_dir, state_dir::REAL_BASE};

/// The file that the init process creates last, relative to its root directory. Unlike `/run/lock`,
/// it does not exist in the machine's own `/run`, which is visible until the private one is mounted.
const PREPARED_MARKER: &str = "run/quorate-dev.prepared";

/// Runs as the init process of a host.
pub fn run(arguments: &DevInit) -> Result<(), ApiError> {
    let failed = |because: io::Error| {
        ApiError::new(Reason::Internal, format!("failed to start {}", arguments.host), because.to_string())
            .hint("this is the init process of a host; use `quorate dev up` to start it")
    };
    if std::process::id() != 1 {
        return Err(failed(io::Error::other("not running as PID 1 of a PID namespace")));
    }
    prepare(&arguments.host, arguments.runtime).map_err(failed)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    runtime.block_on(reap()).map_err(failed)
}

fn prepare(host: &str, runtime: HostRuntime) -> io::Result<()> {
    sethostname(host)?;
    // With systemd-resolved or NetworkManager, this is a symlink into `/run`.
    let resolver = fs::canonicalize("/etc/resolv.conf").ok();
    let resolver = resolver.and_then(|path| fs::read(&path).ok().map(|text| (path, text)));
    // Docker, containerd and the daemon use the same socket and lock paths in `/run` on every host.
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("mode=755"))?;
    // The hosts of an earlier release shared the machine's `/dev/null`, and may have given it to a pod's user.
    if let Err(error) = null_device::restore(Path::new(null_device::PATH)) {
        writeln!(console::stderr(), "failed to restore the owner and mode of the machine's /dev/null: {error}")?;
    }
    devices::mount_own()?;
    // The daemon links its containers' logs here, and recreates the links when it starts.
    fs::create_dir_all("/var/log")?;
    mount(Some("tmpfs"), "/var/log", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("mode=755"))?;
    kubelet_dir::mount_own(Path::new(REAL_BASE), host)?;
    if runtime == HostRuntime::Native {
        cgroup_view::hide_unified_hierarchy()?;
    }
    // As under systemd, mounts propagate between the host and its containers. `unshare` has made
    // every mount private, so each gets a new peer group, and nothing propagates to the machine.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?;
    populate_run(Path::new("/"), resolver)
}

/// Fills the empty `/run` below `root`, and then marks the host as prepared. `resolver` is the path
/// and contents of `resolv.conf`.
fn populate_run(root: &Path, resolver: Option<(PathBuf, Vec<u8>)>) -> io::Result<()> {
    let run = root.join("run");
    fs::create_dir(run.join("lock"))?;
    if let Some((path, text)) = resolver.filter(|(path, _)| path.starts_with(&run)) {
        fs::create_dir_all(path.parent().unwrap_or(&run))?;
        fs::write(path, text)?;
    }
    fs::write(root.join(PREPARED_MARKER), "")
}

/// Returns whether the init process whose root directory is `root` has finished its setup.
pub(crate) fn is_prepared(root: &Path) -> bool {
    root.join(PREPARED_MARKER).exists()
}

async fn reap() -> io::Result<()> {
    let mut sigchld = signal(SignalKind::child())?;
    loop {
        while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            if status == WaitStatus::StillAlive {
                break;
            }
        }
        sigchld.recv().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_prepared_only_after_resolv_conf_is_restored() {
        for is_writable in [true, false] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join("run/systemd/resolv.conf");
            fs::create_dir(root.path().join("run")).unwrap();
            if !is_writable {
                fs::create_dir_all(&path).unwrap();
            }
            let populated = populate_run(root.path(), Some((path.clone(), b"nameserver 192.0.2.1\n".to_vec())));
            assert!(root.path().join("run/lock").is_dir());
            assert_eq!([populated.is_ok(), path.is_file(), is_prepared(root.path())], [is_writable; 3]);
        }
    }
}
