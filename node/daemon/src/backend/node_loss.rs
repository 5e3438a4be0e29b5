//! Predictions of the loss of a node, computed on request.
//!
//! Invariant: one prediction is computed at a time. However many clients poll the summary, it takes at
//! most a tenth of one core while the cluster's fault tolerance is steady.

use std::time::Duration;

use quorate_control::{
    ReconcileContext,
    node_loss::{keeps_quorum, predict, summarize},
};
use quorate_objects::{
    backstop::{self, Component},
    kinds::NODES,
    snapshot::Snapshot,
};
use quorate_offload::offload;
use quorate_proto::{
    clock::{Clock, Instant},
    error::{ApiError, Reason},
    random::Random,
    rpc::{
        cluster_status::ClusterHealth,
        node_loss::{LossSummary, NodeLoss},
    },
};
use tokio::sync::Mutex;

/// Minimum time for which a summary is reused.
const MIN_LIFETIME: Duration = Duration::from_secs(1);

/// A summary is also reused for this multiple of the time that it took to compute.
const LIFETIME_PER_COST: u32 = 10;

#[derive(Default)]
pub(crate) struct LossPredictor {
    latest: Mutex<Option<CachedSummary>>,
}

struct CachedSummary {
    summary: LossSummary,
    /// The tolerance that it is based on. `quorate status` shows the two together, so they must agree.
    tolerates: Option<usize>,
    expires: Instant,
}

impl LossPredictor {
    /// Returns a recent verdict on all nodes.
    pub(crate) async fn summary(
        &self,
        snapshot: &Snapshot,
        health: &ClusterHealth,
        clock: &dyn Clock,
        random: &dyn Random,
    ) -> LossSummary {
        if health.tolerates.is_none() {
            return LossSummary { survives: None, message: "not predicted without a quorum".to_owned() };
        }
        let mut latest = self.latest.lock().await;
        let started = clock.now();
        let is_current = |cached: &&CachedSummary| started < cached.expires && cached.tolerates == health.tolerates;
        if let Some(cached) = latest.as_ref().filter(is_current) {
            return cached.summary.clone();
        }
        let summary = rehearse(|| summarize(snapshot, |node| keeps_quorum(health, node), &context(clock, random)))
            .unwrap_or_else(|| LossSummary { survives: None, message: "not predicted in safe mode".to_owned() });
        let finished = clock.now();
        let expires = finished + MIN_LIFETIME.max(finished.since(started) * LIFETIME_PER_COST);
        *latest = Some(CachedSummary { summary: summary.clone(), tolerates: health.tolerates, expires });
        summary
    }

    /// Predicts the loss of one node. The result is not reused, because its reader may just have applied a remedy.
    pub(crate) async fn node(
        &self,
        name: &str,
        snapshot: &Snapshot,
        health: &ClusterHealth,
        clock: &dyn Clock,
        random: &dyn Random,
    ) -> Result<NodeLoss, ApiError> {
        let what = format!("failed to predict the loss of node/{name:.253}");
        let Some(node) = snapshot.find(&NODES, None, name) else {
            return Err(ApiError::new(Reason::NotFound, what, "there is no such node").hint("run `quorate get nodes`"));
        };
        let _turn = self.latest.lock().await;
        rehearse(|| predict(snapshot, node, keeps_quorum(health, name), &context(clock, random))).ok_or_else(|| {
            ApiError::new(Reason::Unavailable, what, "safe mode pauses the controllers or the scheduler on this node")
                .hint("run `quorate problems`")
        })
    }
}

/// Runs a prediction as work of the controllers and the scheduler. Returns `None` while safe mode pauses either.
fn rehearse<T>(prediction: impl FnOnce() -> T) -> Option<T> {
    offload(|| backstop::run_pass(Component::Controllers, || backstop::run_pass(Component::Scheduler, prediction)))
        .flatten()
}

fn context<'a>(clock: &dyn Clock, random: &'a dyn Random) -> ReconcileContext<'a> {
    ReconcileContext { now: clock.now(), wall: clock.wall(), is_wall_confirmed: true, random }
}
