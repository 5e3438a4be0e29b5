//! Scheduler: binds pending pods to nodes.
//!
//! All pending pods are scheduled in one pass against a running total, so two pods never claim the
//! same capacity. A bound pod uses capacity until it has finished, including while it terminates.
//!
//! Feasible nodes are ranked by these criteria, in order:
//!
//! - no switch of the pod's replicated volumes
//! - enough free disk space for the pod's new local volumes
//! - fewest untolerated `PreferNoSchedule` taints, of which a failing self-test is one
//! - highest affinity preference
//! - most even topology spread
//! - fewest pods of the same controller in the zone, then on the node
//! - lowest utilisation, or highest for bin packing, with a bonus for nodes that have the pod's
//!   images
//!
//! Apart from the rate limit on device searches, a decision depends only on the stored objects.
//! Derived state is cached and updated incrementally, and unschedulable pods are parked. The cost of
//! a decision therefore depends on the changes and not on the size of the cluster.
//!
//! Invariant: a pod is bound once and never moved, and no node gets more than its
//! `status.allocatable`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
};

use quorate_objects::{
    backstop::{self, Component},
    pod::priority,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::admission::admit_writes;
use quorate_policy::workload::disruption_budget;
use quorate_proto::kv::{
    key::Key,
    txn::{MAX_OPERATIONS, MAX_TXN, Txn},
};

use self::{
    cache::SchedulerCache,
    device_allocation::{Allocation, PodDevices},
    device_throttle::DeviceThrottle,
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
        edit::{Condition, mark_observed, set_condition, update},
        event::{self, Event},
        pod::mark_terminating,
    },
    spec_error::SpecError,
};

mod cache;
mod device_allocation;
mod device_index;
mod device_throttle;
pub(crate) mod diagnosis;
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
pub(crate) mod simulation;
pub(crate) mod standby_images;
mod volume_binding;

/// Maximum number of bindings per decision. It bounds the backlog that reads and status reports wait
/// for. The next decision continues.
const MAX_BINDINGS: usize = 16;

/// Maximum number of `Unschedulable` status updates per decision, so that they do not delay
/// bindings.
const MAX_STATUS_UPDATES: usize = 16;

/// The source of the scheduler's events.
const COMPONENT: &str = "default-scheduler";

/// The status field that names the node on which a pod is preempting others, or waits for a volume.
const NOMINATED: &str = "nominatedNodeName";

/// The reason of a pod that [`DeviceThrottle`] puts off before its first attempt.
const THROTTLED: &str = "waiting for its turn, because the resource claims of its namespace exceed their share of the \
                         scheduler's time: use fewer pending pods or cheaper device selectors";

/// Binds pods to nodes. Caches state derived from the last snapshot.
#[derive(Debug, Default)]
pub struct Scheduler {
    cache: SchedulerCache,
    throttle: DeviceThrottle,
}

/// The state of one scheduling pass.
struct SchedulingPass<'a> {
    cache: &'a mut SchedulerCache,
    throttle: &'a mut DeviceThrottle,
    context: &'a ReconcileContext<'a>,
    decision: Decision,
    /// Pods that this pass has assumed onto a node.
    assumed: Vec<AssumedPod>,
    /// Claims and ResourceSlices that a binding in this pass writes. Other pods that need them wait
    /// for the next snapshot.
    claimed: BTreeSet<Key>,
    /// Whether a binding in this pass may create replicated volumes.
    has_placed_replicas: bool,
    /// The pods that this pass preempts.
    preempted: PreemptedPods,
    /// The latest unschedulable pod of each shape. Cleared whenever a pod is assumed.
    unschedulable: BTreeMap<PodShape, FailedAttempt>,
    /// The number of bindings that this pass has proposed, or has put off until the next snapshot.
    bound: usize,
}

/// A pod that counts against a node until the end of the pass.
struct AssumedPod {
    pod: Arc<PodInfo>,
    /// The node's slot.
    slot: usize,
    presence: Presence,
}

/// The slots of a pod's equivalence class and node constraints.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PodShape {
    class: usize,
    constraints: usize,
}

/// A pod that fitted on no node in this pass.
struct FailedAttempt {
    pod: Arc<PodInfo>,
    result: Unschedulable,
}

/// The result for a pod that stays pending.
#[derive(Clone)]
struct Unschedulable {
    /// The message of the pod's `PodScheduled` condition.
    reason: String,
    /// The kind of change that could help.
    blocker: Blocker,
}

impl Unschedulable {
    /// Creates the result for a cause that lies in the pod or in the objects that it references.
    fn on_every_node(cause: impl Display) -> Self {
        Self { reason: cause.to_string(), blocker: Blocker::Cluster }
    }

    /// Creates the result for a cause that lies in the pod's resource claims or their devices.
    fn for_devices(cause: impl Display) -> Self {
        Self { reason: cause.to_string(), blocker: Blocker::Devices }
    }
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
            throttle: &mut self.throttle,
            context,
            decision: Decision::default(),
            assumed: Vec::new(),
            claimed: BTreeSet::new(),
            has_placed_replicas: false,
            preempted: PreemptedPods::default(),
            unschedulable: BTreeMap::new(),
            bound: 0,
        };
        let mut retries = Vec::new();
        while pass.bound < MAX_BINDINGS
            && let Some(pod) = pass.cache.queue.pop()
        {
            // The cache has left out the pods that the backstop skips, so this always runs.
            let attempt = backstop::run_on(Component::Scheduler, &pod.stored, || pass.schedule_pod(&pod, objects));
            match attempt.flatten() {
                // A verdict that builds on assumed pods holds only if their bindings commit.
                Some(blocker) if blocker == Blocker::Nodes || pass.assumed.is_empty() => {
                    pass.cache.queue.park(pod, blocker);
                }
                _ => retries.push(pod),
            }
        }
        let SchedulingPass { mut decision, assumed, .. } = pass;
        // Undo the assumptions. The next snapshot shows which of them were committed.
        for AssumedPod { pod, slot, presence } in assumed {
            self.cache.remove_from_node(&pod, slot, presence);
        }
        self.cache.devices.assumed.clear();
        if let Some(retry_at) = self.throttle.end_pass(context.now) {
            decision.wake_at(retry_at);
        }
        let queue = &mut self.cache.queue;
        retries.into_iter().for_each(|pod| queue.push(pod));
        for (pod, verdict) in queue.unreported().take(MAX_STATUS_UPDATES) {
            decision.propose(unschedulable_update(pod, verdict, context));
        }
        let mut decision = Decision { reasons: queue.reasons.clone(), ..decision };
        for pod in &self.cache.skipped {
            decision.explain(pod, backstop::SKIPPED);
        }
        decision
    }
}

impl SchedulingPass<'_> {
    /// Tries to place a pod. If it is unschedulable, returns the kind of change that could help.
    fn schedule_pod(&mut self, pod: &Arc<PodInfo>, objects: &Snapshot) -> Option<Blocker> {
        if !self.throttle.admit(pod, self.context.now) {
            self.cache.queue.explain_delay(pod, THROTTLED);
            return None;
        }
        let mut devices = PodDevices::default();
        let placed = self.try_place(pod, objects, &mut devices);
        self.throttle.charge(pod, devices.work(), self.context.now);
        let Unschedulable { reason, blocker } = placed.err()?;
        self.cache.queue.set_verdict(pod, Verdict { reason, nominated: None });
        Some(blocker)
    }

    /// Binds a pod, preempts others for it, or leaves it to the next pass.
    fn try_place<'s>(
        &mut self,
        pod: &Arc<PodInfo>,
        objects: &'s Snapshot,
        devices: &mut PodDevices<'s>,
    ) -> Result<(), Unschedulable> {
        if let Some(error) = self.spec_error(pod) {
            return Err(Unschedulable::on_every_node(error));
        }
        if !pod.host_ports.is_empty()
            && let Some(conflict) = load_balancer::host_port_conflict(&pod.stored.object, &pod.host_ports, objects)
        {
            return Err(Unschedulable::on_every_node(conflict));
        }
        let mut volumes = PodVolumes::from_pod(objects, &pod.stored.object).map_err(Unschedulable::on_every_node)?;
        devices.look_up(objects, &pod.stored.object).map_err(Unschedulable::for_devices)?;
        if volumes.keys().chain(devices.keys()).any(|claim| self.claimed.contains(claim)) {
            // Another binding of this pass writes the claim, so this one would be stale.
            self.cache.queue.clear_verdict(pod);
            return Ok(());
        }
        if self.has_placed_replicas && volumes.creates_replicas() {
            // Only the next snapshot shows which slots and how much space that binding has taken.
            self.cache.queue.clear_verdict(pod);
            return Ok(());
        }

        // The replicas of a workload fail alike, so only the first is checked against the nodes. The
        // result for a pod with claims also depends on their volumes or devices, and is not shared.
        let shape = PodShape { class: pod.class, constraints: pod.constraints };
        let shares_result = volumes.is_empty() && devices.is_empty();
        if shares_result
            && let Some(earlier) = self.unschedulable.get(&shape)
            && earlier.pod.has_same_spec(pod)
        {
            return Err(earlier.result.clone());
        }

        let mut reason = match select_node::select_node_for_volumes(self.cache, pod, &mut volumes, devices) {
            Ok(slot) => return self.bind(pod, &volumes, devices, slot),
            Err(fit_errors) => fit_errors.to_string(),
        };
        if let Some(preemption) = preemption::find_preemption(self.cache, pod, &volumes, devices, &self.preempted) {
            let allocation = self.allocation(devices, preemption.slot)?;
            devices.assume(&allocation, &mut self.cache.devices);
            self.preempt(pod, &reason, &preemption);
            return Ok(());
        }
        if rollout_deadlock::is_deadlocked(self.cache, objects, pod, &volumes, devices) {
            reason = format!("{reason}; {}", rollout_deadlock::ADVICE);
        }

        // If no node passes the pod's own constraints, only a change of a node can help. With claims
        // or host ports, other objects can change the reason too.
        let reads_other_objects = !volumes.is_empty() || !pod.host_ports.is_empty();
        let blocker = if !devices.is_empty() {
            Blocker::Devices
        } else if !reads_other_objects && self.cache.feasible_nodes(pod).is_empty() {
            Blocker::Nodes
        } else {
            Blocker::Cluster
        };
        let result = Unschedulable { reason, blocker };
        if shares_result {
            self.unschedulable.insert(shape, FailedAttempt { pod: Arc::clone(pod), result: result.clone() });
        }
        Err(result)
    }

    /// Returns the first error in a pod's priority, resources, inter-pod rules or node constraints.
    fn spec_error<'a>(&'a self, pod: &'a PodInfo) -> Option<&'a SpecError> {
        let class = &self.cache.classes[pod.class];
        let constraints = &self.cache.constraints[pod.constraints];
        pod.problem.as_deref().or(class.problem.as_ref()).or(constraints.problem.as_ref())
    }

    /// Assumes a pod onto a node, which reserves its resources for the rest of the pass.
    fn assume(&mut self, pod: &Arc<PodInfo>, slot: usize, presence: Presence) {
        self.cache.add_to_node(pod, slot, presence);
        self.assumed.push(AssumedPod { pod: Arc::clone(pod), slot, presence });
        self.unschedulable.clear();
        self.cache.queue.unpark_behind(pod);
    }

    fn node(&self, slot: usize) -> Arc<str> {
        let registered = self.cache.nodes[slot].registered.as_ref();
        registered.map(|registered| Arc::clone(&registered.name)).unwrap_or_default()
    }

    /// Returns the devices that the filter has found for a pod on a node.
    fn allocation(&self, devices: &PodDevices<'_>, slot: usize) -> Result<Allocation, Unschedulable> {
        let Some(node) = &self.cache.nodes[slot].registered else { return Ok(Allocation::default()) };
        devices.allocate(&self.cache.devices, node.object()).map_err(Unschedulable::for_devices)
    }

    /// Proposes the binding of a pod, or the requests for the external volumes that it needs first.
    fn bind(
        &mut self,
        pod: &Arc<PodInfo>,
        volumes: &PodVolumes<'_>,
        devices: &PodDevices<'_>,
        slot: usize,
    ) -> Result<(), Unschedulable> {
        let allocation = self.allocation(devices, slot)?;
        let registered = self.cache.nodes[slot].registered.as_ref();
        if let Some(request) = registered.and_then(|node| volumes.request_provisioning(node.object())) {
            if !request.txn.writes.is_empty() {
                self.claimed.extend(volumes.keys().cloned());
                self.decision.propose(request.txn);
            }
            // A later pass binds the pod, once its volumes exist. They may be tied to this node, so
            // until then each pass holds the pod's place against the pods behind it.
            devices.assume(&allocation, &mut self.cache.devices);
            self.assume(pod, slot, Presence::Active);
            let verdict = Verdict { reason: request.cause.to_string(), nominated: Some(self.node(slot)) };
            self.cache.queue.set_verdict(pod, verdict);
            return Ok(());
        }
        let locks = devices.locks(&allocation, &self.cache.devices);
        if locks.iter().any(|slice| self.claimed.contains(slice)) {
            // Another binding of this pass locks the slice, so this one would be stale. The pod keeps
            // its place and its devices against the pods behind it.
            self.finish_placement(pod, devices, &allocation, slot);
            return Ok(());
        }
        let mut bound = pod.stored.object.clone();
        bound.set(&["spec", "nodeName"], &*self.node(slot));
        if bound.as_pod().spec().priority().is_none() {
            priority::admit(&mut bound, &self.cache.objects).map_err(Unschedulable::on_every_node)?;
        }
        bound.unset(&["status", NOMINATED]);
        let scheduled = Condition { kind: "PodScheduled", status: "True", reason: "", message: "" };
        set_condition(&mut bound, scheduled, self.context.wall);
        let mut txn = update(Txn::new(), &pod.stored, &bound);
        if let Some(registered) = &self.cache.nodes[slot].registered {
            // Compare the Node. An in-place pod resize also writes the Node, which makes a binding
            // based on the old free capacity stale.
            txn = txn.expect(registered.stored.key.clone(), Some(registered.stored.modified));
            txn = volumes.bind(txn, &registered.stored.object, self.context).map_err(Unschedulable::on_every_node)?;
            // Provisioning gives a claim without a class the default one, whose quota may be full.
            if volumes.keys().next().is_some() {
                txn = admit_writes(txn, &self.cache.objects).map_err(Unschedulable::on_every_node)?;
            }
        }
        if !devices.is_empty() {
            txn = devices.bind(txn, &bound, &allocation, &locks, &self.cache.objects);
            if txn.max_list_len() > MAX_OPERATIONS || txn.size() > MAX_TXN {
                return Err(Unschedulable::for_devices(format!(
                    "the pod, its claims and the ResourceSlices of their devices exceed the limit of \
                     {MAX_OPERATIONS} objects or {MAX_TXN} bytes for one binding: request fewer devices"
                )));
            }
        }
        self.has_placed_replicas |= volumes.creates_replicas();
        self.claimed.extend(volumes.keys().chain(devices.keys()).cloned().chain(locks));
        let namespace = bound.namespace().unwrap_or_default();
        let name = bound.name();
        let message = format!("Successfully assigned {namespace}/{name} to {}", self.node(slot));
        let event = Event { kind: "Normal", reason: "Scheduled", message: &message, component: COMPONENT };
        self.decision.propose(event::attach(txn, &pod.stored, event, self.context));
        self.finish_placement(pod, devices, &allocation, slot);
        Ok(())
    }

    /// Counts a pod that fits against its node, its devices and the pass's limit of bindings.
    fn finish_placement(&mut self, pod: &Arc<PodInfo>, devices: &PodDevices<'_>, allocation: &Allocation, slot: usize) {
        self.bound += 1;
        devices.assume(allocation, &mut self.cache.devices);
        self.assume(pod, slot, Presence::Active);
        self.cache.queue.clear_verdict(pod);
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
    let reason = &verdict.reason;
    let mut waiting = pod.stored.object.clone();
    let unschedulable = Condition { kind: "PodScheduled", status: "False", reason: "Unschedulable", message: reason };
    set_condition(&mut waiting, unschedulable, context.wall);
    mark_observed(&mut waiting, unschedulable.kind);
    match verdict.nominated.as_deref() {
        Some(node) => waiting.set(&["status", NOMINATED], node),
        None => waiting.unset(&["status", NOMINATED]),
    }
    let txn = update(Txn::new(), &pod.stored, &waiting);
    // Node counts change with every node and pod that comes or goes, so only the condition follows
    // them. Any other change needs an event, because `kubectl describe` shows no condition's message.
    let previous = pod.stored.object.condition("PodScheduled").and_then(|scheduled| scheduled["message"].as_str());
    if let Some(previous) = previous {
        let both_count_nodes = filter::counts_nodes(previous) && filter::counts_nodes(reason);
        if both_count_nodes || previous == reason.as_str() {
            return txn;
        }
    }
    let event = Event { kind: "Warning", reason: "FailedScheduling", message: reason, component: COMPONENT };
    event::attach(txn, &pod.stored, event, context)
}

#[cfg(test)]
mod tests;
