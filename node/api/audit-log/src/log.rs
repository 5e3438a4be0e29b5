//! The queue of events, and the tasks that write it and that remove old files.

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
use quorate_apiserver::{AuditSink, BudgetPermit, ObjectStore, Tenant};
use quorate_objects::{kinds::CONFIGMAPS, settings};
use quorate_offload::blocking;
use quorate_policy::security_settings::{self, AuditSettings, SecuritySettings};
use quorate_proto::{clock::Clock, kv::query::ReadConsistency, limits::backoff::Backoff, random::Random};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, TaskError};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    age::AgeClock,
    files::{self, RotatedFiles},
    record::{self, CategoryCounts},
    retention,
};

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
pub struct AuditLog {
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
    /// The number of events that each tenant had no permit for.
    omitted: BTreeMap<Tenant, usize>,
}

impl AuditSink for AuditLog {
    fn record(&self, event: String, permit: BudgetPermit) {
        let mut backlog = self.backlog.lock();
        backlog.lines.push_str(&event);
        backlog.lines.push('\n');
        backlog.permits.push(permit);
        self.backlog_grew.notify_one();
    }

    fn count_omitted(&self, tenant: &Tenant) {
        *self.backlog.lock().omitted.entry(tenant.clone()).or_default() += 1;
        self.backlog_grew.notify_one();
    }
}

/// Writes the backlog in batches.
struct Writer {
    log: Arc<AuditLog>,
    /// The number of events that failed to be written since the last successful write.
    lost: usize,
}

impl Writer {
    /// Returns whether there was anything to write.
    async fn write_backlog(&mut self) -> Result<bool, TaskError> {
        let Backlog { mut lines, permits, omitted } = mem::take(&mut *self.log.backlog.lock());
        let events = permits.len() + omitted.values().sum::<usize>();
        if events == 0 {
            return Ok(false);
        }
        for (tenant, count) in omitted {
            lines +=
                &self.log.summary(&format!("omitted {count} events of {tenant}, whose share of the queue was full"));
        }
        if self.lost > 0 {
            lines += &self.log.summary(&format!("omitted {} events, which could not be written", self.lost));
        }
        let log = Arc::clone(&self.log);
        let written = blocking(move || log.write(&lines)).await;
        drop(permits);
        self.lost = if written.is_ok() { 0 } else { self.lost + events };
        written.map(|()| true).map_err(TaskError::new)
    }
}

impl Task for Writer {
    const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.log.backlog_grew.notified().await;
        sleep(BATCH_DELAY).await;
        Ok(())
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if !self.write_backlog().await? {
            pass.inconclusive();
        }
        Ok(Next::OnWork)
    }

    async fn stop(&mut self) {
        // The events of a pass that has failed during the shutdown count too.
        let because = self.write_backlog().await.err().map(|error| error.to_string());
        if self.lost > 0 {
            tracing::warn!(events = self.lost, because, "failed to write to the audit log");
        }
    }
}

/// Compresses and deletes rotated files.
struct Retention {
    log: Arc<AuditLog>,
    objects: Arc<dyn ObjectStore>,
    ages: AgeClock,
    shutdown: CancellationToken,
}

impl Task for Retention {
    const STALL_TIMEOUT: Duration = Duration::from_mins(30);
    const RETRY: Backoff = Backoff::fixed(RETENTION_INTERVAL);
    const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.log.was_rotated.notified().await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (log, interrupt) = (Arc::clone(&self.log), self.shutdown.clone());
        if !log.has_caught_up.load(Ordering::Acquire) {
            // A failure only means that there is no quorum yet.
            let read = interrupt.run_until_cancelled(self.objects.snapshot(ReadConsistency::Linearizable)).await;
            log.has_caught_up.store(matches!(read, Some(Ok(_))), Ordering::Release);
        }
        self.ages.advance(log.clock.wall(), log.clock.now());
        let Some(settings) = log.settings() else { return Ok(Next::After(CATCH_UP_INTERVAL)) };
        let expired_before = settings.max_age.and_then(|max_age| self.ages.expired_before(max_age));
        blocking(move || log.prune(settings, expired_before, &interrupt)).await.map_err(TaskError::new)?;
        Ok(Next::After(RETENTION_INTERVAL))
    }
}

impl AuditLog {
    /// Creates the log in `directory`. Nothing is written before [`Self::start`].
    pub fn new(directory: PathBuf, snapshots: Snapshots, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Arc<Self> {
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

    /// Starts the log's tasks.
    pub fn start(self: &Arc<Self>, runner: &Runner, objects: Arc<dyn ObjectStore>) {
        // Read before the first write, which has the time of a clock that may be wrong.
        let ages = AgeClock::new(files::last_write(&self.directory));
        runner.spawn("audit_log", Writer { log: Arc::clone(self), lost: 0 });
        let retention = Retention { log: Arc::clone(self), objects, ages, shutdown: runner.shutdown.clone() };
        runner.spawn("audit_log_retention", retention);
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
