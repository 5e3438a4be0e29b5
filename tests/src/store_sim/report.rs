//! What a run came to: what was wrong with what everybody was told, and what happened that makes it worth something.
//!
//! Invariant: everything is held against what was decided only when nothing can happen any more.

use std::{
    collections::BTreeSet,
    hash::{Hash as _, Hasher as _},
};

use quorate_proto::kv::txn::{Change, Outcome, Revision};

use super::{
    STRUCK, World,
    check::{self, Ledger},
    client,
    history::{Act, Freshness, History, Operation, Told, What, Written},
};

/// What a run came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// What was wrong, in words; empty if nothing was.
    pub wrong: Vec<String>,
    /// What happened that makes the run worth something.
    pub happened: BTreeSet<&'static str>,
    /// A number that two runs have in common if all messages and all states in them are the same, at the same times.
    pub trace: u64,
    /// How many operations were checked.
    pub operations: usize,
}

impl World {
    /// Ends the run, and looks at all of it.
    pub(super) fn report(mut self) -> Report {
        let mut wrong = std::mem::take(&mut self.wrong);
        wrong.append(&mut self.observed.wrong);
        if self.observed.elections > 1 {
            self.happened.insert("another node came to lead");
        }
        if self.is_struck() {
            self.happened.insert(STRUCK);
        }
        let faults = self.hosts.values().filter_map(|host| {
            let fault = host.running.as_ref()?.store.status().borrow().fault.clone()?;
            Some(format!("{} has failed: {fault}", host.id))
        });
        wrong.extend(faults);
        // Nothing may happen any more while it is looked at.
        self.hosts.clear();
        let history = self.recorder.note(|history| history.clone());
        let audit = self.audited();
        let ledger = audit.ledger();
        for operation in &history.operations {
            tracing::debug!(?operation);
        }
        for (revision, changes) in &ledger {
            tracing::debug!(%revision, ?changes);
        }
        wrong.extend(audit.wrong.iter().cloned());
        let told: Vec<_> = audit.updates.iter().map(|(revision, (told, _))| (*told, *revision)).collect();
        wrong.extend(check::revisions(&history.operations, &of_clients(&ledger), &told));
        wrong.extend(check::linear(&history.operations));
        let end = audit.newest().unwrap_or_default();
        wrong.extend(check::watches(&history.watches, &ledger, end));
        wrong.extend(check::followed(&history.followed, &audit.updates, end));
        // By itself the store lets go of what is further back than it is to keep, and while a disk is short of room of all but the last seconds.
        let kept = if self.happened.contains("a disk was nearly full") { 0 } else { self.retention.revisions };
        wrong.extend(check::compacted(&history, Revision(end.0.saturating_sub(kept))));
        wrong.extend(check::pages(&history.queried, &audit.updates));
        wrong.extend(check::rows(&audit.updates));
        wrong.extend(check::replaced(&history.replaced, &audit.updates));
        wrong.extend(check::leases(&history.leases, &audit.updates, &self.observed.meanwhile));
        drop(audit);
        self.happened.extend(watched(&history));
        self.happened.extend(held(&history));
        self.happened.extend(happened(&history.operations));
        history.operations.len().hash(&mut self.observed.trace);
        let (trace, operations) = (self.observed.trace.finish(), history.operations.len());
        Report { wrong, happened: self.happened, trace, operations }
    }
}

/// What the answers show to have happened.
fn happened(operations: &[Operation]) -> impl Iterator<Item = &'static str> {
    operations.iter().filter_map(|operation| match &operation.what {
        What::Write { answer: Written::Decided(Outcome::Stale(_)), .. } => Some("a transaction was stale"),
        What::Write { answer: Written::Decided(_), .. } => Some("a write was acknowledged"),
        What::Write { answer: Written::NotDone, .. } => Some("a write was refused"),
        What::Write { answer: Written::Unknown, .. } if operation.returned.is_some() => {
            Some("the outcome of a write was not known")
        }
        What::Read { freshness: Freshness::Linearizable, page: None, .. } => Some("a linearizable read was refused"),
        _ => None,
    })
}

/// What of all changes is about the clients' keys; the others' revisions are there, and empty.
fn of_clients(ledger: &Ledger) -> Ledger {
    let theirs = |change: &&Change| change.key.as_str().starts_with(client::PREFIX);
    ledger.iter().map(|(revision, changes)| (*revision, changes.iter().filter(theirs).cloned().collect())).collect()
}

/// What watches show to have happened.
fn watched(history: &History) -> impl Iterator<Item = &'static str> {
    let told = history.followed.iter().flat_map(|followed| &followed.told);
    let told = told.filter_map(|told| match told {
        Told::Update(_) => None,
        Told::Progress(_) => Some("a watch was told how far it had come"),
        Told::Compacted(_) => Some("a watch was too late for what was compacted"),
    });
    let missed = history.watches.iter().filter(|watched| !watched.missed.is_empty());
    told.chain(missed.map(|_| "a watch was too late for what was compacted"))
}

/// What became of leases.
fn held(history: &History) -> impl Iterator<Item = &'static str> {
    let deeds = history.leases.iter().flat_map(|held| &held.deeds);
    deeds.filter_map(|deed| match (deed.what, deed.alive) {
        (Act::KeepAlive, Some(true)) => Some("a lease was kept alive"),
        (Act::KeepAlive, Some(false)) => Some("a lease ended before it was kept alive"),
        (Act::Revoke, Some(_)) => Some("a lease was ended on purpose"),
        _ => None,
    })
}
