//! Dependency tracking, for incremental computation over successive snapshots.
//!
//! A computation is split into tasks, such as "reconcile this ReplicaSet". Each task is a pure
//! function that reads a snapshot. The tracker records which keys, ranges and index entries the task
//! read, and reports it as outdated when one of them changes. A task therefore needs no watch
//! configuration, and cannot forget one.
//!
//! Invariant: a task that is not outdated would read exactly the same objects from the newer
//! snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};

use super::{Difference, Snapshot, term::Term};
use crate::{kinds::NODES, meta::ZONE_LABEL};

/// The reads of the running task. Clones of a snapshot share the log.
#[derive(Debug, Clone, Default)]
pub(super) struct ReadLog(Arc<Mutex<Vec<Term>>>);

impl ReadLog {
    pub(super) fn terms(&self) -> MutexGuard<'_, Vec<Term>> {
        self.0.lock()
    }
}

/// Records what each task has read, and finds the tasks that a change affects.
#[derive(Debug)]
pub struct DependencyTracker<Task> {
    snapshot: Snapshot,
    log: ReadLog,
    /// The sorted reads of each task's latest run.
    reads: BTreeMap<Task, Box<[Term]>>,
    /// The inverse of `reads`. An entry without a task is only a range bound.
    readers: BTreeSet<(Term, Option<Task>)>,
}

impl<Task> Default for DependencyTracker<Task> {
    fn default() -> Self {
        let log = ReadLog::default();
        let snapshot = Snapshot { log: Some(log.clone()), ..Snapshot::default() };
        Self { snapshot, log, reads: BTreeMap::new(), readers: BTreeSet::new() }
    }
}

impl<Task: Ord + Clone> DependencyTracker<Task> {
    /// Moves to another snapshot and returns the tasks that have read something that differs in it.
    /// Passes every difference to `on_change`, so that the caller can add tasks for new objects.
    pub fn advance(&mut self, snapshot: &Snapshot, mut on_change: impl FnMut(Difference<'_>)) -> BTreeSet<Task> {
        let previous = mem::replace(&mut self.snapshot, Snapshot { log: Some(self.log.clone()), ..snapshot.clone() });
        let mut changed = BTreeSet::new();
        for difference in snapshot.changes_since(&previous) {
            if !self.readers.is_empty() {
                changed.extend(changed_terms(difference));
            }
            on_change(difference);
        }
        let readers = |term: Term| self.readers.range((term, None)..).take_while(move |(read, _)| *read == term);
        changed.into_iter().flat_map(readers).filter_map(|(_, task)| task.clone()).collect()
    }

    /// Returns whether [`Self::advance`] would take long.
    #[must_use]
    pub fn is_far_behind(&self, snapshot: &Snapshot) -> bool {
        snapshot.differs_widely_from(&self.snapshot)
    }

    /// Runs a task on the current snapshot. Its reads replace those of its previous run.
    pub fn run<Output>(&mut self, task: &Task, compute: impl FnOnce(&Snapshot) -> Output) -> Output {
        let output = compute(&self.snapshot);
        self.assign_reads(task);
        output
    }

    /// Returns the current snapshot. Every read of it or of a clone must be followed by
    /// [`Self::assign_reads`].
    #[must_use]
    pub const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Makes the reads since the last assignment the dependencies of a task.
    pub fn assign_reads(&mut self, task: &Task) {
        let mut terms = mem::take(&mut *self.log.terms());
        terms.sort_unstable();
        terms.dedup();
        if self.reads.get(task).map_or(&[][..], AsRef::as_ref) != terms {
            self.forget(task);
            if !terms.is_empty() {
                self.readers.extend(terms.iter().map(|term| (*term, Some(task.clone()))));
                self.reads.insert(task.clone(), terms.into());
            }
        }
    }

    /// Drops the dependencies of the tasks that no longer `exist`. A task that reads nothing needs
    /// no such cleanup.
    pub fn retain(&mut self, exists: impl Fn(&Task) -> bool) {
        let gone: Vec<Task> = self.reads.keys().filter(|task| !exists(task)).cloned().collect();
        gone.iter().for_each(|task| self.forget(task));
    }

    fn forget(&mut self, task: &Task) {
        for term in self.reads.remove(task).unwrap_or_default() {
            self.readers.remove(&(term, Some(task.clone())));
        }
    }
}

/// Returns every term through which a task could have read either side of a difference.
fn changed_terms(Difference { key, before, after }: Difference<'_>) -> Vec<Term> {
    let mut terms = vec![Term::key(key)];
    terms.extend(key.as_str().match_indices('/').map(|(at, _)| Term::prefix(&key.as_str()[..=at])));
    if before.map(|stored| stored.object.uid()) != after.map(|stored| stored.object.uid()) {
        terms.push(Term::identity(key));
    }
    if NODES.matches_key(key) {
        let [zone_before, zone_after] = [before, after].map(|node| node?.object.label(ZONE_LABEL));
        if zone_before != zone_after {
            terms.push(Term::zone(key));
        }
    }
    terms.extend(before.into_iter().chain(after).flat_map(|stored| stored.terms.iter().copied()));
    terms
}

#[cfg(test)]
mod tests;
