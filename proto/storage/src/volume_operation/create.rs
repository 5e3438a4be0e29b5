//! Construction of pending operations, with the refusals that a snapshot is enough for.
//!
//! The controller repeats the checks when an operation starts and before it stops any pod, because
//! the cluster can change while the operation waits.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMECLAIMS},
    object::Object,
    record::cluster_id,
    snapshot::Snapshot,
};
use quorate_proto::{
    kv::txn::Txn,
    random::Random,
    rpc::volume::{MAX_VOLUMES, Phase},
};

pub use self::{
    claims::{
        ClaimData, MAX_MOVED_VOLUMES, backup_group, check_imports, check_node, check_not_terminating, check_target,
        claim_data, common_node, live_node, remaining_data, serving_node, with_shared_claims,
    },
    error::CreateError,
    hold::{Hold, held_reason},
    pods::{allows_node, check_movable_pods, check_replaceable_pods, pods_using},
    replicas::{check_migration, only_current_copy_on, replication_of, switch_target},
};
use super::{Action, NodeRef, Operation, OperationVolume, Origin};
use crate::{
    backup_target::BackupTarget, in_place, persistent_volume, standby::Standby, volume_backup::restores, volume_space,
};

mod claims;
mod error;
mod hold;
mod pods;
mod replicas;

/// Maximum number of unfinished operations in a namespace.
pub const MAX_UNFINISHED: usize = 64;

/// The number of unfinished operations in a namespace from which a schedule adds none. The rest of
/// [`MAX_UNFINISHED`] stays free for users.
pub const MAX_UNFINISHED_SCHEDULED: usize = 32;

/// The identity of a new operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewOperation {
    /// The ID: lowercase letters and digits.
    pub id: String,
    /// The current time, as a Unix timestamp.
    pub now: i64,
}

/// A claim whose contents a restore replaces.
#[derive(Debug, Clone, Copy)]
pub struct RestoredClaim<'a> {
    /// The claim, with its UID. It need not be stored yet: create it with [`Hold::Unrestored`] in the
    /// transaction of the operation, so that no pod can start on an empty volume.
    pub claim: &'a Object,
    /// The claim's name in the backup, if that is another one.
    pub from: Option<&'a str>,
}

impl NewOperation {
    /// Creates an identity with a random ID.
    #[must_use]
    pub fn new(random: &dyn Random, now: i64) -> Self {
        Self { id: format!("{:016x}", random.number()), now }
    }

    /// Constructs the move of claims, and of those that share a pod with them. If one is replicated,
    /// all go to the node of its other copy.
    ///
    /// # Errors
    /// Fails if a claim has no data, or if its pods cannot follow it to `node`.
    pub fn move_volumes(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        node: Option<&str>,
        force: bool,
    ) -> Result<Operation, CreateError> {
        let named = find_claims(snapshot, namespace, claims)?;
        let source = common_node(snapshot, &named)?;
        check_node(&source.object)?;
        let claims = with_shared_claims(snapshot, &named, &source.object)?;
        check_not_terminating(&claims)?;
        let mut target = None;
        if let Some(name) = node {
            let found = snapshot.find(&NODES, None, name);
            let found = found.ok_or_else(|| CreateError::NodeNotFound { node: name.to_owned() })?;
            check_target(&source.object, &found.object)?;
            target = Some(&found.object);
        }
        if let Some(other) = switch_target(snapshot, &claims, &source.object, node)? {
            check_target(&source.object, &other.object)?;
            target = Some(&other.object);
        }
        check_movable_pods(snapshot, &claims, target)?;
        check_replaceable_pods(snapshot, &claims, force)?;
        let action = Action::Move { target: target.map(NodeRef::new), force };
        self.finish(snapshot, Some(namespace), action, claims.into_iter().map(operation_volume).collect())
    }

    /// Constructs the conversion of local claims to a replicated class. The other claims of their pods stay
    /// as they are, because a pod can use both kinds.
    ///
    /// # Errors
    /// Fails if a claim has no data or exceeds its request, or if its node cannot keep a copy.
    pub fn migrate(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        class: &str,
        force: bool,
    ) -> Result<Operation, CreateError> {
        let claims = find_claims(snapshot, namespace, claims)?;
        check_not_terminating(&claims)?;
        let node = common_node(snapshot, &claims)?;
        check_node(&node.object)?;
        check_migration(snapshot, &claims, &node.object, class)?;
        check_imports(&claims)?;
        check_replaceable_pods(snapshot, &claims, force)?;
        let action = Action::Migrate { class: class.to_owned(), force };
        self.finish(snapshot, Some(namespace), action, claims.into_iter().map(operation_volume).collect())
    }

    /// Constructs the backup of claims, and of those that share a pod with them.
    ///
    /// # Errors
    /// Fails if there is no backup target, or if a claim has no data.
    pub fn backup(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        is_scheduled: bool,
    ) -> Result<Operation, CreateError> {
        require_backup_target(snapshot)?;
        let named = find_claims(snapshot, namespace, claims)?;
        let node = common_node(snapshot, &named)?;
        check_node(&node.object)?;
        let claims = backup_group(snapshot, &named, &node.object)?;
        check_imports(&claims)?;
        let volumes = claims.into_iter().map(operation_volume).collect();
        self.finish(snapshot, Some(namespace), Action::Backup { is_scheduled }, volumes)
    }

    /// Constructs the copy of exactly these claims before a release: a backup, or a checkpoint if `is_local` or if there
    /// is no target.
    ///
    /// # Errors
    /// Fails if a claim has no data, or if the claims are not on one node.
    pub fn checkpoint(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        is_local: bool,
    ) -> Result<Operation, CreateError> {
        let claims = find_claims(snapshot, namespace, claims)?;
        check_node(&common_node(snapshot, &claims)?.object)?;
        check_imports(&claims)?;
        let has_target = BackupTarget::read(snapshot)?.is_some();
        let action = if has_target && !is_local { Action::Backup { is_scheduled: false } } else { Action::Checkpoint };
        let volumes = claims.into_iter().map(operation_volume).collect();
        let operation = self.finish(snapshot, Some(namespace), action, volumes)?;
        Ok(Operation { origin: Origin::Release, ..operation })
    }

    /// Constructs the restore of claims from the checkpoint that an operation has written on their node.
    ///
    /// # Errors
    /// Fails if a claim has no data, or if the claims are not on one node.
    pub fn restore_checkpoint(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        checkpoint: &str,
        force: bool,
    ) -> Result<Operation, CreateError> {
        let claims = find_claims(snapshot, namespace, claims)?;
        check_not_terminating(&claims)?;
        check_node(&common_node(snapshot, &claims)?.object)?;
        check_replaceable_pods(snapshot, &claims, force)?;
        let volumes = claims.into_iter().map(operation_volume).collect();
        let operation = self.finish(snapshot, Some(namespace), Action::Restore { force, minimum_nodes: 0 }, volumes)?;
        Ok(Operation { checkpoint: Some(checkpoint.to_owned()), origin: Origin::Release, ..operation })
    }

    /// Constructs the restore of claims, which may be new, unbound or lost. `backup` is the full ID of the
    /// backup. With a `node`, the claims are restored there, and their copies on nodes that are not Ready are given up.
    ///
    /// # Errors
    /// Fails if there is no backup target, or if the claims cannot be on one node of the built-in class.
    pub fn restore(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[RestoredClaim<'_>],
        backup: String,
        node: Option<&str>,
        force: bool,
    ) -> Result<Operation, CreateError> {
        require_backup_target(snapshot)?;
        let restore_node = node.map(|name| find_restore_node(snapshot, name)).transpose()?;
        let mut volumes: Vec<OperationVolume> = Vec::new();
        let mut with_data = Vec::new();
        for RestoredClaim { claim, from } in claims.iter().copied() {
            if volumes.iter().any(|volume| volume.claim == claim.name()) {
                continue;
            }
            check_not_terminating(&[claim])?;
            if matches!(remaining_data(snapshot, claim, restore_node.as_ref())?, ClaimData::Present { .. }) {
                with_data.push(claim);
            }
            volumes.push(OperationVolume { restore_from: from.map(str::to_owned), ..operation_volume(claim) });
        }
        if volumes.is_empty() {
            return Err(CreateError::NoClaims);
        }
        if !with_data.is_empty() {
            check_node(&common_node(snapshot, &with_data)?.object)?;
            check_replaceable_pods(snapshot, &with_data, force)?;
        }
        let operation = self.finish(snapshot, Some(namespace), Action::Restore { force, minimum_nodes: 0 }, volumes)?;
        Ok(Operation { snapshot: Some(backup), restore_node, ..operation })
    }

    /// Constructs the start of a claim and its companions on their standby: a move if their node is Ready and has the
    /// data, and otherwise a restore from the standby's copy.
    ///
    /// # Errors
    /// Fails if the claim has no standby node, if its pods cannot run there, or if writes would be lost without consent.
    pub fn failover(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        accepts_loss: bool,
        force: bool,
    ) -> Result<Operation, CreateError> {
        let first = find_claim(snapshot, namespace, claims.first().ok_or(CreateError::NoClaims)?)?;
        let missing = || CreateError::NoStandby { claim: first.name().to_owned() };
        let standby = Standby::of_claim(snapshot, first).ok_or_else(missing)?;
        let target = &standby.node.as_ref().and_then(|node| live_node(snapshot, node)).ok_or_else(missing)?.object;
        let names = standby.all_claim_names();
        if standby.is_primary_ready(snapshot) && standby.report.damage().is_none() {
            // The caller is about to start the release that belongs to the older copy.
            if accepts_loss {
                return Err(CreateError::PrimaryReturned { node: standby.primary.name });
            }
            standby.current_node().ok_or_else(|| CreateError::StandbyBehind { claim: first.name().to_owned() })?;
            return self.move_volumes(snapshot, namespace, &names, Some(target.name()), force);
        }
        if !accepts_loss {
            return Err(CreateError::PrimaryLost { node: standby.primary.name });
        }
        let claims = find_claims(snapshot, namespace, &names)?;
        let restore_node = find_restore_node(snapshot, target.name())?;
        check_not_terminating(&claims)?;
        check_movable_pods(snapshot, &claims, Some(target))?;
        check_replaceable_pods(snapshot, &claims, force)?;
        let volumes = claims.into_iter().map(operation_volume).collect();
        let operation =
            self.construct(snapshot, Some(namespace), Action::Restore { force, minimum_nodes: 0 }, volumes)?;
        let operation = Operation { standby: Some(standby.name), restore_node: Some(restore_node), ..operation };
        check_queue(snapshot, &operation)?;
        Ok(operation)
    }

    /// Constructs the failover of a standby that has taken over. Pods without a controller are lost with their node.
    ///
    /// # Errors
    /// Fails like [`Self::failover`].
    pub fn takeover(self, snapshot: &Snapshot, namespace: &str, claims: &[String]) -> Result<Operation, CreateError> {
        Ok(Operation { origin: Origin::Standby, ..self.failover(snapshot, namespace, claims, true, true)? })
    }

    /// Constructs the restore that brings back the data which the restore `undone` has replaced.
    ///
    /// # Errors
    /// Fails if that has replaced no data of a claim, or if the claim is on another node now.
    pub fn undo(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        undone: &str,
        force: bool,
    ) -> Result<Operation, CreateError> {
        let claims = find_claims(snapshot, namespace, claims)?;
        check_not_terminating(&claims)?;
        check_undo(snapshot, &claims, undone)?;
        check_replaceable_pods(snapshot, &claims, force)?;
        let volumes = claims.into_iter().map(operation_volume).collect();
        let operation = self.finish(snapshot, Some(namespace), Action::Restore { force, minimum_nodes: 0 }, volumes)?;
        Ok(Operation { undoes: Some(undone.to_owned()), ..operation })
    }

    /// Constructs the test restore of claims from the backup with the full ID `backup`.
    ///
    /// # Errors
    /// Fails if there is no backup target, or if the claims are not on one node.
    pub fn test_restore(
        self,
        snapshot: &Snapshot,
        namespace: &str,
        claims: &[String],
        backup: &str,
    ) -> Result<Operation, CreateError> {
        require_backup_target(snapshot)?;
        let claims = find_claims(snapshot, namespace, claims)?;
        common_node(snapshot, &claims)?;
        let volumes = claims.into_iter().map(operation_volume).collect();
        let operation = self.finish(snapshot, Some(namespace), Action::TestRestore, volumes)?;
        Ok(Operation { snapshot: Some(backup.to_owned()), ..operation })
    }

    /// Constructs the check of a namespace's repository, or with `None` the site's.
    ///
    /// # Errors
    /// Fails if there is no backup target, or if such a check is unfinished.
    pub fn verify(self, snapshot: &Snapshot, namespace: Option<&str>) -> Result<Operation, CreateError> {
        require_backup_target(snapshot)?;
        self.finish(snapshot, namespace, Action::Verify, Vec::new())
    }

    /// Constructs the deletion of the backup whose ID starts with `backup`, in a namespace's repository or with
    /// `None` the site's.
    ///
    /// # Errors
    /// Fails if there is no backup target.
    pub fn delete_backup(
        self,
        snapshot: &Snapshot,
        namespace: Option<&str>,
        backup: &str,
        force: bool,
    ) -> Result<Operation, CreateError> {
        require_backup_target(snapshot)?;
        let operation = self.finish(snapshot, namespace, Action::DeleteBackup { force }, Vec::new())?;
        Ok(Operation { snapshot: Some(backup.to_ascii_lowercase()), ..operation })
    }

    /// Constructs the operation that fills an unbound claim from the claim `source`.
    ///
    /// # Errors
    /// Fails if the source has no data.
    pub fn clone_claim(self, snapshot: &Snapshot, claim: &Object, source: &str) -> Result<Operation, CreateError> {
        let namespace = claim.namespace().unwrap_or_default();
        let source = find_claim(snapshot, namespace, source)?;
        check_node(&common_node(snapshot, &[source])?.object)?;
        check_imports(&[source])?;
        let action = Action::Clone { source: operation_volume(source) };
        self.finish(snapshot, Some(namespace), action, vec![operation_volume(claim)])
    }

    /// Constructs a backup of the cluster's objects and loaded images.
    ///
    /// # Errors
    /// Fails if there is no backup target, or if such a backup is unfinished.
    pub fn site_backup(self, snapshot: &Snapshot, is_scheduled: bool) -> Result<Operation, CreateError> {
        require_backup_target(snapshot)?;
        self.finish(snapshot, None, Action::SiteBackup { is_scheduled }, Vec::new())
    }

    fn finish(
        self,
        snapshot: &Snapshot,
        namespace: Option<&str>,
        action: Action,
        volumes: Vec<OperationVolume>,
    ) -> Result<Operation, CreateError> {
        let operation = self.construct(snapshot, namespace, action, volumes)?;
        check_queue(snapshot, &operation)?;
        Ok(operation)
    }

    fn construct(
        self,
        snapshot: &Snapshot,
        namespace: Option<&str>,
        action: Action,
        volumes: Vec<OperationVolume>,
    ) -> Result<Operation, CreateError> {
        let limit = if matches!(action, Action::Move { .. }) { MAX_MOVED_VOLUMES } else { MAX_VOLUMES };
        if volumes.len() > limit {
            return Err(CreateError::TooManyVolumes { limit });
        }
        let cluster = cluster_id(snapshot).ok_or(CreateError::NoCluster)?;
        let operation = Operation::new(self.id, cluster, namespace.map(str::to_owned), action, self.now);
        Ok(Operation { volumes, ..operation })
    }
}

/// Returns the transaction that stores a new operation.
///
/// # Errors
/// Fails if the operation's ID cannot be part of a key.
pub fn transaction(operation: &Operation) -> Result<Txn, CreateError> {
    Ok(Txn::new().create(operation.key()?, operation.to_document()))
}

/// Describes a claim for a pending operation.
#[must_use]
pub fn operation_volume(claim: &Object) -> OperationVolume {
    OperationVolume {
        claim: claim.name().to_owned(),
        claim_uid: claim.uid().to_owned(),
        requested_bytes: volume_space::requested_bytes(claim),
        is_separate: in_place::is_separate(claim),
        ..OperationVolume::default()
    }
}

/// Returns an unfinished move that needs a node's copy of a volume, or has yet to delete it. The node
/// must not leave the cluster before that move ends.
#[must_use]
pub fn move_away_from(snapshot: &Snapshot, node: &Object) -> Option<Operation> {
    let is_on_node = |operation: &Operation, volume: &OperationVolume| {
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, operation.namespace.as_deref(), &volume.claim);
        match claim.map(|claim| claim_data(snapshot, &claim.object)) {
            Some(Ok(ClaimData::Present { volume, .. })) => persistent_volume::is_on(&volume.object, node),
            _ => false,
        }
    };
    Operation::readable(snapshot).map(|(_, operation)| operation).find(|operation| {
        let is_source = match operation.phase {
            Phase::Pending => operation.volumes.iter().any(|volume| is_on_node(operation, volume)),
            Phase::Aborting | Phase::Succeeded | Phase::Failed => false,
            // A machine that is gone for good must be able to leave.
            Phase::Cleaning if !node.as_node().is_ready() => false,
            _ => operation.node.as_ref().is_some_and(|source| source.uid == node.uid()),
        };
        is_source && matches!(operation.action, Action::Move { .. })
    })
}

/// Checks that the node of the claims may have the data which the restore `undone` has replaced.
///
/// # Errors
/// Fails if that has replaced no data of a claim, or if the claim is lost or on another node now.
pub fn check_undo(snapshot: &Snapshot, claims: &[&Object], undone: &str) -> Result<(), CreateError> {
    let node = &common_node(snapshot, claims)?.object;
    for claim in claims {
        let restore = restores::read(claim)?.into_iter().find(|restore| restore.operation == undone);
        let Some(replaced_on) = restore.and_then(|restore| restore.replaced_on) else {
            return Err(CreateError::NothingReplaced { claim: claim.name().to_owned(), id: undone.to_owned() });
        };
        // A replicated volume takes the replaced data along.
        if replaced_on != node.name() && replication_of(snapshot, claim).is_none() {
            return Err(CreateError::ReplacedElsewhere { claim: claim.name().to_owned(), node: replaced_on });
        }
    }
    Ok(())
}

fn require_backup_target(snapshot: &Snapshot) -> Result<(), CreateError> {
    BackupTarget::read(snapshot)?.map(drop).ok_or(CreateError::NoBackupTarget)
}

fn find_restore_node(snapshot: &Snapshot, name: &str) -> Result<NodeRef, CreateError> {
    let node = snapshot.find(&NODES, None, name).map(|stored| &stored.object);
    let node = node.ok_or_else(|| CreateError::NodeNotFound { node: name.to_owned() })?;
    if node.is_terminating() {
        return Err(CreateError::LeavingNode { node: name.to_owned() });
    }
    check_node(node)?;
    Ok(NodeRef::new(node))
}

fn find_claim<'a>(snapshot: &'a Snapshot, namespace: &str, name: &str) -> Result<&'a Object, CreateError> {
    let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name).map(|claim| &claim.object);
    claim.ok_or_else(|| CreateError::ClaimNotFound { claim: name.to_owned() })
}

fn find_claims<'a>(snapshot: &'a Snapshot, namespace: &str, names: &[String]) -> Result<Vec<&'a Object>, CreateError> {
    let names: BTreeSet<&String> = names.iter().collect();
    names.into_iter().map(|name| find_claim(snapshot, namespace, name)).collect()
}

/// Refuses a duplicate, and an operation beyond the namespace's limit.
fn check_queue(snapshot: &Snapshot, new: &Operation) -> Result<(), CreateError> {
    let mut unfinished = 0;
    for (_, other) in Operation::readable(snapshot) {
        if other.namespace != new.namespace || other.phase.is_final() {
            continue;
        }
        if repeats(new, &other) {
            return Err(CreateError::Duplicate { action: other.action.name(), id: other.id });
        }
        unfinished += 1;
    }
    let is_scheduled = matches!(new.action, Action::Backup { is_scheduled: true });
    let limit = if is_scheduled { MAX_UNFINISHED_SCHEDULED } else { MAX_UNFINISHED };
    if unfinished >= limit { Err(CreateError::TooManyOperations { limit }) } else { Ok(()) }
}

/// Returns whether `new` requests what `other` is still doing.
fn repeats(new: &Operation, other: &Operation) -> bool {
    let is_past_its_effect = matches!(other.phase, Phase::Cleaning | Phase::Pruning | Phase::Aborting);
    if is_past_its_effect || other.is_cancelled || new.action.name() != other.action.name() {
        return false;
    }
    match (&new.action, &other.action) {
        // It ends the restore that waits for the lost node.
        _ if new.is_failover() && !other.is_failover() => false,
        // Retention would delete the scheduled backup, and it may predate the user's last change.
        (Action::Backup { is_scheduled: false }, Action::Backup { is_scheduled: true })
        | (Action::SiteBackup { is_scheduled: false }, Action::SiteBackup { is_scheduled: true }) => false,
        (Action::SiteBackup { .. } | Action::Verify, _) => true,
        _ => new.volumes.iter().any(|own| other.volumes.iter().any(|volume| volume.claim_uid == own.claim_uid)),
    }
}
