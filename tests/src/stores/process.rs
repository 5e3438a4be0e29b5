//! Child process of a store under test.
//!
//! Invariant: no child outlives the harness, unless the harness itself is killed.

use std::{
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{self, Signal},
    unistd::Pid,
};
use tokio::time::sleep;

use crate::error::BoxError;

/// Interval between checks for process exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A process that is killed when it is dropped.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Spawns the process with stdin closed.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(command: &mut Command) -> Result<Self, BoxError> {
        Ok(Self(command.stdin(Stdio::null()).spawn()?))
    }

    /// Returns the PID.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Kills the process with `SIGKILL` and reaps it.
    ///
    /// # Errors
    /// If it cannot be killed.
    pub fn kill(mut self) -> Result<(), BoxError> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the process no longer exists.
    pub fn signal(&self, signal: Signal) -> Result<(), BoxError> {
        Ok(signal::kill(Pid::from_raw(i32::try_from(self.0.id())?), signal)?)
    }

    /// Sends `SIGTERM`.
    ///
    /// # Errors
    /// If the process no longer exists.
    pub fn terminate(&self) -> Result<(), BoxError> {
        self.signal(Signal::SIGTERM)
    }

    /// Returns the exit status if the process has exited.
    ///
    /// # Errors
    /// If its status cannot be read.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>, BoxError> {
        Ok(self.0.try_wait()?)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// If its status cannot be read.
    pub async fn wait(&mut self) -> Result<ExitStatus, BoxError> {
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        self.0.kill().unwrap_or_default();
        self.0.wait().map(drop).unwrap_or_default();
    }
}
