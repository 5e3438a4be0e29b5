//! The limits and the termination of commands that run in a container.

use std::time::Duration;

use nix::{
    errno::Errno,
    sys::signal::{self, Signal, killpg},
    unistd::{Pid, getpgid, getpgrp},
};

use super::stats;
use crate::{ProbeFailure, ProbeResult, RuntimeError};

/// Maximum number of output bytes retained for messages, as in the kubelet.
const MAX_PROBE_OUTPUT: usize = 10 << 10;

/// The time that a process gets to reap its killed children, and how many times it gets it.
const REAP_INTERVAL: Duration = Duration::from_millis(5);
const REAP_ROUNDS: usize = 40;

/// The beginning of the output of a probe's or a hook's command.
#[derive(Debug, Default)]
pub struct ProbeOutput(Vec<u8>);

impl ProbeOutput {
    /// Appends as much of `part` as the limit allows.
    pub fn append(&mut self, part: &[u8]) {
        self.0.extend(part.iter().take(MAX_PROBE_OUTPUT - self.0.len()));
    }

    /// Returns the result of a command that has exited with `code`.
    pub fn into_result(self, code: i32) -> ProbeResult {
        if code == 0 {
            return Ok(None);
        }
        Err(ProbeFailure::ExitCode { code, output: String::from_utf8_lossy(&self.0).trim_end().to_owned() })
    }
}

/// Kills the descendants of a container's command, the youngest generation first. Call it before [`kill`].
///
/// A process that dies together with its parent becomes a child of the container's first process, and
/// most programs never reap those. Its own parent does.
pub async fn kill_descendants(container: &str, pid: i32) {
    for _ in 0..REAP_ROUNDS {
        if !stats::contains_pid(container, pid) {
            return;
        }
        let leaves: Vec<i32> = children(pid).into_iter().flat_map(leaves).collect();
        if leaves.is_empty() {
            return;
        }
        for leaf in leaves {
            // It may have exited since.
            let _ = signal::kill(Pid::from_raw(leaf), Signal::SIGKILL);
        }
        tokio::time::sleep(REAP_INTERVAL).await;
    }
}

/// Returns the processes of a tree that have no children.
fn leaves(root: i32) -> Vec<i32> {
    let (mut pending, mut leaves) = (vec![root], Vec::new());
    while let Some(pid) = pending.pop() {
        let children = children(pid);
        if children.is_empty() {
            leaves.push(pid);
        }
        pending.extend(children);
    }
    leaves
}

/// A process that has exited has none.
fn children(pid: i32) -> Vec<i32> {
    let threads = procfs::process::Process::new(pid).and_then(|process| process.tasks());
    let children = threads.into_iter().flatten().flatten().flat_map(|thread| thread.children()).flatten();
    children.map(u32::cast_signed).collect()
}

/// Kills the process group of `pid` if that process belongs to the container.
pub fn kill(container: &str, pid: i32) -> Result<(), RuntimeError> {
    if !stats::contains_pid(container, pid) {
        return Ok(());
    }
    // Under crun, the group's leader is an intermediate process that has exited.
    let killed = getpgid(Some(Pid::from_raw(pid))).and_then(|group| {
        // Only a runtime that starts no session could leave a command in the daemon's group.
        if group.as_raw() <= 1 || group == getpgrp() {
            return signal::kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        killpg(group, Signal::SIGKILL)
    });
    match killed {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(RuntimeError::host(format!("failed to kill process {pid}"), error)),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn process_outside_container_is_not_killed() {
        let mut other = Command::new("sleep").arg("600").stdout(Stdio::null()).spawn().unwrap();
        kill(&"0123456789abcdef".repeat(4), i32::try_from(other.id()).unwrap()).unwrap();
        assert!(other.try_wait().unwrap().is_none(), "the process should still be running");
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
