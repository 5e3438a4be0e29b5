//! The health of a node's background tasks: last success, error count and last error.
//!
//! Each node has one [`TaskRegistry`]. A task registers by name, and reports the outcome of every
//! pass through its [`TaskHandle`]. A report only updates memory: it writes nothing and wakes
//! nothing.
//!
//! Invariant: a task that has ended is not failing, unless it has failed permanently.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::clock::{Clock, Instant, Timestamp};

/// Maximum length of a recorded error in bytes. A longer one is truncated.
pub const MAX_ERROR_BYTES: usize = 512;

/// Marks the end of a truncated error.
const ELLIPSIS: &str = "...";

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
    /// The error on one line, at most [`MAX_ERROR_BYTES`] long.
    pub message: String,
}

/// The tasks of one node. Cheap to clone. The default registry discards all reports.
#[derive(Clone, Default)]
pub struct TaskRegistry(Option<Arc<Table>>);

struct Table {
    clock: Arc<dyn Clock>,
    entries: Mutex<BTreeMap<&'static str, Entry>>,
}

#[derive(Default)]
struct Entry {
    /// The number of running tasks with this name.
    instances: usize,
    failing_since: Option<Instant>,
    /// Whether a task with this name has failed permanently.
    is_failure_permanent: bool,
    last_success: Option<Timestamp>,
    error_count: u64,
    last_error: Option<FailedPass>,
}

impl Entry {
    /// Ends the current run of failed passes, unless the failure is permanent.
    const fn clear_failure(&mut self) {
        if !self.is_failure_permanent {
            self.failing_since = None;
        }
    }
}

impl TaskRegistry {
    /// Creates an empty registry that takes the time of each report from `clock`.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self(Some(Arc::new(Table { clock, entries: Mutex::default() })))
    }

    /// Registers a task, which counts as running until the last clone of the handle is dropped.
    /// `name` becomes a metric label. Tasks with the same name share one entry.
    #[must_use]
    pub fn register(&self, name: &'static str) -> TaskHandle {
        let Some(table) = &self.0 else { return TaskHandle::default() };
        let mut entries = table.entries.lock();
        let entry = entries.entry(name).or_default();
        if entry.instances == 0 {
            // A success from an earlier term as leader would make the new task look stuck.
            entry.last_success = None;
        }
        entry.instances += 1;
        TaskHandle(Some(Arc::new(Registration { table: Arc::clone(table), name })))
    }

    /// Returns all tasks that have registered, including those that have ended, ordered by name.
    #[must_use]
    pub fn list(&self) -> Vec<TaskHealth> {
        let Some(table) = &self.0 else { return Vec::new() };
        let now = table.clock.now();
        let describe = |(name, entry): (&&'static str, &Entry)| TaskHealth {
            name,
            is_running: entry.instances > 0,
            failing_for: entry.failing_since.map(|since| now.since(since)),
            last_success: entry.last_success,
            error_count: entry.error_count,
            last_error: entry.last_error.clone(),
        };
        table.entries.lock().iter().map(describe).collect()
    }
}

impl fmt::Debug for TaskRegistry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TaskRegistry").finish_non_exhaustive()
    }
}

/// Reports the passes of one task. Cheap to clone. The default handle discards all reports.
#[derive(Clone, Default)]
pub struct TaskHandle(Option<Arc<Registration>>);

struct Registration {
    table: Arc<Table>,
    name: &'static str,
}

impl Registration {
    fn update(&self, change: impl FnOnce(&mut Entry)) {
        change(self.table.entries.lock().entry(self.name).or_default());
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.update(|entry| {
            entry.instances -= 1;
            if entry.instances == 0 {
                entry.clear_failure();
            }
        });
    }
}

impl TaskHandle {
    /// Reports a pass that succeeded, which includes one that found nothing to do.
    pub fn succeeded(&self) {
        let Some(registration) = &self.0 else { return };
        let time = registration.table.clock.wall();
        registration.update(|entry| {
            entry.last_success = Some(time);
            entry.clear_failure();
        });
    }

    /// Reports a pass that failed. The task is failing until a pass succeeds or the task ends.
    ///
    /// Everyone who may run `quorate status` can read `error`, so it must not contain a secret.
    pub fn failed(&self, error: impl fmt::Display) {
        let Some(registration) = &self.0 else { return };
        let clock = &registration.table.clock;
        let now = clock.now();
        let pass = FailedPass { time: clock.wall(), message: to_bounded_line(&error.to_string()) };
        registration.update(|entry| {
            entry.failing_since.get_or_insert(now);
            entry.error_count += 1;
            entry.last_error = Some(pass);
        });
    }

    /// Reports a failure that lasts until the node restarts. Neither the end of the task nor the
    /// success of another task with the same name clears it. As with [`Self::failed`], `error` must
    /// not contain a secret.
    pub fn failed_permanently(&self, error: impl fmt::Display) {
        let Some(registration) = &self.0 else { return };
        // The mark comes first, so that a concurrent success cannot clear the failure.
        registration.update(|entry| entry.is_failure_permanent = true);
        self.failed(error);
    }

    /// Reports a pass with [`Self::succeeded`] or [`Self::failed`].
    pub fn report<T>(&self, outcome: Result<T, impl fmt::Display>) {
        match outcome {
            Ok(_) => self.succeeded(),
            Err(error) => self.failed(error),
        }
    }
}

/// Joins the lines of an error, which may quote another program's output, and truncates the result.
fn to_bounded_line(error: &str) -> String {
    let mut line = error.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.len() > MAX_ERROR_BYTES {
        line.truncate(line.floor_char_boundary(MAX_ERROR_BYTES - ELLIPSIS.len()));
        line.push_str(ELLIPSIS);
        line.shrink_to_fit();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeClock;

    const SECOND: Duration = Duration::from_secs(1);

    fn registry() -> (TaskRegistry, Arc<FakeClock>) {
        let clock = Arc::new(FakeClock::default());
        (TaskRegistry::new(Arc::clone(&clock) as _), clock)
    }

    #[test]
    fn recovered_task_is_healthy_and_keeps_its_errors() {
        let (registry, clock) = registry();
        let task = registry.register("backup");
        task.failed("first");
        clock.advance(SECOND);
        task.failed("second");
        let last_error = Some(FailedPass { time: clock.wall(), message: "second".to_owned() });
        clock.advance(SECOND);
        let failing = TaskHealth {
            name: "backup",
            is_running: true,
            failing_for: Some(2 * SECOND),
            last_success: None,
            error_count: 2,
            last_error,
        };
        assert_eq!(registry.list(), std::slice::from_ref(&failing));
        task.succeeded();
        assert_eq!(registry.list(), [TaskHealth { failing_for: None, last_success: Some(clock.wall()), ..failing }]);
    }

    #[test]
    fn ended_task_is_not_failing_and_restarts_with_its_count() {
        let (registry, _) = registry();
        let task = registry.register("scheduler");
        let clone = task.clone();
        task.succeeded();
        task.failed("no quorum");
        drop(task);
        assert!(registry.list()[0].failing_for.is_some(), "a clone keeps the task running");
        drop(clone);
        let ended = registry.list().remove(0);
        assert_eq!((ended.is_running, ended.failing_for), (false, None));

        let _task = registry.register("scheduler");
        assert_eq!(registry.list(), [TaskHealth { is_running: true, last_success: None, ..ended }]);
    }

    #[test]
    fn permanent_failure_survives_a_success_and_the_end_of_the_task() {
        let (registry, clock) = registry();
        let stopped = registry.register("dns_udp");
        let serving = registry.register("dns_udp");
        stopped.failed_permanently("the socket is closed");
        drop(stopped);
        serving.succeeded();
        drop(serving);
        clock.advance(SECOND);
        let ended = registry.list().remove(0);
        assert_eq!((ended.is_running, ended.failing_for, ended.error_count), (false, Some(SECOND), 1));
        assert_eq!(ended.last_error.unwrap().message, "the socket is closed");
    }

    #[test]
    fn tasks_with_one_name_run_until_the_last_ends() {
        let (registry, _) = registry();
        let first = registry.register("https_server");
        let second = registry.register("https_server");
        drop(first);
        assert!(registry.list()[0].is_running);
        drop(second);
        assert!(!registry.list()[0].is_running);
    }

    #[test]
    fn wall_clock_jump_does_not_change_the_failure_time() {
        let (registry, clock) = registry();
        let task = registry.register("backup");
        task.failed("the disk is full");
        clock.set_wall(clock.wall() + 3600 * SECOND);
        assert_eq!(registry.list()[0].failing_for, Some(Duration::ZERO));
    }

    #[test]
    fn error_becomes_one_bounded_line() {
        assert_eq!(to_bounded_line("nft failed:\n  line 1\r\n"), "nft failed: line 1");
        let longest = "a".repeat(MAX_ERROR_BYTES);
        assert_eq!(to_bounded_line(&longest), longest);
        // The limit falls inside a character.
        assert_eq!(to_bounded_line(&"é".repeat(MAX_ERROR_BYTES)), "é".repeat(254) + "...");
    }
}
