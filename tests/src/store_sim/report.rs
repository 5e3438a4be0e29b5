//! Result of a store simulation: the violations found and the coverage points reached.
//!
//! Invariant: the history is checked against the ledger only after all hosts have stopped.

use std::{
    collections::BTreeSet,
    hash::{Hash as _, Hasher as _},
};

use quorate_proto::kv::txn::{Change, Outcome, Revision};

use super::{
    FAULT_TOOK_EFFECT, StoreSim,
    check::{self, Ledger},
    client,
    history::{ClientAction, Freshness, History, LeaseAction, Operation, WatchMessage, WriteResult},
};

/// Result of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimReport {
    /// Descriptions of the violations. Empty if the run passed.
    pub violations: Vec<String>,
    /// The coverage points that the run reached.
    pub coverage: BTreeSet<&'static str>,
    /// Digest of the run. Two runs have the same digest if they had the same messages and states at
    /// the same times.
    pub trace: u64,
    /// Number of operations checked.
    pub operations: usize,
}

impl StoreSim {
    /// Ends the run and applies all checks.
    pub(super) fn report(mut self) -> SimReport {
        let mut violations = std::mem::take(&mut self.violations);
        violations.append(&mut self.observed.violations);
        if self.observed.elections > 1 {
            self.coverage.insert("a new leader was elected");
        }
        if self.fault_took_effect() {
            self.coverage.insert(FAULT_TOOK_EFFECT);
        }
        let faults = self.hosts.values().filter_map(|host| {
            let fault = host.running.as_ref()?.store.status().borrow().fault.clone()?;
            Some(format!("{} has failed: {fault}", host.id))
        });
        violations.extend(faults);
        // Stop all hosts, so that the history cannot change during the checks.
        self.hosts.clear();
        let history = self.recorder.with_history(|history| history.clone());
        let audit = self.lock_audit();
        let ledger = audit.ledger();
        for operation in &history.operations {
            tracing::debug!(?operation);
        }
        for (revision, changes) in &ledger {
            tracing::debug!(%revision, ?changes);
        }
        violations.extend(audit.violations.iter().cloned());
        let observed: Vec<_> = audit.updates.iter().map(|(revision, (observed, _))| (*observed, *revision)).collect();
        violations.extend(check::check_revisions(&history.operations, &client_ledger(&ledger), &observed));
        violations.extend(check::check_linearizability(&history.operations));
        let end = audit.newest().unwrap_or_default();
        violations.extend(check::check_watches(&history.watches, &ledger, end));
        violations.extend(check::check_range_watches(&history.range_watches, &audit.updates, end));
        // The store automatically compacts revisions beyond its retention. While a disk is low on
        // space, it retains only the last few seconds.
        let retained = if self.coverage.contains("a disk was nearly full") { 0 } else { self.retention.revisions };
        violations.extend(check::check_compactions(&history, Revision(end.0.saturating_sub(retained))));
        violations.extend(check::check_pages(&history.queries, &audit.updates));
        violations.extend(check::check_rows(&audit.updates));
        violations.extend(check::check_previous_rows(&history.previous_rows, &audit.updates));
        violations.extend(check::check_leases(&history.leases, &audit.updates, &self.observed.timeline));
        drop(audit);
        self.coverage.extend(watch_coverage(&history));
        self.coverage.extend(lease_coverage(&history));
        self.coverage.extend(operation_coverage(&history.operations));
        history.operations.len().hash(&mut self.observed.trace);
        let (trace, operations) = (self.observed.trace.finish(), history.operations.len());
        SimReport { violations, coverage: self.coverage, trace, operations }
    }
}

/// Derives coverage points from the responses.
fn operation_coverage(operations: &[Operation]) -> impl Iterator<Item = &'static str> {
    operations.iter().filter_map(|operation| match &operation.action {
        ClientAction::Write { response: WriteResult::Decided(Outcome::Stale(_)), .. } => {
            Some("a transaction was stale")
        }
        ClientAction::Write { response: WriteResult::Decided(_), .. } => Some("a write was acknowledged"),
        ClientAction::Write { response: WriteResult::NotApplied, .. } => Some("a write was rejected"),
        ClientAction::Write { response: WriteResult::Unknown, .. } if operation.returned.is_some() => {
            Some("the outcome of a write was unknown")
        }
        ClientAction::Read { freshness: Freshness::Linearizable, page: None, .. } => {
            Some("a linearizable read was rejected")
        }
        _ => None,
    })
}

/// Restricts a ledger to the clients' keys. Revisions of other keys remain, with no changes.
fn client_ledger(ledger: &Ledger) -> Ledger {
    let theirs = |change: &&Change| change.key.as_str().starts_with(client::PREFIX);
    ledger.iter().map(|(revision, changes)| (*revision, changes.iter().filter(theirs).cloned().collect())).collect()
}

/// Derives coverage points from the watches.
fn watch_coverage(history: &History) -> impl Iterator<Item = &'static str> {
    let observed = history.range_watches.iter().flat_map(|followed| &followed.messages);
    let observed = observed.filter_map(|observed| match observed {
        WatchMessage::Update(_) => None,
        WatchMessage::Progress(_) => Some("a watch received a progress notification"),
        WatchMessage::Compacted(_) => Some("a watch fell behind a compaction"),
    });
    let missed = history.watches.iter().filter(|watched| !watched.missed.is_empty());
    observed.chain(missed.map(|_| "a watch fell behind a compaction"))
}

/// Derives coverage points from the leases.
fn lease_coverage(history: &History) -> impl Iterator<Item = &'static str> {
    let operations = history.leases.iter().flat_map(|lease| &lease.operations);
    operations.filter_map(|operation| match (operation.action, operation.alive) {
        (LeaseAction::KeepAlive, Some(true)) => Some("a lease was kept alive"),
        (LeaseAction::KeepAlive, Some(false)) => Some("a lease expired before its keep-alive"),
        (LeaseAction::Revoke, Some(_)) => Some("a lease was revoked"),
        _ => None,
    })
}
