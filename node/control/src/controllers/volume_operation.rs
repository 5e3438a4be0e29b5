//! Controller of volume operations: moves, migrations, backups, restores, clones and verifications.
//!
//! It decides on all operations together, because they compete for claims, nodes and repositories.
//! Each gets a transaction of its own, with the new phase and all effects of that phase.
//!
//! Invariant: a claim is locked by at most one operation, and a volume points to one node at every
//! revision.

use std::collections::BTreeSet;

use quorate_objects::{record::cluster_id, snapshot::Stored};
use quorate_proto::rpc::volume::Phase;
use quorate_storage::volume_operation::{Action, Operation};

use self::change::Change;
pub(crate) use self::{change::time_left, locks::reconcile_claim, placement::consumers};
use crate::{
    controllers::FitNodes,
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

mod backups;
mod change;
mod commit;
mod ending;
mod history;
mod limits;
mod locks;
mod paths;
mod placement;
mod replicas;
mod running;
mod start;
mod stopping;

/// Advances all unfinished operations, and deletes the records that are no longer needed.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>, fit_nodes: FitNodes) -> Decision {
    let mut decision = Decision::default();
    if cluster_id(state.objects).is_none() {
        return decision; // Every record would look like that of another cluster.
    }
    let mut unfinished = history::sweep(state.objects, context, &mut decision);
    unfinished.sort_by_key(|(stored, operation)| (precedence(operation), stored.created));
    let (records, mut operations): (Vec<&Stored>, Vec<Operation>) = unfinished.into_iter().unzip();
    let mut reserved = BTreeSet::new();
    for (index, stored) in records.into_iter().enumerate() {
        let mut change = Change::new(state, context, fit_nodes, stored, operations[index].clone());
        if let Err(error) = change.check_records() {
            change.operation.waiting = Some(error.to_string());
        } else if change.operation.phase == Phase::Pending {
            start::reconcile(&mut change, &operations, &mut reserved);
        } else {
            running::reconcile(&mut change, &operations);
        }
        // Later operations see this result, so that one decision cannot exceed a limit.
        operations[index] = change.propose(&operations[index], &mut decision);
    }
    decision
}

/// Orders the decisions. Running operations come first, because they free claims and slots, or begin
/// to prune. Among the pending ones, those that an application waits for precede backups.
const fn precedence(operation: &Operation) -> u8 {
    match (operation.phase, &operation.action) {
        (
            Phase::Pending,
            Action::Move { .. }
            | Action::Migrate { .. }
            | Action::Restore { .. }
            | Action::Clone { .. }
            | Action::Checkpoint,
        ) => 1,
        (Phase::Pending, action) if action.is_scheduled() => 3,
        (Phase::Pending, _) => 2,
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
