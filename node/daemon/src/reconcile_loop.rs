//! The reconcile loop of the controllers and the scheduler: wait for a change, trigger or deadline,
//! then run a pass on the latest snapshot. Simpler background tasks use the forms in
//! [`crate::task`].
//!
//! The loop is level-triggered. Startup and failover take the normal path: the first pass runs
//! immediately on the current snapshot. A pass returns the time at which to run again even if
//! nothing changes. Changes that arrive during a pass are handled together by the next one.
//!
//! Invariant: passes of one loop never overlap, and a change during a pass causes another pass.

use std::{future::Future, sync::Arc};

use quorate_objects::snapshot::Snapshot;
use quorate_proto::clock::{Clock, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cache::Snapshots;

/// Wakes reconcile loops on events that no snapshot shows. Implemented as a counter.
#[derive(Debug, Clone)]
pub(crate) struct Trigger(watch::Sender<u64>);

impl Trigger {
    /// Creates a trigger that has not fired.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(0))
    }

    /// Wakes every subscribed loop.
    pub(crate) fn fire(&self) {
        self.0.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Subscribes to future firings.
    #[must_use]
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}

/// Runs passes until `shutdown` is cancelled or the snapshot channel closes.
pub(crate) async fn run<Pass>(
    mut snapshots: Snapshots,
    mut triggers: watch::Receiver<u64>,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
    mut pass: impl FnMut(Arc<Snapshot>) -> Pass,
) where
    Pass: Future<Output = Option<Instant>>,
{
    let mut wake_at = None;
    snapshots.mark_changed();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = snapshots.changed() => if changed.is_err() { return },
            changed = triggers.changed() => if changed.is_err() { return },
            () = sleep_until(&*clock, wake_at) => {}
        }
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        match shutdown.run_until_cancelled(pass(snapshot)).await {
            Some(deadline) => wake_at = deadline,
            None => return,
        }
    }
}

/// Sleeps until `deadline` on `clock`, or forever if there is none.
pub(crate) async fn sleep_until(clock: &dyn Clock, deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep(deadline.since(clock.now())).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::Mutex;

    use quorate_host::clock::SystemClock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn runs_at_start_and_on_change_trigger_and_deadline() {
        let (sender, snapshots) = watch::channel(Arc::new(Snapshot::default()));
        let (trigger, shutdown, clock) = (Trigger::new(), CancellationToken::new(), Arc::new(SystemClock::start()));
        let passes = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&passes);
        let at = Arc::clone(&clock);
        let pass = move |_| {
            let now = at.now();
            seen.lock().push(now.0.as_secs());
            async move { Some(now + Duration::from_secs(10)) }
        };
        let running = run(snapshots, trigger.subscribe(), clock, shutdown.clone(), pass);
        let script = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            sender.send_replace(Arc::new(Snapshot::default()));
            tokio::time::sleep(Duration::from_secs(4)).await;
            trigger.fire();
            tokio::time::sleep(Duration::from_secs(15)).await;
            shutdown.cancel();
        };
        tokio::join!(running, script);
        assert_eq!(*passes.lock(), [0, 3, 7, 17]);
    }
}
