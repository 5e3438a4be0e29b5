//! Reports in this node's Node whether its machine can keep copies, or what it lacks.

use std::time::Duration;

use quorate_objects::kinds::NODES;
use quorate_storage::replicated_volume::{SUPPORT, SUPPORTED};
use tokio::time::{Instant, sleep};

use super::supervisor::Replicator;

/// The interval at which the machine is checked, so that an installed package needs no restart.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The interval at which the result is compared with the store.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Runs for ever.
pub(super) async fn run(context: &Replicator) {
    loop {
        let lack = context.machine.check_support().await.err().map(|error| error.0);
        let support = lack.or_else(|| context.network_obstacle.clone()).unwrap_or_else(|| SUPPORTED.to_owned());
        let next_check = Instant::now() + CHECK_INTERVAL;
        while Instant::now() < next_check {
            if is_due(context, &support)
                && let Err(error) = context.calls.report_support(&support).await
            {
                tracing::debug!(%error, "failed to report the support for replicated volumes; retrying");
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}

fn is_due(context: &Replicator, support: &str) -> bool {
    let snapshot = context.snapshots.borrow();
    let Some(node) = snapshot.find(&NODES, None, &context.name) else { return false };
    node.object.annotation(SUPPORT) != Some(support)
}
