//! The turn of a pending operation: limits on concurrency, and the operations that it must not overlap.
//!
//! Backups and verifications have their own slots, so they never delay a move, a restore or a clone of another
//! claim. So do the backups of separate volumes, which can take days. A namespace gets at most half of a node's slots.

use quorate_proto::rpc::volume::Phase;
use quorate_storage::volume_operation::{AWAITS_COMMAND, Action, Actor, NodeRef, Operation};

use super::change::{Obstacle, locked_volumes};

/// The numbers of operations of one class that run at the same time.
#[derive(PartialEq, Eq)]
struct Slots {
    /// The class, in the plural.
    name: &'static str,
    per_node: usize,
    per_namespace: usize,
}

const BACKUP_SLOTS: Slots = Slots { name: "backups", per_node: 2, per_namespace: 4 };
const SEPARATE_SLOTS: Slots = Slots { name: "backups of separate volumes", per_node: 2, per_namespace: 4 };
const TRANSFER_SLOTS: Slots = Slots { name: "moves, migrations, restores and clones", per_node: 4, per_namespace: 8 };
const VERIFICATION_SLOTS: Slots = Slots { name: "verifications", per_node: 2, per_namespace: 2 };

/// Checks that an operation can start beside the others.
///
/// # Errors
/// Waits if it is not its turn.
pub(super) fn check_turn(operation: &Operation, all: &[Operation]) -> Result<(), Obstacle> {
    for other in all.iter().filter(|other| other.namespace == operation.namespace) {
        // restic cannot wait for the lock of a repository.
        if operation.uses_repository() && other.phase == Phase::Pruning {
            return Err(Obstacle::Wait("waiting for old backups to be deleted from the repository".to_owned()));
        }
        if operation.namespace.is_none() && other.phase == Phase::Copying {
            return Err(Obstacle::Wait(format!(
                "waiting for operation {} to finish with the site's backups",
                other.id
            )));
        }
    }
    for node in nodes(operation) {
        if slots_of(operation) == TRANSFER_SLOTS
            && let Some(other) = unfinished_cleanup(operation, node, all)
        {
            let reason = format!("waiting for node {} to delete the old copy of operation {}", node.name, other.id);
            return Err(Obstacle::Wait(reason));
        }
    }
    check_slots(operation, all)
}

/// Returns an operation for which a node has yet to delete a copy of one of `operation`'s volumes. That
/// deletion could hit a new copy.
pub(super) fn unfinished_cleanup<'a>(
    operation: &Operation,
    node: &NodeRef,
    all: &'a [Operation],
) -> Option<&'a Operation> {
    let has_claim = |uid: &str| locked_volumes(operation).any(|own| own.claim_uid == uid);
    all.iter().find(|other| {
        matches!(other.phase, Phase::Cleaning | Phase::Aborting)
            && other.actor() == Some(Actor::Node(node))
            && other.volumes.iter().any(|volume| has_claim(&volume.claim_uid))
    })
}

fn check_slots(operation: &Operation, all: &[Operation]) -> Result<(), Obstacle> {
    let Slots { name, per_node, per_namespace } = slots_of(operation);
    let running: Vec<&Operation> =
        all.iter().filter(|other| has_slot(other) && slots_of(other) == slots_of(operation)).collect();
    let wait = |scope: String, limit: usize| {
        Err(Obstacle::Wait(format!("waiting for its turn: {name} are limited to {limit} at a time {scope}")))
    };
    if running.iter().filter(|other| other.namespace == operation.namespace).count() >= per_namespace {
        return wait("in a namespace".to_owned(), per_namespace);
    }
    for node in nodes(operation) {
        let on_node: Vec<_> = running.iter().filter(|other| other.involves(&node.uid)).collect();
        // A tenant decides how long its backup command takes, so that holds up only its own namespace.
        let working = on_node.iter().filter(|other| other.waiting.as_deref() != Some(AWAITS_COMMAND));
        if working.count() >= per_node {
            return wait(format!("on node {}", node.name), per_node);
        }
        if on_node.iter().filter(|other| other.namespace == operation.namespace).count() >= per_node / 2 {
            return wait(format!("for a namespace on node {}", node.name), per_node / 2);
        }
    }
    Ok(())
}

/// A move that has copied its data can wait long for a disruption budget, and does no work meanwhile.
fn has_slot(operation: &Operation) -> bool {
    match operation.phase {
        Phase::Copying => operation.outcome.is_none(),
        Phase::Opening | Phase::Stopping | Phase::Finishing => true,
        _ => false,
    }
}

fn slots_of(operation: &Operation) -> Slots {
    match operation.action {
        Action::Backup { .. } if operation.volumes.iter().any(|volume| volume.is_separate) => SEPARATE_SLOTS,
        Action::Backup { .. } => BACKUP_SLOTS,
        Action::Verify | Action::TestRestore => VERIFICATION_SLOTS,
        _ => TRANSFER_SLOTS,
    }
}

fn nodes(operation: &Operation) -> impl Iterator<Item = &NodeRef> {
    operation.node.iter().chain(operation.target())
}
