//! The health of a background task, as `quorate-task` records it.

use std::time::Duration;

use crate::clock::Timestamp;

/// The state of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskHealth {
    /// The name under which the task registered.
    pub name: &'static str,
    /// Whether the task runs. The leader's tasks end when the node loses leadership.
    pub is_running: bool,
    /// The time since the first of the current run of failed passes, or `None` if the task is not
    /// failing.
    pub failing_for: Option<Duration>,
    /// The end of the last successful pass since the task last started.
    pub last_success: Option<Timestamp>,
    /// The number of failed passes since the node started.
    pub error_count: u64,
    /// The error of the last failed pass. It is kept when the task recovers.
    pub last_error: Option<FailedPass>,
}

/// A pass that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedPass {
    /// The end of the pass.
    pub time: Timestamp,
    /// The error on one line, which is truncated if it is long.
    pub message: String,
}
