//! What a task implements, and what its passes return.

use std::{fmt, future, io, time::Duration};

use quorate_proto::{clock::Instant, error::ApiError, limits::backoff::Backoff};
use tokio::sync::watch::{Receiver, error::RecvError};

use crate::pass::Pass;

/// Work that repeats for as long as a node, or its term as leader, lasts.
pub trait Task: Send + 'static {
    /// A pass that shows no progress for this long counts as failing. It is not cancelled, because a second
    /// attempt would hang on the same disk or lock, and hold another thread.
    const STALL_TIMEOUT: Duration = Duration::from_secs(60);

    /// The delays after consecutive failures. New work ends a delay early.
    const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

    /// Whether passes fail in normal operation, as during an election. That is logged only at the debug level.
    const FAILS_ROUTINELY: bool = false;

    /// The time for which a pass may continue after shutdown has begun, before it is dropped.
    const SHUTDOWN_GRACE: Duration = Duration::ZERO;

    /// Waits for what the task needs, without a deadline. Returns when the first pass is due.
    fn start(&mut self) -> impl Future<Output = Next> + Send {
        future::ready(Next::Now)
    }

    /// Waits for work that the last pass has not seen. The future is dropped if a delay ends first.
    fn wait_for_work(&mut self) -> impl Future<Output = Result<(), Closed>> + Send {
        future::pending()
    }

    /// Does the work that is due.
    fn run_once(&mut self, pass: &Pass) -> impl Future<Output = PassResult> + Send;

    /// Cleans up, however the task has ended. Shutdown waits for it.
    fn stop(&mut self) -> impl Future<Output = ()> + Send {
        future::ready(())
    }
}

/// The outcome of a pass.
pub type PassResult = Result<Next, TaskError>;

/// When the next pass is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// At once.
    Now,
    /// After this delay, or earlier if there is work.
    After(Duration),
    /// When there is work.
    OnWork,
    /// Never: the task ends.
    Done,
}

impl Next {
    /// Returns the schedule of a task that must run by `deadline`, if it has one.
    #[must_use]
    pub fn by(deadline: Option<Instant>, now: Instant) -> Self {
        deadline.map_or(Self::OnWork, |deadline| Self::After(deadline.since(now)))
    }
}

/// Why a pass failed. Everyone who may run `quorate status` can read it, so it must not contain a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskError(String);

impl TaskError {
    /// Creates the error from a message, or from an error whose text includes its causes.
    pub fn new(message: impl fmt::Display) -> Self {
        Self(message.to_string())
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl From<String> for TaskError {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<ApiError> for TaskError {
    fn from(error: ApiError) -> Self {
        Self(error.because)
    }
}

impl From<io::Error> for TaskError {
    fn from(error: io::Error) -> Self {
        Self::new(error)
    }
}

/// An input has closed, because its sender has stopped with the node. The task ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closed;

impl From<RecvError> for Closed {
    fn from(_: RecvError) -> Self {
        Self
    }
}

/// Waits until either input changes.
pub async fn either_changed<A, B>(first: &mut Receiver<A>, second: &mut Receiver<B>) -> Result<(), Closed> {
    tokio::select! {
        changed = first.changed() => Ok(changed?),
        changed = second.changed() => Ok(changed?),
    }
}

/// Waits until the value of `input` meets a condition.
pub async fn wait_until<T>(input: &mut Receiver<T>, condition: impl FnMut(&T) -> bool) -> Result<(), Closed> {
    input.wait_for(condition).await?;
    Ok(())
}
