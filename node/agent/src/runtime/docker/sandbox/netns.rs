//! Runs code in the network namespace of a sandbox.
//!
//! Invariant: a thread that has entered a pod's network namespace runs one operation and then exits.

use std::{fs::File, io, thread};

use nix::sched::{CloneFlags, setns};
use tokio::{runtime::Handle, sync::oneshot};

use crate::runtime::{
    RuntimeError,
    docker::{Docker, QUERY_TIMEOUT, container::stats, timeout},
};

impl Docker {
    /// Runs `operation` on a thread of its own that has entered the sandbox's network. A socket that
    /// it opens stays in that network. `what` names the operation in errors.
    pub(crate) async fn run_in_netns<T: Send + 'static>(
        &self,
        sandbox: &str,
        what: String,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let pid = self.inspect(sandbox).await?.state.and_then(|state| i32::try_from(state.pid?).ok());
        let ((done, result), sandbox, runtime) = (oneshot::channel(), sandbox.to_owned(), Handle::current());
        let run = move || {
            let _runtime = runtime.enter();
            // The caller may have been cancelled.
            let _ = done.send(enter(&sandbox, pid.unwrap_or_default()).and_then(|()| operation()));
        };
        let finished = async {
            thread::Builder::new().name("netns".to_owned()).spawn(run)?;
            result.await.map_err(io::Error::other)?
        };
        let finished =
            tokio::time::timeout(QUERY_TIMEOUT, finished).await.map_err(|_| timeout(&what, QUERY_TIMEOUT))?;
        finished.map_err(|error| RuntimeError::Host { what, because: error.to_string() })
    }
}

/// Moves the current thread into a sandbox's network namespace permanently.
fn enter(sandbox: &str, pid: i32) -> io::Result<()> {
    let network = File::open(format!("/proc/{pid}/ns/net"))?;
    // The PID may have been reused by a process in the host network.
    if !stats::contains_pid(sandbox, pid) {
        return Err(io::Error::other("the pod sandbox is no longer running"));
    }
    Ok(setns(network, CloneFlags::CLONE_NEWNET)?)
}
