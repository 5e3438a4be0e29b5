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
//! incrementally, so the cost of a decision depends on the changes and not on the size of the
//! cluster.
//!
//! Invariant: a pod is bound once and never moved, and no node gets more than its
//! `status.allocatable`.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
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
mod resources;
mod rollout_deadlock;
mod select_node;
mod volume_binding;

/// Maximum number of bindings per decision. It only keeps the proposal queue short: the next
/// decision continues.
const MAX_BINDINGS: usize = 256;

/// Maximum number of `Unschedulable` status updates per decision, so that they do not delay
/// bindings.
const MAX_STATUS_UPDATES: usize = 64;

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
    unschedulable: BTreeMap<(usize, usize), (Arc<PodInfo>, String)>,
    bound: usize,
    status_updates: usize,
}

impl Scheduler {
    /// Binds pending pods, and reports why the remaining ones are unschedulable.
    pub fn reconcile(&mut self, objects: &Snapshot, context: &ReconcileContext<'_>) -> Decision {
        self.cache.apply_changes(objects);
        let waiting = mem::take(&mut self.cache.pending);
        let mut pass = SchedulingPass {
            cache: &mut self.cache,
            context,
            decision: Decision::default(),
            assumed: Vec::new(),
            claimed: BTreeSet::new(),
            preempted: PreemptedPods::default(),
            unschedulable: BTreeMap::new(),
            bound: 0,
            status_updates: 0,
        };
        for pod in waiting.values() {
            if pass.bound >= MAX_BINDINGS {
                break;
            }
            pass.schedule_pod(pod);
        }
        let SchedulingPass { decision, assumed, .. } = pass;
        // Undo the assumptions. The next snapshot shows which of them were committed.
        assumed.iter().for_each(|(pod, slot, presence)| self.cache.remove_from_node(pod, *slot, *presence));
        self.cache.pending = waiting;
        decision
    }
}

impl SchedulingPass<'_> {
    fn schedule_pod(&mut self, pod: &Arc<PodInfo>) {
        let (class, constraints) = (&self.cache.classes[pod.class], &self.cache.constraints[pod.constraints]);
        let problem = pod.problem.as_ref().or(class.problem.as_ref()).or(constraints.problem.as_ref()).cloned();
        if let Some(problem) = problem {
            return self.mark_unschedulable(pod, problem, None);
        }
        let objects = self.cache.objects.clone();
        if !pod.host_ports.is_empty()
            && let Some(reason) = load_balancer::host_port_conflict(&pod.stored.object, &pod.host_ports, &objects)
        {
            return self.mark_unschedulable(pod, reason, None);
        }
        let volumes = match PodVolumes::from_pod(&objects, &pod.stored.object) {
            Ok(volumes) => volumes,
            Err(reason) => return self.mark_unschedulable(pod, reason, None),
        };
        if volumes.keys().any(|claim| self.claimed.contains(claim)) {
            return;
        }
        let class_key = (pod.class, pod.constraints);
        if let Some((other, reason)) = self.unschedulable.get(&class_key).filter(|_| volumes.is_empty())
            && other.has_same_spec(pod)
        {
            let reason = reason.clone();
            return self.mark_unschedulable(pod, reason, None);
        }
        let fit_errors = match select_node::select_node(self.cache, pod, &volumes) {
            Ok(slot) => return self.bind(pod, &volumes, slot),
            Err(fit_errors) => fit_errors.to_string(),
        };
        match preemption::find_preemption(self.cache, pod, &volumes, &self.preempted) {
            Some(preemption) => self.preempt(pod, &fit_errors, &preemption),
            None => {
                let is_stuck = rollout_deadlock::is_deadlocked(self.cache, &objects, pod, &volumes);
                let reason = if is_stuck { format!("{fit_errors}; {}", rollout_deadlock::ADVICE) } else { fit_errors };
                if volumes.is_empty() {
                    self.unschedulable.insert(class_key, (Arc::clone(pod), reason.clone()));
                }
                self.mark_unschedulable(pod, reason, None);
            }
        }
    }

    /// Assumes a pod onto a node, which reserves its resources for the rest of the pass.
    fn assume(&mut self, pod: &Arc<PodInfo>, slot: usize, presence: Presence) {
        self.cache.add_to_node(pod, slot, presence);
        self.assumed.push((Arc::clone(pod), slot, presence));
        self.unschedulable.clear();
    }

    fn node(&self, slot: usize) -> Arc<str> {
        let registered = self.cache.nodes[slot].registered.as_ref();
        registered.map(|registered| Arc::clone(&registered.name)).unwrap_or_default()
    }

    fn bind(&mut self, pod: &Arc<PodInfo>, volumes: &PodVolumes<'_>, slot: usize) {
        let mut bound = pod.stored.object.clone();
        bound.set(&["spec", "nodeName"], &*self.node(slot));
        if bound.as_pod().spec().priority().is_none()
            && let Err(error) = priority::admit(&mut bound, &self.cache.objects)
        {
            return self.mark_unschedulable(pod, error.to_string(), None);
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
        self.decision.propose(txn);
        self.bound += 1;
        self.assume(pod, slot, Presence::Active);
    }

    /// Reports a pod as unschedulable, with its nominated node if it is preempting.
    fn mark_unschedulable(&mut self, pod: &PodInfo, reason: String, nominated: Option<&str>) {
        if self.status_updates < MAX_STATUS_UPDATES {
            let txn = unschedulable_update(pod, &reason, nominated, self.context);
            self.status_updates += usize::from(!txn.writes.is_empty());
            self.decision.propose(txn);
        }
        self.decision.explain(&pod.stored.key, reason);
    }

    /// Evicts lower-priority pods so that a pod fits on their node.
    fn preempt(&mut self, pod: &Arc<PodInfo>, fit_errors: &str, preemption: &Preemption) {
        let node = self.node(preemption.slot);
        let reason = format!("{fit_errors}; preempting lower-priority pods on {node}");
        self.assume(pod, preemption.slot, Presence::Nominated);
        if preemption.victims.is_empty() {
            return self.mark_unschedulable(pod, reason, Some(&node));
        }
        let Stored { key, modified, object, .. } = &*pod.stored;
        let mut txn = unschedulable_update(pod, &reason, Some(&node), self.context);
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
            let event =
                Event { kind: "Normal", reason: "Preempted", message: &message, component: "default-scheduler" };
            if !add_step(&mut txn, event::record(step, &terminating, event, self.context), MAX_TXN) {
                break; // The next decision preempts the remaining victims if that is still necessary.
            }
            self.preempted.add(victim);
        }
        self.decision.propose(txn);
        self.decision.explain(key, reason);
    }
}

/// Returns a transaction that sets a pod's `Unschedulable` condition and nominated node. It is
/// empty if both are unchanged.
fn unschedulable_update(pod: &PodInfo, reason: &str, nominated: Option<&str>, context: &ReconcileContext<'_>) -> Txn {
    let before = &pod.stored.object;
    let status = before.as_pod().status();
    if status.condition("PodScheduled").is_some_and(|scheduled| scheduled.message() == Some(reason))
        && status.nominated_node_name() == nominated
    {
        return Txn::new();
    }
    let mut waiting = before.clone();
    let unschedulable = Condition { kind: "PodScheduled", status: "False", reason: "Unschedulable", message: reason };
    set_condition(&mut waiting, unschedulable, context.wall);
    match nominated {
        Some(node) => waiting.set(&["status", NOMINATED], node),
        None => waiting.unset(&["status", NOMINATED]),
    }
    update(Txn::new(), &pod.stored, &waiting)
}

#[cfg(test)]
mod tests;
