//! Cost check for conditional transactions, run before they are proposed.
//!
//! Every node executes each log entry, and the result must be the same on replay and on older
//! versions. The state machine therefore never rejects a transaction for its cost. The leader
//! declines to propose it instead.
//!
//! Invariant: the check itself scans no more keys than a transaction may. A transaction that has
//! already run is allowed, because the retry only fetches its outcome.

use std::{cell::Cell, io, ops::ControlFlow};

use bytes::Bytes;
use quorate_proto::{
    ids::RequestId,
    kv::conditional_txn::{ConditionalTxn, MAX_SCANNED_KEYS, Operation},
};

use super::{TxnPath, TxnStep};
use crate::{
    mvcc::{ApplyBatch, DedupIndex, Meta, read::PageBudget},
    storage::{
        RowVisitor, View,
        columns::{self, Column},
    },
};

/// A view that stops scanning at a transaction's key limit.
struct BoundedView<'a> {
    view: &'a dyn View,
    /// Number of keys scanned, including the one that exceeded the limit.
    seen: Cell<usize>,
}

impl View for BoundedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.view.get(column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut RowVisitor<'_>) -> io::Result<()> {
        let mut last: Vec<u8> = Vec::new();
        self.view.scan(column, from, to, &mut |key, row| {
            // A recently updated key has many versions, which are skipped, but it counts once.
            let name = columns::version_prefix(key);
            if last != name {
                name.clone_into(&mut last);
                self.seen.set(self.seen.get() + 1);
            }
            if self.seen.get() > MAX_SCANNED_KEYS { Ok(ControlFlow::Break(())) } else { each(key, row) }
        })
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.view.version(key)
    }

    fn scan_verified(&self, column: Column, each: &mut RowVisitor<'_>) -> io::Result<()> {
        self.view.scan_verified(column, each)
    }
}

/// Returns `true` if a transaction would scan more keys than allowed in the current state.
///
/// # Errors
/// Fails if the state cannot be read.
pub(crate) fn exceeds_scan_limit(view: &dyn View, request: RequestId, branch: &ConditionalTxn) -> io::Result<bool> {
    if !may_scan(branch) {
        return Ok(false);
    }
    let (meta, bounded) = (Meta::load(view)?, BoundedView { view, seen: Cell::new(0) });
    let state = ApplyBatch::new(&bounded, meta.clone());
    run_queries(&state, &state.choose_path(branch)?, &mut PageBudget::default())?;
    Ok(bounded.seen.get() > MAX_SCANNED_KEYS && !DedupIndex::load(view, &meta)?.contains(request))
}

/// Returns `true` if the transaction may read more than the keys it names.
fn may_scan(branch: &ConditionalTxn) -> bool {
    let scans = |operation: &Operation| match operation {
        Operation::Query(query) => query.at.is_some() || query.range.single().is_none(),
        Operation::Nested(nested) => may_scan(nested),
        // Deletions have their own limit.
        Operation::Put { .. } | Operation::Delete { .. } => false,
    };
    branch.compares.iter().any(|comparison| comparison.range.single().is_none())
        || branch.then.iter().chain(&branch.otherwise).any(scans)
}

/// Runs the queries on a path.
fn run_queries(state: &ApplyBatch<'_>, path: &TxnPath<'_>, budget: &mut PageBudget) -> io::Result<()> {
    for step in &path.steps {
        match step {
            TxnStep::Branch(nested) => run_queries(state, nested, budget)?,
            TxnStep::Operation(Operation::Query(query)) if state.check_query(query).is_none() => {
                state.page(None, query, budget)?;
            }
            TxnStep::Operation(_) => {}
        }
    }
    Ok(())
}
