//! Reference model of etcd's semantics, which stores a full copy of the state at every revision.
//!
//! It shares only the API types with the state machine, and no logic.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{
    codec::{self, cap},
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, ConditionalTxnResult, Operation, OperationResult},
        key::Key,
        lease::LeaseId,
        query::{Page, Query, Row, Select},
        txn::{Command, CommandOutcome, CommandRejection, Document, Revision, Txn, Write},
        watch::{Event, Update},
    },
};

use crate::mvcc::dedup::MAX_OUTCOME_SIZE;

pub(super) type State = BTreeMap<Key, Row>;

/// The state at every revision.
pub(super) struct Model {
    /// Indexed by revision.
    pub(super) states: Vec<State>,
    pub(super) updates: Vec<Update>,
    pub(super) compacted: u64,
    pub(super) leases: BTreeSet<LeaseId>,
    outcomes: BTreeMap<RequestId, CommandOutcome>,
}

/// A transaction in progress.
struct ModelTxn<'a> {
    model: &'a Model,
    now: State,
    touched: Vec<Key>,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            states: vec![State::new()],
            updates: Vec::new(),
            compacted: 0,
            leases: BTreeSet::new(),
            outcomes: BTreeMap::new(),
        }
    }

    pub(super) fn revision(&self) -> u64 {
        self.states.len() as u64 - 1
    }

    pub(super) fn current(&self) -> &State {
        self.states.last().unwrap()
    }

    pub(super) fn apply(&mut self, command: &Command) -> CommandOutcome {
        if let Some(response) = self.outcomes.get(&command.request()) {
            return response.clone();
        }
        let outcome = match command {
            Command::Apply { txn, .. } => self.txn(txn),
            Command::Conditional { branch, .. } => self.branch(branch),
            Command::Compact { revision, .. } if revision.0 <= self.compacted => {
                CommandOutcome::Rejected(CommandRejection::Compacted { oldest: Revision(self.compacted) })
            }
            Command::Compact { revision, .. } if revision.0 > self.revision() => {
                let current = Revision(self.revision());
                CommandOutcome::Rejected(CommandRejection::FutureRevision { requested: *revision, current })
            }
            Command::Compact { revision, .. } => {
                self.compacted = revision.0;
                CommandOutcome::Compacted(*revision)
            }
            Command::Grant { lease, .. } if !self.leases.insert(*lease) => {
                CommandOutcome::Rejected(CommandRejection::LeaseExists(*lease))
            }
            Command::Grant { .. } => CommandOutcome::Granted,
            Command::Checkpoint { .. } => CommandOutcome::Applied(Revision(self.revision())),
            Command::Revoke { lease, .. } if !self.leases.remove(lease) => {
                CommandOutcome::Rejected(CommandRejection::NoSuchLease(*lease))
            }
            Command::Revoke { lease, .. } => {
                let mut run = self.run();
                let keys = run.now.values().filter(|row| row.lease == Some(*lease)).map(|row| row.key.clone());
                for key in keys.collect::<Vec<_>>() {
                    run.delete(&key);
                }
                let (now, touched) = (run.now, run.touched);
                CommandOutcome::Revoked(self.commit(now, touched))
            }
        };
        let stored = match &outcome {
            CommandOutcome::Conditional(branched)
                if codec::encode(&outcome, cap::APPEND).unwrap().len() > MAX_OUTCOME_SIZE =>
            {
                CommandOutcome::Conditional(ConditionalTxnResult { results: None, ..branched.clone() })
            }
            outcome => outcome.clone(),
        };
        self.outcomes.insert(command.request(), stored);
        outcome
    }

    fn run(&self) -> ModelTxn<'_> {
        ModelTxn { model: self, now: self.current().clone(), touched: Vec::new() }
    }

    fn txn(&mut self, txn: &Txn) -> CommandOutcome {
        for compare in &txn.compares {
            if self.current().get(&compare.key).map(|row| row.modified) != compare.seen {
                return CommandOutcome::Stale(compare.key.clone());
            }
        }
        let mut run = self.run();
        for write in &txn.writes {
            match write {
                Write::Put(key, document) => drop(run.put(key, document, None)),
                Write::Delete(key) => drop(run.delete(key)),
            }
        }
        let (now, touched) = (run.now, run.touched);
        CommandOutcome::Applied(self.commit(now, touched))
    }

    fn branch(&mut self, branch: &ConditionalTxn) -> CommandOutcome {
        let mut run = self.run();
        match run.branch(branch) {
            Ok((succeeded, results)) => {
                let (now, touched) = (run.now, run.touched);
                let revision = self.commit(now, touched);
                CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded, results: Some(results) })
            }
            Err(error) => CommandOutcome::Rejected(error),
        }
    }

    fn commit(&mut self, now: State, touched: Vec<Key>) -> Revision {
        let before = self.current();
        let revision = Revision(self.revision() + 1);
        let event = |key: Key| Event { now: now.get(&key).cloned(), before: before.get(&key).cloned(), key };
        let events = touched.into_iter().map(event).filter(|event| event.now.is_some() || event.before.is_some());
        let events: Vec<_> = events.collect();
        if events.is_empty() {
            return Revision(self.revision());
        }
        self.updates.push(Update { revision, events });
        self.states.push(now);
        revision
    }

    /// Executes a query. `now` is the current state, which may include uncommitted writes.
    pub(super) fn query(&self, now: &State, query: &Query) -> Result<Page, CommandRejection> {
        let (oldest, current) = (Revision(self.compacted), Revision(self.revision()));
        let state = match query.at {
            Some(requested) if requested > current => {
                return Err(CommandRejection::FutureRevision { requested, current });
            }
            Some(requested) if requested < oldest => return Err(CommandRejection::Compacted { oldest }),
            Some(requested) => &self.states[usize::try_from(requested.0).unwrap()],
            None => now,
        };
        let mut rows: Vec<Row> = state.values().filter(|row| query.range.contains(&row.key)).cloned().collect();
        let count = rows.len();
        rows.truncate(query.row_limit() as usize);
        let page = Page { revision: current, more: rows.len() < count, count: rows.len() as u64, rows };
        Ok(match query.select {
            Select::Rows => page,
            Select::Keys => {
                Page { rows: page.rows.into_iter().map(|row| Row { document: None, ..row }).collect(), ..page }
            }
            Select::Count => Page { rows: Vec::new(), more: false, count: count as u64, ..page },
        })
    }
}

impl ModelTxn<'_> {
    fn touch(&mut self, key: &Key) {
        if !self.touched.contains(key) {
            self.touched.push(key.clone());
        }
    }

    fn put(&mut self, key: &Key, document: &Document, lease: Option<LeaseId>) -> Option<Row> {
        self.touch(key);
        let revision = Revision(self.model.revision() + 1);
        let before = self.now.get(key).cloned();
        let row = Row {
            key: key.clone(),
            created: before.as_ref().map_or(revision, |row| row.created),
            modified: revision,
            version: before.as_ref().map_or(1, |row| row.version + 1),
            lease,
            document: Some(document.clone()),
        };
        self.now.insert(key.clone(), row);
        before
    }

    fn delete(&mut self, key: &Key) -> Option<Row> {
        self.touch(key);
        self.now.remove(key)
    }

    fn branch(&mut self, branch: &ConditionalTxn) -> Result<(bool, Vec<OperationResult>), CommandRejection> {
        let before = self.model.current();
        let succeeded = branch.compares.iter().all(|compare| {
            let rows: Vec<_> = before.values().filter(|row| compare.range.contains(&row.key)).collect();
            if rows.is_empty() { compare.holds(None) } else { rows.into_iter().all(|row| compare.holds(Some(row))) }
        });
        let mut results = Vec::new();
        for operation in if succeeded { &branch.then } else { &branch.otherwise } {
            results.push(match operation {
                Operation::Put { key, document, lease, previous } => {
                    if let Some(lease) = lease
                        && !self.model.leases.contains(lease)
                    {
                        return Err(CommandRejection::NoSuchLease(*lease));
                    }
                    OperationResult::Put(self.put(key, document, *lease).filter(|_| *previous))
                }
                Operation::Delete { range, previous } => {
                    let keys: Vec<_> = self.now.keys().filter(|key| range.contains(key)).cloned().collect();
                    let rows: Vec<_> = keys.iter().filter_map(|key| self.delete(key)).collect();
                    let count = rows.len() as u64;
                    OperationResult::Deleted { count, previous: if *previous { rows } else { Vec::new() } }
                }
                Operation::Query(query) => OperationResult::Found(self.model.query(&self.now, query)?),
                Operation::Nested(branch) => {
                    let (succeeded, results) = self.branch(branch)?;
                    OperationResult::Nested { succeeded, results }
                }
            });
        }
        Ok((succeeded, results))
    }
}
