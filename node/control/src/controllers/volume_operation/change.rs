//! The changes that one decision makes to one operation, collected into a single transaction.

use std::{collections::BTreeMap, mem, time::Duration};

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    record::RecordError,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::{
        key::Key,
        txn::{MAX_TXN, Txn},
    },
    rpc::volume::Phase,
};
use quorate_storage::{
    backup_target::BackupTarget,
    disk_rollback,
    replicated_volume::{ReplicatedVolume, Slot},
    volume_operation::{
        Action, NodeRef, Operation, OperationVolume, Origin,
        create::{self, ClaimData, CreateError},
    },
};

use crate::{
    controllers::{FitNodes, persistent_volume::provision},
    decision::{Decision, ReconcileContext, add_step, excess},
    object::{
        edit::condition_field,
        event::{self, Event},
        taint,
    },
    state::ClusterState,
};

/// The error of a cancelled operation.
pub(super) const CANCELLED: &str = "the operation was cancelled";

/// The reason why an operation does not advance.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The operation waits. Holds the text of `waiting`.
    Wait(String),
    /// The operation cannot succeed. Holds the text of `error`.
    Fail(String),
}

impl From<CreateError> for Obstacle {
    fn from(error: CreateError) -> Self {
        Self::Fail(error.to_string())
    }
}

impl From<RecordError> for Obstacle {
    fn from(error: RecordError) -> Self {
        Self::Wait(error.to_string())
    }
}

/// An event for each claim of the operation.
struct Announcement {
    kind: &'static str,
    reason: String,
    message: String,
}

/// One operation and the objects that change with it.
pub(super) struct Change<'a> {
    pub(super) objects: &'a Snapshot,
    pub(super) context: &'a ReconcileContext<'a>,
    pub(super) fit_nodes: FitNodes,
    /// The record as it will be written.
    pub(super) operation: Operation,
    /// Further compares and writes that must commit with the record.
    pub(super) txn: Txn,
    /// The deletions of pods. Those that do not fit are left to the next decision.
    pub(super) deletions: Vec<Txn>,
    stored: &'a Stored,
    leader_start: Timestamp,
    /// The objects that the decision depends on, each with its next version.
    edits: BTreeMap<Key, (&'a Stored, Object)>,
    announcement: Option<Announcement>,
    wake_at: Option<Instant>,
}

/// Iterates over the volumes whose claims an operation locks.
pub(super) fn locked_volumes(operation: &Operation) -> impl Iterator<Item = &OperationVolume> {
    let source = match &operation.action {
        Action::Clone { source } => Some(source),
        _ => None,
    };
    operation.volumes.iter().chain(source)
}

/// Returns the objects of stored claims.
pub(super) fn objects_of<'a>(claims: &[&'a Stored]) -> Vec<&'a Object> {
    claims.iter().copied().map(|claim| &claim.object).collect()
}

impl<'a> Change<'a> {
    /// Starts without any change.
    pub(super) fn new(
        state: &ClusterState<'a>,
        context: &'a ReconcileContext<'a>,
        fit_nodes: FitNodes,
        stored: &'a Stored,
        operation: Operation,
    ) -> Self {
        Self {
            objects: state.objects,
            context,
            fit_nodes,
            operation,
            txn: Txn::new(),
            deletions: Vec::new(),
            stored,
            leader_start: state.leader_start_time(context),
            edits: BTreeMap::new(),
            announcement: None,
            wake_at: None,
        }
    }

    /// Returns the current Unix time.
    pub(super) fn now(&self) -> i64 {
        self.context.wall.as_second()
    }

    /// Returns the revision at which the operation was requested.
    pub(super) const fn requested_revision(&self) -> u64 {
        self.stored.created.0
    }

    /// Returns a volume's claim. A newer claim with the same name does not count.
    pub(super) fn claim(&self, volume: &OperationVolume) -> Option<&'a Stored> {
        let namespace = self.operation.namespace.as_deref();
        let claim: &'a Stored = self.objects.find(&PERSISTENTVOLUMECLAIMS, namespace, &volume.claim)?;
        (claim.object.uid() == volume.claim_uid).then_some(claim)
    }

    /// Checks the other records that the operation depends on. It can neither advance nor abort without them.
    ///
    /// # Errors
    /// Fails if one is unreadable.
    pub(super) fn check_records(&self) -> Result<(), RecordError> {
        if self.operation.uses_repository() {
            BackupTarget::read(self.objects)?;
        }
        for volume in locked_volumes(&self.operation) {
            if let Some(slot) = volume.slot {
                ReplicatedVolume::find(self.objects, slot)?;
            }
            if let Some(claim) = self.claim(volume)
                && let Err(CreateError::Record(error)) = create::claim_data(self.objects, &claim.object)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the claims of `volumes` that still exist.
    pub(super) fn claims(&self) -> Vec<&'a Stored> {
        self.operation.volumes.iter().filter_map(|volume| self.claim(volume)).collect()
    }

    /// Locates the data of a claim. A copy that the operation gives up counts as lost.
    ///
    /// # Errors
    /// Fails if the claim has no built-in volume, or has data that the operation must not give up.
    pub(super) fn claim_data(&self, claim: &Object) -> Result<ClaimData<'a>, CreateError> {
        create::remaining_data(self.objects, claim, self.operation.restore_node.as_ref())
    }

    /// Returns the claims of `volumes` whose data is on an existing node.
    pub(super) fn claims_with_data(&self) -> Vec<&'a Object> {
        let mut claims = objects_of(&self.claims());
        claims.retain(|claim| matches!(self.claim_data(claim), Ok(ClaimData::Present { .. })));
        claims
    }

    /// Returns all claims that the operation locks, with the source of a clone last.
    ///
    /// # Errors
    /// Fails if one has been deleted.
    pub(super) fn required_claims(&self) -> Result<Vec<&'a Stored>, Obstacle> {
        let deleted = |volume: &OperationVolume| Obstacle::Fail(format!("claim {} was deleted", volume.claim));
        locked_volumes(&self.operation).map(|volume| self.claim(volume).ok_or_else(|| deleted(volume))).collect()
    }

    /// Checks that no claim is being deleted that the operation writes or moves. A deletion waits for the others.
    ///
    /// # Errors
    /// Fails if one is.
    pub(super) fn check_written_claims(&self) -> Result<(), Obstacle> {
        if matches!(self.operation.action, Action::Backup { .. }) {
            return Ok(());
        }
        Ok(create::check_not_terminating(&objects_of(&self.claims()))?)
    }

    /// Returns the PersistentVolumes of `volumes` that still exist.
    pub(super) fn volumes(&self) -> Vec<&'a Stored> {
        let objects = self.objects;
        let names = self.operation.volumes.iter().filter_map(|volume| volume.volume.as_deref());
        names.filter_map(|name| objects.find(&PERSISTENTVOLUMES, None, name)).map(AsRef::as_ref).collect()
    }

    /// Returns those of [`Self::volumes`] that are directories, whose copies have markers.
    pub(super) fn local_volumes(&self) -> Vec<&'a Stored> {
        let mut volumes = self.volumes();
        volumes.retain(|volume| Slot::of(&volume.object).is_none());
        volumes
    }

    /// Returns a node of the operation.
    ///
    /// # Errors
    /// Fails if it has been deleted.
    pub(super) fn node(&self, reference: Option<&NodeRef>) -> Result<&'a Stored, Obstacle> {
        let reference = reference.ok_or_else(|| Obstacle::Fail("the operation's record names no node".to_owned()))?;
        let node = create::live_node(self.objects, reference);
        node.ok_or_else(|| Obstacle::Fail(format!("node {} was deleted", reference.name)))
    }

    /// Returns the next version of an object. The transaction compares it even if it stays unchanged.
    pub(super) fn edit(&mut self, stored: &'a Stored) -> &mut Object {
        let (_, next) = self.edits.entry(stored.key.clone()).or_insert_with(|| (stored, stored.object.clone()));
        next
    }

    /// Makes the transaction fail if an object has changed.
    pub(super) fn expect(&mut self, stored: &Stored) {
        self.txn = mem::take(&mut self.txn).expect(stored.key.clone(), Some(stored.modified));
    }

    /// Binds an unbound claim to a new volume on a node. The claim cannot be edited afterwards.
    pub(super) fn provision(
        &mut self,
        claim: &'a Stored,
        class: &Object,
        node: &Object,
        replicated: Option<&ReplicatedVolume>,
    ) {
        let edited = self.edits.remove(&claim.key).map_or_else(|| claim.object.clone(), |(_, next)| next);
        self.txn =
            provision(mem::take(&mut self.txn), &claim.with_object(edited), class, node, replicated, self.context);
    }

    /// Starts a phase.
    pub(super) fn enter(&mut self, phase: Phase) {
        self.operation.phase = phase;
        self.operation.phase_started = self.now();
        self.operation.outcome = None;
        self.operation.progress = None;
        self.operation.waiting = None;
    }

    /// Emits an event on the claims. Its reason is the action followed by `what`, as in `VolumeMoveFailed`.
    pub(super) fn announce(&mut self, kind: &'static str, what: &str, message: &str) {
        let reason = format!("Volume{}{what}", self.operation.action.name());
        let message = format!("{message} (operation {})", self.operation.id);
        self.announcement = Some(Announcement { kind, reason, message });
    }

    /// Returns whether the phase has lasted for `limit`. Otherwise, requests a reconcile for that time.
    pub(super) fn has_lasted(&mut self, limit: Duration) -> bool {
        self.has_passed(self.operation.phase_started, limit)
    }

    /// Waits for a node to be Ready, with its volumes not on hold.
    ///
    /// # Errors
    /// Waits while it is not, and fails once that has lasted for `limit` in this phase.
    pub(super) fn require_ready(&mut self, node: &Object, limit: Option<Duration>) -> Result<(), Obstacle> {
        let name = node.name();
        // A machine that shuts down does not wait for its handover to resume.
        let is_handover = self.operation.origin == Origin::Standby && self.operation.target().is_some();
        let can_abort = matches!(self.operation.phase, Phase::Pending | Phase::Copying | Phase::Stopping);
        let limit = if is_handover && can_abort { Some(Duration::ZERO) } else { limit };
        // A backup would present the old data as the latest, and a move would outdate the newer copy.
        let on_hold = format!("the volumes of node {name} are on hold, because they may be outdated");
        if disk_rollback::is_held(node) {
            return match limit {
                Some(limit) if self.has_lasted(limit) => Err(Obstacle::Fail(on_hold)),
                _ => Err(Obstacle::Wait(on_hold)),
            };
        }
        let waiting = match limit {
            Some(limit) => format!("waiting up to {} s for node {name} to be Ready", limit.as_secs()),
            None => format!("waiting for node {name} to be Ready"),
        };
        // The taints outlast the condition for a moment, in which no pod would fit on the node.
        if node.as_node().is_ready() && !taint::has_failure_taint(node) {
            // The field may also hold the text of a step, which is not the controller's to remove.
            self.operation.waiting.take_if(|shown| *shown == waiting || *shown == on_hold);
            return Ok(());
        }
        let transition = condition_field(node, "Ready", "lastTransitionTime");
        let transition = transition.and_then(|time| time.parse::<Timestamp>().ok());
        // The node's own clock may have written it.
        let transition = transition.filter(|time| *time <= self.context.wall);
        let since = transition.map_or(0, Timestamp::as_second).max(self.operation.phase_started);
        match limit {
            Some(limit) if self.has_passed(since, limit) => {
                Err(Obstacle::Fail(format!("node {name} has not been Ready for {} s", limit.as_secs())))
            }
            _ => Err(Obstacle::Wait(waiting)),
        }
    }

    /// A new leader restarts every timer, so that nodes can boot after a power cut of the whole
    /// cluster. A start in the future is ignored, because the clock was set back.
    fn has_passed(&mut self, since: i64, limit: Duration) -> bool {
        let leader_start = self.leader_start.as_second();
        let since = if since <= self.now() { since.max(leader_start) } else { leader_start };
        let Some(left) = time_left(since, limit, self.context.wall) else { return true };
        let deadline = self.context.now + left;
        self.wake_at = Some(self.wake_at.map_or(deadline, |earlier| earlier.min(deadline)));
        false
    }

    /// Adds the transaction to a decision, unless nothing differs from `before`. Returns the new record.
    pub(super) fn propose(mut self, before: &Operation, decision: &mut Decision) -> Operation {
        if let Some(deadline) = self.wake_at {
            decision.wake_at(deadline);
        }
        let mut txn = mem::take(&mut self.txn);
        for (stored, next) in self.edits.values() {
            txn = if *next == stored.object {
                txn.expect(stored.key.clone(), Some(stored.modified))
            } else {
                txn.update(stored.key.clone(), stored.modified, next.to_document())
            };
        }
        if self.operation == *before && txn.writes.is_empty() && self.deletions.is_empty() {
            return self.operation;
        }
        txn = txn.update(self.stored.key.clone(), self.stored.modified, self.operation.to_document());
        if let Some(excess) = excess(&txn) {
            // Nothing of the change takes effect, so the record keeps its phase.
            let waiting = Some(format!("{excess}; shorten the annotations of the claims and of their volumes"));
            let stalled = Operation { waiting, ..before.clone() };
            if stalled != *before {
                let key = self.stored.key.clone();
                decision.propose(Txn::new().update(key, self.stored.modified, stalled.to_document()));
            }
            return stalled;
        }
        for deletion in mem::take(&mut self.deletions) {
            add_step(&mut txn, deletion, MAX_TXN);
        }
        if let Some(Announcement { kind, reason, message }) = &self.announcement {
            let event = Event { kind, reason, message, component: "volume-operation-controller" };
            // The namespace of a terminating claim may be terminating too, and then accepts no event.
            for claim in self.claims().into_iter().filter(|claim| !claim.object.is_terminating()) {
                add_step(&mut txn, event::record(Txn::new(), &claim.object, event, self.context), MAX_TXN);
            }
        }
        decision.propose(txn);
        self.operation
    }
}

/// Returns the time until `limit` has passed since a Unix time, or `None` if it has.
pub(crate) fn time_left(since: i64, limit: Duration, wall: Timestamp) -> Option<Duration> {
    let deadline = Timestamp::from_second(since).ok()?.checked_add(limit).ok()?;
    Duration::try_from(deadline.duration_since(wall)).ok().filter(|left| !left.is_zero())
}
