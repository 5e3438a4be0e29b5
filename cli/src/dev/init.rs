//! The init process (PID 1) of a dev host.
//!
//! It sets the hostname, mounts a private `/run`, and then reaps children until it is killed. It
//! runs in new PID, mount and UTS namespaces, inside the host's network namespace. Every process of
//! the host descends from it or enters these namespaces. Killing it therefore simulates a power
//! failure: the kernel kills them all and removes their mounts.

use std::{fs, io, path::Path};

use nix::{
    mount::{MsFlags, mount},
    sys::wait::{WaitPidFlag, WaitStatus, waitpid},
    unistd::sethostname,
};
use quorate_proto::error::{ApiError, Reason};
use tokio::signal::unix::{SignalKind, signal};

use crate::args::DevInit;

pub(crate) fn run(arguments: &DevInit) -> Result<(), ApiError> {
    let failed = |because: io::Error| {
        ApiError::new(Reason::Internal, format!("failed to start {}", arguments.host), because.to_string())
            .hint("this is the init process of a host; use `quorate dev up` to start it")
    };
    if std::process::id() != 1 {
        return Err(failed(io::Error::other("not running as PID 1 of a PID namespace")));
    }
    prepare(&arguments.host).map_err(failed)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    runtime.block_on(reap()).map_err(failed)
}

fn prepare(host: &str) -> io::Result<()> {
    sethostname(host)?;
    // With systemd-resolved or NetworkManager, this is a symlink into `/run`.
    let resolver = fs::canonicalize("/etc/resolv.conf").ok();
    let resolver = resolver.and_then(|path| fs::read(&path).ok().map(|text| (path, text)));
    // Docker, containerd and the daemon use the same socket and lock paths in `/run` on every host.
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("mode=755"))?;
    fs::create_dir("/run/lock")?;
    if let Some((path, text)) = resolver.filter(|(path, _)| path.starts_with("/run")) {
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/run")))?;
        fs::write(path, text)?;
    }
    Ok(())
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
