//! Runs code in the network namespace of a sandbox.
//!
//! Invariant: a thread that has entered a pod's network namespace runs one operation and then exits.

use std::{fs::File, io, path::PathBuf, thread, time::Duration};

use nix::sched::{CloneFlags, setns};
use tokio::{runtime::Handle, sync::oneshot};

use super::stats;
use crate::RuntimeError;

/// Timeout for an operation in a sandbox's network.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// A sandbox's network namespace.
#[derive(Debug, Clone)]
pub struct PodNetwork {
    /// The sandbox's process that holds the namespace.
    pub pid: i32,
    /// The namespace's file below that process's directory in `/proc`.
    pub path: PathBuf,
}

impl PodNetwork {
    /// Returns the namespace that a process is in.
    pub fn of_process(pid: i32) -> Self {
        Self { pid, path: format!("/proc/{pid}/ns/net").into() }
    }
}

/// Runs `operation` on a thread of its own that has entered a sandbox's network. A socket that it
/// opens stays in that network. `what` names the operation in errors.
pub async fn run<T: Send + 'static>(
    sandbox: &str,
    network: PodNetwork,
    what: String,
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, RuntimeError> {
    let sandbox = sandbox.to_owned();
    let finished = on_own_thread(move || enter(&sandbox, &network).and_then(|()| operation()));
    let Ok(finished) = tokio::time::timeout(TIMEOUT, finished).await else {
        return Err(RuntimeError::Timeout { what, seconds: TIMEOUT.as_secs() });
    };
    finished.map_err(|error| RuntimeError::host(what, error))
}

/// Runs `operation` on a thread that exits afterwards, so it may change its network namespace.
pub async fn on_own_thread<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    let runtime = Handle::current();
    let run = move || {
        let _runtime = runtime.enter();
        // The caller may have been cancelled.
        let _ = done.send(operation());
    };
    thread::Builder::new().name("netns".to_owned()).spawn(run)?;
    result.await.map_err(io::Error::other)?
}

/// Moves the current thread into a sandbox's network namespace permanently.
fn enter(sandbox: &str, network: &PodNetwork) -> io::Result<()> {
    let namespace = File::open(&network.path)?;
    // The PID may have been reused by a process in the host network.
    if !stats::contains_pid(sandbox, network.pid) {
        return Err(io::Error::other("the pod sandbox is no longer running"));
    }
    Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?)
}

/// Sends requests over a new netlink connection in the current thread's network namespace.
pub async fn with_netlink<F: Future<Output = io::Result<()>>>(
    requests: impl FnOnce(rtnetlink::Handle) -> F,
) -> io::Result<()> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    tokio::select! {
        biased;
        result = requests(handle) => result,
        ended = connection => Err(ended.err().map_or(io::ErrorKind::ConnectionAborted.into(), io::Error::other)),
    }
}
