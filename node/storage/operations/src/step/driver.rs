//! The attempts at one step of a node or of the leader, and the reports of their progress and outcome.
//!
//! Invariant: each attempt starts with a linearizable check that the step is current.

use std::time::Duration;

use quorate_proto::{limits::backoff::Backoff, rpc::volume::Phase};
use quorate_storage::volume_operation::{Action, StepOutcome, StepResult};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{StepError, TRANSFER_PATIENCE};
use crate::calls::{Assignment, CallError, Report, VolumeCalls};

const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The pause before each report of progress. A step that ends within it reports only its outcome.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The attempts at the last copy of a move or a migration, about a minute's worth. Its pods are down
/// meanwhile, and can start again on their old volumes once it has failed.
const MAX_FINISHING_ATTEMPTS: u32 = 10;

/// The latest report of a step, which is reported at intervals.
pub(crate) type ReportSender = watch::Sender<Option<Report>>;

/// Repeats `attempt` until the step's outcome is recorded, or the step is superseded.
pub(crate) async fn drive<Attempt>(
    calls: &VolumeCalls,
    id: &str,
    phase: Phase,
    attempt: impl Fn(Assignment, ReportSender) -> Attempt,
) where
    Attempt: Future<Output = Result<StepResult, StepError>>,
{
    let (reports, latest) = watch::channel(None);
    let outcome = tokio::select! {
        outcome = attempt_until_decided(calls, id, phase, &reports, attempt) => outcome,
        () = send_reports(calls, id, phase, latest) => None,
    };
    let Some(outcome) = outcome else { return };
    tracing::info!(?outcome, "volume step has ended");
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        match calls.report(id, phase, Report::Outcome(outcome.clone())).await {
            Ok(()) | Err(CallError::Superseded) => return,
            Err(error) => tracing::debug!(%error, "failed to report the outcome of a volume step; retrying"),
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Returns `None` if the step is superseded.
async fn attempt_until_decided<Attempt>(
    calls: &VolumeCalls,
    id: &str,
    phase: Phase,
    reports: &ReportSender,
    attempt: impl Fn(Assignment, ReportSender) -> Attempt,
) -> Option<StepOutcome>
where
    Attempt: Future<Output = Result<StepResult, StepError>>,
{
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    let mut finishing_attempts = 0;
    let mut headway = Headway { bytes: 0, at: Instant::now() };
    loop {
        let result = match calls.begin(id, phase).await {
            Ok(assignment) => {
                let can_abort = matches!(assignment.operation.action, Action::Move { .. } | Action::Migrate { .. });
                finishing_attempts += u32::from(can_abort && phase == Phase::Finishing);
                Box::pin(attempt(assignment, reports.clone())).await
            }
            Err(CallError::Superseded) => return None,
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(result) => return Some(StepOutcome::Done(result)),
            Err(StepError::Transient(because)) if finishing_attempts < MAX_FINISHING_ATTEMPTS => {
                tracing::debug!(%because, "volume step was interrupted; retrying");
                // The target has answered, or was not needed.
                headway.at = Instant::now();
                reports.send_replace(Some(Report::Waiting(Some(because))));
            }
            Err(StepError::Unreachable { because, patience })
                if headway.continues(reports, patience, Instant::now()) =>
            {
                reports.send_replace(Some(Report::Waiting(Some(because))));
            }
            Err(error) => return Some(StepOutcome::Failed { error: error.to_string() }),
        }
        sleep(backoff.next_delay()).await;
    }
}

/// The furthest that any attempt has come. One that only repeats the work of another is no progress.
struct Headway {
    bytes: u64,
    at: Instant,
}

impl Headway {
    /// Returns whether an interrupted transfer gets another attempt.
    fn continues(&mut self, reports: &ReportSender, patience: Duration, now: Instant) -> bool {
        if let Some(Report::Progress(progress)) = *reports.borrow()
            && progress.done_bytes > self.bytes
        {
            *self = Self { bytes: progress.done_bytes, at: now };
        }
        now < self.at + if self.bytes > 0 { TRANSFER_PATIENCE } else { patience }
    }
}

/// Sends the latest report at intervals. Returns if the step turns out to be superseded.
async fn send_reports(calls: &VolumeCalls, id: &str, phase: Phase, mut latest: watch::Receiver<Option<Report>>) {
    while latest.changed().await.is_ok() {
        sleep(REPORT_INTERVAL).await;
        let reports = latest.borrow_and_update().clone();
        let Some(report) = reports else { continue };
        match calls.report(id, phase, report).await {
            Ok(()) => {}
            Err(CallError::Superseded) => return,
            Err(error) => {
                tracing::debug!(%error, "failed to report the progress of a volume step; retrying");
                latest.mark_changed();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_is_retried_for_as_long_as_it_comes_further() {
        let (start, minute) = (Instant::now(), Duration::from_mins(1));
        let mut headway = Headway { bytes: 0, at: start };
        let mut continues = |done_bytes: u64, minutes: u32| {
            let reports = ReportSender::new(Some(Report::Progress(quorate_proto::rpc::volume::Progress {
                done_bytes,
                total_bytes: 9,
            })));
            headway.continues(&reports, minute, start + minute * minutes)
        };
        let attempts = [continues(0, 0), continues(0, 1), continues(5, 600), continues(4, 614), continues(5, 615)];
        assert_eq!(attempts, [true, false, true, true, false]);
    }
}
