//! The latest list of problems, which all clients of a node share.
//!
//! Invariant: however many clients poll, one computation runs at a time, and computing takes at most
//! a tenth of one core.

use std::{sync::Arc, time::Duration};

use quorate_offload::offload;
use quorate_proto::{
    clock::{Clock, Instant},
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{cluster_status::ClusterHealth, problem::Problem},
};
use quorate_state::snapshots::Snapshots;
use tokio::sync::Mutex;

use crate::problems;

/// Minimum time for which a list is reused.
const MIN_LIFETIME: Duration = Duration::from_secs(2);

/// A list is also reused for this multiple of the time that it took to compute.
const LIFETIME_PER_COST: u32 = 10;

/// Computes the list on demand, so a node that nobody asks does nothing.
#[derive(Default)]
pub(crate) struct ProblemCache {
    latest: Mutex<Option<Entry>>,
}

struct Entry {
    problems: Arc<[Problem]>,
    expires: Instant,
}

impl ProblemCache {
    /// Returns a recent list. `overview` yields a [`ClusterHealth`] as JSON, and is awaited only for
    /// a new list.
    pub(crate) async fn get(
        &self,
        overview: impl Future<Output = Result<Document, ApiError>>,
        snapshots: &Snapshots,
        clock: &dyn Clock,
    ) -> Result<Arc<[Problem]>, ApiError> {
        let mut latest = self.latest.lock().await;
        if let Some(entry) = latest.as_ref().filter(|entry| clock.now() < entry.expires) {
            return Ok(Arc::clone(&entry.problems));
        }
        let document = overview.await?;
        let health: ClusterHealth = serde_json::from_slice(&document.0)
            .map_err(|error| ApiError::new(Reason::Internal, "failed to list problems", error.to_string()))?;
        let snapshot = Arc::clone(&snapshots.borrow());
        let started = clock.now();
        let found: Arc<[Problem]> = offload(|| problems::current(&snapshot, &health, clock.wall())).into();
        let finished = clock.now();
        let lifetime = MIN_LIFETIME.max(finished.since(started) * LIFETIME_PER_COST);
        *latest = Some(Entry { problems: Arc::clone(&found), expires: finished + lifetime });
        Ok(found)
    }
}
