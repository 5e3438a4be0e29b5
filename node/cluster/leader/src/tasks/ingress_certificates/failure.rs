//! Failed attempts: their backoff, and their record and event on the Ingress.

use std::time::Duration;

use quorate_control::{Event, Reasons, record_event, record_lasting_event};
use quorate_ingress::certificates::CertificateRequest;
use quorate_proto::{clock::Timestamp, error::chain, kv::txn::Txn, limits::backoff::Backoff};
use quorate_routing::{
    ingress::Issuer,
    issuance_failure::{self, IssuanceFailure, MAX_CAUSE_LEN, MAX_FAILURES, REASON, REFUSAL_REASON},
};

use super::{
    issuance::{IssueError, WRITE_ATTEMPTS},
    plan::DueCertificate,
};
use crate::tasks::{LeaderTasks, RETRY_DELAY};

const COMPONENT: &str = "certificate-controller";

/// Let's Encrypt allows five failed validations per host and hour.
const ACME_BACKOFF: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(4 * 3600));
const CA_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// Minimum delay after the ACME server has reported a rate limit without `Retry-After`.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(3600);
/// Minimum delay after the ACME server has issued a certificate in vain. Let's Encrypt issues five a
/// week for the same hosts.
const DUPLICATE_DELAY: Duration = Duration::from_secs(36 * 3600);
/// A record from further in the future shows that the clock has been set back.
const CLOCK_TOLERANCE_SECONDS: i64 = 300;

/// Returns the record of an attempt that has just failed. `retry_after` is the server's demand.
pub(super) fn after_attempt(
    due: &DueCertificate,
    issuer: Issuer,
    error: &IssueError,
    retry_after: Option<Duration>,
    wall: Timestamp,
) -> IssuanceFailure {
    let earlier_attempts = due.failure.as_ref().map_or(0, |failure| failure.attempts);
    let backoff = match issuer {
        Issuer::Acme => ACME_BACKOFF,
        Issuer::ClusterCa => CA_BACKOFF,
    };
    let minimum = match error {
        IssueError::Acme(error) if error.is_rate_limit() => retry_after.unwrap_or(RATE_LIMIT_DELAY),
        IssueError::DueAtOnce if issuer == Issuer::Acme => DUPLICATE_DELAY,
        _ => retry_after.unwrap_or_default(),
    };
    let mut cause = chain(error).replace(char::is_control, " ");
    cause.truncate(cause.floor_char_boundary(MAX_CAUSE_LEN));
    IssuanceFailure {
        inputs: due.inputs.clone(),
        attempts: earlier_attempts.saturating_add(1),
        failed_at: wall.as_second(),
        retry_at: wall
            .as_second()
            .saturating_add_unsigned(backoff.delay_after(earlier_attempts).max(minimum).as_secs()),
        cause,
    }
}

/// Returns the time until the next attempt may start.
pub(super) fn remaining_backoff(failure: Option<&IssuanceFailure>, wall: Timestamp) -> Duration {
    let now = wall.as_second();
    let Some(failure) = failure.filter(|failure| failure.failed_at <= now + CLOCK_TOLERANCE_SECONDS) else {
        return Duration::ZERO;
    };
    Duration::from_secs(u64::try_from(failure.retry_at.saturating_sub(now)).unwrap_or(0))
}

/// Returns the transactions that create the missing events of the Ingresses whose request is refused.
pub(super) fn refusal_events(leader: &LeaderTasks, refusals: &Reasons) -> Vec<Txn> {
    let snapshot = leader.objects.latest();
    let context = leader.reconcile_context();
    let mut transactions = Vec::new();
    for (key, message) in refusals {
        let Some(stored) = snapshot.get(key) else { continue };
        let event = Event { kind: "Warning", reason: REFUSAL_REASON, message, component: COMPONENT };
        transactions.push(record_lasting_event(&snapshot, &stored.object, event, &context));
    }
    transactions.retain(|txn| !txn.writes.is_empty());
    transactions
}

/// Records a failure and its event on the oldest Ingress that requests the certificate. Returns
/// whether the local snapshot shows the record.
pub(super) async fn store(leader: &LeaderTasks, request: &CertificateRequest, failure: &IssuanceFailure) -> bool {
    let Some(key) = request.ingresses.first() else { return false };
    let message = failure.describe(&request.secret);
    for _ in 0..WRITE_ATTEMPTS {
        let Some(stored) = leader.objects.latest().get(key).cloned() else { return false };
        let mut failures = issuance_failure::read(&stored.object);
        failures.insert(request.secret.clone(), failure.clone());
        if failures.len() > MAX_FAILURES {
            return false;
        }
        let mut ingress = stored.object.clone();
        issuance_failure::write(&mut ingress, &failures);
        let txn = Txn::new().update(key.clone(), stored.modified, ingress.to_document());
        let event = Event { kind: "Warning", reason: REASON, message: &message, component: COMPONENT };
        let txn = record_event(txn, &ingress, event, &leader.reconcile_context());
        if let Err(error) = leader.commit(vec![txn]).await {
            tracing::debug!(%key, because = error.because, "failed to record a failed issuance");
        }
        // A stale transaction and an unknown outcome both show in the snapshot.
        let shown = leader.objects.latest().get(key).map(|stored| issuance_failure::read(&stored.object));
        if shown.is_some_and(|shown| shown.get(&request.secret) == Some(failure)) {
            return true;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const WALL: Timestamp = Timestamp::constant(1_800_000_000, 0);

    fn fail(earlier: Option<IssuanceFailure>, error: &IssueError, retry_after: Option<u64>) -> IssuanceFailure {
        let request = CertificateRequest {
            namespace: "shop".to_owned(),
            secret: "tls".to_owned(),
            hosts: BTreeSet::new(),
            ingresses: Vec::new(),
        };
        let due = DueCertificate { request, inputs: "inputs".to_owned(), replaces: None, failure: earlier };
        after_attempt(&due, Issuer::Acme, error, retry_after.map(Duration::from_secs), WALL)
    }

    fn delay(failure: &IssuanceFailure) -> u64 {
        remaining_backoff(Some(failure), WALL).as_secs()
    }

    #[test]
    fn backoff_continues_from_the_record_and_yields_to_a_longer_retry_after() {
        let error = IssueError::Write("é".repeat(MAX_CAUSE_LEN));
        let first = fail(None, &error, None);
        assert_eq!(delay(&first), 120);
        assert!(first.cause.len() <= MAX_CAUSE_LEN);
        assert_eq!(delay(&fail(Some(first.clone()), &error, Some(3))), 240);
        assert_eq!(delay(&fail(Some(IssuanceFailure { attempts: u32::MAX, ..first }), &error, None)), 4 * 3600);
        assert_eq!(delay(&fail(None, &error, Some(86_400))), 86_400);
        assert_eq!(delay(&fail(None, &IssueError::DueAtOnce, None)), DUPLICATE_DELAY.as_secs());
    }

    #[test]
    fn backoff_ends_in_time_or_when_the_clock_is_set_back() {
        let failure = fail(None, &IssueError::DueAtOnce, None);
        assert_eq!(remaining_backoff(Some(&failure), WALL + DUPLICATE_DELAY), Duration::ZERO);
        assert_eq!(remaining_backoff(Some(&failure), WALL - DUPLICATE_DELAY), Duration::ZERO);
    }
}
