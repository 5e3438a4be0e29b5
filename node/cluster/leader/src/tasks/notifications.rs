//! Notifications: the leader sends new and resolved problems to receivers, and calls heartbeat URLs.
//!
//! The leader's memory is the working copy of their state, and the store hands it to the next
//! leader. Notifications therefore continue while the store refuses writes, as on a full disk.
//!
//! Invariant: every pass begins with a read that a quorum confirms, so heartbeats stop without one.

mod message;
mod notifier;
pub mod quorum_loss;
mod state;
mod tracker;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_apiserver::notification_settings as settings;
use quorate_objects::{kinds::SECRETS, snapshot::Snapshot};
use quorate_offload::offload;
use quorate_problems::{NO_QUORUM, notification_state::STATE_NAME, scope::Outages, silence};
use quorate_proto::{error::ApiError, kv::query::ReadConsistency, rpc::problem::Problem};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};

use self::{
    notifier::Notifier,
    settings::{NAME, NAMESPACE, NotificationSettings, Receiver},
    state::StoredState,
    tracker::Now,
};
use super::LeaderTasks;

/// Interval between passes, and the delay before a new leader's first.
const PASS_INTERVAL: Duration = Duration::from_secs(5);

/// Time that a former leader has to finish a delivery and record it. It is below [`PASS_INTERVAL`], so
/// the next leader reads that record and does not repeat the message.
const HANDOVER_GRACE: Duration = Duration::from_secs(2);

/// Sends the notifications of the cluster's problems.
pub(super) struct ProblemNotifier {
    leader: Arc<LeaderTasks>,
    snapshots: Snapshots,
    notifier: Option<Notifier>,
}

impl ProblemNotifier {
    pub(super) fn new(leader: &Arc<LeaderTasks>) -> Self {
        Self { leader: Arc::clone(leader), snapshots: leader.snapshots.clone(), notifier: None }
    }
}

impl Task for ProblemNotifier {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const FAILS_ROUTINELY: bool = true;
    const SHUTDOWN_GRACE: Duration = HANDOVER_GRACE;

    async fn start(&mut self) -> Next {
        if is_in_use(&self.snapshots.borrow()) { Next::OnWork } else { Next::Now }
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until_in_use(&mut self.snapshots, PASS_INTERVAL).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let mut failures = Vec::new();
        if is_in_use(&self.snapshots.borrow()) {
            failures = Box::pin(notify(&self.leader, &mut self.notifier)).await?;
        }
        if !is_in_use(&self.snapshots.borrow()) {
            self.notifier = None;
            failures.clear();
        }
        Ok(report(&failures, pass))
    }
}

/// Returns whether there are receivers, or a state that has outlived them.
fn is_in_use(snapshot: &Snapshot) -> bool {
    let settings = snapshot.find(&SECRETS, Some(NAMESPACE), NAME);
    let has_receivers = settings.is_some_and(|stored| !stored.object.strings(&["data"]).is_empty());
    has_receivers || snapshot.find(&SECRETS, Some(NAMESPACE), STATE_NAME).is_some()
}

/// Waits until notifications are set up, and then for `interval`.
async fn wait_until_in_use(snapshots: &mut Snapshots, interval: Duration) -> Result<(), Closed> {
    wait_until(snapshots, |snapshot| is_in_use(snapshot)).await?;
    tokio::time::sleep(interval).await;
    Ok(())
}

/// Ends a pass, which has failed if a receiver has.
fn report(failures: &[String], pass: &Pass) -> Next {
    if !failures.is_empty() {
        pass.failed(failures.join("; "));
    }
    Next::OnWork
}

/// Observes the problems and delivers what is due. Returns a phrase for everything that fails.
async fn notify(leader: &LeaderTasks, notifier: &mut Option<Notifier>) -> Result<Vec<String>, ApiError> {
    let snapshot = leader.objects.snapshot(ReadConsistency::Linearizable).await?;
    let settings = NotificationSettings::read(&snapshot);
    let mut failures: Vec<String> =
        settings.invalid.iter().map(|(name, error)| format!("receiver {name} is invalid: {error}")).collect();
    let mut stored = offload(|| StoredState::read(&snapshot));
    if settings.receivers.is_empty() {
        *notifier = None;
        stored.remove(leader).await?;
        return Ok(failures);
    }

    let mut problems: Vec<Problem> = Vec::new();
    let mut outages = Outages::default();
    if settings.receivers.values().any(Receiver::wants_problems) {
        problems = leader.cluster.problems().await?.to_vec();
        // The list can be older than the read above, which has shown that there is a quorum.
        problems.retain(|problem| problem.reason != NO_QUORUM);
        let silences = silence::current(&snapshot, leader.clock.wall());
        let is_silenced = |problem: &mut Problem| silences.iter().any(|entry| entry.covers(problem));
        let silenced: Vec<Problem> = problems.extract_if(.., is_silenced).collect();
        // The leader's memory is ahead of the store while that refuses writes.
        let state = notifier.as_ref().map_or(stored.state(), Notifier::state);
        if state.records.iter().any(|record| record.resolved.is_none()) {
            outages = offload(|| Outages::find(&snapshot, &problems, leader.clock.wall()));
            silenced.iter().for_each(|problem| outages.excuse(problem));
        }
    }
    let cluster = leader.cluster.status().await?.cluster;
    // A follower's read succeeds too.
    let is_leading = leader.store.status().borrow().leading;
    if !is_leading {
        return Ok(failures);
    }
    let notifier = notifier.get_or_insert_with(|| Notifier::new(cluster, stored.state().clone()));
    notifier.observe_commits(&snapshot);
    notifier.observe_outages(outages);
    let due = offload(|| notifier.plan(&settings.receivers, &problems, Now::read(&*leader.clock)));

    let mut saved = stored.save(leader, notifier.state()).await;
    let mut deliveries = FuturesUnordered::new();
    for delivery in due {
        deliveries.push(delivery.send(&*leader.cluster));
    }
    // Each delivery is recorded at once, because a crash before that repeats its message.
    while let Some(outcome) = deliveries.next().await {
        notifier.finish(outcome, Now::read(&*leader.clock));
        saved = stored.save(leader, notifier.state()).await;
    }
    failures.extend(notifier.failures());
    if let Err(error) = saved {
        failures.push(format!("failed to record what was sent, so a new leader would repeat it: {}", error.because));
    }
    Ok(failures)
}
