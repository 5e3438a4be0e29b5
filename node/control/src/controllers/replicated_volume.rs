//! Controllers for replicated volumes: their storage class, failover, the replacement of lost copies,
//! growth and deletion. The `persistent_volume` controller and the scheduler provision them.
//!
//! The leader only states wishes: which node serves a volume, and which copy is replaced. The nodes
//! settle through the record which of them may write, so no data depends on these decisions.
//!
//! Invariant: a record whose PersistentVolume does not name its slot belongs to a migration, and is
//! neither switched, replaced nor grown.

use quorate_objects::{
    kinds::STORAGECLASSES,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{
    persistent_volume,
    replicated_volume::{CLASS, ReplicatedVolume, Slot, record::Phase},
};

pub(crate) use self::{
    failover::reconcile as reconcile_failover, lifecycle::reconcile, replacement::reconcile as reconcile_replacement,
};
use super::{identity::ensure, persistent_volume::data_loss_reason};
use crate::{
    decision::{Decision, ReconcileContext},
    object::event::{self, Event},
    state::ClusterState,
};

mod failover;
mod lifecycle;
mod mobility;
mod replacement;

/// The source of these controllers' events.
const COMPONENT: &str = "replicated-volume-controller";

/// Creates the built-in class if no class has its name.
pub(crate) fn reconcile_class(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let objects = state.objects;
    let mut decision = Decision::default();
    if objects.find(&STORAGECLASSES, None, CLASS).is_none() {
        let class = persistent_volume::replicated_class();
        decision.propose_each(ensure(objects, context, &STORAGECLASSES, &class, |_| {}));
    }
    decision
}

/// A replicated volume with its objects.
struct Volume<'a> {
    /// The object that holds `state`.
    stored: &'a Stored,
    state: ReplicatedVolume,
    persistent: &'a Stored,
    claim: Option<&'a Stored>,
}

impl<'a> Volume<'a> {
    /// Looks up the objects of a volume. Returns `None` if no PersistentVolume names its slot.
    fn new(objects: &'a Snapshot, stored: &'a Stored, state: ReplicatedVolume) -> Option<Self> {
        let persistent = state.persistent_volume(objects)?;
        if Slot::of(&persistent.object) != Some(state.slot) {
            return None;
        }
        Some(Self { stored, state, persistent, claim: persistent_volume::bound_claim(objects, &persistent.object) })
    }

    /// Returns the volumes that are neither lost nor being deleted.
    fn list_intact(objects: &'a Snapshot) -> Vec<Self> {
        let volumes =
            ReplicatedVolume::readable(objects).filter_map(|(stored, state)| Self::new(objects, stored, state));
        let is_intact = |volume: &Self| {
            volume.state.record.phase != Phase::Deleting
                && data_loss_reason(objects, &volume.persistent.object).is_none()
        };
        volumes.filter(is_intact).collect()
    }

    /// Returns the name of the node that serves the volume.
    fn serving(&self) -> &'a str {
        persistent_volume::node_name(&self.persistent.object).unwrap_or_default()
    }

    /// Returns the object on which users look for events: the claim, if there is one.
    fn subject(&self) -> &'a Stored {
        self.claim.unwrap_or(self.persistent)
    }

    /// Adds a warning about a change to the transaction that makes it.
    fn announce(&self, txn: Txn, reason: &str, message: &str, context: &ReconcileContext<'_>) -> Txn {
        let event = Event { kind: "Warning", reason, message, component: COMPONENT };
        event::record(txn, &self.subject().object, event, context)
    }

    /// Explains what the volume waits for, and keeps a warning while that lasts.
    fn warn(
        &self,
        objects: &Snapshot,
        reason: &str,
        message: &str,
        context: &ReconcileContext<'_>,
        decision: &mut Decision,
    ) {
        let event = Event { kind: "Warning", reason, message, component: COMPONENT };
        event::report_lasting(decision, objects, self.subject(), event, context);
    }
}

#[cfg(test)]
mod tests;
