//! The past of a section: every node tells it while it is still there, and again and again it is let go of.
//!
//! That is when stores lose what watches wait for, so it is done as near to the newest revision as can be.
//!
//! Invariant: nothing is let go of that not every node has told.

use std::{sync::Arc, time::Duration};

use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{sleep, timeout};

use super::{client::Shared, nodes::Link};
use crate::stores::Failure;

/// After a node that does not answer.
const PAUSE: Duration = Duration::from_millis(50);

/// Between two times at which the past is let go of, in milliseconds.
const APART: std::ops::Range<u64> = 50..800;

/// How long is waited for an answer; it may be let go of all the same.
const PATIENCE: Duration = Duration::from_secs(2);

/// So many revisions are kept behind what all have told.
const KEPT: [u64; 4] = [0, 0, 1, 20];

/// Writes down what a node says was decided, through all of its lives, until it is dropped.
pub(super) async fn tell(shared: Arc<Shared>, node: usize) {
    loop {
        if let Some(link) = shared.nodes.link(node).await {
            // However it ends, the node goes on later where it stopped.
            let _ = link.gone.run_until_cancelled(follow(&shared, node, &link)).await;
        }
        sleep(PAUSE).await;
    }
}

async fn follow(shared: &Shared, node: usize, link: &Link) -> Result<(), Failure> {
    let record = &shared.record;
    let mut events = link.session.follow(&record.prefix, record.told(node)).await?;
    loop {
        record.tell(node, events.changes().await?);
    }
}

/// Lets go of the past again and again, until it is dropped.
pub(super) async fn let_go(shared: Arc<Shared>, mut random: StdRng) {
    loop {
        sleep(Duration::from_millis(random.random_range(APART))).await;
        let (node, kept) = (random.random_range(0..3), KEPT[random.random_range(0..KEPT.len())]);
        let Some(link) = shared.nodes.link(node).await else { continue };
        let Some(revision) = shared.record.let_go(kept) else { continue };
        let asked = timeout(PATIENCE, link.session.compact(revision));
        if let Some(Ok(Ok(()))) = link.gone.run_until_cancelled(asked).await {
            shared.record.compacted();
        }
    }
}
