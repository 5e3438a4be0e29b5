//! The task that runs the controllers on each new snapshot.

use std::{sync::Arc, time::Duration};

use quorate_control::{
    ClusterState, ControllerManager, Decision, HeldProposal, ReadinessTracker, Recommendations, Settings,
};
use quorate_membership::registration;
use quorate_objects::snapshot::Snapshot;
use quorate_offload::offload_if;
use quorate_proto::{clock::Instant, limits::backoff::Backoff};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, either_changed};
use tokio::sync::watch;

use super::{LeaderTasks, RETRY_DELAY, pod_admission::PodAdmission};
use crate::pending_reasons::DecisionSource;

/// A reachable follower that lags and makes no progress for this long counts as stuck.
const STUCK_THRESHOLD: Duration = Duration::from_secs(60);

pub(super) struct Controllers {
    leader: Arc<LeaderTasks>,
    snapshots: Snapshots,
    triggers: watch::Receiver<u64>,
    /// The count of `triggers` in the last pass.
    seen_triggers: u64,
    recommended: watch::Receiver<Arc<Recommendations>>,
    admission: PodAdmission,
    manager: ControllerManager,
    readiness: ReadinessTracker,
    leading_since: Instant,
}

impl Controllers {
    pub(super) fn new(
        leader: &Arc<LeaderTasks>,
        recommended: watch::Receiver<Arc<Recommendations>>,
        term: &Runner,
    ) -> Self {
        let triggers = leader.trigger.subscribe();
        let seen_triggers = *triggers.borrow();
        Self {
            leader: Arc::clone(leader),
            snapshots: leader.snapshots.clone(),
            triggers,
            seen_triggers,
            recommended,
            admission: PodAdmission::new(term.tracker.clone(), term.shutdown.clone()),
            manager: ControllerManager::default(),
            readiness: ReadinessTracker::default(),
            leading_since: leader.clock.now(),
        }
    }

    fn reconcile(&mut self, snapshot: &Arc<Snapshot>) -> (Decision, Vec<HeldProposal>) {
        let Self { leader, manager, readiness: ready, .. } = self;
        let recommendations = &Arc::clone(&self.recommended.borrow());
        let (context, is_far_behind) = (leader.reconcile_context(), ready.is_far_behind(snapshot));
        offload_if(is_far_behind, || ready.observe(snapshot, context.now, context.wall));
        let (last_heartbeat, returned, last) =
            (leader.heartbeats.last(), leader.heartbeats.returned(), *leader.previous_leader.borrow());
        let last = last.and_then(|(leader, at)| Some((registration::name_of(snapshot, leader)?, at)));
        let has_had_time =
            |name: &String| returned.get(name).is_none_or(|at| leader.clock.now().since(*at) >= STUCK_THRESHOLD);
        let stuck = leader.store.stuck(STUCK_THRESHOLD).into_iter();
        let stuck = stuck.filter_map(|node| registration::name_of(snapshot, node)).filter(has_had_time).collect();
        let state = ClusterState {
            objects: snapshot,
            last_heartbeat: &last_heartbeat,
            reconnected_at: &returned,
            stuck: &stuck,
            leading_since: self.leading_since,
            previous_leader: last.as_ref().map(|(leader, at)| (leader.as_str(), *at)),
            settings: &Settings { unknown_after: leader.heartbeats.unknown_after(), ..Settings::default() },
            recommendations,
            ready,
            pod_denial: None,
        };
        let has_work = offload_if(is_far_behind, || manager.enqueue(&state, &context));
        if leader.verify_incremental {
            assert_eq!(manager.missed_updates(&state, &context), [""; 0], "a full pass would decide differently");
        }
        let reviewer = leader.api.pod_reviewer(Arc::clone(snapshot));
        let (decision, held) =
            offload_if(has_work, || manager.reconcile(&state, &context, |txn| reviewer.selects(txn)));
        quorate_metrics::leader::CONTROLLERS.record(&decision, context.now, &*leader.clock);
        (decision, held)
    }
}

impl Task for Controllers {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        self.leader.catch_up().await;
        tracing::info!("became leader");
        self.leader.create_missing_objects().await;
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        either_changed(&mut self.snapshots, &mut self.triggers).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let triggers = *self.triggers.borrow_and_update();
        if std::mem::replace(&mut self.seen_triggers, triggers) != triggers {
            self.manager.observations_changed();
        }
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        self.admission.release_finished(&mut self.manager, self.leader.clock.now());
        let (decision, held) = self.reconcile(&snapshot);
        drop(snapshot);
        held.into_iter().for_each(|proposal| self.admission.start(&self.leader, proposal));
        let wake_at = self.leader.apply_decision(DecisionSource::Controllers, decision).await?;
        Ok(Next::by(wake_at, self.leader.clock.now()))
    }
}
