//! The audit log: one JSON event per line in `audit/audit.log` of the data directory.
//!
//! One task appends to that file and rotates it. Another keeps the rotated files within the
//! cluster's settings, so that its work never delays the queue.
//!
//! The queue needs no bound of its own, because each event holds a permit of its party's budget.
//!
//! Invariant: a request never waits for the log. An event that is not written, or is removed before
//! older ones, is counted in a summary event. Nothing is removed before the settings are known.

mod age;
mod files;
mod record;
mod retention;

use std::{
    collections::BTreeMap,
    io, mem,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_apiserver::{AuditSink, BudgetPermit, ObjectStore as _, Party};
use quorate_objects::{kinds::CONFIGMAPS, settings};
use quorate_offload::blocking;
use quorate_policy::security_settings::{self, AuditSettings, SecuritySettings};
use quorate_proto::{
    clock::Clock, kv::query::ReadConsistency, limits::log_throttle::Throttle, random::Random, task_health::TaskHandle,
};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

use self::{age::AgeClock, files::RotatedFiles, record::CategoryCounts};
use crate::{backend::objects::RaftObjectStore, cache::Snapshots, task::Spawner};

/// Time for which events are collected into one write.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Interval for applying changed settings and the maximum age.
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between attempts to catch up with the leader.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

/// Size in bytes beyond which the file does not grow while the settings are unknown. It exceeds the
/// largest size that they allow.
const MAX_SIZE_WITHOUT_SETTINGS: u64 = 1100 << 20;

/// One member's audit log.
pub(crate) struct AuditLog {
    directory: PathBuf,
    // A panic under this lock can at worst leave a line incomplete.
    backlog: Mutex<Backlog>,
    backlog_grew: Notify,
    /// Locked while the files are renamed or pruned.
    rotated: Mutex<RotatedFiles>,
    was_rotated: Notify,
    snapshots: Snapshots,
    /// Whether the snapshot has been current at some time since the start.
    has_caught_up: AtomicBool,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

/// What waits to be written.
#[derive(Default)]
struct Backlog {
    /// The events, each with a final line break.
    lines: String,
    /// One permit for each event.
    permits: Vec<BudgetPermit>,
    /// The number of events that each party had no permit for.
    omitted: BTreeMap<Party, usize>,
}

impl AuditSink for AuditLog {
    fn record(&self, event: String, permit: BudgetPermit) {
        let mut backlog = self.backlog.lock();
        backlog.lines.push_str(&event);
        backlog.lines.push('\n');
        backlog.permits.push(permit);
        self.backlog_grew.notify_one();
    }

    fn count_omitted(&self, party: &Party) {
        *self.backlog.lock().omitted.entry(party.clone()).or_default() += 1;
        self.backlog_grew.notify_one();
    }
}

impl AuditLog {
    /// Creates the log in `directory`. Nothing is written before [`Self::start`].
    pub(crate) fn new(
        directory: PathBuf,
        snapshots: Snapshots,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Arc<Self> {
        Arc::new(Self {
            rotated: Mutex::new(RotatedFiles::new(directory.clone())),
            directory,
            backlog: Mutex::default(),
            backlog_grew: Notify::new(),
            was_rotated: Notify::new(),
            snapshots,
            has_caught_up: AtomicBool::new(false),
            clock,
            random,
        })
    }

    /// Starts the log's tasks, which run until `shutdown` is cancelled.
    pub(crate) fn start(self: &Arc<Self>, spawner: &Spawner, objects: RaftObjectStore, shutdown: &CancellationToken) {
        // Read before the first write, which has the time of a clock that may be wrong.
        let ages = AgeClock::new(files::last_write(&self.directory));
        spawner.spawn("audit_log", |task| Arc::clone(self).write_events(task, shutdown.clone()));
        spawner.spawn("audit_log_retention", |task| {
            Arc::clone(self).enforce_retention(objects, ages, task, shutdown.clone())
        });
    }

    /// Returns the settings, or `None` if they are not known yet. A store that is being replaced or
    /// is catching up lacks the ConfigMap, although the cluster has one.
    fn settings(&self) -> Option<AuditSettings> {
        // Read first, so that the snapshot is at least as new as the flag.
        let has_caught_up = self.has_caught_up.load(Ordering::Acquire);
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let config_map = snapshot.find(&CONFIGMAPS, Some(settings::NAMESPACE), security_settings::NAME);
        (has_caught_up || config_map.is_some()).then(|| SecuritySettings::read(&snapshot).audit)
    }

    fn summary(&self, message: &str) -> String {
        record::summary(message, self.clock.wall(), &self.random.uid())
    }

    async fn write_events(self: Arc<Self>, task: TaskHandle, shutdown: CancellationToken) {
        let warnings = Throttle::default();
        // The number of events that failed to be written since the last successful write.
        let mut lost = 0_usize;
        let mut is_running = true;
        while is_running {
            let batch_is_due = async {
                self.backlog_grew.notified().await;
                sleep(BATCH_DELAY).await;
            };
            is_running = shutdown.run_until_cancelled(batch_is_due).await.is_some();
            let Backlog { mut lines, permits, omitted } = mem::take(&mut *self.backlog.lock());
            let events = permits.len() + omitted.values().sum::<usize>();
            if events == 0 {
                continue;
            }
            for (party, count) in omitted {
                lines +=
                    &self.summary(&format!("omitted {count} events of {party}, whose share of the queue was full"));
            }
            if lost > 0 {
                lines += &self.summary(&format!("omitted {lost} events, which could not be written"));
            }
            let log = Arc::clone(&self);
            let written = blocking(move || log.write(&lines)).await;
            drop(permits);
            task.report(written.as_ref());
            match written {
                Ok(()) => lost = 0,
                Err(error) => {
                    lost += events;
                    if warnings.allows(self.clock.now()) {
                        tracing::warn!(events = lost, because = %error, "failed to write to the audit log");
                    }
                }
            }
        }
    }

    /// Appends to the log, which is rotated first if it is full. Blocks.
    fn write(&self, lines: &str) -> io::Result<()> {
        let size = files::current_size(&self.directory);
        match self.settings() {
            Some(settings) if size >= settings.max_file_size => {
                // While the other files are being pruned, this one grows a little further.
                if let Some(rotated) = self.rotated.try_lock() {
                    rotated.rotate()?;
                    drop(rotated);
                    self.was_rotated.notify_one();
                }
            }
            None if size >= MAX_SIZE_WITHOUT_SETTINGS => {
                return Err(io::Error::other("the file is full, and this node needs a quorum to load its settings"));
            }
            _ => {}
        }
        files::append(&self.directory, lines)
    }

    async fn enforce_retention(
        self: Arc<Self>,
        objects: RaftObjectStore,
        mut ages: AgeClock,
        task: TaskHandle,
        shutdown: CancellationToken,
    ) {
        loop {
            if !self.has_caught_up.load(Ordering::Acquire) {
                // A failure only means that there is no quorum yet.
                let read = shutdown.run_until_cancelled(objects.snapshot(ReadConsistency::Linearizable)).await;
                self.has_caught_up.store(matches!(read, Some(Ok(_))), Ordering::Release);
            }
            ages.advance(self.clock.wall(), self.clock.now());
            let mut interval = CATCH_UP_INTERVAL;
            if let Some(settings) = self.settings() {
                interval = RETENTION_INTERVAL;
                let expired_before = settings.max_age.and_then(|max_age| ages.expired_before(max_age));
                let (log, interrupt) = (Arc::clone(&self), shutdown.clone());
                let pruned = blocking(move || log.prune(settings, expired_before, &interrupt)).await;
                if !shutdown.is_cancelled() {
                    task.report(pruned);
                }
            }
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = self.was_rotated.notified() => {}
                () = sleep(interval) => {}
            }
        }
    }

    /// Brings the rotated files within `settings`, and records whose events that removed. Blocks.
    fn prune(
        &self,
        settings: AuditSettings,
        expired_before: Option<i64>,
        shutdown: &CancellationToken,
    ) -> io::Result<()> {
        // The lock protects only a cache, whose entries are complete.
        let mut rotated = self.rotated.lock();
        let mut removed = CategoryCounts::new();
        let pruned = rotated.prune(settings, expired_before, &mut removed, shutdown);
        // Events may have been removed before a failure.
        let summaries: String =
            retention::describe_removal(&removed).iter().map(|message| self.summary(message)).collect();
        if !summaries.is_empty() {
            files::append(&self.directory, &summaries)?;
        }
        pruned
    }
}

#[cfg(test)]
mod tests;
