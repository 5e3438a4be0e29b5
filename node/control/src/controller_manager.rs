//! Controller manager: runs each controller only on the objects that a change affects.
//!
//! A task is one controller's reconcile of one object. It runs when its object changes, when
//! anything that it read last time changes, when its `wake_at` is due, and again after it has
//! proposed a transaction. Controllers themselves stay pure and level-triggered: they do not learn
//! what changed.
//!
//! Invariant: a task that is not queued would propose nothing and give the same reasons if it ran
//! now. [`ControllerManager::missed_updates`] checks this with a full pass.
//!
//! Invariant: in a merged decision, at most one transaction writes each key, and no transaction
//! compares a key that an earlier one writes.

mod admission_holds;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    mem,
    sync::Arc,
    time::Duration,
};

use quorate_objects::{
    backstop::{self, Component},
    snapshot::{DependencyTracker, Difference, Snapshot, Stored},
};
use quorate_proto::{
    clock::{Instant, Timestamp, distance},
    kv::{key::Key, txn::Txn},
};

use self::admission_holds::AdmissionHolds;
pub use self::admission_holds::{HeldProposal, Ticket};
use crate::{
    admission,
    controllers::{CONTROLLERS, Controller},
    decision::{Decision, Reasons, ReconcileContext, excess},
    scheduler::simulation,
    state::ClusterState,
    work_queue::WorkQueue,
    workload::events,
};

/// Number of written objects after which a pass leaves the remaining tasks queued. It bounds the
/// backlog that a linearizable read must wait for, and the time until the next pass, which may have
/// to handle a lost node.
const MAX_WRITES: usize = 32;

/// A step of the wall clock beyond this invalidates all deadlines that were derived from it.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(1);

/// One controller's reconcile of one object, or of the cluster. Ordered by precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Task {
    /// Index into [`CONTROLLERS`].
    controller: usize,
    object: Option<Key>,
}

/// The inputs that any task may use without the tracker's knowledge. They rarely change.
#[derive(Debug, Clone, Copy)]
struct Premises {
    event_lifetime: Duration,
    is_cold_start: bool,
    leading_since: Instant,
    /// [`Self::leading_since`] on the wall clock. It moves when that clock is stepped.
    leader_start_time: Timestamp,
}

/// Runs all controllers except the [`Scheduler`](crate::Scheduler) incrementally.
#[derive(Debug, Default)]
pub struct ControllerManager {
    tracker: DependencyTracker<Task>,
    queue: WorkQueue<Task>,
    /// Whether the [`Controller::Observer`] tasks must run. They bypass the queue.
    are_observers_due: bool,
    premises: Option<Premises>,
    /// The heartbeat timeout of the last pass. It follows the load, and only observers read it.
    unknown_after: Duration,
    explanations: Explanations,
    holds: AdmissionHolds,
}

impl ControllerManager {
    /// Reports a change in the leader's observations, such as a node that resumed its heartbeats.
    pub const fn observations_changed(&mut self) {
        self.are_observers_due = true;
    }

    /// Queues the tasks that are affected by the changes in `state` or whose deadline has passed.
    /// Returns whether [`Self::reconcile`] has any work to do.
    pub fn enqueue(&mut self, state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> bool {
        let mut tasks = Vec::new();
        let outdated = self.tracker.advance(state.objects, |Difference { before, after, .. }| {
            tasks.extend(before.into_iter().chain(after).flat_map(|stored| object_tasks(stored)));
        });
        let premises = Premises::from_state(state, context);
        if !self.premises.is_some_and(|known| known.still_hold(&premises)) {
            self.premises = Some(premises);
            tasks.extend(all_tasks(state.objects));
        }
        let unknown_after = state.settings.unknown_after;
        self.are_observers_due |= mem::replace(&mut self.unknown_after, unknown_after) != unknown_after;
        tasks.extend(outdated);
        tasks.extend(std::iter::from_fn(|| self.queue.pop_due(context.now)));
        tasks.into_iter().for_each(|task| self.push(task));
        self.are_observers_due || !self.queue.is_empty()
    }

    /// Runs the queued tasks and merges their decisions. The arguments must be those of the
    /// preceding [`Self::enqueue`]. The deadline and the reasons cover all tasks.
    ///
    /// A task's proposal is returned separately if one of its transactions `needs_admission`. The
    /// task does not run again until the caller passes the verdict to [`Self::release`].
    pub fn reconcile(
        &mut self,
        state: &ClusterState<'_>,
        context: &ReconcileContext<'_>,
        needs_admission: impl Fn(&Txn) -> bool,
    ) -> (Decision, Vec<HeldProposal>) {
        let are_observers_due = mem::take(&mut self.are_observers_due);
        let mut observers = cluster_tasks().filter(|task| are_observers_due && task.is_observer());
        let (mut proposals, mut held, mut count) = (BTreeMap::new(), Vec::new(), 0);
        while let Some(task) = observers.next().or_else(|| (count < MAX_WRITES).then(|| self.queue.pop())?) {
            let stored = task.object.as_ref().and_then(|key| state.objects.get(key));
            let object = stored.map(AsRef::as_ref);
            let mut decision = self.tracker.run(&task, |objects| {
                unless_skipped(stored, || task.run(object, &self.holds, &ClusterState { objects, ..*state }, context))
            });
            if let Some(workload) = object.filter(|_| decision.operations.iter().any(&needs_admission)) {
                decision.explain(&workload.key, "waiting for admission webhooks to review its new pods");
                held.push(self.holds.hold(task.clone(), workload, mem::take(&mut decision.operations)));
            } else if self.holds.denial(&task, object, context.now).is_none() {
                self.holds.forget(&task);
            }
            self.queue.set_deadline(&task, decision.wake_at);
            self.explanations.replace(&task, decision.reasons);
            if !decision.operations.is_empty() {
                count += decision.operations.iter().map(|txn| txn.writes.len()).sum::<usize>();
                proposals.insert(task, decision.operations);
            }
        }

        let (mut operations, mut written) = (Vec::new(), BTreeSet::new());
        for (task, proposed) in proposals {
            for txn in proposed {
                let compared = txn.compares.iter().map(|compare| &compare.key);
                if !compared.chain(txn.writes.iter().map(|write| write.key())).any(|key| written.contains(key)) {
                    written.extend(txn.writes.iter().map(|write| write.key().clone()));
                    operations.push(txn);
                } else if task.object.is_some() {
                    // The object's remaining steps may build on this one, for example on an adoption.
                    break;
                }
            }
            // A proposal can fail without changing anything that the task has read.
            self.push(task);
        }
        (Decision { operations, wake_at: self.queue.next_deadline(), reasons: self.explanations.merged.clone() }, held)
    }

    /// Resumes the task of a [`HeldProposal`], after the proposal was committed, found stale, or
    /// denied. The text of a denial becomes the workload's explanation.
    pub fn release(&mut self, ticket: Ticket, verdict: Result<(), impl Display>, now: Instant) {
        let task = ticket.task.clone();
        self.holds.release(ticket, verdict, now);
        self.push(task);
    }

    /// Runs a full pass, and describes each task that is not queued although its result has changed.
    /// Observers are exempt, because they see the passing of time between their deadlines.
    #[must_use]
    pub fn missed_updates(&self, state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Vec<String> {
        let mut tasks: BTreeSet<Task> = all_tasks(state.objects).collect();
        tasks.extend(self.explanations.by_task.keys().cloned());
        let is_pending = |task: &Task| self.queue.contains(task) || self.holds.is_under_review(task);
        let idle = tasks.into_iter().filter(|task| !task.is_observer() && !is_pending(task));
        idle.filter_map(|task| {
            let object = task.object.as_ref().and_then(|key| state.objects.get(key)).map(AsRef::as_ref);
            let Decision { operations, reasons, .. } = task.run(object, &self.holds, state, context);
            let known = self.explanations.by_task.get(&task).cloned().unwrap_or_default();
            (!operations.is_empty() || reasons != known)
                .then(|| format!("{task:?} would propose {operations:?} and explain {reasons:?} instead of {known:?}"))
        })
        .collect()
    }

    fn push(&mut self, task: Task) {
        if task.is_observer() {
            self.are_observers_due = true;
        } else if !self.holds.is_under_review(&task) {
            self.queue.push(task.namespace().to_owned(), task);
        }
    }
}

impl Task {
    /// Returns the namespace that the task works for, which is empty for the cluster.
    fn namespace(&self) -> &str {
        self.object.as_ref().and_then(Key::namespace).unwrap_or_default()
    }

    fn is_observer(&self) -> bool {
        matches!(CONTROLLERS[self.controller], Controller::Observer(_))
    }

    /// Runs the controller. A transaction that is not admitted or exceeds the store's limits becomes a reason.
    fn run(
        &self,
        object: Option<&Stored>,
        holds: &AdmissionHolds,
        state: &ClusterState<'_>,
        context: &ReconcileContext<'_>,
    ) -> Decision {
        let denial = holds.denial(self, object, context.now);
        let state = &ClusterState { pod_denial: denial.map(|denial| denial.message.as_str()), ..*state };
        let mut decision = Decision { wake_at: denial.map(|denial| denial.until), ..Decision::default() };
        let mut reconciled = None;
        match &CONTROLLERS[self.controller] {
            Controller::Cluster(reconcile) | Controller::Observer(reconcile) => decision = reconcile(state, context),
            Controller::Placing(reconcile) => decision = reconcile(state, context, simulation::fit_nodes),
            Controller::Each(scope, reconcile) => {
                if let Some(object) = object.filter(|object| scope.contains(object)) {
                    reconcile(state, context, object, &mut decision);
                    reconciled = Some(object);
                }
            }
        }
        admission::admit(&mut decision, reconciled, state.objects, context);
        if let Some(object) = reconciled {
            let admitted = mem::take(&mut decision.operations).into_iter();
            decision.operations = admitted.map(|txn| events::describe(txn, object, state.objects, context)).collect();
        }
        reject_oversized(&mut decision, reconciled.map(|object| &object.key));
        decision
    }
}

/// Removes the transactions that the store would refuse, and gives the reason to the reconciled object.
fn reject_oversized(decision: &mut Decision, reconciled: Option<&Key>) {
    for txn in mem::take(&mut decision.operations) {
        let Some(reason) = excess(&txn) else {
            decision.operations.push(txn);
            continue;
        };
        // The first write may be of an object that does not exist, and that nobody would ask about.
        let subject = reconciled.or(txn.writes.first().map(|write| write.key()));
        decision.reasons.extend(subject.map(|key| (key.clone(), reason)));
    }
}

/// Runs a task, unless the backstop skips its object.
fn unless_skipped(object: Option<&Arc<Stored>>, task: impl FnOnce() -> Decision) -> Decision {
    let Some(object) = object else { return task() };
    backstop::run_on(Component::Controllers, object, task).unwrap_or_else(|| {
        let mut decision = Decision::default();
        decision.explain(&object.key, backstop::SKIPPED);
        decision
    })
}

fn object_tasks(stored: &Stored) -> impl Iterator<Item = Task> {
    let applies = |(_, controller): &(usize, &Controller)| matches!(controller, Controller::Each(scope, _) if scope.contains(stored));
    CONTROLLERS
        .iter()
        .enumerate()
        .filter(applies)
        .map(|(controller, _)| Task { controller, object: Some(stored.key.clone()) })
}

fn cluster_tasks() -> impl Iterator<Item = Task> {
    let whole = CONTROLLERS.iter().enumerate().filter(|(_, controller)| !matches!(controller, Controller::Each(..)));
    whole.map(|(controller, _)| Task { controller, object: None })
}

fn all_tasks(objects: &Snapshot) -> impl Iterator<Item = Task> {
    cluster_tasks().chain(objects.all().flat_map(|stored| object_tasks(stored)))
}

impl Premises {
    fn from_state(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Self {
        Self {
            event_lifetime: state.settings.event_lifetime,
            is_cold_start: state.previous_leader.is_none(),
            leading_since: state.leading_since,
            leader_start_time: state.leader_start_time(context),
        }
    }

    fn still_hold(&self, now: &Self) -> bool {
        let exact = |premises: &Self| (premises.event_lifetime, premises.is_cold_start, premises.leading_since);
        let step = distance(now.leader_start_time, self.leader_start_time);
        exact(self) == exact(now) && step <= MAX_CLOCK_STEP
    }
}

/// The reasons from the latest run of each task. If several tasks explain one object, the last in
/// order of precedence wins.
#[derive(Debug, Default)]
struct Explanations {
    by_task: BTreeMap<Task, Reasons>,
    by_object: BTreeMap<Key, BTreeSet<Task>>,
    merged: Reasons,
}

impl Explanations {
    fn replace(&mut self, task: &Task, reasons: Reasons) {
        let previous = self.by_task.remove(task).unwrap_or_default();
        let objects: Vec<Key> = previous.keys().chain(reasons.keys()).cloned().collect();
        if !reasons.is_empty() {
            self.by_task.insert(task.clone(), reasons);
        }
        for object in objects {
            let reason = |task: &Task| self.by_task.get(task)?.get(&object);
            let mut tasks = self.by_object.remove(&object).unwrap_or_default();
            tasks.insert(task.clone());
            tasks.retain(|task| reason(task).is_some());
            match tasks.last().and_then(reason) {
                Some(reason) => {
                    self.merged.insert(object.clone(), reason.clone());
                    self.by_object.insert(object, tasks);
                }
                None => drop(self.merged.remove(&object)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
