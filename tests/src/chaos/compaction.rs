//! MVCC history compaction during a section.
//!
//! The harness records each node's change log before it is compacted. Compaction is when stores
//! lose events that watches still need, so the harness compacts repeatedly and as close to the
//! latest revision as possible.
//!
//! Invariant: a revision is compacted only after every node has reported it.

use std::{sync::Arc, time::Duration};

use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{sleep, timeout};

use super::{client::WorkloadContext, nodes::NodeConnection};
use crate::error::BoxError;

/// Delay before retrying a node that does not respond.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Interval between two compactions, in milliseconds.
const COMPACTION_INTERVAL_MILLIS: std::ops::Range<u64> = 50..800;

/// Timeout for a compaction request. The compaction may still happen after it expires.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Choices for the number of revisions to retain below the one that all nodes have reported.
const REVISIONS_RETAINED: [u64; 4] = [0, 0, 1, 20];

/// Records the committed changes that a node reports, across restarts. Runs until dropped.
pub(super) async fn record_changes(shared: Arc<WorkloadContext>, node: usize) {
    loop {
        if let Some(link) = shared.nodes.connection(node).await {
            // However the watch ends, the next one resumes from the last recorded revision.
            let _ = link.exited.run_until_cancelled(watch_changes(&shared, node, &link)).await;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn watch_changes(shared: &WorkloadContext, node: usize, link: &NodeConnection) -> Result<(), BoxError> {
    let record = &shared.recorder;
    let mut events = link.session.watch_prefix(&record.prefix, record.last_reported(node)).await?;
    loop {
        record.record_changes(node, events.changes().await?);
    }
}

/// Compacts the history repeatedly. Runs until dropped.
pub(super) async fn run_compactor(shared: Arc<WorkloadContext>, mut random: StdRng) {
    loop {
        sleep(Duration::from_millis(random.random_range(COMPACTION_INTERVAL_MILLIS))).await;
        let (node, retained) =
            (random.random_range(0..3), REVISIONS_RETAINED[random.random_range(0..REVISIONS_RETAINED.len())]);
        let Some(link) = shared.nodes.connection(node).await else { continue };
        let Some(revision) = shared.recorder.advance_compaction(retained) else { continue };
        let request = timeout(COMPACTION_TIMEOUT, link.session.compact(revision));
        if let Some(Ok(Ok(()))) = link.exited.run_until_cancelled(request).await {
            shared.recorder.record_compaction();
        }
    }
}
