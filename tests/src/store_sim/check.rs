//! Revision order check: verifies the clients' responses against the committed history.
//!
//! The ledger (all changes by revision) is replayed through a reference model of the store. Every
//! response must match a state of the model, and those states must be ordered consistently with the
//! clients' real-time order. The check needs no search, so it scales to millions of operations.
//!
//! Invariant: the check is a pure function of the history and the ledger, and has no false
//! positives.

use std::{collections::BTreeMap, sync::Arc};

use quorate_proto::{
    ids::RequestId,
    kv::{
        key::Key,
        range::KeyRange,
        txn::{Change, Document, Outcome, Revision, Txn, Write},
        watch::Update,
    },
};

use self::reference::ReferenceModel;
use super::history::{ClientAction, Freshness, Operation, WriteResult};

pub(crate) mod leases;
mod linearizability;
pub(crate) mod pages;
mod reference;
pub(crate) mod rows;
#[cfg(test)]
mod tests;
pub(crate) mod watches;

pub use leases::{Timeline, check_leases};
pub use linearizability::check_linearizability;
pub use pages::{check_compactions, check_pages};
pub use rows::{check_previous_rows, check_rows};
pub use watches::{check_range_watches, check_watches};

/// All changes by revision, starting at the first.
pub type Ledger = BTreeMap<Revision, Arc<[Change]>>;

/// All updates with their full metadata, and the tick at which each was first observed.
pub type Updates = BTreeMap<Revision, (u64, Update)>;

/// Violations in a history, by operation type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Writes that were lost, applied twice, applied despite a rejection, or ordered impossibly.
    pub writes: Vec<String>,
    /// Reads that were stale or returned a state that never existed.
    pub reads: Vec<String>,
}

/// Checks a history against a complete ledger. `watched` holds the ticks at which watches observed
/// revisions.
#[must_use]
pub fn check_revisions(operations: &[Operation], ledger: &Ledger, watched: &[(u64, Revision)]) -> Vec<String> {
    let mut violations = gaps(ledger);
    let verdict = check_history(operations, ledger, watched);
    violations.extend(verdict.writes);
    violations.extend(verdict.reads);
    violations
}

/// Like [`check_revisions`], for a ledger and operations that cover only some keys. Missing
/// revisions belong to other keys.
#[must_use]
pub fn check_partial_ledger(operations: &[Operation], ledger: &Ledger) -> Verdict {
    check_history(operations, ledger, &[])
}

fn check_history(operations: &[Operation], ledger: &Ledger, watched: &[(u64, Revision)]) -> Verdict {
    let mut verdict = Verdict::default();
    let model = ReferenceModel::replay(ledger, &mut verdict.writes);
    let known: Vec<_> = operations.iter().filter_map(observed_revision).chain(watched.iter().copied()).collect();
    let writes = Writes::new(operations, ledger, &model, &known, &mut verdict.writes);
    let window = RevisionBounds::new(known, &writes);
    writes.check(&model, &window, &mut verdict.writes);
    check_reads(operations, &model, &window, &mut verdict.reads);
    verdict
}

/// Reports missing revisions.
fn gaps(ledger: &Ledger) -> Vec<String> {
    let before = std::iter::once(Revision(0)).chain(ledger.keys().copied());
    let pairs = before.zip(ledger.keys());
    pairs
        .filter(|(last, next)| next.0 != last.0 + 1)
        .map(|(last, next)| format!("revision {next} follows {last}"))
        .collect()
}

/// Bounds on the revision that an operation can observe, derived from real-time order alone.
struct RevisionBounds {
    /// The newest revision that any client had observed, by response time.
    known: Vec<(u64, Revision)>,
    /// The oldest revision whose write was yet to be requested, by call time.
    upcoming: Vec<(u64, Revision)>,
}

impl RevisionBounds {
    fn new(mut known: Vec<(u64, Revision)>, writes: &Writes<'_>) -> Self {
        let decided = writes.by_request.values().filter_map(|write| Some((write.called, write.committed?)));
        let mut upcoming: Vec<_> = decided.collect();
        known.sort_unstable();
        upcoming.sort_unstable();
        for at in 1..known.len() {
            known[at].1 = known[at].1.max(known[at - 1].1);
        }
        for at in (1..upcoming.len()).rev() {
            upcoming[at - 1].1 = upcoming[at - 1].1.min(upcoming[at].1);
        }
        Self { known, upcoming }
    }

    /// Returns the newest revision observed before `called`.
    fn floor(&self, called: u64) -> Revision {
        let before = self.known.partition_point(|(returned, _)| *returned < called);
        before.checked_sub(1).map_or(Revision(0), |at| self.known[at].1)
    }

    /// Returns the newest revision that can have existed at `returned`. It precedes all writes
    /// requested later.
    fn ceiling(&self, returned: u64) -> Revision {
        let after = self.upcoming.partition_point(|(called, _)| *called <= returned);
        self.upcoming.get(after).map_or(Revision(u64::MAX), |(_, revision)| Revision(revision.0 - 1))
    }
}

/// A write request, merged over all its attempts.
struct WriteRequest<'a> {
    txn: &'a Txn,
    /// Tick of the first attempt.
    called: u64,
    /// Tick of the first response with a definite outcome.
    returned: Option<u64>,
    responses: Vec<&'a WriteResult>,
    /// The revision at which it committed.
    committed: Option<Revision>,
}

struct Writes<'a> {
    by_request: BTreeMap<RequestId, WriteRequest<'a>>,
}

/// Returns the tick at which an operation observed a revision, and that revision. It was committed
/// by then, even if the read was stale.
fn observed_revision(operation: &Operation) -> Option<(u64, Revision)> {
    let revision = match &operation.action {
        ClientAction::Write { response: WriteResult::Decided(Outcome::Applied(revision)), .. } => *revision,
        ClientAction::Read { page: Some(page), .. } => page.revision,
        _ => return None,
    };
    Some((operation.returned?, revision))
}

/// Returns the tick at which each revision was first observed. Its write must have been requested
/// by then.
fn first_observed(known: &[(u64, Revision)]) -> BTreeMap<Revision, u64> {
    let mut first: BTreeMap<Revision, u64> = BTreeMap::new();
    for (reported, revision) in known {
        let at = first.entry(*revision).or_insert(*reported);
        *at = (*at).min(*reported);
    }
    first
}

impl<'a> Writes<'a> {
    /// Attributes each revision to a request. Documents are unique, and an unacknowledged delete is
    /// identified by the keys that it deleted.
    fn new(
        operations: &'a [Operation],
        ledger: &Ledger,
        model: &ReferenceModel,
        known: &[(u64, Revision)],
        violations: &mut Vec<String>,
    ) -> Self {
        let mut by_request: BTreeMap<RequestId, WriteRequest<'a>> = BTreeMap::new();
        for operation in operations {
            let ClientAction::Write { request, txn, response } = &operation.action else { continue };
            let requested = by_request.entry(*request).or_insert_with(|| WriteRequest {
                txn,
                called: operation.called,
                returned: None,
                responses: Vec::new(),
                committed: None,
            });
            if let (WriteResult::Decided(_), Some(returned)) = (response, operation.returned) {
                requested.returned = Some(requested.returned.map_or(returned, |reported| reported.min(returned)));
            }
            requested.responses.push(response);
        }
        let mut authors: BTreeMap<&[u8], RequestId> = BTreeMap::new();
        for (request, requested) in &by_request {
            authors.extend(documents(requested.txn).map(|document| (&document.0[..], *request)));
        }
        let mut unattributed = Vec::new();
        // A revision without changes concerns keys outside this history.
        for (revision, changes) in ledger.iter().filter(|(_, changes)| !changes.is_empty()) {
            let document = changes.iter().find_map(|change| Some(&change.now.as_ref()?.document.0[..]));
            match document.map(|document| authors.get(document)) {
                Some(Some(request)) => {
                    if let Some(requested) = by_request.get_mut(request)
                        && let Some(first) = requested.committed.replace(*revision)
                    {
                        violations.push(format!(
                            "request {request:?} was applied twice, at revisions {first} and {revision}"
                        ));
                    }
                }
                Some(None) => violations.push(format!("revision {revision} has a document that no client wrote")),
                None => unattributed.push((*revision, changes)),
            }
        }
        let first_seen = first_observed(known);
        for (revision, changes) in unattributed {
            let observed_by = first_seen.range(revision..).map(|(_, returned)| *returned).min().unwrap_or(u64::MAX);
            let reported = |requested: &WriteRequest<'_>| {
                requested
                    .responses
                    .iter()
                    .any(|response| **response == WriteResult::Decided(Outcome::Applied(revision)))
            };
            let rejected = |requested: &WriteRequest<'_>| {
                requested.responses.iter().all(|response| **response == WriteResult::NotApplied)
            };
            let fits = |requested: &&mut WriteRequest<'_>| {
                requested.committed.is_none()
                    && requested.called <= observed_by
                    && documents(requested.txn).next().is_none()
                    && (reported(requested) || requested.returned.is_none())
                    && model.stale(requested.txn, before(revision)).is_none()
                    && model.effect(requested.txn, before(revision)).as_deref() == Some(&keys(changes)[..])
            };
            // Prefer a request that was acknowledged at this revision, then one without a response,
            // then one that was rejected. Among several deletes of the same key, only one had an
            // effect. That must be the one with a compare, if there is one. Otherwise the earliest
            // will do.
            let mut candidates: Vec<_> = by_request.values_mut().filter(fits).collect();
            candidates.sort_by_key(|requested| {
                (!reported(requested), rejected(requested), requested.txn.compares.is_empty(), requested.called)
            });
            match candidates.into_iter().next() {
                Some(requested) => requested.committed = Some(revision),
                None => violations.push(format!("revision {revision} matches no request: {changes:?}")),
            }
        }
        Self { by_request }
    }

    fn check(&self, model: &ReferenceModel, window: &RevisionBounds, violations: &mut Vec<String>) {
        for (request, requested) in &self.by_request {
            let mut report = |message: String| {
                violations.push(format!("request {request:?} at tick {}: {message}", requested.called));
            };
            let floor = window.floor(requested.called);
            let ceiling =
                requested.returned.map_or(Revision(u64::MAX), |reported| window.ceiling(reported)).min(model.last());
            if let Some(revision) = requested.committed {
                if let Some(key) = model.stale(requested.txn, before(revision)) {
                    report(format!("revision {revision} was committed although the compare on {key} fails"));
                }
                if model.effect(requested.txn, before(revision)) != Some(model.written(revision)) {
                    report(format!("revision {revision} differs from the requested writes"));
                }
                if revision <= floor || revision > ceiling {
                    report(format!(
                        "committed at revision {revision}, which must be after {floor} and not after {ceiling}"
                    ));
                }
            }
            for response in &requested.responses {
                match (response, requested.committed) {
                    (WriteResult::Decided(Outcome::Applied(reported)), Some(revision)) if *reported != revision => {
                        report(format!("acknowledged at revision {reported} but committed at {revision}"));
                    }
                    (WriteResult::Decided(Outcome::Applied(reported)), None) => {
                        let nothing = model.effect(requested.txn, *reported).is_some_and(|effect| effect.is_empty());
                        if !nothing
                            || *reported < floor
                            || *reported > ceiling
                            || model.stale(requested.txn, *reported).is_some()
                        {
                            report(format!("acknowledged at revision {reported} but missing from the ledger"));
                        }
                    }
                    (WriteResult::Decided(Outcome::Stale(_)), Some(revision)) => {
                        report(format!("rejected as stale but committed at revision {revision}"));
                    }
                    (WriteResult::Decided(Outcome::Stale(key)), None) => {
                        let was_stale =
                            (floor.0..=ceiling.0).any(|at| model.stale(requested.txn, Revision(at)) == Some(key));
                        if !was_stale {
                            report(format!(
                                "rejected as stale although {key} matched the compare from revision {floor} to {ceiling}"
                            ));
                        }
                    }
                    (WriteResult::NotApplied, Some(revision))
                        if requested.responses.iter().all(|response| **response == WriteResult::NotApplied) =>
                    {
                        report(format!("reported as not applied but committed at revision {revision}"));
                    }
                    _ => {}
                }
            }
        }
    }
}

fn check_reads(
    operations: &[Operation],
    model: &ReferenceModel,
    window: &RevisionBounds,
    violations: &mut Vec<String>,
) {
    let mut shown = BTreeMap::new();
    for operation in operations {
        let ClientAction::Read { freshness, prefix, page: Some(page) } = &operation.action else { continue };
        let Some(returned) = operation.returned else { continue };
        let mut report = |message: String| {
            violations.push(format!("read on {} at tick {}: {message}", operation.node, operation.called));
        };
        let at = page.revision;
        if at > model.last() || model.page(prefix, at) != page.rows {
            report(format!("the returned rows do not match revision {at}"));
        }
        let floor = match freshness {
            Freshness::Linearizable => window.floor(operation.called),
            Freshness::AtLeast(revision) | Freshness::At(revision) => *revision,
            Freshness::Stale => Revision(0),
        };
        if at < floor {
            report(format!("returned revision {at}, expected at least {floor}"));
        }
        if at > window.ceiling(returned) {
            report(format!("returned revision {at}, whose write was requested only later"));
        }
        if let Freshness::At(requested) = freshness {
            if at != *requested {
                report(format!("returned revision {at} instead of the requested {requested}"));
            }
            continue;
        }
        let shown: &mut Vec<_> = shown.entry((operation.node, operation.incarnation)).or_default();
        shown.push((operation.called, returned, at));
    }
    for ((node, _), mut reads) in shown {
        reads.sort_by_key(|(_, returned, _)| *returned);
        let newest: Vec<Revision> = reads
            .iter()
            .scan(Revision(0), |newest, (_, _, at)| {
                *newest = (*newest).max(*at);
                Some(*newest)
            })
            .collect();
        for (called, _, at) in &reads {
            let before = reads.partition_point(|(_, returned, _)| returned < called);
            if let Some(newest) = before.checked_sub(1).map(|index| newest[index])
                && *at < newest
            {
                violations
                    .push(format!("non-monotonic reads on {node}: revision {newest}, then {at} at tick {called}"));
            }
        }
    }
}

fn documents(txn: &Txn) -> impl Iterator<Item = &Document> {
    txn.writes.iter().filter_map(|write| match write {
        Write::Put(_, document) => Some(document),
        Write::Delete(_) => None,
    })
}

/// Returns whether a key is in a range. This avoids `KeyRange`'s own check, which the store uses,
/// so that a bug in it is detected.
fn within(range: &KeyRange, key: &Key) -> bool {
    range.from() <= key.as_str() && range.to().is_none_or(|to| key.as_str() < to)
}

/// Returns the written keys and their new documents.
fn keys(changes: &[Change]) -> Vec<(Key, Option<Document>)> {
    changes.iter().map(|change| (change.key.clone(), change.now.as_ref().map(|now| now.document.clone()))).collect()
}

const fn before(revision: Revision) -> Revision {
    Revision(revision.0.saturating_sub(1))
}
