//! Replacement of the copies of replicated volumes that are lost for a long time or for good.
//!
//! The controller requests a spare, and the node of the surviving copy carries that out. Until then the
//! request is withdrawn if the lost copy returns. A new leader restarts the timers, because the clock
//! that wrote their timestamps may have been behind.
//!
//! Invariant: a copy with data is replaced only while the other one is current and serves the volume.

use std::{fmt, time::Duration};

use quorate_objects::object::Object;
use quorate_proto::{
    clock::{Timestamp, rfc3339, time_between},
    kv::txn::Txn,
};
use quorate_storage::{
    persistent_volume::COPY_FAILED,
    replicated_volume::{
        Health, ReplicatedVolume,
        record::{MAX_RETIRED, Phase, Record, Replacement, Replica, RequestError},
    },
};

use super::Volume;
use crate::{
    controllers::persistent_volume::{ReplicaError, ReplicaPlacer},
    decision::{Decision, ReconcileContext},
    object::{
        edit::update,
        taint::{self, NO_SCHEDULE, NOT_READY, UNREACHABLE},
    },
    state::ClusterState,
};

/// Time for which a node may be not ready, or its copy failed, before the copy is replaced. A reboot
/// takes less, and a returning copy needs only the changed blocks.
const LOSS_PERIOD: Duration = Duration::from_secs(600);

/// The reason why a copy is not usable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Deleted,
    Leaving,
    NotReady,
    Failed,
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Deleted => "the node has been deleted",
            Self::Leaving => "the node is leaving the cluster",
            Self::NotReady => "the node is not ready",
            Self::Failed => "the copy has failed",
        })
    }
}

/// The state of one pass over all volumes.
struct Pass<'a> {
    state: &'a ClusterState<'a>,
    context: &'a ReconcileContext<'a>,
    /// Created on first use, because most passes need none.
    placer: Option<ReplicaPlacer<'a>>,
    /// Whether this pass has chosen a spare. The next choice must see the space that it takes.
    has_chosen: bool,
    decision: Decision,
}

/// Requests and withdraws replacements.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut pass = Pass { state, context, placer: None, has_chosen: false, decision: Decision::default() };
    for volume in Volume::list_intact(state.objects) {
        let failed_since = pass.track_failure(&volume);
        match &volume.state.record.replacement {
            Some(replacement) => pass.review(&volume, replacement),
            None => pass.replace_lost_copy(&volume, failed_since),
        }
    }
    pass.decision
}

impl Pass<'_> {
    /// Returns since when a copy has been failed, and stores that, because reports have no time.
    fn track_failure(&mut self, volume: &Volume<'_>) -> Option<Timestamp> {
        const PATH: [&str; 3] = ["metadata", "annotations", COPY_FAILED];
        let mut replicas = volume.state.record.replicas.iter();
        let failed = replicas.find(|replica| volume.state.health(&replica.node) == Some(Health::Failed));
        let stored = volume.persistent.object.annotation(COPY_FAILED);
        if failed.is_none() && stored.is_none() {
            return None;
        }
        let mut next = volume.persistent.object.clone();
        if let Some(failed) = failed {
            let prefix = format!("{} ", failed.generation);
            let since = stored.and_then(|stored| stored.strip_prefix(&prefix)?.parse::<Timestamp>().ok());
            // A time in the future means that the clock was set back.
            if since.is_some_and(|since| since <= self.context.wall) {
                return since;
            }
            next.set(&PATH, format!("{prefix}{}", rfc3339(self.context.wall)));
        } else {
            next.unset(&PATH);
        }
        self.decision.propose(update(Txn::new(), volume.persistent, &next));
        None
    }

    fn loss(&self, volume: &Volume<'_>, node: &str) -> Option<Loss> {
        match self.state.objects.existing_node(node) {
            None => Some(Loss::Deleted),
            Some(found) if found.is_terminating() => Some(Loss::Leaving),
            Some(found) if !found.as_node().is_ready() => Some(Loss::NotReady),
            Some(_) => (volume.state.health(node) == Some(Health::Failed)).then_some(Loss::Failed),
        }
    }

    /// Withdraws a request if the lost copy has returned, or the spare's node is lost too.
    fn review(&mut self, volume: &Volume<'_>, replacement: &Replacement) {
        let spare = self.state.objects.existing_node(&replacement.spare.node);
        let is_spare_usable = spare.is_some_and(|node| node.as_node().is_ready() && !node.is_terminating());
        if is_spare_usable && self.loss(volume, &replacement.lost).is_some() {
            let survivor = &volume.state.record.peer(&replacement.lost).node;
            let message = format!("waiting for node {survivor} to replace the copy on node {}", replacement.lost);
            self.decision.explain(&volume.persistent.key, message);
            return;
        }
        let mut next = volume.state.clone();
        next.record.replacement = None;
        self.decision.propose(next.update(volume.stored));
    }

    fn replace_lost_copy(&mut self, volume: &Volume<'_>, failed_since: Option<Timestamp>) {
        for replica in &volume.state.record.replicas {
            let lost = replica.node.as_str();
            let Some(loss) = self.loss(volume, lost) else { continue };
            let is_lasting = match loss {
                Loss::Deleted | Loss::Leaving => true,
                Loss::NotReady => self.has_lasted(self.state.objects.existing_node(lost).and_then(not_ready_since)),
                Loss::Failed => self.has_lasted(failed_since),
            };
            if is_lasting && let Some(survivor) = survivor(self.state, volume, lost) {
                return self.request(volume, lost, loss, survivor);
            }
        }
    }

    /// Returns whether [`LOSS_PERIOD`] has passed, and otherwise sets a deadline.
    fn has_lasted(&mut self, since: Option<Timestamp>) -> bool {
        let Some(since) = since else { return false };
        let elapsed = time_between(since, self.context.wall);
        let left = LOSS_PERIOD.saturating_sub(elapsed.min(self.context.now.since(self.state.leading_since)));
        if !left.is_zero() {
            self.decision.wake_at(self.context.now + left);
        }
        left.is_zero()
    }

    fn request(&mut self, volume: &Volume<'_>, lost: &str, loss: Loss, survivor: &Object) {
        if self.has_chosen {
            return;
        }
        match self.with_spare(volume, lost, survivor) {
            Ok((next, spare)) => {
                self.has_chosen = true;
                let message = format!("Replacing the copy on node {lost} with one on node {spare}, because {loss}");
                let txn = next.update(volume.stored);
                self.decision.propose(volume.announce(txn, "ReplacingCopy", &message, self.context));
            }
            Err(error) => {
                let message = format!("the copy on node {lost} must be replaced, because {loss}, but {error}");
                volume.warn(self.state.objects, "ReplacementBlocked", &message, self.context, &mut self.decision);
            }
        }
    }

    /// Returns the volume's next state, and the name of the spare's node.
    fn with_spare(
        &mut self,
        volume: &Volume<'_>,
        lost: &str,
        survivor: &Object,
    ) -> Result<(ReplicatedVolume, String), ReplicaError> {
        let objects = self.state.objects;
        let random = self.context.random;
        let mut next = volume.state.clone();
        let placer = self.placer.get_or_insert_with(|| ReplicaPlacer::new(objects));
        let claim = volume.claim.map(|claim| &claim.object);
        let lost_copy = volume.state.record.replica(lost).ok_or_else(|| RequestError::NoCopy(lost.to_owned()))?;
        let node = placer.choose_spare(claim, survivor, lost_copy, next.record.size_bytes)?.object.name();
        let spare = Replica::new(node, random.number());
        if next.record.phase == Phase::Unformatted {
            next.record = recreate(&next.record, Replica::new(survivor.name(), random.number()), spare)?;
            next.reports.clear();
        } else {
            next.record.request_replacement(lost, spare)?;
        }
        Ok((next, node.to_owned()))
    }
}

/// Returns the node of the other copy, if the one on `lost` can be given up. Otherwise the failover
/// controller explains what the volume waits for.
fn survivor<'a>(state: &ClusterState<'a>, volume: &Volume<'_>, lost: &str) -> Option<&'a Object> {
    let name = volume.state.record.peer(lost).node.as_str();
    let node = state.objects.existing_node(name).filter(|node| node.as_node().is_ready())?;
    let has_data = volume.serving() == name && volume.state.can_serve(name);
    let is_new = volume.state.record.phase == Phase::Unformatted && !node.is_terminating();
    ((has_data || is_new) && volume.state.health(name) != Some(Health::Failed)).then_some(node)
}

/// Returns the time of a node's failure taint. Unlike that of its condition, it is on the leader's clock.
fn not_ready_since(node: &Object) -> Option<Timestamp> {
    let found = [UNREACHABLE, NOT_READY].into_iter().find_map(|key| taint::find(node, key, NO_SCHEDULE))?;
    found.time_added()?.parse().ok()
}

/// Returns the record of a new volume that takes the place of an unformatted one. Both copies are new,
/// because only two new copies can skip the first synchronisation.
fn recreate(old: &Record, first: Replica, second: Replica) -> Result<Record, RequestError> {
    let retired: Vec<Replica> = old.retired.iter().chain(&old.replicas).cloned().collect();
    if retired.len() > MAX_RETIRED {
        return Err(RequestError::TooManyRetired);
    }
    Ok(Record { term: old.term.saturating_add(1), retired, ..Record::new(first, second, old.size_bytes)? })
}
