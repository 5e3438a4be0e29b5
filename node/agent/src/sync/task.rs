//! The tasks around the sync loop: when it lists the containers and plans the pods, and the runtime's events.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use quorate_objects::snapshot::Snapshot;
use quorate_offload::offload;
use quorate_proto::{
    clock::Instant,
    limits::{backoff::Backoff, duty_cycle::DutyCycle},
};
use quorate_runtime::{Runtime, RuntimeError};
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::sleep,
};

use super::{
    RESYNC_INTERVAL, RUNTIME_RETRY_DELAY, RuntimeHealth, SyncLoop, UNHEALTHY_AFTER, execute::SyncMessage, wall_steps,
};

/// The busy time before the loop's first delay. It covers the start of a small project, whose steps wait for each other.
const BURST: Duration = Duration::from_millis(200);

/// Runs the sync loop after each change.
pub(crate) struct SyncTask {
    sync: SyncLoop,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    inbox: mpsc::Receiver<SyncMessage>,
    runtime_changed: Arc<Notify>,
    listed_at: Instant,
    info_refreshed_at: Instant,
    failing_since: Option<Instant>,
    /// Keeps the runtime from being listed after each of many starts and exits.
    duty: DutyCycle,
    resume_at: Instant,
}

impl SyncTask {
    pub(crate) fn new(
        sync: SyncLoop,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        inbox: mpsc::Receiver<SyncMessage>,
        runtime_changed: Arc<Notify>,
    ) -> Self {
        let now = sync.clock.now();
        Self {
            sync,
            snapshots,
            inbox,
            runtime_changed,
            listed_at: now,
            info_refreshed_at: now,
            failing_since: None,
            duty: DutyCycle::with_burst(BURST),
            resume_at: now,
        }
    }

    /// Waits for an input and takes it in. Returns whether it calls for a pass.
    async fn receive(&mut self) -> Result<bool, Closed> {
        let sync = &mut self.sync;
        Ok(tokio::select! {
            update = self.snapshots.changed() => {
                update?;
                let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
                sync.plans.advance(&snapshot, &sync.config.node)
            }
            () = self.runtime_changed.notified() => {
                sync.stale = true;
                // Resources created by housekeeping may have been removed manually.
                sync.schedule_housekeeping();
                true
            }
            message = self.inbox.recv() => {
                let mut needs_sync = sync.handle_message(message.ok_or(Closed)?);
                while let Ok(message) = self.inbox.try_recv() {
                    needs_sync |= sync.handle_message(message);
                }
                needs_sync
            }
            Ok(()) = sync.executor.replicated_mounts.changed() => true,
            () = sleep(wall_steps::CHECK_INTERVAL) => false,
        })
    }

    /// Lists the containers, and publishes the runtime's health.
    async fn list(&mut self, is_initialized: bool, began: Instant) -> Result<(), RuntimeError> {
        let sync = &mut self.sync;
        let snapshot = Arc::clone(&self.snapshots.borrow());
        if let Err(error) = sync.refresh(&snapshot).await {
            let since = *self.failing_since.get_or_insert(began);
            if !is_initialized || sync.clock.now().since(since) >= UNHEALTHY_AFTER {
                let problem =
                    RuntimeHealth::from_error(&error, &*sync.executor.runtime, sync.observed.as_deref()).await;
                sync.health.send_replace(Some(problem));
            }
            return Err(error);
        }
        sync.health.send_if_modified(|health| std::mem::replace(health, sync.sandbox_fault.clone()) != *health);
        self.listed_at = sync.clock.now();
        // The engine may have been replaced, and device drivers may load after the agent starts.
        if self.failing_since.take().is_some() || self.listed_at.since(self.info_refreshed_at) >= RESYNC_INTERVAL {
            self.info_refreshed_at = self.listed_at;
            sync.spawn_background(sync.executor.clone().refresh_info());
        }
        sync.stale = false;
        Ok(())
    }

    fn has_wall_stepped(&mut self) -> bool {
        self.sync.wall_steps.observe(self.sync.clock.now(), self.sync.clock.wall())
    }
}

impl Task for SyncTask {
    /// The runtime's own timeouts come first, and name the cause.
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const RETRY: Backoff = Backoff::fixed(RUNTIME_RETRY_DELAY);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        sleep(self.resume_at.since(self.sync.clock.now())).await;
        while !self.receive().await? && !self.has_wall_stepped() {}
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        self.has_wall_stepped();
        let began = self.sync.clock.now();
        if began.since(self.listed_at) >= RESYNC_INTERVAL {
            self.sync.stale = true;
            self.sync.plans.invalidate_all();
        }
        let is_initialized = self.sync.observed.is_some() && self.sync.info.borrow().is_some();
        if self.sync.stale || !is_initialized {
            self.list(is_initialized, began).await.map_err(TaskError::new)?;
        }
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        let due_at = offload(|| self.sync.sync_pods(&snapshot));
        let (now, resync_at) = (self.sync.clock.now(), self.listed_at + RESYNC_INTERVAL);
        self.resume_at = self.duty.record_work(began, now);
        let wake_at = due_at.map_or(resync_at, |due_at| due_at.min(resync_at));
        Ok(Next::After(wake_at.max(self.resume_at).since(now)))
    }
}

/// Notifies `changed` of the runtime's events.
pub(crate) struct RuntimeEvents {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) changed: Arc<Notify>,
}

impl Task for RuntimeEvents {
    /// The delay does not grow, because without a stream, container exits are noticed only every [`RESYNC_INTERVAL`].
    const RETRY: Backoff = Backoff::fixed(RUNTIME_RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let mut events = self.runtime.events().await.map_err(TaskError::new)?;
        // Relist to pick up changes from before this stream was opened.
        self.changed.notify_one();
        let forward = async {
            while let Some(Ok(())) = events.next().await {
                self.changed.notify_one();
            }
        };
        pass.serve(forward).await;
        // The runtime may be down. The next listing detects that.
        self.changed.notify_one();
        Ok(Next::After(RUNTIME_RETRY_DELAY))
    }
}
