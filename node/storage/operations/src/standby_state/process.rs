//! The child processes that read a primary's volumes and keep a copy.
//!
//! Invariant: a process whose exchange was cancelled or has failed gets no further request.

use std::{path::Path, process::Stdio};

use quorate_peer::{self as peer, LinkError};
use quorate_process::Program;
use quorate_proto::error::chain;
use quorate_standby::protocol::{MAX_FRAME, PoolReply, PoolRequest, PoolState};
use serde::{Serialize, de::DeserializeOwned};
use tokio::process::{Child, ChildStdin, ChildStdout};

use super::SessionError;

/// A child process. Dropping this value kills the process, whose files are designed to survive a kill.
pub(crate) struct Process {
    input: ChildStdin,
    output: ChildStdout,
    child: Child,
}

impl Process {
    /// Starts the reader of a primary's volumes, which keeps its notes in `directory`.
    pub(crate) fn source(directory: &Path) -> Result<Self, SessionError> {
        Self::start(&["standby-files", "--source", "--"], directory)
    }

    /// Starts the keeper of the copy in `directory`.
    pub(crate) fn pool(directory: &Path) -> Result<Self, SessionError> {
        Self::start(&["standby-files", "--"], directory)
    }

    fn start(arguments: &[&str], directory: &Path) -> Result<Self, SessionError> {
        let failed = |because: String| SessionError::Child(format!("failed to start a process: {because}"));
        // This path stays valid when an upgrade replaces the executable.
        let program = Program::new(format!("/proc/{}/exe", std::process::id())).args(arguments).arg(directory);
        // Frozen pods wait for this process, so it gets no low priority.
        let program = program.isolate_env().killable().stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = program.spawn().map_err(|error| failed(error.to_string()))?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| failed("it has no pipes".to_owned()))?;
        Ok(Self { input, output, child })
    }

    pub(crate) async fn send(&mut self, request: &impl Serialize) -> Result<(), SessionError> {
        peer::send(&mut self.input, request, MAX_FRAME).await.map_err(|error| self.lost(&error))
    }

    pub(crate) async fn receive<Reply: DeserializeOwned>(&mut self) -> Result<Reply, SessionError> {
        peer::receive(&mut self.output, MAX_FRAME).await.map_err(|error| self.lost(&error))
    }

    /// Exchanges a request with a pool.
    pub(crate) async fn ask(&mut self, request: &PoolRequest) -> Result<PoolState, SessionError> {
        // A pool that cannot be recovered says so and ends, perhaps before the request is written.
        let sent = self.send(request).await;
        let reply = self.receive::<PoolReply>().await.map_err(|error| sent.err().unwrap_or(error))?;
        reply.map_err(SessionError::Child)
    }

    fn lost(&mut self, error: &LinkError) -> SessionError {
        let because = match self.child.try_wait() {
            Ok(Some(status)) => status.to_string(),
            _ => chain(error),
        };
        SessionError::Child(format!("the process that copies the files has ended: {because}"))
    }
}
