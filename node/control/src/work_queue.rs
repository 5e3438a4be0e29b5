//! The controllers' work queue: the tasks that must run, now or at a deadline.
//!
//! Namespaces take turns, so a burst of work in one does not delay another. The tasks of a namespace
//! run in the order in which they were queued, so one controller does not starve another.
//!
//! Invariant: a task is queued at most once and has at most one deadline.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{clock::Instant, limits::fair_queue::FairQueue};

/// A deduplicating queue with deadlines.
#[derive(Debug)]
pub(crate) struct WorkQueue<Task> {
    order: FairQueue<String, Task>,
    queued: BTreeSet<Task>,
    deadlines: BTreeMap<Task, Instant>,
    by_deadline: BTreeSet<(Instant, Task)>,
}

impl<Task> Default for WorkQueue<Task> {
    fn default() -> Self {
        Self {
            order: FairQueue::default(),
            queued: BTreeSet::new(),
            deadlines: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }
}

impl<Task: Ord + Clone> WorkQueue<Task> {
    /// Queues a task unless it is already queued. A task of the cluster has the empty namespace.
    pub(crate) fn push(&mut self, namespace: String, task: Task) {
        if self.queued.insert(task.clone()) {
            self.order.push(namespace, task);
        }
    }

    /// Removes the oldest task of the namespace whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<Task> {
        let (_, task) = self.order.pop()?;
        self.queued.remove(&task);
        Some(task)
    }

    /// Returns whether a task is queued.
    pub(crate) fn contains(&self, task: &Task) -> bool {
        self.queued.contains(task)
    }

    /// Returns whether no task is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Replaces or removes the deadline of a task.
    pub(crate) fn set_deadline(&mut self, task: &Task, deadline: Option<Instant>) {
        if let Some(previous) = self.deadlines.remove(task) {
            self.by_deadline.remove(&(previous, task.clone()));
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert(task.clone(), deadline);
            self.by_deadline.insert((deadline, task.clone()));
        }
    }

    /// Returns the earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Removes the earliest deadline if it has passed, and returns its task.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Task> {
        let (_, task) = self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)?.clone();
        self.set_deadline(&task, None);
        Some(task)
    }
}
