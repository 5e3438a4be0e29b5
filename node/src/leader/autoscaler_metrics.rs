//! While this node leads and there are autoscalers: measures what containers use, and notes what that recommends.
//!
//! Invariant: without an autoscaler nothing is measured, and nothing that was measured is ever stored.

use std::{sync::Arc, time::Duration};

use quorate_control::Recommendations;
use quorate_objects::{kinds::HORIZONTALPODAUTOSCALERS, snapshot::Snapshot};
use quorate_proto::{clock::Clock, rpc::metrics::Meter};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    backend::metrics::Gauge,
    reconcile_loop::{Nudge, Snapshots},
};

/// How often, as in Kubernetes.
const EVERY: Duration = Duration::from_secs(15);

/// Measures for autoscalers.
pub(crate) struct Measuring {
    /// Reads what containers use.
    pub gauge: Gauge,
    /// Where autoscalers are seen.
    pub snapshots: Snapshots,
    /// Where decisions find what was recommended.
    pub recommended: watch::Sender<Arc<Recommendations>>,
    /// Wakes who decides.
    pub nudge: Nudge,
    /// Time.
    pub clock: Arc<dyn Clock>,
}

impl Measuring {
    /// Measures until the token is cancelled.
    pub(crate) async fn keep(self, end: CancellationToken) {
        end.run_until_cancelled(self.measure()).await;
    }

    async fn measure(mut self) {
        while self.snapshots.wait_for(has_autoscalers).await.is_ok() {
            let (mut meter, mut recommended) = (Meter::default(), Recommendations::default());
            // One reading says nothing yet.
            meter.read(self.gauge.all().await);
            tokio::time::sleep(EVERY).await;
            while has_autoscalers(&self.snapshots.borrow()) {
                let used = meter.read(self.gauge.all().await);
                let snapshot = Arc::clone(&self.snapshots.borrow());
                recommended.take(&snapshot, &used, self.clock.now(), self.clock.wall());
                self.recommended.send_replace(Arc::new(recommended.clone()));
                self.nudge.nudge();
                tokio::time::sleep(EVERY).await;
            }
            self.recommended.send_replace(Arc::default());
        }
    }
}

fn has_autoscalers(snapshot: &Arc<Snapshot>) -> bool {
    snapshot.list(&HORIZONTALPODAUTOSCALERS).next().is_some()
}
