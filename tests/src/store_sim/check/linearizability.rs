//! Independent per-key linearizability check.
//!
//! It uses only documents and times, not the revision order or the ledger, and shares no code with
//! the other checks. The search is implemented by `todc-utils`. Its cost grows with the number of
//! unknown outcomes, so it samples only keys that have few. The revision order check covers all
//! keys.
//!
//! Invariant: an operation is omitted from a key's history only if it could be omitted from any
//! valid linearization.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::{
    ids::RequestId,
    kv::{
        key::Key,
        txn::{Outcome, Revision, Txn, Write},
    },
};
use todc_utils::{Action, History, Specification, WGLChecker};

use crate::store_sim::history::{ClientAction, Freshness, Operation, WriteResult};

/// Keys with more writes of unknown outcome than this are skipped.
const MAX_UNKNOWN_WRITES: usize = 4;

/// The value of a key, or `None` if it does not exist.
type RegisterValue = Option<Bytes>;

/// An atomic operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    /// The value that the operation observed, if any.
    seen: Option<RegisterValue>,
    /// The value that the operation wrote, if any.
    now: Option<RegisterValue>,
}

/// Sequential specification of a key: a register that holds the last written value.
struct Register;

impl Specification for Register {
    type State = RegisterValue;
    type Operation = Step;

    fn init() -> RegisterValue {
        None
    }

    fn apply(step: &Step, value: &RegisterValue) -> (bool, RegisterValue) {
        let fits = step.seen.as_ref().is_none_or(|seen| seen == value);
        (fits, step.now.clone().unwrap_or_else(|| value.clone()))
    }
}

/// An operation with its call and return times.
type TimedStep = (u64, u64, Step);

/// Reports the keys whose history is not linearizable.
#[must_use]
pub fn check_linearizability(operations: &[Operation]) -> Vec<String> {
    let documents = documents(operations);
    let requests = requests(operations);
    let keys: BTreeSet<&Key> =
        requests.values().flat_map(|request_info| request_info.txn.writes.iter().map(Write::key)).collect();
    let mut violations = Vec::new();
    for key in keys {
        let mut steps = reads(operations, key);
        let mut unknown = Vec::new();
        for request_info in requests.values() {
            let Some(step) = step(request_info.txn, key, &documents) else { continue };
            match request_info.acknowledged {
                Some(returned) => steps.push((request_info.called, returned, step)),
                // The write may never have applied, in which case its compare need not have held.
                None => unknown.push((request_info.called, u64::MAX, Step { seen: None, ..step })),
            }
        }
        // A write whose document was never observed can be treated as not applied.
        let shown: BTreeSet<RegisterValue> = steps.iter().filter_map(|(.., step)| step.seen.clone()).collect();
        unknown.retain(|(.., step)| matches!(&step.now, Some(now) if now.is_none() || shown.contains(now)));
        if unknown.len() > MAX_UNKNOWN_WRITES {
            continue;
        }
        steps.append(&mut unknown);
        if !steps.is_empty() && !WGLChecker::<Register>::is_linearizable(history(steps)) {
            violations.push(format!("the history of {key} is not linearizable"));
        }
    }
    violations
}

/// A write request that may have been applied.
struct PossibleWrite<'a> {
    txn: &'a Txn,
    called: u64,
    /// Tick of the first acknowledgement, if any.
    acknowledged: Option<u64>,
}

/// Returns every request that was or may have been applied, merged over its attempts.
fn requests(operations: &[Operation]) -> BTreeMap<RequestId, PossibleWrite<'_>> {
    let mut requests: BTreeMap<RequestId, (PossibleWrite<'_>, bool)> = BTreeMap::new();
    for operation in operations {
        let ClientAction::Write { request, txn, response } = &operation.action else { continue };
        let (request_info, possible) = requests
            .entry(*request)
            .or_insert((PossibleWrite { txn, called: operation.called, acknowledged: None }, false));
        match response {
            WriteResult::Decided(Outcome::Applied(_)) => {
                *possible = true;
                request_info.acknowledged = request_info.acknowledged.into_iter().chain(operation.returned).min();
            }
            WriteResult::Decided(Outcome::Stale(_)) | WriteResult::NotApplied => {}
            WriteResult::Unknown => *possible = true,
        }
    }
    // A request that was finally rejected as stale was never applied, regardless of its other
    // attempts.
    for operation in operations {
        if let ClientAction::Write { request, response: WriteResult::Decided(Outcome::Stale(_)), .. } =
            &operation.action
        {
            requests.remove(request);
        }
    }
    requests
        .into_iter()
        .filter(|(_, (_, possible))| *possible)
        .map(|(request, (request_info, _))| (request, request_info))
        .collect()
}

/// Returns the documents that clients observed, by key and revision.
fn documents(operations: &[Operation]) -> BTreeMap<(&Key, Revision), &Bytes> {
    let mut documents = BTreeMap::new();
    for operation in operations {
        match &operation.action {
            ClientAction::Write { txn, response: WriteResult::Decided(Outcome::Applied(revision)), .. } => {
                for write in &txn.writes {
                    if let Write::Put(key, document) = write {
                        documents.insert((key, *revision), &document.0);
                    }
                }
            }
            ClientAction::Read { page: Some(page), .. } => {
                documents.extend(page.rows.iter().map(|(key, now)| ((key, now.modified), &now.document.0)));
            }
            _ => {}
        }
    }
    documents
}

/// Returns a transaction's operation on `key`, if it has one.
fn step(txn: &Txn, key: &Key, documents: &BTreeMap<(&Key, Revision), &Bytes>) -> Option<Step> {
    let now = txn.writes.iter().find(|write| write.key() == key).map(|write| match write {
        Write::Put(_, document) => Some(document.0.clone()),
        Write::Delete(_) => None,
    });
    let compared = txn.compares.iter().find(|compare| compare.key == *key);
    let seen = compared.and_then(|compare| match compare.seen {
        Some(revision) => documents.get(&(key, revision)).map(|document| Some(Bytes::clone(document))),
        None => Some(None),
    });
    (now.is_some() || seen.is_some()).then_some(Step { seen, now })
}

/// Returns the linearizable reads of a key.
fn reads(operations: &[Operation], key: &Key) -> Vec<TimedStep> {
    let read = |operation: &Operation| match &operation.action {
        ClientAction::Read { freshness: Freshness::Linearizable, prefix, page: Some(page) }
            if key.as_str().starts_with(prefix) =>
        {
            let value = page.rows.iter().find(|(found, _)| found == key).map(|(_, now)| now.document.0.clone());
            Some((operation.called, operation.returned?, Step { seen: Some(value), now: None }))
        }
        _ => None,
    };
    operations.iter().filter_map(read).collect()
}

/// Orders the steps as calls and responses. Events in the same tick are concurrent, so calls sort
/// first.
fn history(steps: Vec<TimedStep>) -> History<Step> {
    let mut actions = Vec::with_capacity(steps.len() * 2);
    for (process, (called, returned, step)) in steps.into_iter().enumerate() {
        actions.push(((called, false), (process, Action::Call(step.clone()))));
        actions.push(((returned, true), (process, Action::Response(step))));
    }
    actions.sort_by_key(|(at, _)| *at);
    History::from_actions(actions.into_iter().map(|(_, action)| action).collect())
}
