//! What clients and watchers were told in one section, as it happened.
//!
//! Invariant: times are microseconds of this process's monotonic clock: an operation began before it was sent, and ended after it was
//! answered.

use std::{
    collections::btree_map::Entry,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_proto::kv::{
    key::Key,
    txn::{Change, Revision},
};
use tokio::time::Instant;

use crate::{
    store_sim::{
        check::Ledger,
        history::{History, Operation, Watched, What},
    },
    stores::Failure,
};

/// A section's history, and its keys.
pub(super) struct Record {
    /// All of its keys begin so.
    pub(super) prefix: String,
    /// What was decided before it began.
    pub(super) from: Revision,
    begun: Instant,
    history: Mutex<History>,
    past: Mutex<Past>,
}

/// What was decided, as it was told while it was still there.
#[derive(Default)]
struct Past {
    /// By each node.
    told: [Ledger; 3],
    /// Up to which revision it may have been let go of.
    gone: Revision,
    /// How often it was.
    compactions: u64,
    /// What a node has told twice, and differently.
    wrong: Vec<String>,
}

impl Record {
    /// Of the section of a number, which begins after a revision.
    pub(super) fn new(section: u64, from: Revision, begun: Instant) -> Arc<Self> {
        Arc::new(Self {
            prefix: format!("/kv/chaos-{section}/_/"),
            from,
            begun,
            history: Mutex::default(),
            past: Mutex::default(),
        })
    }

    /// A key of this section.
    pub(super) fn key(&self, name: &str) -> Result<Key, Failure> {
        Ok(Key::parse(&format!("{}{name}", self.prefix))?)
    }

    /// The time.
    pub(super) fn now(&self) -> u64 {
        micros(self.begun)
    }

    fn note<T>(&self, note: impl FnOnce(&mut History) -> T) -> T {
        note(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Writes down that something is asked for.
    pub(super) fn called(&self, operation: Operation) -> usize {
        self.note(|history| {
            history.operations.push(operation);
            history.operations.len() - 1
        })
    }

    /// Writes down the answer.
    pub(super) fn returned(&self, number: usize, what: What) {
        let now = self.now();
        self.note(|history| {
            let operation = &mut history.operations[number];
            operation.returned = Some(now);
            operation.what = what;
        });
    }

    /// A new watch, from the beginning of the section on.
    pub(super) fn watch(&self) -> usize {
        self.note(|history| {
            history.watches.push(Watched { from: self.from, ..Watched::default() });
            history.watches.len() - 1
        })
    }

    /// Writes down what a watch delivered.
    pub(super) fn delivered(&self, watch: usize, changes: Arc<[Change]>) {
        self.note(|history| history.watches[watch].delivered.push(changes));
    }

    /// Writes down that a watch came too late for what was let go of, up to a revision.
    pub(super) fn missed(&self, watch: usize, upto: Revision) {
        self.note(|history| {
            let watched = &mut history.watches[watch];
            watched.missed.push((watched.upto(), upto));
        });
    }

    /// Up to which revision a watch has come.
    pub(super) fn upto(&self, watch: usize) -> Revision {
        self.note(|history| history.watches[watch].upto())
    }

    /// Writes down what a node says that a revision did.
    pub(super) fn tell(&self, node: usize, changes: Arc<[Change]>) {
        let Some(revision) = changes.first().map(|change| change.revision) else { return };
        let mut past = self.past();
        let Past { told, wrong, .. } = &mut *past;
        match told[node].entry(revision) {
            Entry::Vacant(place) => {
                place.insert(changes);
            }
            Entry::Occupied(before) if *before.get() != changes => {
                wrong.push(format!(
                    "n{node} told of revision {revision} first {:?}, and then {changes:?}",
                    before.get()
                ));
            }
            Entry::Occupied(_) => {}
        }
    }

    /// Up to which revision a node has told all.
    pub(super) fn told(&self, node: usize) -> Revision {
        self.past().told[node].keys().next_back().copied().unwrap_or(self.from)
    }

    /// Up to which revision the past may be let go of now, so that so many of those that all have told stay; `None` if that is nothing new.
    pub(super) fn let_go(&self, kept: u64) -> Option<Revision> {
        let all = (0..3).map(|node| self.told(node)).min()?;
        let (mut past, upto) = (self.past(), Revision(all.0.saturating_sub(kept)));
        let more = upto > past.gone.max(self.from);
        if more {
            past.gone = upto;
        }
        more.then_some(upto)
    }

    /// The past was let go of.
    pub(super) fn compacted(&self) {
        self.past().compactions += 1;
    }

    /// How often that was so.
    pub(super) fn compactions(&self) -> u64 {
        self.past().compactions
    }

    /// What a node has told of what may be gone, and up to which revision that is.
    pub(super) fn gone(&self, node: usize) -> (Ledger, Revision) {
        let past = self.past();
        let gone = past.gone.max(self.from);
        (past.told[node].range(..=gone).map(|(revision, changes)| (*revision, Arc::clone(changes))).collect(), gone)
    }

    /// What nodes have told twice, and differently.
    pub(super) fn contradictions(&self) -> Vec<String> {
        self.past().wrong.clone()
    }

    fn past(&self) -> MutexGuard<'_, Past> {
        self.past.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All that was recorded.
    pub(super) fn history(&self) -> History {
        self.note(|history| history.clone())
    }
}

/// Microseconds since a moment.
pub(super) fn micros(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(record: &Record, revision: u64) -> Arc<[Change]> {
        [Change { revision: Revision(revision), key: record.key("a").unwrap(), now: None }].into()
    }

    #[test]
    fn nothing_is_let_go_of_that_not_every_node_has_told() {
        let record = Record::new(0, Revision(10), Instant::now());
        for (node, upto) in [15, 13, 14].into_iter().enumerate() {
            assert_eq!(record.let_go(0), None, "n{node} has told nothing yet");
            (11..=upto).for_each(|revision| record.tell(node, changes(&record, revision)));
        }
        assert_eq!(record.let_go(1), Some(Revision(12)));
        assert_eq!(record.let_go(5), None, "that is gone already");
        assert_eq!(record.let_go(0), Some(Revision(13)));
        let (told, gone) = record.gone(0);
        assert_eq!(
            (told.keys().map(|revision| revision.0).collect::<Vec<_>>(), gone),
            (vec![11, 12, 13], Revision(13))
        );
        assert_eq!(record.contradictions(), Vec::<String>::new());
    }
}
