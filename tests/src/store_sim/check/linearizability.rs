//! A second opinion: whether there is any order at all in which what was asked of a key explains what was answered.
//!
//! It knows neither revisions nor what the store decided, only documents and times, and shares no code with the other checks; the search is
//! `todc-utils`'. It takes long when much is unknown, so it looks only at keys of which little is: samples, beside the check of everything.
//!
//! Invariant: what is left out of a key's history could be left out of any order that explains it.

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

use crate::store_sim::history::{Freshness, Operation, What, Written};

/// A key is looked at if the outcome of no more writes to it is unknown.
const UNKNOWN: usize = 4;

/// What a key holds, if it is there.
type Held = Option<Bytes>;

/// Something that happened to a key, all at once.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    /// What it held, if somebody saw that.
    seen: Option<Held>,
    /// What it holds from then on, if that was changed.
    now: Option<Held>,
}

/// What a key does: it holds what was written last.
struct Cell;

impl Specification for Cell {
    type State = Held;
    type Operation = Step;

    fn init() -> Held {
        None
    }

    fn apply(step: &Step, held: &Held) -> (bool, Held) {
        let fits = step.seen.as_ref().is_none_or(|seen| seen == held);
        (fits, step.now.clone().unwrap_or_else(|| held.clone()))
    }
}

/// When something was asked for and answered, and what it came to.
type Timed = (u64, u64, Step);

/// The keys whose answers no order explains.
#[must_use]
pub fn linear(operations: &[Operation]) -> Vec<String> {
    let documents = documents(operations);
    let requests = requests(operations);
    let keys: BTreeSet<&Key> = requests.values().flat_map(|asked| asked.txn.writes.iter().map(Write::key)).collect();
    let mut wrong = Vec::new();
    for key in keys {
        let mut steps = reads(operations, key);
        let mut unknown = Vec::new();
        for asked in requests.values() {
            let Some(step) = step(asked.txn, key, &documents) else { continue };
            match asked.told {
                Some(told) => steps.push((asked.called, told, step)),
                // It may come to nothing, and then nothing needs to have been as it was compared.
                None => unknown.push((asked.called, u64::MAX, Step { seen: None, ..step })),
            }
        }
        // A document that nobody ever saw may as well not have been written.
        let shown: BTreeSet<Held> = steps.iter().filter_map(|(.., step)| step.seen.clone()).collect();
        unknown.retain(|(.., step)| matches!(&step.now, Some(now) if now.is_none() || shown.contains(now)));
        if unknown.len() > UNKNOWN {
            continue;
        }
        steps.append(&mut unknown);
        if !steps.is_empty() && !WGLChecker::<Cell>::is_linearizable(history(steps)) {
            wrong.push(format!("no order explains what clients were told of {key}"));
        }
    }
    wrong
}

/// A request to write that may have been done.
struct Asked<'a> {
    txn: &'a Txn,
    called: u64,
    /// When it was first said that it was done, if that was said.
    told: Option<u64>,
}

/// Every request that was done or may have been, over all its tries.
fn requests(operations: &[Operation]) -> BTreeMap<RequestId, Asked<'_>> {
    let mut requests: BTreeMap<RequestId, (Asked<'_>, bool)> = BTreeMap::new();
    for operation in operations {
        let What::Write { request, txn, answer } = &operation.what else { continue };
        let (asked, possible) =
            requests.entry(*request).or_insert((Asked { txn, called: operation.called, told: None }, false));
        match answer {
            Written::Decided(Outcome::Applied(_)) => {
                *possible = true;
                asked.told = asked.told.into_iter().chain(operation.returned).min();
            }
            Written::Decided(Outcome::Stale(_)) | Written::NotDone => {}
            Written::Unknown => *possible = true,
        }
    }
    // One that was stale in the end was never done, whatever its other tries were told.
    for operation in operations {
        if let What::Write { request, answer: Written::Decided(Outcome::Stale(_)), .. } = &operation.what {
            requests.remove(request);
        }
    }
    requests.into_iter().filter(|(_, (_, possible))| *possible).map(|(request, (asked, _))| (request, asked)).collect()
}

/// What keys held at the revisions that clients learnt of.
fn documents(operations: &[Operation]) -> BTreeMap<(&Key, Revision), &Bytes> {
    let mut documents = BTreeMap::new();
    for operation in operations {
        match &operation.what {
            What::Write { txn, answer: Written::Decided(Outcome::Applied(revision)), .. } => {
                for write in &txn.writes {
                    if let Write::Put(key, document) = write {
                        documents.insert((key, *revision), &document.0);
                    }
                }
            }
            What::Read { page: Some(page), .. } => {
                documents.extend(page.rows.iter().map(|(key, now)| ((key, now.modified), &now.document.0)));
            }
            _ => {}
        }
    }
    documents
}

/// What a transaction does to a key, if anything.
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

/// What linearizable reads showed of a key.
fn reads(operations: &[Operation], key: &Key) -> Vec<Timed> {
    let read = |operation: &Operation| match &operation.what {
        What::Read { freshness: Freshness::Linearizable, prefix, page: Some(page) }
            if key.as_str().starts_with(prefix) =>
        {
            let held = page.rows.iter().find(|(found, _)| found == key).map(|(_, now)| now.document.0.clone());
            Some((operation.called, operation.returned?, Step { seen: Some(held), now: None }))
        }
        _ => None,
    };
    operations.iter().filter_map(read).collect()
}

/// The same as calls and answers in their order. What is of one tick is at the same time: its calls come first.
fn history(steps: Vec<Timed>) -> History<Step> {
    let mut actions = Vec::with_capacity(steps.len() * 2);
    for (process, (called, returned, step)) in steps.into_iter().enumerate() {
        actions.push(((called, false), (process, Action::Call(step.clone()))));
        actions.push(((returned, true), (process, Action::Response(step))));
    }
    actions.sort_by_key(|(at, _)| *at);
    History::from_actions(actions.into_iter().map(|(_, action)| action).collect())
}
