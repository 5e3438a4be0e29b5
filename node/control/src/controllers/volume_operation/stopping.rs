//! The phase `Stopping`: the claims are held, and their pods are deleted.
//!
//! Invariant: one transaction holds the claims and deletes their pods, so no replacement starts on
//! the old data. Everything that could refuse the operation is checked before it.

use std::time::Duration;

use quorate_objects::{kinds::NODES, object::Object, snapshot::Stored};
use quorate_policy::workload::disruption_budget::{self, DisruptionReason};
use quorate_proto::{kv::txn::Txn, rpc::volume::Phase};
use quorate_storage::{
    persistent_volume,
    replicated_volume::Slot,
    standby::{LeftData, Standby, lease::ArmingState},
    volume_operation::{
        Action, Operation, Origin,
        create::{self, ClaimData, Hold},
        markers,
    },
};

use super::{
    change::{Change, Obstacle, objects_of},
    paths, placement, replicas,
};
use crate::object::{
    edit::update,
    pod::{force_delete, mark_terminating},
};

/// Time beyond the pods' grace period within which their node must confirm that they have stopped.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Holds the claims and deletes their pods.
///
/// # Errors
/// Waits for a disruption budget, and for the copy that a move switches to. Fails if a pod could not be replaced.
pub(super) fn begin(change: &mut Change<'_>, all: &[Operation]) -> Result<(), Obstacle> {
    paths::check_all_writers(change)?;
    let claims = change.claims_with_data();
    create::check_replaceable_pods(change.objects, &claims, is_forced(&change.operation))?;
    let pods = bound_pods(change, &claims);
    let (hold, charges) = match change.operation.action {
        Action::Move { .. } => {
            let target = change.node(change.operation.target())?;
            // Pods may have been created or changed during the copy.
            create::check_movable_pods(change.objects, &claims, Some(&target.object))?;
            replicas::wait_for_sync(change, &target.object)?;
            // A shutdown stops the pods whatever their budgets say.
            let is_shutdown = change.operation.origin == Origin::Standby;
            let charges = if is_shutdown { Txn::new() } else { charge_budgets(change, &pods)? };
            placement::check_fit(change, &target.object, all)?;
            (Hold::Moving, charges)
        }
        Action::Migrate { .. } => (Hold::Migrating, charge_budgets(change, &pods)?),
        _ => (Hold::Restoring, Txn::new()),
    };
    change.txn.compares.extend(charges.compares);
    change.txn.writes.extend(charges.writes);
    // The node marks its copies in this phase, and they keep the marker if the operation is aborted.
    if hold != Hold::Restoring {
        let marker = persistent_volume::source_marker(&change.operation.id);
        for volume in change.local_volumes() {
            markers::record(change.edit(volume), &marker);
        }
    }
    for claim in change.claims() {
        if !Hold::awaits_data(&claim.object) {
            hold.set(change.edit(claim));
        }
    }
    delete_pods(change, &pods);
    change.enter(Phase::Stopping);
    Ok(())
}

/// Deletes the pods that were bound just before the hold, and limits the time that pods take to stop.
///
/// # Errors
/// Fails if such a pod could not be replaced, or if the time is up.
pub(super) fn supervise(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let claims = change.claims_with_data();
    let mut pods = bound_pods(change, &claims);
    // A later pod has bypassed the scheduler, and its agent does not start it. Its replacements would
    // return as fast as they are deleted.
    let held_since = change.operation.phase_started;
    pods.retain(|pod| {
        let created = pod.object.creation_time();
        let has_started = pod.object.as_pod().status().phase() == Some("Running");
        has_started || created.is_none_or(|created| created.as_second() <= held_since)
    });
    if !pods.is_empty() {
        create::check_replaceable_pods(change.objects, &claims, is_forced(&change.operation))?;
        delete_pods(change, &pods);
    }
    let users = create::pods_using(change.objects, &claims);
    let periods = users.iter().filter_map(|pod| pod.object.deletion_grace_seconds());
    let grace = periods.max().and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or_default();
    // A pod that has used up its grace period is gone before the node can confirm that.
    change.operation.grace_seconds = change.operation.grace_seconds.max(grace);
    let limit = STOP_TIMEOUT.saturating_add(Duration::from_secs(change.operation.grace_seconds));
    if change.has_lasted(limit) {
        let error = format!("the node did not confirm within {} s that the pods have stopped", limit.as_secs());
        return Err(Obstacle::Fail(error));
    }
    Ok(())
}

/// Starts `Finishing`. Only now does a restore assign its lost local volumes, so that a machine with their
/// data can still adopt them after any earlier failure.
///
/// # Errors
/// Fails if the node or a claim is being deleted.
pub(super) fn end(change: &mut Change<'_>) -> Result<(), Obstacle> {
    paths::check_all_writers(change)?;
    if matches!(change.operation.action, Action::Restore { .. }) {
        let node = change.node(change.operation.node.as_ref())?;
        check_takeover(change)?;
        for claim in change.claims() {
            match change.claim_data(&claim.object)? {
                ClaimData::Lost(volume) | ClaimData::Unfilled(volume) => {
                    // A node that was deleted has been given up together with its data.
                    let left_on =
                        create::serving_node(change.objects, &volume.object).filter(|old| old.key != node.key);
                    let next = change.edit(claim);
                    Hold::Unrestored.set(next);
                    let left_on = left_on.filter(|_| Slot::of(&volume.object).is_none());
                    LeftData::record_arrival(next, node.object.name(), left_on.map(|old| old.object.name()));
                    let next = change.edit(volume);
                    if Slot::of(next).is_none() && !persistent_volume::is_on(next, &node.object) {
                        markers::outdate_copies(next);
                        persistent_volume::assign(next, &node.object);
                    }
                }
                ClaimData::Present { .. } | ClaimData::Unbound(_) => {}
            }
        }
        let marker = markers::restored_marker(&change.operation.id);
        for volume in change.local_volumes() {
            markers::record(change.edit(volume), &marker);
        }
        if change.operation.restore_node.is_some() {
            remove_stranded_pods(change);
        }
        change.expect(node);
    }
    change.enter(Phase::Finishing);
    Ok(())
}

/// Ties an automatic failover to the record that fences the old primary, so that the two cannot both serve.
///
/// # Errors
/// Fails if the record has let the primary serve again, or if the data has reached another node in a move.
pub(super) fn check_takeover(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let Some(name) = change.operation.standby.as_ref().filter(|_| change.operation.origin == Origin::Standby) else {
        return Ok(());
    };
    match Standby::find(change.objects, name)? {
        Some((stored, standby))
            if standby.arming.state == ArmingState::TakenOver && change.claims_with_data().is_empty() =>
        {
            change.expect(stored);
            Ok(())
        }
        _ => Err(Obstacle::Fail("the standby has not taken over, or is no longer needed for that".to_owned())),
    }
}

/// Removes the claims' pods from the nodes whose copies are given up. One that is not Ready cannot confirm that the pods
/// have stopped, and whatever they still write goes to those copies.
fn remove_stranded_pods(change: &mut Change<'_>) {
    let objects = change.objects;
    for pod in create::pods_using(objects, &objects_of(&change.claims())) {
        let node = pod.object.as_pod().node_name().and_then(|name| objects.find(&NODES, None, name));
        if node.is_some_and(|node| !node.object.as_node().is_ready()) {
            change.deletions.push(force_delete(Txn::new(), pod, change.context.wall));
        } else if node.is_some() && change.operation.is_failover() && pod.object.as_pod().is_active() {
            delete_pods(change, &[pod]);
        }
    }
}

/// Returns the active pods of the claims that are bound to a node.
pub(super) fn bound_pods<'a>(change: &Change<'a>, claims: &[&Object]) -> Vec<&'a Stored> {
    let mut pods = create::pods_using(change.objects, claims);
    pods.retain(|pod| pod.object.as_pod().is_active() && pod.object.as_pod().node_name().is_some());
    pods
}

/// Deletes pods gracefully.
pub(super) fn delete_pods(change: &mut Change<'_>, pods: &[&Stored]) {
    for pod in pods {
        let terminating = evicted(change, &pod.object);
        change.deletions.push(update(Txn::new(), pod, &terminating));
    }
}

/// As after a drain, the pod has the condition by which a Job's `podFailurePolicy` can ignore it.
fn evicted(change: &Change<'_>, pod: &Object) -> Object {
    let Operation { id, action, .. } = &change.operation;
    let message = format!("stopped for volume operation {id} ({})", action.name());
    let mut terminating = pod.clone();
    disruption_budget::mark_disrupted(&mut terminating, DisruptionReason::Eviction, &message, change.context.wall);
    mark_terminating(&mut terminating, change.context.wall);
    terminating
}

/// Returns the updates of the disruption budgets for evicting all pods at once.
fn charge_budgets(change: &Change<'_>, pods: &[&Stored]) -> Result<Txn, Obstacle> {
    let mut remaining = change.objects.clone();
    let mut charges = Txn::new();
    for pod in pods {
        let charge = disruption_budget::charge_eviction(Txn::new(), &pod.object, &remaining).map_err(|error| {
            Obstacle::Wait(format!("waiting to stop pod {}: {error}; change the budget, or cancel", pod.object.name()))
        })?;
        // A later charge of the same budget includes the earlier ones.
        charges.compares.retain(|earlier| charge.compares.iter().all(|later| later.key != earlier.key));
        charges.writes.retain(|earlier| charge.writes.iter().all(|later| later.key() != earlier.key()));
        charges.compares.extend(charge.compares);
        charges.writes.extend(charge.writes);
        remaining.replace(&pod.key, Some(pod.with_object(evicted(change, &pod.object))));
    }
    Ok(charges)
}

const fn is_forced(operation: &Operation) -> bool {
    matches!(
        operation.action,
        Action::Move { force: true, .. } | Action::Migrate { force: true, .. } | Action::Restore { force: true, .. }
    )
}
