//! A rehearsal: the real controllers, admission and scheduler run on a copy of the snapshot, in simulated time.
//!
//! Only the agents are imitated. They end the pods that are deleted, and start those that are newly bound.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    kinds::PODS,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::{key::Key, txn::Txn},
};

use super::setback::{self, Setback};
use crate::{
    ClusterState, ControllerManager, Decision, ReadinessTracker, Reasons, Recommendations, ReconcileContext, Scheduler,
    Settings,
    object::edit::{Condition, set_condition},
};

/// The time after a loss within which a pod must be replaced. It outlasts the default toleration.
pub(super) const HORIZON: Duration = Duration::from_mins(10);

/// The times after the loss at which the cluster acts: once the node counts as lost, once its volumes have
/// failed over, once the default toleration has ended, and at the horizon.
const CHECKPOINTS: [Duration; 4] = [Duration::from_secs(30), Duration::from_secs(60), Duration::from_mins(6), HORIZON];

/// The time of the loss. The leader has led for this long, so none of its grace periods applies.
const LOSS_TIME: Instant = Instant(Duration::from_hours(1));

/// Maximum number of transactions in a rehearsal, which bounds its time and memory.
const MAX_WRITES: u64 = 20_000;

pub(super) struct Rehearsal<'a> {
    pub(super) objects: Snapshot,
    /// Why objects wait, according to the controllers and the scheduler.
    pub(super) reasons: Reasons,
    /// The pods that were bound, and that their node cannot start.
    pub(super) unstartable: BTreeMap<Key, Setback>,
    /// Whether the cluster has come to rest at every checkpoint.
    pub(super) has_settled: bool,
    /// The real cluster.
    before: &'a Snapshot,
    context: &'a ReconcileContext<'a>,
    lost: Option<&'a str>,
    elapsed: Duration,
    /// The snapshot that the agents have acted on.
    seen_by_agents: Snapshot,
    manager: ControllerManager,
    scheduler: Scheduler,
    readiness: ReadinessTracker,
}

impl<'a> Rehearsal<'a> {
    /// Runs until the horizon, with the node `lost` silent from the start.
    pub(super) fn run(before: &'a Snapshot, lost: Option<&'a str>, context: &'a ReconcileContext<'a>) -> Self {
        let mut rehearsal = Self {
            objects: before.clone(),
            reasons: Reasons::new(),
            unstartable: BTreeMap::new(),
            has_settled: true,
            before,
            context,
            lost,
            elapsed: Duration::ZERO,
            seen_by_agents: before.clone(),
            manager: ControllerManager::default(),
            scheduler: Scheduler::default(),
            readiness: ReadinessTracker::default(),
        };
        for checkpoint in CHECKPOINTS {
            rehearsal.elapsed = checkpoint;
            rehearsal.settle();
        }
        rehearsal
    }

    /// Returns the simulated wall time.
    pub(super) fn wall(&self) -> Timestamp {
        self.context.wall + self.elapsed
    }

    /// Acts until nothing changes.
    pub(super) fn settle(&mut self) {
        let context = ReconcileContext { now: LOSS_TIME + self.elapsed, wall: self.wall(), ..*self.context };
        let mut last_heartbeat = BTreeMap::new();
        // A node that is already lost stays lost.
        for node in self.before.nodes().filter(|node| node.object.as_node().ready_status() != Some("Unknown")) {
            let name = node.object.name();
            last_heartbeat.insert(name.to_owned(), if self.lost == Some(name) { LOSS_TIME } else { context.now });
        }
        self.manager.observations_changed();
        while self.objects.revision().0 - self.before.revision().0 < MAX_WRITES {
            let revision = self.objects.revision();
            let of_controllers = self.run_controllers(&last_heartbeat, &context);
            self.reasons = self.commit(of_controllers);
            let of_scheduler = self.scheduler.reconcile(&self.objects, &context);
            let unschedulable = self.commit(of_scheduler);
            self.reasons.extend(unschedulable);
            self.run_agents(|node| last_heartbeat.get(node) == Some(&context.now));
            if self.objects.revision() == revision {
                return;
            }
        }
        self.has_settled = false;
    }

    fn run_controllers(
        &mut self,
        last_heartbeat: &BTreeMap<String, Instant>,
        context: &ReconcileContext<'_>,
    ) -> Decision {
        self.readiness.observe(&self.objects, context.now, context.wall);
        let state = ClusterState {
            objects: &self.objects,
            last_heartbeat,
            reconnected_at: &BTreeMap::new(),
            stuck: &BTreeSet::new(),
            leading_since: Instant::default(),
            // Without a previous leader, the controllers would wait for the nodes to boot.
            previous_leader: Some(("", Instant::default())),
            settings: &Settings::default(),
            recommendations: &Recommendations::default(),
            ready: &self.readiness,
            pod_denial: None,
        };
        self.manager.enqueue(&state, context);
        // A webhook may have side effects, so none is asked.
        self.manager.reconcile(&state, context, |_| false).0
    }

    fn commit(&mut self, decision: Decision) -> Reasons {
        for txn in &decision.operations {
            self.write(txn);
        }
        decision.reasons
    }

    /// Applies a transaction. One that is stale is decided again, as in the cluster.
    pub(super) fn write(&mut self, txn: &Txn) {
        let _stale = self.objects.commit(txn);
    }

    fn run_agents(&mut self, is_alive: impl Fn(&str) -> bool) {
        let seen = std::mem::replace(&mut self.seen_by_agents, self.objects.clone());
        let changed = self.objects.changes_since(&seen).filter(|change| PODS.matches_key(change.key));
        let pods: Vec<Stored> = changed.filter_map(|change| Some(change.after?.unparsed())).collect();
        for pod in pods {
            if !pod.object.as_pod().node_name().is_some_and(&is_alive) || pod.object.as_pod().is_finished() {
                continue;
            }
            if pod.object.is_terminating() {
                self.end(pod);
            } else if is_newly_bound(&pod, self.before) && !pod.object.as_pod().is_ready() {
                self.start(pod);
            }
        }
    }

    fn end(&mut self, Stored { key, mut object, .. }: Stored) {
        if object.finalizers().is_empty() {
            return self.write(&Txn::new().delete(key));
        }
        object.set(&["status", "phase"], "Failed");
        self.write(&Txn::new().put(key, object.to_document()));
    }

    fn start(&mut self, Stored { key, mut object, .. }: Stored) {
        if let Some(setback) = self.lost.and_then(|lost| setback::at_start(self.before, &object, lost)) {
            self.unstartable.insert(key, setback);
            return;
        }
        object.set(&["status", "phase"], "Running");
        set_condition(&mut object, Condition { kind: "Ready", status: "True", reason: "", message: "" }, self.wall());
        self.write(&Txn::new().put(key, object.to_document()));
    }
}

/// Returns whether a pod of a rehearsal has no node in the real cluster, or does not exist there.
pub(super) fn is_newly_bound(pod: &Stored, before: &Snapshot) -> bool {
    let real = before.get(&pod.key).filter(|real| real.object.uid() == pod.object.uid());
    real.is_none_or(|real| real.object.as_pod().node_name().is_none())
}
