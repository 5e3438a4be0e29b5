//! Watch clients for the chaos test.
//!
//! Each watcher moves a single watch from node to node and resumes it from the last delivered
//! revision.
//!
//! Invariant: a watcher records exactly the events that it receives.

use std::{sync::Arc, time::Duration};

use quorate_proto::kv::txn::Revision;
use rand::{RngExt as _, rngs::StdRng};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

use super::{client::WorkloadContext, nodes::NodeConnection};
use crate::{error::BoxError, stores::session::Compacted};

/// Time that a watcher stays on one node, in milliseconds.
const STAY_MILLIS: std::ops::Range<u64> = 200..3000;

/// Delay before trying the next node, and between progress checks.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Watches until the whole section is delivered. `end` receives the section's last revision once
/// that is known.
pub(super) async fn run(shared: Arc<WorkloadContext>, mut random: StdRng, end: watch::Receiver<Option<Revision>>) {
    let number = shared.recorder.add_watch();
    tokio::select! {
        () = watch_random_nodes(&shared, number, &mut random) => {}
        () = wait_until_caught_up(&shared, number, end) => {}
    }
}

/// Waits until the watch has reached the section's last revision.
async fn wait_until_caught_up(shared: &WorkloadContext, number: usize, mut end: watch::Receiver<Option<Revision>>) {
    let end = end.wait_for(Option::is_some).await.ok().and_then(|end| *end);
    while end.is_none_or(|end| shared.recorder.watch_revision(number) < end) {
        sleep(RETRY_DELAY).await;
    }
}

/// Runs the watch on one random node after another.
async fn watch_random_nodes(shared: &WorkloadContext, number: usize, random: &mut StdRng) {
    loop {
        let (node, until) =
            (random.random_range(0..3), Instant::now() + Duration::from_millis(random.random_range(STAY_MILLIS)));
        if let Some(link) = shared.nodes.connection(node).await {
            let watching = timeout_at(until, record_events(shared, number, &link));
            // However the watch ends, it resumes on some node. If its revision was compacted, it
            // resumes after the compaction revision.
            if let Some(Ok(Err(failure))) = link.exited.run_until_cancelled(watching).await
                && let Some(Compacted(upto)) = failure.downcast_ref()
            {
                shared.recorder.record_missed(number, *upto);
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn record_events(shared: &WorkloadContext, number: usize, link: &NodeConnection) -> Result<(), BoxError> {
    let mut events = link.session.watch_prefix(&shared.recorder.prefix, shared.recorder.watch_revision(number)).await?;
    loop {
        shared.recorder.record_delivery(number, events.changes().await?);
    }
}
