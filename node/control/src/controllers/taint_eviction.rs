//! Taint-based eviction.
//!
//! Evicts pods from nodes with `NoExecute` taints that they do not tolerate. A pod without a
//! matching toleration is evicted immediately. `tolerationSeconds` counts from the taint's
//! `timeAdded`. As in Kubernetes, a new leader restarts that timer, because the clock that wrote
//! `timeAdded` may have been behind.
//!
//! Pods get Kubernetes' default toleration of 300 s if their node is unreachable, or if its
//! container runtime is down but its containers still run, as during an engine upgrade. A pod that
//! relies on the default for an unreachable node is displaced in the meantime, so that its
//! replacement starts immediately (see `node/control/src/workload/displacement.rs`). After a cold
//! start of the cluster, displacement waits for slow nodes to boot. It also waits for a daemon that an
//! upgrade restarts. A ready pod stays on a node that only cannot start new containers.
//! The pods of Jobs and those that write to host paths always get the 300 s, and are never displaced.
//! A pod that can run on no other node tolerates both failures without a limit, because an eviction would only
//! discard its container.
//!
//! An evicted pod remains until its agent confirms termination or the Node is deleted. Pods on an
//! unreachable node get a `NodeLost` status. They are removed without confirmation if the user
//! taints the node as out of service, as in Kubernetes. A force-deleted pod is removed as soon as
//! its node fails.
//!
//! Eviction from a healthy node that is leaving the cluster respects PodDisruptionBudgets. Its daemon
//! pods stay until its CSI volumes are released.
//!
//! Invariant: during a mass outage, no pod is evicted because its node failed, unless the user has
//! confirmed that the node is out of service.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    k8s::api::core::v1::{Taint, Toleration},
    kinds::PERSISTENTVOLUMECLAIMS,
    node_fault::NodeFault,
    object::Object,
    pod::{CONTAINERS_ENDED, FORCED, NODE_SHUTDOWN, RUNTIME_NOT_READY},
    snapshot::{Snapshot, Stored},
    upgrade::Upgrade,
};
use quorate_policy::workload::disruption_budget::{self, LEAVING};
use quorate_proto::{
    clock::{Timestamp, time_between},
    kv::txn::Txn,
};
use quorate_storage::{
    csi::OUT_OF_SERVICE, persistent_volume, replicated_volume::Slot, volume_operation::create::Hold,
};

use crate::{
    controllers::node_lifecycle::{
        lost_pod_status::{self, LostPodOutcome},
        mass_outage::NodeLiveness,
    },
    decision::{Decision, ReconcileContext},
    object::{
        edit::update,
        node_affinity::NodeAffinity,
        pod::{force_delete, mark_terminating},
        taint::{self, NO_EXECUTE, NOT_READY, UNREACHABLE, taints, tolerates, tolerations},
    },
    state::ClusterState,
    workload::displacement::{self, RECOVERY_PERIOD},
};

mod leave_order;

/// Default toleration, in seconds, for a node that is unreachable or whose container runtime is down.
const DEFAULT_TOLERATION: i64 = RECOVERY_PERIOD.as_secs().cast_signed();

/// Delay before pods are displaced from a node that has not returned after a cold start. It may be
/// checking its file systems.
pub(super) const BOOT_PERIOD: Duration = Duration::from_secs(180);

/// Delay before pods are displaced from a node whose turn it is in an upgrade. Its containers keep
/// running. The delay is shorter than a trial, because the machine may really have failed.
pub(super) const RESTART_PERIOD: Duration = Duration::from_secs(60);

/// A node from which pods may have to be evicted.
struct TaintedNode<'a> {
    node: &'a Stored,
    /// The taints that cause eviction.
    taints: Vec<Taint>,
    /// Description of the missing heartbeats, or `None` if the node is reachable.
    unreachable: Option<String>,
    /// Whether the node has sent no heartbeat since a cold start of the cluster.
    starting: bool,
    /// Whether an upgrade or a rollback is restarting the node's daemon.
    restarting: bool,
    /// Whether the node is leaving, and its CSI drivers have volumes to release.
    needs_drivers: bool,
}

/// Evicts the pods that do not tolerate the taints of their node.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let is_candidate = |node: &Object| {
        node.as_node().ready_status() == Some("Unknown")
            || node.as_node().taints().any(|taint| taint.effect() == Some(NO_EXECUTE))
    };
    let candidates: Vec<_> = state.objects.nodes().filter(|node| is_candidate(&node.object)).collect();
    if candidates.is_empty() {
        return decision;
    }
    let outage = NodeLiveness::evaluate(state, context);
    let began = state.leader_start_time(context);
    let nodes = candidates.into_iter().map(|node| (node.object.name(), TaintedNode::new(node, &outage, state)));
    let tainted: BTreeMap<&str, TaintedNode<'_>> = nodes.filter(|(_, node)| node.is_affected()).collect();
    let mut recounted = BTreeSet::new();
    let pods = tainted.iter().flat_map(|(name, node)| state.objects.pods_on_node(name).map(move |pod| (pod, node)));
    for (pod, tainted) in pods {
        if tainted.needs_drivers && tainted.is_only_leaving() && leave_order::may_be_driver(state.objects, &pod.object)
        {
            decision.explain(&pod.key, "stays on the leaving node until its CSI volumes are released");
            continue;
        }
        let is_tied = tainted.is_failed() && is_tied_to(&tainted.node.object, &pod.object, state.objects);
        let tolerations = tainted.effective_tolerations(&pod.object, is_tied);
        if !pod.object.is_terminating()
            && tolerations.iter().any(|toleration| toleration.toleration_seconds.is_some())
            && let Some(counted) = taint::restart_timers(&tainted.node.object, began)
        {
            if recounted.insert(tainted.node.object.name()) {
                decision.propose(update(Txn::new(), tainted.node, &counted));
            }
            continue;
        }
        let suspended = outage.mass_outage.as_ref().filter(|_| tainted.is_failed() && !tainted.is_out_of_service());
        let outcome = match suspended {
            _ if pod.object.is_terminating() => LostPodOutcome::Evicted,
            Some(reason) => {
                decision.explain(&pod.key, reason);
                LostPodOutcome::Suspended(reason)
            }
            None => match time_left(&tainted.taints, &tolerations, context.wall) {
                Some(left) if left.is_zero() => LostPodOutcome::Evicted,
                Some(left) => {
                    decision.wake_at(context.now + left);
                    let deadline = context.wall.checked_add(left).unwrap_or(context.wall);
                    match tainted.time_to_displacement(&pod.object, context.wall) {
                        Some(wait) if wait.is_zero() => LostPodOutcome::DisplacedUntil(deadline),
                        Some(wait) => {
                            decision.wake_at(context.now + wait);
                            LostPodOutcome::EvictedAt(deadline)
                        }
                        None => LostPodOutcome::EvictedAt(deadline),
                    }
                }
                None => LostPodOutcome::Tolerated,
            },
        };
        // Compare the Node, so that the transaction fails if the node has reported since the
        // snapshot.
        let node_unchanged = Txn::new().expect(tainted.node.key.clone(), Some(tainted.node.modified));
        let is_forced = || pod.object.annotation(FORCED).is_some() && pod.object.is_terminating();
        if outcome == LostPodOutcome::Evicted && (tainted.is_out_of_service() || tainted.is_failed() && is_forced()) {
            decision.propose(force_delete(node_unchanged, pod, context.wall));
            continue;
        }
        let mut changed = pod.object.clone();
        if outcome == LostPodOutcome::Evicted {
            if pod.object.as_pod().is_active() {
                let why = "Taint manager: deleting due to NoExecute taint";
                disruption_budget::mark_disrupted(
                    &mut changed,
                    disruption_budget::DisruptionReason::Taint,
                    why,
                    context.wall,
                );
            }
            mark_terminating(&mut changed, context.wall);
        } else if let LostPodOutcome::DisplacedUntil(deadline) = outcome {
            displacement::mark(&mut changed, deadline);
        }
        if let Some(outage) = tainted.unreachable.as_ref().filter(|_| !pod.object.as_pod().is_finished()) {
            let why = lost_pod_status::status_message(&pod.object, outage, outcome);
            lost_pod_status::mark_lost(&mut changed, &why, outcome, context.wall);
            decision.explain(&pod.key, why);
        }
        let txn = update(node_unchanged, pod, &changed);
        if outcome == LostPodOutcome::Evicted && tainted.is_only_leaving() {
            match disruption_budget::charge_eviction(txn, &pod.object, state.objects) {
                Ok(txn) => decision.propose(txn),
                Err(forbidden) => decision.explain(&pod.key, forbidden.to_string()),
            }
        } else {
            decision.propose(txn);
        }
    }
    decision
}

impl<'a> TaintedNode<'a> {
    fn new(node: &'a Stored, outage: &NodeLiveness<'_>, state: &ClusterState<'_>) -> Self {
        let mut taints = taints(&node.object);
        let unknown = node.object.as_node().ready_status() == Some("Unknown");
        let name = node.object.name();
        let acted_on = outage.mass_outage.is_some() || taint::find(&node.object, UNREACHABLE, NO_EXECUTE).is_some();
        let silent = unknown && acted_on && outage.has_timed_out(name);
        taints.retain(|taint| taint.effect == NO_EXECUTE || silent && taint.key == OUT_OF_SERVICE);
        let starting = silent && state.previous_leader.is_none() && !state.last_heartbeat.contains_key(name);
        let restarting = silent && Upgrade::is_turn_of(state.objects, &node.object);
        let is_leaving = taints.iter().any(|taint| taint.key == LEAVING);
        let needs_drivers = is_leaving && leave_order::needs_drivers(state.objects, &node.object);
        let unreachable = silent.then(|| outage.timeout_message(name));
        Self { node, taints, unreachable, starting, restarting, needs_drivers }
    }

    const fn is_affected(&self) -> bool {
        !self.taints.is_empty() || self.unreachable.is_some()
    }

    /// Returns whether the node is not ready because of its self-test. Its running pods are unaffected.
    fn only_fails_to_start_containers(&self) -> bool {
        let node = &self.node.object;
        let reason = node.as_node().status().condition("Ready").and_then(|ready| ready.reason());
        let is_unfit = NodeFault::HostUnfit.condition(node).is_some();
        NodeFault::ContainersFailing.condition(node).is_some() && reason == Some(RUNTIME_NOT_READY) && !is_unfit
    }

    /// Returns a pod's tolerations, plus the defaults that apply on this node. A tied pod can run nowhere else.
    fn effective_tolerations(&self, pod: &Object, is_tied: bool) -> Vec<Toleration> {
        let mut all = tolerations(pod);
        if self.only_fails_to_start_containers() && pod.as_pod().is_ready() {
            // The first toleration that matches decides, so this one also overrides a chart's 300 s.
            all.insert(
                0,
                Toleration {
                    key: Some(NOT_READY.to_owned()),
                    operator: Some("Exists".to_owned()),
                    ..Toleration::default()
                },
            );
        }
        let reason = self.node.object.as_node().status().condition("Ready").and_then(|ready| ready.reason());
        let ended = matches!(reason, Some(CONTAINERS_ENDED | NODE_SHUTDOWN));
        let waits_for_runtime = !ended || is_tied || displacement::keeps_its_place(pod);
        for (key, applies) in [(NOT_READY, waits_for_runtime), (UNREACHABLE, true)] {
            let taint = self.taints.iter().find(|taint| taint.key == key && applies);
            if taint.is_some_and(|taint| !all.iter().any(|toleration| tolerates(toleration, taint))) {
                all.push(Toleration {
                    key: Some(key.to_owned()),
                    operator: Some("Exists".to_owned()),
                    toleration_seconds: (!is_tied).then_some(DEFAULT_TOLERATION),
                    ..Toleration::default()
                });
            }
        }
        all
    }

    /// Returns the time until a pod is displaced, or `None` if it stays a replica until it is
    /// evicted. A pod with its own toleration is never displaced.
    fn time_to_displacement(&self, pod: &Object, wall: Timestamp) -> Option<Duration> {
        let taint = self.taints.iter().find(|taint| taint.key == UNREACHABLE && self.unreachable.is_some())?;
        if !displacement::is_replaceable(pod) || tolerations(pod).iter().any(|own| tolerates(own, taint)) {
            return None;
        }
        let delay = if pod.as_pod().is_displaced() {
            Duration::ZERO
        } else if self.starting {
            BOOT_PERIOD
        } else if self.restarting {
            RESTART_PERIOD
        } else {
            Duration::ZERO
        };
        Some(delay.saturating_sub(taint_age(taint, wall)))
    }

    /// Returns whether the node is unreachable and tainted as out of service. The user has then
    /// confirmed that its pods have stopped.
    fn is_out_of_service(&self) -> bool {
        self.unreachable.is_some() && self.taints.iter().any(|taint| taint.key == OUT_OF_SERVICE)
    }

    /// Returns whether pods are evicted only because the node is leaving the cluster.
    fn is_only_leaving(&self) -> bool {
        self.unreachable.is_none() && self.taints.iter().all(|taint| taint.key == LEAVING)
    }

    /// Returns whether the node has failed, as opposed to being tainted by a user.
    fn is_failed(&self) -> bool {
        self.unreachable.is_some() || self.taints.iter().any(|taint| taint.key == UNREACHABLE || taint.key == NOT_READY)
    }
}

/// Returns whether a pod's volumes or its selectors rule out every node but its own.
fn is_tied_to(node: &Object, pod: &Object, objects: &Snapshot) -> bool {
    let claims =
        pod.as_pod().named_claims().filter_map(|name| objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name));
    let volumes: Vec<&Object> =
        claims.filter_map(|claim| objects.named_volume(&claim.object)).map(|volume| &volume.object).collect();
    // A replicated volume fails over by itself, and a restore or a failover holds the claim while it takes it away.
    let is_moving = |name| {
        let claim = objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name);
        claim.is_none_or(|claim| Hold::of(&claim.object).is_some())
    };
    if volumes.iter().any(|volume| Slot::of(volume).is_some()) || pod.as_pod().named_claims().any(is_moving) {
        return false;
    }
    let Ok(affinity) = NodeAffinity::from_pod(pod) else { return false };
    let fits = |node: &Object| {
        let has_volumes = volumes.iter().all(|volume| persistent_volume::is_accessible_from(volume, node));
        has_volumes && affinity.selects(node) && affinity.allows(node)
    };
    let mut others = objects.nodes().map(|other| &other.object).filter(|other| other.name() != node.name());
    fits(node) && !others.any(fits)
}

/// Returns the time until a pod must be evicted, or `None` if it tolerates the taints indefinitely.
fn time_left(taints: &[Taint], tolerations: &[Toleration], wall: Timestamp) -> Option<Duration> {
    let left = |taint: &Taint| {
        let Some(toleration) = tolerations.iter().find(|toleration| tolerates(toleration, taint)) else {
            return Some(Duration::ZERO);
        };
        let allowed = Duration::from_secs(toleration.toleration_seconds?.max(0).unsigned_abs());
        Some(allowed.saturating_sub(taint_age(taint, wall)))
    };
    taints.iter().filter_map(left).min()
}

/// Returns the time since a taint was added.
fn taint_age(taint: &Taint, wall: Timestamp) -> Duration {
    // The Kubernetes types have the timestamps of another release of jiff.
    let added = taint.time_added.as_ref().and_then(|added| Timestamp::from_nanosecond(added.0.as_nanosecond()).ok());
    time_between(added.unwrap_or(wall), wall)
}

#[cfg(test)]
mod tests;
