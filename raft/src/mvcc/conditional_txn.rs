//! Transactions that choose, as the state machine does them.
//!
//! First every compare on the way is made, on the state before the transaction; then the chosen operations are done on a draft, in order.
//!
//! Invariant: a transaction that is refused leaves no trace: its draft is dropped. What it answers is no larger than one page.

use std::{collections::BTreeMap, io};

use quorate_proto::kv::{
    conditional_txn::{Branch, Branched, Comparison, MAX_DELETED, Operation, OperationResult, Target},
    key::Key,
    lease::{LeaseId, MAX_LEASE_KEYS},
    query::Query,
    range::KeyRange,
    txn::{CommandOutcome, CommandRefusal, Document},
};

use super::{Applying, Draft, read::Budget};
use crate::testing::mutants::{self, Mutant};

mod cost;

pub(crate) use cost::looks_at_too_much;

/// Which way a branch goes.
struct Way<'b> {
    succeeded: bool,
    steps: Vec<Step<'b>>,
}

enum Step<'b> {
    Do(&'b Operation),
    Branch(Way<'b>),
}

/// What a transaction has come to so far.
struct Run {
    draft: Draft,
    budget: Budget,
    /// How many keys its deletions have deleted.
    deleted: usize,
    /// How many keys leases have got that they did not have.
    attached: BTreeMap<LeaseId, u32>,
}

/// Why a transaction goes no further.
enum Stop {
    Refused(CommandRefusal),
    Failed(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<CommandRefusal> for Stop {
    fn from(refusal: CommandRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl Applying<'_> {
    /// Applies a transaction that chooses.
    pub(super) fn branch(&mut self, branch: &Branch) -> io::Result<CommandOutcome> {
        let way = self.choose(branch)?;
        let mut run = Run {
            draft: Draft::new(self.next_revision()),
            budget: Budget::default(),
            deleted: 0,
            attached: BTreeMap::new(),
        };
        match self.walk(&mut run, &way) {
            Ok(results) => {
                let revision = self.commit(run.draft)?;
                let (succeeded, results) = (way.succeeded, Some(results));
                Ok(CommandOutcome::Branched(Branched { revision, succeeded, results }))
            }
            Err(Stop::Refused(refusal)) => Ok(CommandOutcome::Refused(refusal)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    fn choose<'b>(&self, branch: &'b Branch) -> io::Result<Way<'b>> {
        let mut succeeded = true;
        for comparison in &branch.compares {
            if !self.holds(comparison)? {
                succeeded = false;
                break;
            }
        }
        let operations = if succeeded { &branch.then } else { &branch.otherwise };
        let step = |operation: &'b Operation| match operation {
            Operation::Branch(within) => self.choose(within).map(Step::Branch),
            operation => Ok(Step::Do(operation)),
        };
        Ok(Way { succeeded, steps: operations.iter().map(step).collect::<io::Result<_>>()? })
    }

    fn holds(&self, comparison: &Comparison) -> io::Result<bool> {
        if let Some(key) = comparison.range.single() {
            let row = if matches!(comparison.target, Target::Value(_)) {
                self.current(&key)?.map(|row| row.row(&key))
            } else {
                self.outline(&key)?.map(|row| row.into_row(&key))
            };
            return Ok(comparison.holds(row.as_ref()));
        }
        let (mut all, mut any) = (true, false);
        self.each(None, &comparison.range, &mut |key, row| {
            any = true;
            all = comparison.holds(Some(&row.row(key)));
            Ok(if all { std::ops::ControlFlow::Continue(()) } else { std::ops::ControlFlow::Break(()) })
        })?;
        Ok(if any { all } else { comparison.holds(None) })
    }

    fn walk(&self, run: &mut Run, way: &Way<'_>) -> Result<Vec<OperationResult>, Stop> {
        let mut results = Vec::with_capacity(way.steps.len());
        for step in &way.steps {
            results.push(match step {
                Step::Branch(within) => {
                    OperationResult::Branch { succeeded: within.succeeded, results: self.walk(run, within)? }
                }
                Step::Do(Operation::Put { key, document, lease, previous }) => {
                    let is_told = *previous && !mutants::is(Mutant::PreviousForgotten);
                    let before = if is_told { run.draft.current(self, key)? } else { None };
                    self.put(run, key, document, *lease)?;
                    OperationResult::Put(before.map(|row| run.budget.cut(row.row(key))))
                }
                Step::Do(Operation::Delete { range, previous }) => self.delete(run, range, *previous)?,
                Step::Do(Operation::Query(query)) => OperationResult::Found(self.find(run, query)?),
                // Chosen already.
                Step::Do(Operation::Branch(_)) => continue,
            });
        }
        Ok(results)
    }

    fn put(&self, run: &mut Run, key: &Key, document: &Document, lease: Option<LeaseId>) -> Result<(), Stop> {
        if let Some(lease) = lease {
            let row = self.lease(lease)?.ok_or(CommandRefusal::NoSuchLease(lease))?;
            if run.draft.outline(self, key)?.is_none_or(|row| row.lease != lease.0.get()) {
                let attached = run.attached.entry(lease).or_default();
                if row.keys.saturating_add(*attached) >= MAX_LEASE_KEYS {
                    return Err(CommandRefusal::LeaseFull(lease).into());
                }
                *attached += 1;
            }
        }
        Ok(run.draft.put(self, key, document, lease)?)
    }

    fn delete(&self, run: &mut Run, range: &KeyRange, previous: bool) -> Result<OperationResult, Stop> {
        let Run { draft, budget, deleted, .. } = run;
        let most = MAX_DELETED - *deleted;
        let (mut keys, mut shown, mut room) = (Vec::new(), Vec::new(), previous);
        if !previous && let Some(key) = range.single() {
            // What it holds may be large, and nobody asks for it.
            keys.extend(draft.outline(self, &key)?.map(|_| key));
        } else {
            self.each(Some(&*draft), range, &mut |key, row| {
                keys.push(key.clone());
                // All documents together may be more than there is memory.
                if room {
                    let row = row.row(key);
                    room = budget.take(row.weight());
                    if room {
                        shown.push(row);
                    }
                }
                let full = keys.len() > most;
                Ok(if full { std::ops::ControlFlow::Break(()) } else { std::ops::ControlFlow::Continue(()) })
            })?;
        }
        if keys.len() > most {
            return Err(CommandRefusal::TooManyDeleted.into());
        }
        *deleted += keys.len();
        for key in &keys {
            draft.delete(self, key)?;
        }
        Ok(OperationResult::Deleted { count: keys.len() as u64, previous: shown })
    }

    fn find(&self, run: &mut Run, query: &Query) -> Result<quorate_proto::kv::query::Page, Stop> {
        if let Some(refusal) = self.refuses(query) {
            return Err(refusal.into());
        }
        Ok(self.page(Some(&run.draft), query, &mut run.budget)?)
    }
}
