//! The phase `Pending`: an operation gets its nodes, waits for its turn, and locks its claims.
//!
//! A node that the controller has chosen is recorded while the operation still waits, so that the
//! choice is made once and later choices can take it into account.

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::{compose, kinds::NODES, snapshot::Stored};
use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    backup_target::BackupTarget,
    in_place, persistent_volume,
    replicated_volume::Slot,
    standby::Standby,
    volume_operation::{
        Action, LOCK, NodeRef, Operation, Origin,
        create::{self, ClaimData, CreateError, Hold},
    },
};

use super::{
    backups,
    change::{CANCELLED, Change, Obstacle, objects_of},
    commit, ending, limits, paths, placement,
    replicas::{self, Replication},
    running::{NODE_TIMEOUT, refuse_adopted_data},
    stopping,
};
use crate::{controllers::persistent_volume::ReplicaPlacer, object::taint};

/// Starts a pending operation, fails it, or records what it waits for. `reserved` has the UIDs of the
/// claims that operations with precedence lock or wait for.
pub(super) fn reconcile(change: &mut Change<'_>, all: &[Operation], reserved: &mut BTreeSet<String>) {
    match try_start(change, all, reserved) {
        Ok(()) => {}
        Err(Obstacle::Wait(reason)) => change.operation.waiting = Some(reason),
        Err(Obstacle::Fail(error)) => ending::fail(change, error),
    }
}

fn try_start(change: &mut Change<'_>, all: &[Operation], reserved: &mut BTreeSet<String>) -> Result<(), Obstacle> {
    if change.operation.is_cancelled {
        return Err(Obstacle::Fail(CANCELLED.to_owned()));
    }
    if change.operation.uses_repository() && BackupTarget::read(change.objects)?.is_none() {
        return Err(CreateError::NoBackupTarget.into());
    }
    change.check_written_claims()?;
    match change.operation.action.clone() {
        Action::SiteBackup { .. } => {
            start_on_leader(change, Phase::Copying, all)?;
            change.operation.revision = Some(change.requested_revision());
            Ok(())
        }
        Action::Verify => start_on_leader(change, Phase::Copying, all),
        Action::DeleteBackup { .. } => start_on_leader(change, Phase::Pruning, all),
        Action::TestRestore => start_test_restore(change, all),
        Action::Backup { .. } => {
            start_copy(change, Phase::Opening, all, reserved)?;
            backups::prepare(change)
        }
        Action::Checkpoint => start_copy(change, Phase::Copying, all, reserved),
        Action::Move { force, .. } => start_move(change, force, all, reserved),
        Action::Restore { force, minimum_nodes } => start_restore(change, force, minimum_nodes, all, reserved),
        Action::Migrate { class, force } => start_migration(change, &class, force, all, reserved),
        Action::Clone { .. } => start_clone(change, all, reserved),
    }
}

fn start_on_leader(change: &mut Change<'_>, phase: Phase, all: &[Operation]) -> Result<(), Obstacle> {
    limits::check_turn(&change.operation, all)?;
    change.enter(phase);
    Ok(())
}

fn start_test_restore(change: &mut Change<'_>, all: &[Operation]) -> Result<(), Obstacle> {
    let node = create::common_node(change.objects, &objects_of(&change.required_claims()?))?;
    take_turn(change, node, Some(NODE_TIMEOUT), all)?;
    change.enter(Phase::Opening);
    Ok(())
}

fn start_copy(
    change: &mut Change<'_>,
    phase: Phase,
    all: &[Operation],
    reserved: &mut BTreeSet<String>,
) -> Result<(), Obstacle> {
    let node = gather_claims(change)?;
    wait_for_locks(change, reserved)?;
    create::check_imports(&objects_of(&change.claims()))?;
    take_turn(change, node, Some(NODE_TIMEOUT), all)?;
    lock(change, node, phase, reserved)
}

fn start_move(
    change: &mut Change<'_>,
    force: bool,
    all: &[Operation],
    reserved: &mut BTreeSet<String>,
) -> Result<(), Obstacle> {
    let source = gather_claims(change)?;
    wait_for_locks(change, reserved)?;
    let claims = objects_of(&change.claims());
    // On another node, the services would start with empty directories.
    if let Some(claim) = claims.iter().find(|claim| compose::is_pin_claim(claim)) {
        let (claim, node) = (claim.name().to_owned(), source.object.name().to_owned());
        return Err(CreateError::PinClaim { claim, node }.into());
    }
    create::check_replaceable_pods(change.objects, &claims, force)?;
    for standby in claims.iter().filter_map(|claim| Standby::of_claim(change.objects, claim)) {
        if let Some(damage) = standby.report.damage() {
            return Err(CreateError::PrimaryDamaged { damage, command: standby.failover_command() }.into());
        }
    }
    let named = change.operation.target().map(|target| target.name.clone());
    // A failover may have brought the volumes there meanwhile.
    if named.as_deref() == Some(source.object.name()) {
        return Err(CreateError::SameNode { node: source.object.name().to_owned() }.into());
    }
    if let Some(other) = create::switch_target(change.objects, &claims, &source.object, named.as_deref())? {
        change.operation.action = Action::Move { target: Some(NodeRef::new(&other.object)), force };
    }
    let is_chosen_now = change.operation.target().is_none();
    if is_chosen_now {
        create::check_movable_pods(change.objects, &claims, None)?;
        let target = placement::choose(change, Some(&source.object), all).map_err(Obstacle::Fail)?;
        change.operation.action = Action::Move { target: Some(NodeRef::new(&target.object)), force };
    }
    let target = change.node(change.operation.target())?;
    create::check_target(&source.object, &target.object)?;
    create::check_movable_pods(change.objects, &claims, Some(&target.object))?;
    change.require_ready(&target.object, Some(NODE_TIMEOUT))?;
    take_turn(change, source, Some(NODE_TIMEOUT), all)?;
    if !is_chosen_now {
        placement::check_fit(change, &target.object, all)?;
    }
    replicas::wait_for_sync(change, &target.object)?;
    change.operation.standby = placement::standby_on(change, &NodeRef::new(&target.object));
    lock(change, source, Phase::Copying, reserved)
}

fn start_migration(
    change: &mut Change<'_>,
    class: &str,
    force: bool,
    all: &[Operation],
    reserved: &mut BTreeSet<String>,
) -> Result<(), Obstacle> {
    let claims = objects_of(&change.required_claims()?);
    wait_for_locks(change, reserved)?;
    let node = create::common_node(change.objects, &claims)?;
    create::check_migration(change.objects, &claims, &node.object, class)?;
    commit::check_class_quotas(change.objects, &change.required_claims()?, class)?;
    create::check_imports(&claims)?;
    create::check_replaceable_pods(change.objects, &claims, force)?;
    take_turn(change, node, Some(NODE_TIMEOUT), all)?;
    lock(change, node, Phase::Copying, reserved)
}

fn start_restore(
    change: &mut Change<'_>,
    force: bool,
    minimum_nodes: u32,
    all: &[Operation],
    reserved: &mut BTreeSet<String>,
) -> Result<(), Obstacle> {
    for claim in change.required_claims()? {
        let is_unbound = matches!(create::claim_data(change.objects, &claim.object)?, ClaimData::Unbound(_));
        // Even while the restore waits, the scheduler must not give the claim an empty volume.
        if is_unbound && !Hold::awaits_data(&claim.object) {
            Hold::Unrestored.set(change.edit(claim));
        }
    }
    refuse_adopted_data(change)?;
    wait_for_locks(change, reserved)?;
    // The claims may have been lost or moved while an undo waited.
    if let Some(undone) = &change.operation.undoes {
        create::check_undo(change.objects, &objects_of(&change.claims()), undone)?;
    }
    let with_data = change.claims_with_data();
    create::check_replaceable_pods(change.objects, &with_data, force)?;
    let node = match (change.operation.restore_node.clone(), required_node(change)?) {
        (Some(named), _) => change.node(Some(&named))?,
        (None, Some(node)) => node,
        (None, None) => place_restore(change, minimum_nodes, all)?,
    };
    take_turn(change, node, None, all)?;
    if change.operation.is_failover() {
        stopping::check_takeover(change)?;
        placement::check_fit(change, &node.object, all)?;
    }
    let phase = if change.operation.uses_repository() { Phase::Opening } else { Phase::Copying };
    lock(change, node, phase, reserved)
}

/// Returns the node that has the data of a restore's claims, or serves the copies that an earlier attempt has
/// created.
fn required_node<'a>(change: &Change<'a>) -> Result<Option<&'a Stored>, Obstacle> {
    let mut found: Option<(&str, &'a Stored)> = None;
    for claim in objects_of(&change.claims()) {
        let node = match change.claim_data(claim)? {
            ClaimData::Present { node, .. } => Some(node),
            ClaimData::Unfilled(volume) if Slot::of(&volume.object).is_some() => {
                create::serving_node(change.objects, &volume.object)
            }
            ClaimData::Unfilled(_) | ClaimData::Lost(_) | ClaimData::Unbound(_) => None,
        };
        let Some(node) = node else { continue };
        if let Some((first, _)) = found.filter(|(_, earlier)| earlier.key != node.key) {
            return Err(CreateError::DifferentNodes { first: first.to_owned(), second: claim.name().to_owned() }.into());
        }
        found = Some((claim.name(), node));
    }
    Ok(found.map(|(_, node)| node))
}

/// Returns the node for claims that have no data anywhere.
fn place_restore<'a>(change: &mut Change<'a>, minimum_nodes: u32, all: &[Operation]) -> Result<&'a Stored, Obstacle> {
    let is_usable = |node: &Stored| {
        // A node that has just joined is Ready for a moment before it loses the taint that keeps pods away.
        let takes_pods = node.object.as_node().is_ready() && !taint::has_failure_taint(&node.object);
        takes_pods && !node.object.is_terminating() && create::check_node(&node.object).is_ok()
    };
    let chosen = change.operation.node.take().and_then(|node| create::live_node(change.objects, &node));
    if let Some(node) = chosen.filter(|node| is_usable(node)) {
        return Ok(node);
    }
    let ready = change.objects.nodes().filter(|node| is_usable(node)).count();
    if u32::try_from(ready).is_ok_and(|ready| ready < minimum_nodes) {
        return Err(Obstacle::Wait(format!("waiting for {minimum_nodes} nodes to be Ready: join more machines")));
    }
    let objects = change.objects;
    let former = objects_of(&change.claims()).into_iter().find_map(|claim| {
        let node: &'a Stored = objects.find(&NODES, None, claim.annotation(persistent_volume::SELECTED_NODE)?)?;
        Some(node).filter(|node| is_usable(node) && in_place::has_files_on_node(claim))
    });
    if let Some(node) = former {
        return Ok(node);
    }
    placement::choose(change, None, all).map_err(|reason| Obstacle::Wait(format!("waiting, because {reason}")))
}

fn start_clone(change: &mut Change<'_>, all: &[Operation], reserved: &mut BTreeSet<String>) -> Result<(), Obstacle> {
    let claims = change.required_claims()?;
    let [clone, source] = claims[..] else { return Err(CreateError::NoClaims.into()) };
    wait_for_locks(change, reserved)?;
    if !matches!(create::claim_data(change.objects, &clone.object)?, ClaimData::Unbound(_)) {
        return Err(Obstacle::Fail(format!("claim {} already has a volume", clone.object.name())));
    }
    let node = create::common_node(change.objects, &[&source.object])?;
    create::check_imports(&[&source.object])?;
    take_turn(change, node, None, all)?;
    Hold::Uncloned.set(change.edit(clone));
    lock(change, node, Phase::Copying, reserved)
}

/// Adds the claims that pods have tied to the operation's claims while it waited. Returns their node.
fn gather_claims<'a>(change: &mut Change<'a>) -> Result<&'a Stored, Obstacle> {
    let claims = objects_of(&change.required_claims()?);
    let node = create::common_node(change.objects, &claims)?;
    // A schedule and a release leave out the claims that opt out.
    if !change.operation.action.is_scheduled() && change.operation.origin != Origin::Release {
        let claims = match change.operation.action {
            Action::Backup { .. } => create::backup_group(change.objects, &claims, &node.object)?,
            _ => create::with_shared_claims(change.objects, &claims, &node.object)?,
        };
        change.operation.volumes = claims.into_iter().map(create::operation_volume).collect();
    }
    Ok(node)
}

/// Waits until no other operation has the claims. Reserving them meanwhile keeps a series of backups
/// from overtaking an operation that needs several.
fn wait_for_locks(change: &Change<'_>, reserved: &mut BTreeSet<String>) -> Result<(), Obstacle> {
    let claims = objects_of(&change.required_claims()?);
    let reason = claims.iter().find_map(|claim| match claim.annotation(LOCK) {
        // The restore of a site is created with its locks.
        Some(owner) if owner == change.operation.id => None,
        Some(owner) => Some(format!("waiting for operation {owner} to release volume {}", claim.name())),
        None if reserved.contains(claim.uid()) => {
            Some(format!("waiting for another operation on volume {}", claim.name()))
        }
        None => None,
    });
    let Some(reason) = reason else { return Ok(()) };
    reserved.extend(claims.iter().map(|claim| claim.uid().to_owned()));
    Err(Obstacle::Wait(reason))
}

/// Records the node that has the volumes, and waits until it can take the operation.
fn take_turn(
    change: &mut Change<'_>,
    node: &Stored,
    timeout: Option<Duration>,
    all: &[Operation],
) -> Result<(), Obstacle> {
    create::check_node(&node.object)?;
    change.operation.node = Some(NodeRef::new(&node.object));
    change.require_ready(&node.object, timeout)?;
    limits::check_turn(&change.operation, all)
}

/// Locks the claims, creates the volumes and the copies that they lack, and starts the first phase.
fn lock(change: &mut Change<'_>, node: &Stored, phase: Phase, reserved: &mut BTreeSet<String>) -> Result<(), Obstacle> {
    // Nothing is edited before the last check, because a failure commits the edits too.
    let mut placer = ReplicaPlacer::new(change.objects);
    let mut claims = Vec::new();
    for claim in change.required_claims()? {
        let replication = replicas::plan(change, &mut placer, &claim.object, &node.object)?;
        let place = paths::place_of(change, &claim.object, &node.object)?;
        if place.is_some() && !matches!(replication, Replication::Absent) {
            return Err(CreateError::NotReplicable { claim: claim.object.name().to_owned() }.into());
        }
        claims.push((claim, create::claim_data(change.objects, &claim.object)?, replication, place));
    }
    let id = change.operation.id.clone();
    for (index, (claim, data, replication, place)) in claims.into_iter().enumerate() {
        reserved.insert(claim.object.uid().to_owned());
        change.edit(claim).set(&["metadata", "annotations", LOCK], id.as_str());
        let (slot, created) = match &replication {
            Replication::Absent => (None, None),
            Replication::Existing(slot) => (Some(*slot), None),
            Replication::New(replicated) => (Some(replicated.slot), Some(&**replicated)),
        };
        let name = match data {
            ClaimData::Present { volume, .. } | ClaimData::Lost(volume) | ClaimData::Unfilled(volume) => {
                change.expect(volume);
                if let Some(replicated) = created {
                    replicas::create_record(change, replicated);
                }
                volume.object.name().to_owned()
            }
            ClaimData::Unbound(class) => {
                change.provision(claim, &class.object, &node.object, created);
                persistent_volume::name_for(&claim.object)
            }
        };
        if let Some(volume) = change.operation.volumes.get_mut(index) {
            let class = claim.object.as_storage().class_name().filter(|_| slot.is_some());
            volume.volume = Some(name);
            volume.slot = slot;
            volume.class = class.map(str::to_owned);
            volume.in_place = place;
        } else if let Action::Clone { source } = &mut change.operation.action {
            source.volume = Some(name);
            source.slot = slot;
            source.in_place = place;
        }
    }
    change.expect(node);
    change.enter(phase);
    let message = match change.operation.target() {
        Some(target) => format!("Copying from node {} to node {}", node.object.name(), target.name),
        None => format!("Started on node {}", node.object.name()),
    };
    // A schedule would fill the namespace with these.
    if !change.operation.action.is_scheduled() {
        change.announce("Normal", "Started", &message);
    }
    Ok(())
}
