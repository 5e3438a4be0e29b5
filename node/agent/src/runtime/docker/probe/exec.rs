//! Runs a command in a container to learn how it is, or because a hook says so.
//!
//! The engine ends no command by itself. One that hangs at each check would be there hundreds of times after an hour; and what a user ran at a
//! terminal that is gone, until the container ends (see `process`).
//!
//! Invariant: a command that takes too long is killed before it is said to have, with what it started in its process group.

use std::time::Duration;

use bollard::{
    Docker as Client,
    exec::{StartExecOptions, StartExecResults},
    models::ExecConfig,
};
use futures_util::StreamExt as _;
use nix::{
    errno::Errno,
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use crate::{
    probe::Answer,
    runtime::{
        RuntimeError,
        docker::{
            Docker, LOOK_UP, chain,
            container::stats,
            streaming::exec::{ASK, exited},
            timeout,
        },
    },
};

/// The most bytes of a command's output that are kept for people, as in the kubelet.
const MAX_OUTPUT: usize = 10 << 10;

impl Docker {
    /// Runs a command in a container.
    pub(crate) async fn try_command(
        &self,
        id: &str,
        command: &[String],
        within: Duration,
    ) -> Result<Answer, RuntimeError> {
        let config = ExecConfig {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..ExecConfig::default()
        };
        let exec = self
            .call("preparing a command", LOOK_UP, async |client| client.create_exec(id, config.clone()).await)
            .await?;
        let started = self
            .call("starting a command", LOOK_UP, async |client| {
                client.start_exec(&exec.id, None::<StartExecOptions>).await
            })
            .await?;
        let client = self.client().await?.with_timeout(LOOK_UP);
        let mut written = Vec::new();
        let ended = async {
            if let StartExecResults::Attached { mut output, .. } = started {
                while let Some(Ok(part)) = output.next().await {
                    let part = part.into_bytes();
                    let room = MAX_OUTPUT.saturating_sub(written.len());
                    written.extend_from_slice(&part[..part.len().min(room)]);
                }
            }
            exited(client.clone(), exec.id.clone()).await
        };
        let Ok(code) = tokio::time::timeout(within, ended).await else {
            if let Err(error) = kill_command(&client, id, &exec.id).await {
                tracing::warn!(container = id, %error, "a command that took too long may go on");
            }
            return Ok(Err(format!("command timed out after {} s", within.as_secs())));
        };
        Ok(match code? {
            0 => Ok(None),
            code => Err(format!("exit code {code}: {}", String::from_utf8_lossy(&written).trim_end())),
        })
    }
}

/// Kills a command, also one that the engine is only about to start.
pub(crate) async fn kill_command(client: &Client, container: &str, exec: &str) -> Result<(), RuntimeError> {
    let killed = async {
        loop {
            let seen = client.inspect_exec(exec).await.map_err(|error| RuntimeError::Refused(chain(&error)))?;
            if seen.exit_code.is_some() {
                return Ok(());
            }
            match seen.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1) {
                Some(pid) => return kill(container, pid),
                None => tokio::time::sleep(ASK).await,
            }
        }
    };
    tokio::time::timeout(LOOK_UP, killed).await.map_err(|_| timeout("killing a command", LOOK_UP))?
}

/// Kills the group of a process, which leads it, if it is one of this container.
fn kill(container: &str, pid: i32) -> Result<(), RuntimeError> {
    if !stats::has(container, pid) {
        return Ok(());
    }
    match killpg(Pid::from_raw(pid), Signal::SIGKILL) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(RuntimeError::Machine { what: format!("killing process {pid}"), because: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_that_is_of_no_container_is_left_alone() {
        let mut other = Command::new("sleep").arg("600").stdout(Stdio::null()).spawn().unwrap();
        kill(&"0123456789abcdef".repeat(4), i32::try_from(other.id()).unwrap()).unwrap();
        assert!(other.try_wait().unwrap().is_none(), "it runs");
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
