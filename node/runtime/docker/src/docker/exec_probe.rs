//! Execution of commands for exec probes and lifecycle hooks.
//!
//! The engine never terminates an exec process. A command that hangs at every check would
//! accumulate hundreds of processes in an hour. Likewise, a command from a disconnected terminal
//! would run until the container exits (see `node/runtime/docker/src/docker/streaming/exec.rs`).
//!
//! Invariant: a command that times out is killed, together with its process group, before the
//! timeout is reported.

use std::time::Duration;

use bollard::{
    Docker as Client,
    exec::{StartExecOptions, StartExecResults},
    models::ExecConfig,
};
use futures_util::StreamExt as _;
use quorate_proto::error;
use quorate_runtime::{
    ProbeFailure, ProbeResult, RuntimeError,
    host::command::{ProbeOutput, kill},
};
use tokio_util::task::TaskTracker;

use crate::docker::{
    Docker, QUERY_TIMEOUT,
    streaming::exec::{EXEC_POLL_INTERVAL, feed_input, wait_for_exit_code},
    timeout,
};

impl Docker {
    /// Runs a command in a container.
    pub(crate) async fn exec_probe(
        &self,
        id: &str,
        command: &[String],
        within: Duration,
    ) -> Result<ProbeResult, RuntimeError> {
        let config = ExecConfig {
            // The engine would otherwise pass the command the node's `/dev/null`.
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..ExecConfig::default()
        };
        let exec = self
            .call("creating an exec instance", QUERY_TIMEOUT, async |client| {
                client.create_exec(id, config.clone()).await
            })
            .await?;
        let started = self
            .call("starting a command", QUERY_TIMEOUT, async |client| {
                client.start_exec(&exec.id, None::<StartExecOptions>).await
            })
            .await?;
        let client = self.client().await?.with_timeout(QUERY_TIMEOUT);
        let mut written = ProbeOutput::default();
        let ended = async {
            if let StartExecResults::Attached { mut output, input } = started {
                TaskTracker::new().spawn(feed_input(client.clone(), exec.id.clone(), tokio::io::empty(), input));
                while let Some(Ok(part)) = output.next().await {
                    written.append(&part.into_bytes());
                }
            }
            wait_for_exit_code(client.clone(), exec.id.clone()).await
        };
        let Ok(code) = tokio::time::timeout(within, ended).await else {
            if let Err(error) = kill_command(&client, id, &exec.id).await {
                tracing::warn!(container = id, %error, "failed to kill timed-out command; it may still be running");
            }
            return Ok(Err(ProbeFailure::CommandTimeout(within)));
        };
        Ok(written.into_result(code?))
    }
}

/// Kills a command, waiting for its PID if the engine has not started it yet.
pub(crate) async fn kill_command(client: &Client, container: &str, exec: &str) -> Result<(), RuntimeError> {
    let killed = async {
        loop {
            let inspected =
                client.inspect_exec(exec).await.map_err(|error| RuntimeError::Rejected(error::chain(&error)))?;
            if inspected.exit_code.is_some() {
                return Ok(());
            }
            match inspected.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1) {
                Some(pid) => return kill(container, pid),
                None => tokio::time::sleep(EXEC_POLL_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(QUERY_TIMEOUT, killed).await.map_err(|_| timeout("killing a command", QUERY_TIMEOUT))?
}
