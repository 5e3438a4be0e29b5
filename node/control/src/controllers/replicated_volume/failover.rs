//! Failover of replicated volumes and their pods.
//!
//! It has two level-triggered steps. If the serving node cannot serve and the other one can, the
//! PersistentVolume is pointed at the other node. The pods that are then on the wrong node are deleted,
//! whatever they tolerate, so that their controllers replace them. Deleting a pod that may still run is
//! safe, because only one node can have a write acknowledged.
//!
//! Invariant: no pod is deleted whose replacement could not run on the serving node. While such a pod is
//! active, its volume stays, unless the node has lost its right to the volume for good.

use std::{fmt, time::Duration};

use quorate_objects::{
    kinds::NODES,
    node_role,
    object::Object,
    pod::{CONTAINERS_ENDED, NODE_SHUTDOWN},
    snapshot::Stored,
    upgrade::Upgrade,
};
use quorate_policy::workload::disruption_budget::{self, DisruptionReason};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{persistent_volume, replicated_volume::Health, volume_operation::LOCK};

use super::{COMPONENT, Volume, mobility};
use crate::{
    controllers::{
        node_lifecycle::mass_outage::NodeLiveness,
        taint_eviction::{BOOT_PERIOD, RESTART_PERIOD},
    },
    decision::{Decision, ReconcileContext},
    object::{
        edit::{condition_field, update},
        event::{self, Event},
        pod::{force_delete, mark_terminating},
        taint::{self, NO_EXECUTE, NOT_READY},
    },
    state::ClusterState,
};

/// The least time without heartbeats before a failover. It outlasts a restart of the daemon, and delays
/// no pod, because a standby takes over only 10 s after it has noticed the loss of its link.
const MIN_SILENCE: Duration = Duration::from_secs(12);

/// Number of heartbeat intervals after which a worker is overdue. Its Node stays ready for twice as long.
const OVERDUE_HEARTBEATS: u32 = 2;

/// The reason why a node should no longer serve a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Deleted,
    Replaced,
    OtherForced,
    Deposed,
    CopyFailed,
    Silent,
    NotReady,
    Leaving,
}

impl Cause {
    /// Returns whether a pod that stays on the node could not get the volume back by waiting.
    const fn is_final(self) -> bool {
        matches!(self, Self::Deleted | Self::Replaced | Self::OtherForced)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Deleted => "has been deleted",
            Self::Replaced => "no longer has a copy",
            Self::OtherForced => "was overruled by a forced promotion",
            Self::Deposed => "has a copy that may lack writes",
            Self::CopyFailed => "has a failed copy",
            Self::Silent => "is unreachable",
            Self::NotReady => "is not ready",
            Self::Leaving => "is leaving the cluster",
        })
    }
}

/// The state of one pass over all volumes.
struct Failover<'a> {
    state: &'a ClusterState<'a>,
    context: &'a ReconcileContext<'a>,
    liveness: NodeLiveness<'a>,
    decision: Decision,
}

/// Moves volumes and their pods away from nodes that cannot serve them.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let volumes = Volume::list_intact(state.objects);
    if volumes.is_empty() {
        return Decision::default();
    }
    let liveness = NodeLiveness::evaluate(state, context);
    let mut pass = Failover { state, context, liveness, decision: Decision::default() };
    for volume in &volumes {
        match pass.cause(volume) {
            Some(cause) => pass.fail_over(volume, cause),
            None => pass.delete_stranded_pods(volume),
        }
    }
    pass.decision
}

impl<'a> Failover<'a> {
    /// Returns why the serving node should give up a volume.
    fn cause(&mut self, volume: &Volume<'_>) -> Option<Cause> {
        let serving = volume.serving();
        let record = &volume.state.record;
        let Some(node) = self.state.objects.existing_node(serving) else { return Some(Cause::Deleted) };
        if record.replica(serving).is_none() {
            return Some(Cause::Replaced);
        }
        let other = record.peer(serving).node.as_str();
        if record.is_forced(other) {
            Some(Cause::OtherForced)
        } else if !record.may_promote(serving) && record.may_promote(other) {
            Some(Cause::Deposed)
        } else if volume.state.health(serving) == Some(Health::Failed) {
            Some(Cause::CopyFailed)
        } else if self.is_silent(node, volume.state.health(other)) {
            Some(Cause::Silent)
        } else if self.has_stopped_pods(volume, node) {
            Some(Cause::NotReady)
        } else {
            // The pods of a leaving node are evicted as their budgets allow, and operations may finish.
            let is_locked = volume.claim.is_some_and(|claim| claim.object.annotation(LOCK).is_some());
            let is_free = !is_locked && !record.is_forced(serving);
            (node.is_terminating() && is_free && self.pods_on(volume, serving).is_empty()).then_some(Cause::Leaving)
        }
    }

    /// Returns whether a serving node has been silent for long enough, and otherwise sets a deadline.
    fn is_silent(&mut self, node: &Object, peer_health: Option<Health>) -> bool {
        let silence = self.liveness.silence(node.name());
        let mut limit = if peer_health == Some(Health::Current) {
            // The peer has lost its link too, so there is no need to wait until the node times out.
            self.overdue_after(node)
        } else {
            self.liveness.timeout(node.name())
        };
        limit = limit.max(MIN_SILENCE);
        if self.state.previous_leader.is_none() && !self.state.last_heartbeat.contains_key(node.name()) {
            // After a cold start, the machine may be booting, and the reports date from before.
            limit = limit.max(BOOT_PERIOD);
        }
        if silence >= limit && self.is_upgrading(node) {
            limit = limit.max(RESTART_PERIOD);
        }
        if silence < limit {
            self.decision.wake_at(self.context.now + limit.saturating_sub(silence));
        }
        silence >= limit && self.liveness.mass_outage.is_none()
    }

    fn is_upgrading(&self, node: &Object) -> bool {
        Upgrade::is_turn_of(self.state.objects, node)
    }

    /// Returns the time without heartbeats after which a node is not expected to confirm anything.
    fn overdue_after(&self, node: &Object) -> Duration {
        if node_role::worker_lost_after(node).is_some() {
            node_role::heartbeat_interval(node) * OVERDUE_HEARTBEATS
        } else {
            // A lost leader can slow the elections down, which also lengthens the timeout of members.
            self.liveness.timeout(node.name()).min(MIN_SILENCE)
        }
    }

    fn is_overdue(&self, node: &Object) -> bool {
        self.liveness.silence(node.name()) >= self.overdue_after(node)
    }

    /// Returns whether a node has been not ready for a while, and runs no pod on the volume. While only
    /// its runtime is down, the containers keep working, and the node could not stop them.
    fn has_stopped_pods(&self, volume: &Volume<'_>, node: &Object) -> bool {
        if node.as_node().ready_status() != Some("False") || taint::find(node, NOT_READY, NO_EXECUTE).is_none() {
            return false;
        }
        let have_ended = matches!(condition_field(node, "Ready", "reason"), Some(CONTAINERS_ENDED | NODE_SHUTDOWN));
        have_ended || !self.pods_on(volume, node.name()).iter().any(|pod| pod.object.as_pod().is_active())
    }

    /// Points a volume at the other node, or explains why it stays.
    fn fail_over(&mut self, volume: &Volume<'_>, cause: Cause) {
        let serving = volume.serving();
        match self.target(volume, cause) {
            Ok(target) => {
                let mut assigned = volume.persistent.object.clone();
                persistent_volume::assign(&mut assigned, target);
                let message = format!("Failing over to node {}, because node {serving} {cause}", target.name());
                let txn = update(Txn::new(), volume.persistent, &assigned);
                self.decision.propose(volume.announce(txn, "FailedOver", &message, self.context));
            }
            Err(obstacle) => {
                let message = format!("node {serving} {cause}, and the volume cannot fail over: {obstacle}");
                volume.warn(self.state.objects, "FailoverBlocked", &message, self.context, &mut self.decision);
            }
        }
    }

    /// Returns the node that can take over a volume with its pods, or what is in the way.
    fn target(&self, volume: &Volume<'_>, cause: Cause) -> Result<&'a Object, String> {
        let objects = self.state.objects;
        let serving = volume.serving();
        let record = &volume.state.record;
        // After a replacement, neither copy is on the serving node.
        let name = if record.replica(serving).is_none() { &record.owner } else { &record.peer(serving).node };
        let target = self.available_node(name).ok_or_else(|| format!("node {name} is not ready"))?;
        if !volume.state.can_serve(name) || volume.state.health(name) == Some(Health::Failed) {
            return Err(format!("the copy on node {name} is not known to be current"));
        }
        if cause == Cause::Leaving && target.is_terminating() {
            return Err(format!("node {name} is leaving too"));
        }
        if cause.is_final() {
            return Ok(target);
        }
        for pod in self.pods_on(volume, serving).into_iter().filter(|pod| pod.object.as_pod().is_active()) {
            if let Some(obstacle) = mobility::obstacle(objects, &pod.object, target, cause == Cause::Silent) {
                return Err(format!("pod {} cannot run on node {name}, because {obstacle}", pod.object.name()));
            }
        }
        Ok(target)
    }

    /// Deletes the pods of a volume that are not on its serving node.
    fn delete_stranded_pods(&mut self, volume: &Volume<'_>) {
        let objects = self.state.objects;
        let Some(target) = self.available_node(volume.serving()) else { return };
        let context = self.context;
        for pod in self.pods(volume) {
            let Some(name) = pod.object.as_pod().node_name().filter(|name| *name != target.name()) else { continue };
            // The garbage collector deletes the pods of a deleted node.
            let Some(node) = objects.find(&NODES, None, name) else { continue };
            let is_silent = self.is_overdue(&node.object);
            let served = format!("volume {} is served by node {}", volume.state.volume, target.name());
            if let Some(obstacle) = mobility::obstacle(objects, &pod.object, target, is_silent) {
                self.decision.explain(&pod.key, format!("{served}, and the pod cannot follow, because {obstacle}"));
                continue;
            }
            if pod.object.is_terminating() && !is_silent {
                self.decision.wake_at(context.now + self.time_until_overdue(&node.object));
                continue;
            }
            let message = format!("Deleting the pod, because {served}");
            let mut disrupted = pod.object.clone();
            disruption_budget::mark_disrupted(&mut disrupted, DisruptionReason::Taint, &message, context.wall);
            let txn = Txn::new().expect(volume.persistent.key.clone(), Some(volume.persistent.modified));
            let txn = if is_silent {
                // Compare the Node, so that the transaction fails if the node has reported since.
                let txn = txn.expect(node.key.clone(), Some(node.modified));
                force_delete(txn, &pod.with_object(disrupted), context.wall)
            } else {
                mark_terminating(&mut disrupted, context.wall);
                update(txn, pod, &disrupted)
            };
            let event = Event { kind: "Warning", reason: "FailedOver", message: &message, component: COMPONENT };
            self.decision.propose(event::attach(txn, pod, event, context));
        }
    }

    fn time_until_overdue(&self, node: &Object) -> Duration {
        self.overdue_after(node).saturating_sub(self.liveness.silence(node.name()))
    }

    /// Returns a node if it is ready and sends heartbeats.
    fn available_node(&self, name: &str) -> Option<&'a Object> {
        self.state.objects.existing_node(name).filter(|node| node.as_node().is_ready() && !self.is_overdue(node))
    }

    /// Returns the unfinished pods that use a volume.
    fn pods(&self, volume: &Volume<'_>) -> Vec<&'a Stored> {
        let Some(claim) = volume.claim else { return Vec::new() };
        let pods = self.state.objects.pods_using_claim(&claim.object).map(AsRef::as_ref);
        pods.filter(|pod: &&Stored| !pod.object.as_pod().is_finished()).collect()
    }

    fn pods_on(&self, volume: &Volume<'_>, node: &str) -> Vec<&'a Stored> {
        let mut pods = self.pods(volume);
        pods.retain(|pod| pod.object.as_pod().node_name() == Some(node));
        pods
    }
}
