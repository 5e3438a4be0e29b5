//! Watchers: each follows one watch over many nodes, from where it stopped on the last; and auditors, who follow every node.
//!
//! Invariant: a watcher adds nothing and leaves nothing out of what it was told.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate_proto::kv::{
    key::Key,
    range::KeyRange,
    txn::Revision,
    watch::{WatchFrom, WatchSpec},
};
use quorate_raft::{Delivered, RangeWatch, Store, WatchError};
use rand::{RngExt as _, rngs::StdRng};

use super::{
    check::{Ledger, Updates},
    client::{PREFIX, Recorder, named},
    history::{Followed, Told, Watched},
    host::{Host, Running},
};

/// Follows a watch.
pub(super) struct Watcher {
    watch: Watch,
    runs: Option<Arc<AtomicBool>>,
    moves: u64,
    pub(super) taken_up: usize,
}

/// A watch, by its number in the history.
#[derive(Clone, Copy)]
enum Watch {
    /// Of everything.
    All(usize),
    /// Of a range, with filters.
    Range(usize),
}

struct End(Arc<AtomicBool>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl Watcher {
    /// A watch of everything that begins after a revision.
    pub(super) fn new(from: Revision, recorder: &Recorder) -> Self {
        Self::of(Watch::All(recorder.note(|history| {
            history.watches.push(Watched { from, ..Watched::default() });
            history.watches.len() - 1
        })))
    }

    /// A watch of a range.
    pub(super) fn range(spec: WatchSpec, recorder: &Recorder) -> Self {
        Self::of(Watch::Range(recorder.note(|history| {
            history.followed.push(Followed { spec, told: Vec::new() });
            history.followed.len() - 1
        })))
    }

    const fn of(watch: Watch) -> Self {
        Self { watch, runs: None, moves: 0, taken_up: 0 }
    }

    /// Goes on, on another node, if it was ended or has been on one for long enough. It may be `slow` there.
    pub(super) fn step(&mut self, hosts: &[&Host], recorder: &Recorder, random: &mut StdRng, slow: bool) {
        let runs = self.runs.as_ref().is_some_and(|runs| runs.load(Ordering::Relaxed));
        if runs && recorder.now() < self.moves || hosts.is_empty() {
            return;
        }
        if let Some(stop) = self.runs.take() {
            stop.store(false, Ordering::Relaxed);
        }
        let host = hosts[random.random_range(0..hosts.len())];
        let Some(running) = &host.running else { return };
        self.moves = recorder.now() + random.random_range(100..2000);
        self.taken_up += 1;
        let slow = if slow && random.random_range(0..3) == 0 { random.random_range(1..300) } else { 0 };
        let runs = Arc::new(AtomicBool::new(true));
        self.runs = Some(Arc::clone(&runs));
        let (store, recorder) = (running.store.clone(), recorder.clone());
        match self.watch {
            Watch::All(index) => {
                running.tasks.spawn_on(follow(store, index, recorder, runs, slow), running.runtime.handle());
            }
            Watch::Range(index) => {
                running.tasks.spawn_on(follow_range(store, index, recorder, runs, slow), running.runtime.handle());
            }
        }
    }
}

async fn follow(store: Store, index: usize, recorder: Recorder, runs: Arc<AtomicBool>, slow: u64) {
    let _end = End(Arc::clone(&runs));
    let from = recorder.note(|history| history.watches[index].upto());
    let mut watch = store.watch(from);
    loop {
        let next = match &mut watch {
            Ok(watch) => watch.next().await,
            Err(error) => Err(std::mem::replace(error, WatchError::Stopped)),
        };
        // It may go on elsewhere by now.
        if !runs.load(Ordering::Relaxed) {
            return;
        }
        match next {
            Ok(changes) => recorder.note(|history| history.watches[index].delivered.push(changes)),
            Err(WatchError::Compacted { oldest }) => {
                return recorder.note(|history| {
                    let watched = &mut history.watches[index];
                    watched.missed.push((watched.upto(), oldest));
                });
            }
            Err(_) => return,
        }
        if slow > 0 {
            tokio::time::sleep(Duration::from_millis(slow)).await;
        }
    }
}

async fn follow_range(store: Store, index: usize, recorder: Recorder, runs: Arc<AtomicBool>, slow: u64) {
    let _end = End(Arc::clone(&runs));
    if !runs.load(Ordering::Relaxed) {
        return;
    }
    let mut watch = recorder.note(|history| {
        let followed = &mut history.followed[index];
        if followed.spec.from != WatchFrom::Now {
            return store.watch_range(WatchSpec { from: WatchFrom::After(followed.upto()), ..followed.spec.clone() });
        }
        // One from now on begins with what the first node has, wherever the watch itself says that it begins, and goes on from there.
        let Ok((now, _)) = store.rows(PREFIX) else { return Err(WatchError::Stopped) };
        let watch = store.watch_range(followed.spec.clone());
        if watch.is_ok() {
            followed.spec.from = WatchFrom::After(now);
        }
        watch
    });
    loop {
        let told = match next(&mut watch).await {
            Ok(told) => told,
            Err(WatchError::Compacted { oldest }) => Told::Compacted(oldest),
            Err(_) => return,
        };
        if !runs.load(Ordering::Relaxed) {
            return;
        }
        let ended = matches!(told, Told::Compacted(_));
        recorder.note(|history| history.followed[index].told.push(told));
        if ended {
            return;
        }
        if slow > 0 {
            tokio::time::sleep(Duration::from_millis(slow)).await;
        }
    }
}

/// What a watch is told next; or why it ends, or never began.
async fn next(watch: &mut Result<RangeWatch, WatchError>) -> Result<Told, WatchError> {
    match watch {
        Ok(watch) => watch.next().await.map(|delivered| match delivered {
            Delivered::Update(update) => Told::Update(update.update().clone()),
            Delivered::Progress(revision) => Told::Progress(revision),
        }),
        Err(error) => Err(std::mem::replace(error, WatchError::Stopped)),
    }
}

/// What all nodes say was decided, and where they differ.
#[derive(Default)]
pub(super) struct Audit {
    pub(super) updates: Updates,
    pub(super) wrong: Vec<String>,
}

impl Audit {
    /// The newest revision that a node told of.
    pub(super) fn newest(&self) -> Option<Revision> {
        self.updates.keys().last().copied()
    }

    /// The same as changes.
    pub(super) fn ledger(&self) -> Ledger {
        self.updates.iter().map(|(revision, (_, update))| (*revision, update.changes().collect())).collect()
    }

    /// Whether a key is there that is attached to a lease.
    pub(super) fn has_leased(&self) -> bool {
        let events = self.updates.values().flat_map(|(_, update)| &update.events);
        let leased = events.map(|event| (&event.key, event.now.as_ref().is_some_and(|row| row.lease.is_some())));
        leased.collect::<BTreeMap<&Key, bool>>().into_values().any(|leased| leased)
    }
}

/// Follows one life of a node from the first revision on that it has.
pub(super) fn audit(host: &Host, running: &Running, audit: &Arc<Mutex<Audit>>, recorder: &Recorder) {
    let (store, audit, recorder, node) = (running.store.clone(), Arc::clone(audit), recorder.clone(), host.id);
    let follow = async move {
        let mut after = Revision(0);
        loop {
            let spec = WatchSpec { previous: true, ..WatchSpec::new(KeyRange::all(), WatchFrom::After(after)) };
            let mut watch = store.watch_range(spec);
            let error = loop {
                let update = match next(&mut watch).await {
                    Ok(Told::Update(update)) => update,
                    Ok(_) => continue,
                    Err(error) => break error,
                };
                let (now, revision) = (recorder.now(), update.revision);
                after = revision;
                let mut audit = audit.lock().unwrap_or_else(PoisonError::into_inner);
                let (_, decided) = audit.updates.entry(revision).or_insert_with(|| (now, update.clone()));
                if *decided != update {
                    let what = format!("{node}: revision {revision} is {update:?}, elsewhere {decided:?}");
                    audit.wrong.push(what);
                }
            };
            match error {
                // What it missed is told by the nodes that were there.
                WatchError::Compacted { oldest } if oldest > after => {
                    // Whoever watches is told of nothing before that, so there must be nothing left of it.
                    if store.at(&named("k0"), Revision(oldest.0 - 1)).is_ok() {
                        let what =
                            format!("{node}: what was before revision {oldest} is said to be compacted, and is there");
                        audit.lock().unwrap_or_else(PoisonError::into_inner).wrong.push(what);
                    }
                    after = oldest;
                }
                // A disk that cannot be read is one of the faults; damage is not. What happens meanwhile may be compacted soon.
                WatchError::Storage(error) if error.kind() != std::io::ErrorKind::InvalidData => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                WatchError::Stopped => return,
                error => {
                    let error = format!("{node}, after revision {after}: {}", quorate_proto::error::chain(&error));
                    return audit.lock().unwrap_or_else(PoisonError::into_inner).wrong.push(error);
                }
            }
        }
    };
    running.tasks.spawn_on(follow, running.runtime.handle());
}
