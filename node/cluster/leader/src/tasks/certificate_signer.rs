//! Signs the approved CertificateSigningRequests for client certificates.

use std::sync::Arc;

use quorate_objects::{kinds::CERTIFICATESIGNINGREQUESTS, snapshot::Snapshot};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};

use super::{LeaderTasks, if_changed};

/// Signs the approved requests.
pub(super) struct CertificateSigner {
    leader: Arc<LeaderTasks>,
    snapshots: Snapshots,
    seen: Arc<Snapshot>,
}

impl CertificateSigner {
    pub(super) fn new(leader: &Arc<LeaderTasks>) -> Self {
        Self { leader: Arc::clone(leader), snapshots: leader.snapshots.clone(), seen: Arc::default() }
    }
}

impl Task for CertificateSigner {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        let sign = || self.leader.api.sign_approved_requests(&snapshot);
        let signed = if_changed(&self.seen, &snapshot, &[&CERTIFICATESIGNINGREQUESTS], sign);
        // After a proposal, the next pass looks at all requests again.
        self.seen = if signed.is_empty() { snapshot } else { Arc::default() };
        self.leader.commit(signed).await?;
        Ok(Next::OnWork)
    }
}
