//! Scheduler: binds pending pods to nodes.
//!
//! All pending pods are scheduled in one pass against a running total, so two pods never claim the
//! same capacity. A bound pod uses capacity until it has finished, including while it terminates.
//!
//! Feasible nodes are ranked by these criteria, in order:
//!
//! - fewest untolerated `PreferNoSchedule` taints
//! - highest affinity preference
//! - most even topology spread
//! - fewest pods of the same controller in the zone, then on the node
//! - lowest utilisation, or highest for bin packing, with a bonus for nodes that have the pod's
//!   images
//!
//! A decision depends only on the stored objects. Derived state is cached and updated
//! incrementally, and unschedulable pods are parked. The cost of a decision therefore depends on the
//! changes and not on the size of the cluster.
//!
//! Invariant: a pod is bound once and never moved, and no node gets more than its
//! `status.allocatable`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_objects::{
    pod::priority,
    snapshot::{Snapshot, Stored},
    workload::disruption_budget,
};
use quorate_proto::kv::{
    key::Key,
    txn::{MAX_TXN, Txn},
};

use self::{
    cache::SchedulerCache,
    equivalence_class::Presence,
    pod_info::PodInfo,
    preemption::{PreemptedPods, Preemption},
    queue::{Blocker, Verdict},
    volume_binding::PodVolumes,
};
use crate::{
    controllers::load_balancer,
    decision::{Decision, ReconcileContext, add_step},
    object::{
        edit::{Condition, set_condition, update},
        event::{self, Event},
        pod::mark_terminating,
    },
};

mod cache;
mod equivalence_class;
mod filter;
mod image_locality;
mod node_info;
mod pod_info;
mod preemption;
mod queue;
pub(crate) mod rebalance_plan;
mod resources;
mod rollout_deadlock;
mod select_node;
mod volume_binding;

/// Maximum number of bindings per decision. It bounds the backlog that reads and status reports wait
/// for. The next decision continues.
const MAX_BINDINGS: usize = 16;

/// Maximum number of `Unschedulable` status updates per decision, so that they do not delay
/// bindings.
const MAX_STATUS_UPDATES: usize = 16;

/// The source of the scheduler's events.
const COMPONENT: &str = "default-scheduler";

/// The status field that names the node on which a pod is preempting others.
const NOMINATED: &str = "nominatedNodeName";

/// Binds pods to nodes. Caches state derived from the last snapshot.
#[derive(Debug, Default)]
pub struct Scheduler {
    cache: SchedulerCache,
}

/// The state of one scheduling pass.
struct SchedulingPass<'a> {
    cache: &'a mut SchedulerCache,
    context: &'a ReconcileContext<'a>,
    decision: Decision,
    /// Pods that this pass has assumed onto a node, with the node's slot.
    assumed: Vec<(Arc<PodInfo>, usize, Presence)>,
    /// Claims that a binding in this pass writes. Other pods that mount them wait for the next
    /// snapshot.
    claimed: BTreeSet<Key>,
    /// The pods that this pass preempts.
    preempted: PreemptedPods,
    /// For each equivalence class and set of node constraints, an unschedulable pod and its reason.
    /// Cleared whenever a pod is assumed.
    unschedulable: BTreeMap<(usize, usize), (Arc<PodInfo>, String, Blocker)>,
    bound: usize,
}

impl Scheduler {
    /// Returns whether [`Self::reconcile`] may take long, because pods wait or may be unparked.
    #[must_use]
    pub fn has_work(&self, objects: &Snapshot) -> bool {
        !self.cache.queue.is_idle() || self.cache.is_outdated(objects)
    }

    /// Binds pending pods, and reports why the remaining ones are unschedulable.
    pub fn reconcile(&mut self, objects: &Snapshot, context: &ReconcileContext<'_>) -> Decision {
        self.cache.apply_changes(objects);
        let mut pass = SchedulingPass {
            cache: &mut self.cache,
            context,
            decision: Decision::default(),
            assumed: Vec::new(),
            claimed: BTreeSet::new(),
            preempted: PreemptedPods::default(),
            unschedulable: BTreeMap::new(),
            bound: 0,
        };
        let mut retries = Vec::new();
        while pass.bound < MAX_BINDINGS
            && let Some(pod) = pass.cache.queue.pop()
        {
            match pass.schedule_pod(&pod, objects) {
                // A verdict that builds on assumed pods holds only if their bindings commit.
                Some(blocker) if blocker == Blocker::Nodes || pass.assumed.is_empty() => {
                    pass.cache.queue.park(pod, blocker);
                }
                _ => retries.push(pod),
            }
        }
        let SchedulingPass { mut decision, assumed, .. } = pass;
        // Undo the assumptions. The next snapshot shows which of them were committed.
        assumed.iter().for_each(|(pod, slot, presence)| self.cache.remove_from_node(pod, *slot, *presence));
        let queue = &mut self.cache.queue;
        retries.into_iter().for_each(|pod| queue.push(pod));
        for (pod, verdict) in queue.unreported().take(MAX_STATUS_UPDATES) {
            decision.propose(unschedulable_update(pod, verdict, context));
        }
        Decision { reasons: queue.reasons.clone(), ..decision }
    }
}

impl SchedulingPass<'_> {
    /// Tries to place a pod. If it is unschedulable, returns the kind of change that could help.
    fn schedule_pod(&mut self, pod: &Arc<PodInfo>, objects: &Snapshot) -> Option<Blocker> {
        let (reason, blocker) = self.try_place(pod, objects).err()?;
        self.cache.queue.set_verdict(pod, Verdict { reason, nominated: None });
        Some(blocker)
    }

    /// Binds a pod, preempts others for it, or leaves it to the next pass.
    fn try_place(&mut self, pod: &Arc<PodInfo>, objects: &Snapshot) -> Result<(), (String, Blocker)> {
        let blocked = |reason: String| (reason, Blocker::Cluster);
        let (class, constraints) = (&self.cache.classes[pod.class], &self.cache.constraints[pod.constraints]);
        if let Some(problem) = pod.problem.as_ref().or(class.problem.as_ref()).or(constraints.problem.as_ref()) {
            return Err(blocked(problem.clone()));
        }
        if !pod.host_ports.is_empty()
            && let Some(reason) = load_balancer::host_port_conflict(&pod.stored.object, &pod.host_ports, objects)
        {
            return Err(blocked(reason));
        }
        let volumes = PodVolumes::from_pod(objects, &pod.stored.object).map_err(blocked)?;
        if volumes.keys().any(|claim| self.claimed.contains(claim)) {
            self.cache.queue.clear_verdict(pod);
            return Ok(());
        }
        let class_key = (pod.class, pod.constraints);
        if let Some((other, reason, blocker)) = self.unschedulable.get(&class_key).filter(|_| volumes.is_empty())
            && other.has_same_spec(pod)
        {
            return Err((reason.clone(), *blocker));
        }
        let mut reason = match select_node::select_node(self.cache, pod, &volumes) {
            Ok(slot) => return self.bind(pod, &volumes, slot).map_err(blocked),
            Err(fit_errors) => fit_errors.to_string(),
        };
        if let Some(preemption) = preemption::find_preemption(self.cache, pod, &volumes, &self.preempted) {
            self.preempt(pod, &reason, &preemption);
            return Ok(());
        }
        if rollout_deadlock::is_deadlocked(self.cache, objects, pod, &volumes) {
            reason = format!("{reason}; {}", rollout_deadlock::ADVICE);
        }
        let needs_node = volumes.is_empty() && pod.host_ports.is_empty() && self.cache.feasible_nodes(pod).is_empty();
        let blocker = if needs_node { Blocker::Nodes } else { Blocker::Cluster };
        if volumes.is_empty() {
            self.unschedulable.insert(class_key, (Arc::clone(pod), reason.clone(), blocker));
        }
        Err((reason, blocker))
    }

    /// Assumes a pod onto a node, which reserves its resources for the rest of the pass.
    fn assume(&mut self, pod: &Arc<PodInfo>, slot: usize, presence: Presence) {
        self.cache.add_to_node(pod, slot, presence);
        self.assumed.push((Arc::clone(pod), slot, presence));
        self.unschedulable.clear();
        self.cache.queue.unpark_behind(pod);
    }

    fn node(&self, slot: usize) -> Arc<str> {
        let registered = self.cache.nodes[slot].registered.as_ref();
        registered.map(|registered| Arc::clone(&registered.name)).unwrap_or_default()
    }

    fn bind(&mut self, pod: &Arc<PodInfo>, volumes: &PodVolumes<'_>, slot: usize) -> Result<(), String> {
        let registered = self.cache.nodes[slot].registered.as_ref();
        let request = registered.map(|node| volumes.request_external(&node.stored.object)).unwrap_or_default();
        if !request.writes.is_empty() {
            self.claimed.extend(volumes.keys().cloned());
            self.decision.propose(request);
            self.cache.queue.clear_verdict(pod);
            return Ok(());
        }
        let mut bound = pod.stored.object.clone();
        bound.set(&["spec", "nodeName"], &*self.node(slot));
        if bound.as_pod().spec().priority().is_none() {
            priority::admit(&mut bound, &self.cache.objects).map_err(|error| error.to_string())?;
        }
        bound.unset(&["status", NOMINATED]);
        let scheduled = Condition { kind: "PodScheduled", status: "True", reason: "", message: "" };
        set_condition(&mut bound, scheduled, self.context.wall);
        let mut txn = update(Txn::new(), &pod.stored, &bound);
        if let Some(registered) = &self.cache.nodes[slot].registered {
            // Compare the Node. An in-place pod resize also writes the Node, which makes a binding
            // based on the old free capacity stale.
            txn = txn.expect(registered.stored.key.clone(), Some(registered.stored.modified));
            txn = volumes.bind(txn, &registered.stored.object, self.context);
            self.claimed.extend(volumes.keys().cloned());
        }
        let (namespace, name) = (bound.namespace().unwrap_or_default(), bound.name());
        let message = format!("Successfully assigned {namespace}/{name} to {}", self.node(slot));
        let event = Event { kind: "Normal", reason: "Scheduled", message: &message, component: COMPONENT };
        self.decision.propose(event::attach(txn, &pod.stored, event, self.context));
        self.bound += 1;
        self.assume(pod, slot, Presence::Active);
        self.cache.queue.clear_verdict(pod);
        Ok(())
    }

    /// Evicts lower-priority pods so that a pod fits on their node.
    fn preempt(&mut self, pod: &Arc<PodInfo>, fit_errors: &str, preemption: &Preemption) {
        let node = self.node(preemption.slot);
        let reason = format!("{fit_errors}; preempting lower-priority pods on {node}");
        self.assume(pod, preemption.slot, Presence::Nominated);
        let verdict = Verdict { reason, nominated: Some(node) };
        self.cache.queue.set_verdict(pod, verdict.clone());
        if preemption.victims.is_empty() {
            return;
        }
        // The status update is part of the transaction that evicts the victims.
        self.cache.queue.skip_report(pod);
        let Stored { key, modified, object, .. } = &*pod.stored;
        let mut txn = unschedulable_update(pod, &verdict, self.context);
        if txn.compares.is_empty() {
            txn = txn.expect(key.clone(), Some(*modified)); // Preempt only if the pending pod still exists unchanged.
        }
        let message = format!(
            "preempted by pod {}/{} with priority {}",
            object.namespace().unwrap_or_default(),
            object.name(),
            pod.priority.value
        );
        for victim in preemption.victims.iter().rev() {
            let mut terminating = victim.stored.object.clone();
            mark_terminating(&mut terminating, self.context.wall);
            disruption_budget::mark_disrupted(
                &mut terminating,
                disruption_budget::DisruptionReason::Preemption,
                &message,
                self.context.wall,
            );
            let step = update(Txn::new(), &victim.stored, &terminating);
            let event = Event { kind: "Normal", reason: "Preempted", message: &message, component: COMPONENT };
            if !add_step(&mut txn, event::record(step, &terminating, event, self.context), MAX_TXN) {
                break; // The next decision preempts the remaining victims if that is still necessary.
            }
            self.preempted.add(victim);
        }
        self.decision.propose(txn);
    }
}

/// Returns a transaction that sets a pod's `Unschedulable` condition and nominated node. It is
/// empty if both are unchanged.
fn unschedulable_update(pod: &PodInfo, verdict: &Verdict, context: &ReconcileContext<'_>) -> Txn {
    if verdict.is_reported(pod) {
        return Txn::new();
    }
    let (reason, nominated) = (&verdict.reason, verdict.nominated.as_deref());
    let mut waiting = pod.stored.object.clone();
    let unschedulable = Condition { kind: "PodScheduled", status: "False", reason: "Unschedulable", message: reason };
    set_condition(&mut waiting, unschedulable, context.wall);
    match nominated {
        Some(node) => waiting.set(&["status", NOMINATED], node),
        None => waiting.unset(&["status", NOMINATED]),
    }
    let txn = update(Txn::new(), &pod.stored, &waiting);
    if pod.stored.object.condition("PodScheduled").is_some() {
        // The reason changes with every node and pod that comes or goes. The condition has the latest.
        return txn;
    }
    let event = Event { kind: "Warning", reason: "FailedScheduling", message: reason, component: COMPONENT };
    event::attach(txn, &pod.stored, event, context)
}

#[cfg(test)]
mod tests;
