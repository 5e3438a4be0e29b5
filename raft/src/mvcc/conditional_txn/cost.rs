//! How much a transaction that chooses looks at, found out before it is proposed.
//!
//! Every node does what is in the log, and what it did once must come to the same when it is done again, or by an older version. So the state
//! machine refuses nothing because it is much work: the leader does not propose it.
//!
//! Invariant: no more is looked at here than a transaction may look at. One that was done before is let through: it only wants its answer.

use std::{cell::Cell, io, ops::ControlFlow};

use bytes::Bytes;
use quorate_proto::{
    ids::RequestId,
    kv::conditional_txn::{Branch, MAX_LOOKED_AT, Operation},
};

use super::{Step, Way};
use crate::{
    mvcc::{Applying, Known, Meta, read::Budget},
    storage::{
        Each, View,
        columns::{self, Column},
    },
};

/// A view that shows no more keys than a transaction may look at.
struct Bounded<'a> {
    view: &'a dyn View,
    /// How many were looked at, with the one that was too many.
    seen: Cell<usize>,
}

impl View for Bounded<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.view.get(column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()> {
        let mut last: Vec<u8> = Vec::new();
        self.view.scan(column, from, to, &mut |key, row| {
            // One that was written often lately has many versions, which are passed over, and is still one.
            let name = columns::version_prefix(key);
            if last != name {
                name.clone_into(&mut last);
                self.seen.set(self.seen.get() + 1);
            }
            if self.seen.get() > MAX_LOOKED_AT { Ok(ControlFlow::Break(())) } else { each(key, row) }
        })
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.view.version(key)
    }

    fn sweep(&self, column: Column, each: &mut Each<'_>) -> io::Result<()> {
        self.view.sweep(column, each)
    }
}

/// Whether a transaction would look at more than it may, as things are.
///
/// # Errors
/// If the state cannot be read.
pub(crate) fn looks_at_too_much(view: &dyn View, request: RequestId, branch: &Branch) -> io::Result<bool> {
    if !asks_for_many(branch) {
        return Ok(false);
    }
    let (meta, bounded) = (Meta::load(view)?, Bounded { view, seen: Cell::new(0) });
    let state = Applying::new(&bounded, meta.clone());
    answer(&state, &state.choose(branch)?, &mut Budget::default())?;
    Ok(bounded.seen.get() > MAX_LOOKED_AT && !Known::load(view, &meta)?.has(request))
}

/// Whether it may look at more than the keys that it names.
fn asks_for_many(branch: &Branch) -> bool {
    let asks = |operation: &Operation| match operation {
        Operation::Query(query) => query.at.is_some() || query.range.single().is_none(),
        Operation::Branch(within) => asks_for_many(within),
        // How many keys are deleted has a limit of its own.
        Operation::Put { .. } | Operation::Delete { .. } => false,
    };
    branch.compares.iter().any(|comparison| comparison.range.single().is_none())
        || branch.then.iter().chain(&branch.otherwise).any(asks)
}

/// Answers the queries on a way.
fn answer(state: &Applying<'_>, way: &Way<'_>, budget: &mut Budget) -> io::Result<()> {
    for step in &way.steps {
        match step {
            Step::Branch(within) => answer(state, within, budget)?,
            Step::Do(Operation::Query(query)) if state.refuses(query).is_none() => {
                state.page(None, query, budget)?;
            }
            Step::Do(_) => {}
        }
    }
    Ok(())
}
