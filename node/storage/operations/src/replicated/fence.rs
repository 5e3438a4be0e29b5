//! Answers DRBD's handler, which holds a primary's I/O until the store lets it continue alone.
//!
//! It runs beside the tasks of the copies, whose steps can themselves wait for a frozen volume.
//!
//! Invariant: a call is resumed only by a commit that was proposed after the call was seen.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_drbd::fence::{FENCE_PROPOSAL, Verdict};
use tokio::{sync::watch, time::sleep};

use super::{machine::FenceRequest, supervisor::Replicator};

/// The interval at which a node that has copies looks for calls.
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until `has_copies` is closed.
pub(super) async fn run(context: &Replicator, mut has_copies: watch::Receiver<bool>) {
    while has_copies.wait_for(|has_copies| *has_copies).await.is_ok() {
        match context.machine.fence_requests().await {
            Ok(requests) => drop(join_all(requests.iter().map(|request| decide(context, request))).await),
            Err(error) => tracing::warn!(%error, "failed to list the calls of DRBD's handler"),
        }
        sleep(INTERVAL).await;
    }
}

/// Ends a call if the store answers. Otherwise the call stays, and the next pass finds it again.
async fn decide(context: &Replicator, request: &FenceRequest) {
    let slot = request.slot;
    let answer = match context.calls.commit_replica(slot, FENCE_PROPOSAL).await {
        Ok(answer) => Some(answer.map(|written| written.stored)),
        Err(error) => {
            tracing::debug!(%slot, %error, "failed to ask for the right to continue without the other copy");
            None
        }
    };
    let verdict = Verdict::from_answer(answer.as_ref());
    let Some(exit_code) = verdict.exit_code() else { return };
    tracing::info!(%slot, ?verdict, "a replicated volume has no link to its other copy");
    if let Err(error) = context.machine.answer(request, exit_code).await {
        tracing::warn!(%slot, %error, "failed to answer DRBD's handler; retrying");
    }
}
