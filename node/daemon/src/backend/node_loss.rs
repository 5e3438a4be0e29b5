//! Predictions of the loss of a node, computed on request.
//!
//! Invariant: one prediction is computed at a time. However many clients poll the summary, it takes at
//! most a tenth of one core while the cluster's fault tolerance is steady.

use std::time::Duration;

use quorate_control::node_loss::{keeps_quorum, predict, summarize};
use quorate_objects::{kinds::NODES, snapshot::Snapshot};
use quorate_offload::offload;
use quorate_proto::{
    clock::{Clock, Instant},
    error::{ApiError, Reason},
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
    pub(crate) async fn summary(&self, snapshot: &Snapshot, health: &ClusterHealth, clock: &dyn Clock) -> LossSummary {
        if health.tolerates.is_none() {
            return LossSummary { survives: None, message: "not predicted without a quorum".to_owned() };
        }
        let mut latest = self.latest.lock().await;
        let started = clock.now();
        let is_current = |cached: &&CachedSummary| started < cached.expires && cached.tolerates == health.tolerates;
        if let Some(cached) = latest.as_ref().filter(is_current) {
            return cached.summary.clone();
        }
        let summary = offload(|| summarize(snapshot, |node| keeps_quorum(health, node), clock.wall()));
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
    ) -> Result<NodeLoss, ApiError> {
        let Some(node) = snapshot.find(&NODES, None, name) else {
            let what = format!("failed to predict the loss of node/{name:.253}");
            return Err(ApiError::new(Reason::NotFound, what, "there is no such node").hint("run `quorate get nodes`"));
        };
        let _turn = self.latest.lock().await;
        Ok(offload(|| predict(snapshot, node, keeps_quorum(health, name), clock.wall())))
    }
}
