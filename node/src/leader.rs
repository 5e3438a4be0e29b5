//! What the leader does while it leads: decides what should be next and proposes it; keeps the voters in order.
//!
//! Losing the lead ends both. What was decided under an older lead is refused by its compares.
//!
//! Invariant: nothing is decided before the store is known to be led by this node and this node's snapshot has caught up with that.

mod autoscaler_metrics;
pub(crate) mod heartbeats;
pub(crate) mod pending_reasons;
pub mod voters;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_apiserver::Desired as _;
use quorate_control::{Decision, Moment, Readiness, Recommendations, Scheduler, Settings};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::{Clock, Instant},
    error::{Refusal, chain},
    ids::NodeId,
    kv::{
        query::Read,
        txn::{Outcome, Txn},
    },
    random::Random,
};
use quorate_raft::{Status, Store};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    autoscaler_metrics::Measuring,
    heartbeats::Heard,
    pending_reasons::{Decider, Reasons},
    voters::Planner,
};
use crate::{
    backend::{metrics::Gauge, objects::Agreed},
    membership::registration,
    reconcile_loop::{self, Nudge, Snapshots},
};

/// How long until a decision that could not be proposed is made anew.
const RETRY: Duration = Duration::from_millis(500);

/// A node that is heard, and lacks something and yet takes in nothing for so long, does not only catch up.
const STUCK: Duration = Duration::from_secs(60);

/// How many proposals are under way at once. They share fsyncs.
const IN_FLIGHT: usize = 64;

/// What leading needs.
#[derive(Clone)]
pub(crate) struct Leading {
    /// The agreed state.
    pub store: Store,
    /// This node's view of it.
    pub agreed: Agreed,
    /// The newest of it.
    pub snapshots: Snapshots,
    /// Who lives.
    pub heard: Arc<Heard>,
    /// The last other node that led, and when it last answered this one.
    pub led_before: watch::Receiver<Option<(NodeId, Instant)>>,
    /// Is nudged when there is news that no snapshot shows: a node is heard again, or pods were measured.
    pub news: Nudge,
    /// Reads what containers use.
    pub gauge: Gauge,
    /// Why what waits is waiting.
    pub reasons: Arc<Reasons>,
    /// Plans who votes.
    pub planner: Planner,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Names and uids.
    pub random: Arc<dyn Random>,
}

impl Leading {
    /// Leads whenever the store says that this node does, until the token is cancelled.
    pub(crate) async fn keep(self, shutdown: CancellationToken) {
        let mut status = self.store.status();
        loop {
            if !becomes(&mut status, true, &shutdown).await {
                return;
            }
            let end = shutdown.child_token();
            let terms = TaskTracker::new();
            let (recommending, recommended) = watch::channel(Arc::default());
            terms.spawn(self.measuring(recommending).keep(end.clone()));
            terms.spawn(self.clone().decide(recommended, end.clone()));
            terms.spawn(self.clone().schedule(end.clone()));
            terms.spawn(self.planner.clone().keep(end.clone()));
            terms.close();
            let lost = becomes(&mut status, false, &shutdown).await;
            end.cancel();
            terms.wait().await;
            self.reasons.forget();
            if !lost {
                return;
            }
            tracing::info!("this node no longer leads");
        }
    }

    fn measuring(&self, recommended: watch::Sender<Arc<Recommendations>>) -> Measuring {
        Measuring {
            gauge: self.gauge.clone(),
            snapshots: self.snapshots.clone(),
            recommended,
            nudge: self.news.clone(),
            clock: Arc::clone(&self.clock),
        }
    }

    async fn decide(self, recommended: watch::Receiver<Arc<Recommendations>>, end: CancellationToken) {
        let since = self.clock.now();
        if !self.begins(&end).await {
            return;
        }
        tracing::info!("this node leads");
        self.complete().await;
        let (snapshots, news, clock) = (self.snapshots.clone(), self.news.listen(), Arc::clone(&self.clock));
        let leading = Arc::new(self);
        let mut readiness = Readiness::default();
        let pass = move |snapshot: Arc<Snapshot>| {
            let (leading, recommended) = (Arc::clone(&leading), Arc::clone(&recommended.borrow()));
            readiness.follow(&snapshot, leading.clock.now(), leading.clock.wall());
            let decision = leading.decision(&snapshot, &recommended, &readiness, since);
            async move { leading.carry_out(Decider::Controllers, decision).await }
        };
        reconcile_loop::run(snapshots, news, clock, end, pass).await;
    }

    async fn schedule(self, end: CancellationToken) {
        if !self.begins(&end).await {
            return;
        }
        let (snapshots, clock) = (self.snapshots.clone(), Arc::clone(&self.clock));
        let nobody = Nudge::new();
        let leading = Arc::new(self);
        let mut scheduler = Scheduler::default();
        let ends = end.clone();
        let pass = move |snapshot: Arc<Snapshot>| {
            let (leading, end) = (Arc::clone(&leading), ends.clone());
            let decision = scheduler.decide(&snapshot, &leading.moment());
            async move {
                let idle = decision.operations.is_empty();
                let wake_at = leading.carry_out(Decider::Scheduler, decision).await;
                if idle {
                    return None;
                }
                // Whatever became of it: otherwise room that was just given away could look free.
                leading.caught_up(&end).await.ok().and(wake_at)
            }
        };
        reconcile_loop::run(snapshots, nobody.listen(), clock, end, pass).await;
    }

    /// Makes what a cluster of an earlier version lacks.
    async fn complete(&self) {
        let Ok(snapshot) = self.agreed.snapshot(Read::Stale).await else { return };
        let moment = registration::Moment { wall: self.clock.wall(), random: &*self.random };
        if let Ok(txn) = registration::complete(&snapshot, &moment)
            && !txn.writes.is_empty()
        {
            self.propose(txn).await;
        }
    }

    /// Waits until this node may decide; `false` if it may not.
    async fn begins(&self, end: &CancellationToken) -> bool {
        let caught_up = self.caught_up(end).await;
        if let Err(refusal) = &caught_up {
            tracing::warn!(
                because = refusal.because,
                "leading could not begin; it is tried again when the lead is confirmed"
            );
        }
        caught_up.is_ok()
    }

    /// Waits until this node's snapshot holds everything that was agreed before it began to lead.
    async fn caught_up(&self, end: &CancellationToken) -> Result<(), Refusal> {
        loop {
            match self.agreed.snapshot(Read::Linearizable).await {
                Ok(_) => return Ok(()),
                Err(refusal) if end.is_cancelled() => return Err(refusal),
                Err(refusal) => tracing::debug!(because = refusal.because, "the lead is not confirmed yet"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn moment(&self) -> Moment<'_> {
        Moment { now: self.clock.now(), wall: self.clock.wall(), random: &*self.random }
    }

    fn decision(
        &self,
        snapshot: &Snapshot,
        recommended: &Recommendations,
        ready: &Readiness,
        since: Instant,
    ) -> Decision {
        let (heard, returned, last) = (self.heard.last(), self.heard.returned(), *self.led_before.borrow());
        let last = last.and_then(|(leader, at)| Some((registration::name_of(snapshot, leader)?, at)));
        let has_had_time = |name: &String| returned.get(name).is_none_or(|at| self.clock.now().since(*at) >= STUCK);
        let stuck = self.store.stuck(STUCK).into_iter();
        let stuck = stuck.filter_map(|node| registration::name_of(snapshot, node)).filter(has_had_time).collect();
        let known = quorate_control::Snapshot {
            objects: snapshot,
            heard: &heard,
            returned: &returned,
            stuck: &stuck,
            leading_since: since,
            led_before: last.as_ref().map(|(leader, at)| (leader.as_str(), *at)),
            settings: &Settings { unknown_after: self.heard.unknown_after(), ..Settings::default() },
            recommended,
            ready,
        };
        quorate_control::decide(&known, &self.moment())
    }

    /// Proposes what was decided; when to decide again even if nothing changes.
    async fn carry_out(&self, decider: Decider, decision: Decision) -> Option<Instant> {
        let Decision { operations, wake_at, reasons } = decision;
        for (key, reason) in &reasons {
            tracing::debug!(%key, reason, "waits");
        }
        self.reasons.keep(decider, reasons);
        if operations.is_empty() {
            return wake_at;
        }
        let all_proposed = stream::iter(operations)
            .map(|txn| self.propose(txn))
            .buffer_unordered(IN_FLIGHT)
            .fold(true, async |all, proposed| all && proposed)
            .await;
        if all_proposed { wake_at } else { Some(self.clock.now() + RETRY) }
    }

    /// Proposes one operation; a stale one is no failure: what made it so is a change, and wakes the loop.
    async fn propose(&self, txn: Txn) -> bool {
        match self.store.propose(self.random.request_id(), txn).await {
            Ok(Outcome::Applied(revision)) => tracing::debug!(%revision, "decided"),
            Ok(Outcome::Stale(key)) => tracing::debug!(%key, "a decision was stale"),
            Err(error) => {
                tracing::debug!(error = %chain(&error), "a decision could not be proposed");
                return false;
            }
        }
        true
    }
}

/// Waits until this node leads, or no longer does; `false` if it stops before.
async fn becomes(status: &mut watch::Receiver<Status>, leading: bool, shutdown: &CancellationToken) -> bool {
    let change = status.wait_for(|status| status.leading == leading);
    matches!(shutdown.run_until_cancelled(change).await, Some(Ok(_)))
}
