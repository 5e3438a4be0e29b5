//! Admission of the pods that controllers create, outside the controllers' reconcile loop.
//!
//! Invariant: a slow or dead webhook delays only the workloads whose pods it reviews.

use std::sync::Arc;

use quorate_apiserver::PodReviewError;
use quorate_control::{ControllerManager, HeldProposal, Ticket};
use quorate_offload::FairSlots;
use quorate_proto::{clock::Instant, kv::txn::Txn};
use tokio::sync::mpsc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument as _;

use super::{LeaderTasks, RETRY_DELAY};

/// Maximum number of a namespace's workloads whose pods are under review at once.
const MAX_REVIEWS: usize = 32;
/// Number of namespaces that each get a review, however slow the webhooks of the others are.
const REVIEWED_NAMESPACES: usize = 32;

/// The outcome of one review.
struct Verdict {
    ticket: Ticket,
    result: Result<(), PodReviewError>,
}

/// The reviews of one term. Each workload has at most one, which bounds the channel.
pub(super) struct PodAdmission {
    tasks: TaskTracker,
    end: CancellationToken,
    permits: Arc<FairSlots>,
    sender: mpsc::UnboundedSender<Verdict>,
    verdicts: mpsc::UnboundedReceiver<Verdict>,
}

impl PodAdmission {
    pub(super) fn new(tasks: TaskTracker, end: CancellationToken) -> Self {
        let (sender, verdicts) = mpsc::unbounded_channel();
        Self { tasks, end, permits: Arc::new(FairSlots::new(MAX_REVIEWS, REVIEWED_NAMESPACES)), sender, verdicts }
    }

    /// Reviews a proposal in the background, commits it if it passes, and wakes the controllers.
    pub(super) fn start(&self, leader: &Arc<LeaderTasks>, proposal: HeldProposal) {
        let (leader, permits, sender) = (Arc::clone(leader), Arc::clone(&self.permits), self.sender.clone());
        let review = async move {
            let _permit = permits.acquire(proposal.ticket.namespace()).await;
            let result = review_and_commit(&leader, proposal.operations).await;
            let verdict = Verdict { ticket: proposal.ticket, result };
            if sender.send(verdict).is_ok() {
                leader.trigger.fire();
            }
        };
        let end = self.end.clone();
        // A review is no background task: its failure belongs to the workload.
        self.tasks.spawn(
            end.run_until_cancelled_owned(Box::pin(review))
                .instrument(tracing::info_span!(parent: None, "task", name = %"pod_admission")),
        );
    }

    /// Resumes the workloads whose reviews have ended.
    pub(super) fn release_finished(&mut self, manager: &mut ControllerManager, now: Instant) {
        while let Ok(verdict) = self.verdicts.try_recv() {
            manager.release(verdict.ticket, verdict.result, now);
        }
    }
}

async fn review_and_commit(leader: &LeaderTasks, operations: Vec<Txn>) -> Result<(), PodReviewError> {
    let snapshot = Arc::clone(&leader.snapshots.borrow());
    let reviewer = leader.api.pod_reviewer(snapshot);
    let mut admitted = Vec::new();
    for txn in operations {
        admitted.push(reviewer.review(txn).await?);
    }
    // A failed commit is no denial. The workload is reconciled again after the delay.
    if leader.commit(admitted).await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}
