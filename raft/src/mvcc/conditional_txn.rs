//! Conditional transactions (etcd's `Txn`) in the state machine.
//!
//! All compares on the chosen path are evaluated first, against the state before the transaction.
//! The chosen operations then run in order on a write set.
//!
//! Invariant: a rejected transaction has no effect, because its write set is dropped. A response is
//! no larger than one page.

use std::{collections::BTreeMap, io};

use quorate_proto::kv::{
    conditional_txn::{
        Comparison, ConditionalTxn, ConditionalTxnResult, MAX_DELETED, Operation, OperationResult, Target,
    },
    key::Key,
    lease::{LeaseId, MAX_LEASE_KEYS},
    query::Query,
    range::KeyRange,
    txn::{CommandOutcome, CommandRejection, Document},
};

use super::{ApplyBatch, WriteSet, read::PageBudget};
use crate::testing::mutants::{self, Mutant};

mod cost;

pub(crate) use cost::exceeds_scan_limit;

/// The path that a conditional transaction takes.
struct TxnPath<'b> {
    succeeded: bool,
    steps: Vec<TxnStep<'b>>,
}

enum TxnStep<'b> {
    Operation(&'b Operation),
    Branch(TxnPath<'b>),
}

/// The state of a transaction during execution.
struct TxnState {
    write_set: WriteSet,
    budget: PageBudget,
    /// Number of keys deleted so far.
    deleted: usize,
    /// Number of keys newly attached to each lease.
    attached: BTreeMap<LeaseId, u32>,
}

/// The reason why a transaction aborts.
enum TxnAbort {
    Rejected(CommandRejection),
    Failed(io::Error),
}

impl From<io::Error> for TxnAbort {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<CommandRejection> for TxnAbort {
    fn from(error: CommandRejection) -> Self {
        Self::Rejected(error)
    }
}

impl ApplyBatch<'_> {
    /// Applies a conditional transaction.
    pub(super) fn conditional_txn(&mut self, branch: &ConditionalTxn) -> io::Result<CommandOutcome> {
        let path = self.choose_path(branch)?;
        let mut run = TxnState {
            write_set: WriteSet::new(self.next_revision()),
            budget: PageBudget::default(),
            deleted: 0,
            attached: BTreeMap::new(),
        };
        match self.execute_path(&mut run, &path) {
            Ok(results) => {
                let revision = self.commit(run.write_set)?;
                let (succeeded, results) = (path.succeeded, Some(results));
                Ok(CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded, results }))
            }
            Err(TxnAbort::Rejected(refusal)) => Ok(CommandOutcome::Rejected(refusal)),
            Err(TxnAbort::Failed(error)) => Err(error),
        }
    }

    fn choose_path<'b>(&self, branch: &'b ConditionalTxn) -> io::Result<TxnPath<'b>> {
        let mut succeeded = true;
        for comparison in &branch.compares {
            if !self.holds(comparison)? {
                succeeded = false;
                break;
            }
        }
        let operations = if succeeded { &branch.then } else { &branch.otherwise };
        let step = |operation: &'b Operation| match operation {
            Operation::Nested(nested) => self.choose_path(nested).map(TxnStep::Branch),
            operation => Ok(TxnStep::Operation(operation)),
        };
        Ok(TxnPath { succeeded, steps: operations.iter().map(step).collect::<io::Result<_>>()? })
    }

    fn holds(&self, comparison: &Comparison) -> io::Result<bool> {
        if let Some(key) = comparison.range.single() {
            let row = if matches!(comparison.target, Target::Value(_)) {
                self.current(&key)?.map(|row| row.row(&key))
            } else {
                self.key_meta(&key)?.map(|row| row.into_row(&key))
            };
            return Ok(comparison.holds(row.as_ref()));
        }
        let (mut all, mut any) = (true, false);
        self.for_each_in_range(None, &comparison.range, &mut |key, row| {
            any = true;
            all = comparison.holds(Some(&row.row(key)));
            Ok(if all { std::ops::ControlFlow::Continue(()) } else { std::ops::ControlFlow::Break(()) })
        })?;
        Ok(if any { all } else { comparison.holds(None) })
    }

    fn execute_path(&self, run: &mut TxnState, path: &TxnPath<'_>) -> Result<Vec<OperationResult>, TxnAbort> {
        let mut results = Vec::with_capacity(path.steps.len());
        for step in &path.steps {
            results.push(match step {
                TxnStep::Branch(nested) => {
                    OperationResult::Nested { succeeded: nested.succeeded, results: self.execute_path(run, nested)? }
                }
                TxnStep::Operation(Operation::Put { key, document, lease, previous }) => {
                    let wants_previous = *previous && !mutants::is(Mutant::PreviousForgotten);
                    let before = if wants_previous { run.write_set.current(self, key)? } else { None };
                    self.put(run, key, document, *lease)?;
                    OperationResult::Put(before.map(|row| run.budget.fit_row(row.row(key))))
                }
                TxnStep::Operation(Operation::Delete { range, previous }) => self.delete(run, range, *previous)?,
                TxnStep::Operation(Operation::Query(query)) => OperationResult::Found(self.find(run, query)?),
                // `choose_path` has already turned these into steps.
                TxnStep::Operation(Operation::Nested(_)) => continue,
            });
        }
        Ok(results)
    }

    fn put(&self, run: &mut TxnState, key: &Key, document: &Document, lease: Option<LeaseId>) -> Result<(), TxnAbort> {
        if let Some(lease) = lease {
            let row = self.lease(lease)?.ok_or(CommandRejection::NoSuchLease(lease))?;
            if run.write_set.key_meta(self, key)?.is_none_or(|row| row.lease != lease.0.get()) {
                let attached = run.attached.entry(lease).or_default();
                if row.keys.saturating_add(*attached) >= MAX_LEASE_KEYS {
                    return Err(CommandRejection::LeaseFull(lease).into());
                }
                *attached += 1;
            }
        }
        Ok(run.write_set.put(self, key, document, lease)?)
    }

    fn delete(&self, run: &mut TxnState, range: &KeyRange, previous: bool) -> Result<OperationResult, TxnAbort> {
        let TxnState { write_set, budget, deleted, .. } = run;
        let limit = MAX_DELETED - *deleted;
        let (mut keys, mut previous_rows, mut has_budget) = (Vec::new(), Vec::new(), previous);
        if !previous && let Some(key) = range.single() {
            // The value may be large and is not needed.
            keys.extend(write_set.key_meta(self, &key)?.map(|_| key));
        } else {
            self.for_each_in_range(Some(&*write_set), range, &mut |key, row| {
                keys.push(key.clone());
                // The deleted documents may not all fit in memory.
                if has_budget {
                    let row = row.row(key);
                    has_budget = budget.take(row.weight());
                    if has_budget {
                        previous_rows.push(row);
                    }
                }
                let full = keys.len() > limit;
                Ok(if full { std::ops::ControlFlow::Break(()) } else { std::ops::ControlFlow::Continue(()) })
            })?;
        }
        if keys.len() > limit {
            return Err(CommandRejection::TooManyDeleted.into());
        }
        *deleted += keys.len();
        for key in &keys {
            write_set.delete(self, key)?;
        }
        Ok(OperationResult::Deleted { count: keys.len() as u64, previous: previous_rows })
    }

    fn find(&self, run: &mut TxnState, query: &Query) -> Result<quorate_proto::kv::query::Page, TxnAbort> {
        if let Some(error) = self.check_query(query) {
            return Err(error.into());
        }
        Ok(self.page(Some(&run.write_set), query, &mut run.budget)?)
    }
}
