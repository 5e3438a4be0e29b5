//! What the background loops and operations of CSI volumes share.

use std::{collections::BTreeSet, future, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::{Clock, Instant},
    error::chain,
    rpc::StatusUpdate,
};
use quorate_runtime::{PodRef, Runtime};
use quorate_task::Pass;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{error::CsiError, layout::Layout, ownership::ChildCommand, state::State};
use crate::{
    status::{event::Event, reporter::Reporter},
    volume::token::TokenSource,
};

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time between two passes that snapshots cause. Most of them concern no volume.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(50);

/// The node, its state, and its connections to the cluster.
pub(super) struct Context {
    pub(super) node: String,
    pub(super) layout: Layout,
    pub(super) boot: String,
    pub(super) state: watch::Sender<State>,
    pub(super) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) reporter: Arc<dyn Reporter>,
    pub(super) tokens: Arc<dyn TokenSource>,
    pub(super) fs_group_command: ChildCommand,
    pub(super) pass: Pass,
    /// The activities whose last attempt has failed, and that have no pod to show it.
    pub(super) failing: Mutex<BTreeSet<String>>,
}

impl Context {
    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    /// Sends an update in a report of its own. A report fails as a whole, for example while a worker's
    /// member is too old for one of its updates, and that must not hold up the status of pods.
    pub(super) async fn report(&self, update: StatusUpdate) -> Result<(), CsiError> {
        match timeout(REPORT_TIMEOUT, self.reporter.report(vec![update])).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(CsiError::Report { because: chain(&*error.0) }),
            Err(elapsed) => Err(CsiError::Report { because: elapsed.to_string() }),
        }
    }

    pub(super) async fn record_event(&self, pod: &PodRef, event: Event) {
        if let Err(error) = self.report(event.to_update(pod, &self.node)).await {
            tracing::warn!(pod = %pod.name, event = %event.message, %error, "failed to record an event");
        }
    }

    /// Reports the outcome of an activity. The task is failing for as long as any activity is.
    pub(super) fn set_health(&self, activity: &str, error: Option<&CsiError>) {
        let mut failing = self.failing.lock();
        if let Some(error) = error {
            failing.insert(activity.to_owned());
            self.pass.failed(format!("{activity}: {error}"));
            return;
        }
        failing.remove(activity);
        if failing.is_empty() {
            self.pass.succeeded();
        }
    }
}

/// Wakes a loop when the state or the snapshot has changed.
pub(super) struct Changes {
    state: watch::Receiver<State>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Arc<dyn Clock>,
}

impl Changes {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            state: context.state.subscribe(),
            snapshots: context.snapshots.clone(),
            clock: Arc::clone(&context.clock),
        }
    }

    /// Starts a pass, and returns its snapshot. Only later changes end the next wait.
    pub(super) fn start_pass(&mut self) -> Arc<Snapshot> {
        self.state.mark_unchanged();
        Arc::clone(&self.snapshots.borrow_and_update())
    }

    /// Waits for a change, or until `deadline`.
    pub(super) async fn wait(&mut self, deadline: Option<Instant>) {
        let Self { state, snapshots, clock } = self;
        let remaining = deadline.map(|deadline| deadline.since(clock.now()));
        let new_snapshot = async {
            sleep(SNAPSHOT_INTERVAL).await;
            if snapshots.changed().await.is_err() {
                // The daemon is shutting down.
                future::pending::<()>().await;
            }
        };
        tokio::select! {
            Ok(()) = state.changed() => {}
            () = new_snapshot => {}
            () = sleep(remaining.unwrap_or_default()), if remaining.is_some() => {}
        }
    }
}
