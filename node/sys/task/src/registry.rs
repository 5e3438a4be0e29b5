//! The health of a node's tasks. A report only updates memory: it writes nothing and wakes nothing.
//!
//! A stall is found when the health is read, and not by a timer. So it is found even if the task blocks its
//! thread, and an idle node does not wake for it.
//!
//! Invariant: a task that has ended is not failing, unless it has failed permanently.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    task_health::{FailedPass, TaskHealth},
};

/// Maximum length of a recorded error in bytes. A longer one is truncated.
pub(crate) const MAX_ERROR_BYTES: usize = 512;

/// Marks the end of a truncated error.
const ELLIPSIS: &str = "...";

/// The tasks of one node. Cheap to clone. The default registry discards all reports.
#[derive(Clone, Default)]
pub struct TaskRegistry(Option<Arc<Table>>);

struct Table {
    clock: Arc<dyn Clock>,
    entries: Mutex<BTreeMap<&'static str, Entry>>,
}

/// The tasks with one name.
#[derive(Clone, Default)]
struct Entry {
    /// The running ones by their number, each with the deadline of its pass if it has one.
    instances: BTreeMap<u64, Option<Deadline>>,
    failing_since: Option<Instant>,
    is_failure_permanent: bool,
    last_success: Option<Timestamp>,
    error_count: u64,
    last_error: Option<FailedPass>,
}

/// The time by which a pass must show progress.
#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    stall_timeout: Duration,
}

impl Entry {
    /// Ends the current run of failed passes, unless the failure is permanent.
    const fn clear_failure(&mut self) {
        if !self.is_failure_permanent {
            self.failing_since = None;
        }
    }

    fn record_failure(&mut self, since: Instant, pass: FailedPass) {
        self.failing_since.get_or_insert(since);
        self.error_count += 1;
        self.last_error = Some(pass);
    }

    fn record_stall(&mut self, deadline: Option<Deadline>, now: Instant, clock: &dyn Clock) {
        let Some(deadline) = deadline.filter(|deadline| deadline.at < now) else { return };
        let message = format!("it has made no progress for more than {} s", deadline.stall_timeout.as_secs());
        self.record_failure(deadline.at, FailedPass { time: clock.wall(), message });
    }
}

impl TaskRegistry {
    /// Creates an empty registry that takes the time of each report from `clock`.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self(Some(Arc::new(Table { clock, entries: Mutex::default() })))
    }

    /// Registers a task, which counts as running until the result is dropped.
    pub(crate) fn register(&self, name: &'static str) -> Option<Registration> {
        let table = self.0.as_ref()?;
        let mut entries = table.entries.lock();
        let entry = entries.entry(name).or_default();
        if entry.instances.is_empty() {
            // A success from an earlier term as leader would make the new task look stuck.
            entry.last_success = None;
        }
        let number = entry.instances.last_key_value().map_or(0, |(last, _)| last + 1);
        entry.instances.insert(number, None);
        Some(Registration { table: Arc::clone(table), name, number })
    }

    /// Returns all tasks that have registered, including those that have ended, ordered by name.
    #[must_use]
    pub fn list(&self) -> Vec<TaskHealth> {
        let Some(table) = &self.0 else { return Vec::new() };
        let (entries, now) = (table.entries.lock().clone(), table.clock.now());
        let describe = |(name, mut entry): (&'static str, Entry)| {
            let instances = std::mem::take(&mut entry.instances);
            for deadline in instances.values() {
                entry.record_stall(*deadline, now, &*table.clock);
            }
            TaskHealth {
                name,
                is_running: !instances.is_empty(),
                failing_for: entry.failing_since.map(|since| now.since(since)),
                last_success: entry.last_success,
                error_count: entry.error_count,
                last_error: entry.last_error,
            }
        };
        entries.into_iter().map(describe).collect()
    }
}

impl fmt::Debug for TaskRegistry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TaskRegistry").finish_non_exhaustive()
    }
}

/// A running task's place in the registry.
pub(crate) struct Registration {
    table: Arc<Table>,
    name: &'static str,
    number: u64,
}

/// What a task has found out about its health.
#[derive(Clone, Copy)]
pub(crate) enum Verdict<'a> {
    Success,
    Failure(&'a str),
    PermanentFailure(&'a str),
}

impl Registration {
    /// Records progress. The task must show more within `stall_timeout`, if it has one.
    pub(crate) fn report(&self, verdict: Option<Verdict<'_>>, stall_timeout: Option<Duration>) {
        let clock = &*self.table.clock;
        let now = clock.now();
        let verdict = verdict.map(|verdict| (verdict, clock.wall()));
        let mut entries = self.table.entries.lock();
        let entry = entries.entry(self.name).or_default();
        let deadline = stall_timeout.map(|stall_timeout| Deadline { at: now + stall_timeout, stall_timeout });
        let previous = entry.instances.insert(self.number, deadline).flatten();
        entry.record_stall(previous, now, clock);
        match verdict {
            None => {}
            Some((Verdict::Success, time)) => {
                entry.last_success = Some(time);
                entry.clear_failure();
            }
            Some((verdict @ (Verdict::Failure(error) | Verdict::PermanentFailure(error)), time)) => {
                entry.is_failure_permanent |= matches!(verdict, Verdict::PermanentFailure(_));
                entry.record_failure(now, FailedPass { time, message: to_bounded_line(error) });
            }
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // A stall that has been listed must stay counted.
        self.report(None, None);
        let mut entries = self.table.entries.lock();
        let entry = entries.entry(self.name).or_default();
        entry.instances.remove(&self.number);
        if entry.instances.is_empty() {
            entry.clear_failure();
        }
    }
}

/// Joins the lines of an error, which may quote another program's output, and truncates the result.
pub(crate) fn to_bounded_line(error: &str) -> String {
    let mut line = error.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.len() > MAX_ERROR_BYTES {
        line.truncate(line.floor_char_boundary(MAX_ERROR_BYTES - ELLIPSIS.len()));
        line.push_str(ELLIPSIS);
        line.shrink_to_fit();
    }
    line
}
