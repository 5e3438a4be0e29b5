//! Object cache: the node's shared informer.
//!
//! Loads the store's contents once, then applies every change in order. Everything on the node that
//! reads objects uses these snapshots, so there is one store watch and one copy in memory.
//!
//! User key-value data is not part of any snapshot. A revision that changes only such data advances
//! the snapshot's revision and wakes only the tasks that wait for a revision.
//!
//! Invariant: a published snapshot is the state at exactly its revision, and revisions only
//! increase.

pub(crate) mod agent_view;
mod decryption;
pub(crate) mod local_overlay;
pub(crate) mod sweeper;
mod wake_limiter;
pub(crate) mod watch_router;

use std::sync::Arc;

use quorate_keys::sealer::SecretSealer;
use quorate_objects::snapshot::Snapshot;
use quorate_offload::{offload, offload_if};
use quorate_proto::{
    error::chain,
    kv::{key::USER_PREFIX, txn::Revision},
};
use quorate_raft::{Store, WatchError};
use quorate_state::snapshots::CacheError;
use quorate_task::{Next, Pass, PassResult, Task};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use self::{decryption::Decryptor, sweeper::Sweeper, wake_limiter::WakeLimiter, watch_router::WatchRouter};

/// Largest batch that is parsed on the runtime's worker, which takes about 2 ms.
const MAX_INLINE_CHANGES: usize = 64;

/// The object cache of a running node.
pub(crate) struct ObjectCache {
    store: Store,
    decryptor: Decryptor,
}

/// The channels on which snapshots are published.
pub(crate) struct SnapshotPublisher {
    /// The latest snapshot. Receivers are woken when an object changes, as [`WakeLimiter`] allows.
    pub(crate) snapshots: watch::Sender<Arc<Snapshot>>,
    /// The latest revision. Receivers are woken whenever it advances.
    pub(crate) revision: watch::Sender<Revision>,
    /// The object watches, each of which is woken by the changes of its kind.
    pub(crate) watches: WatchRouter,
}

impl SnapshotPublisher {
    fn publish(&self, snapshot: &Snapshot, changed: bool) {
        self.snapshots.send_if_modified(|published| {
            *published = Arc::new(snapshot.clone());
            changed
        });
        self.revision.send_replace(snapshot.revision());
    }
}

impl ObjectCache {
    pub(crate) const fn new(store: Store, sealer: SecretSealer) -> Self {
        Self { store, decryptor: Decryptor::new(sealer) }
    }

    /// Loads a snapshot of the store's current objects, and decrypts its Secrets.
    pub(crate) fn load(&mut self) -> Result<Snapshot, CacheError> {
        offload(|| {
            let (revision, rows) = self.store.rows_outside(USER_PREFIX).map_err(CacheError::Read)?;
            Ok(Snapshot::load(revision, self.decryptor.rows(rows))?)
        })
    }
}

/// Applies store changes, and publishes each new snapshot.
pub(crate) struct CacheTask {
    pub(crate) cache: ObjectCache,
    pub(crate) publisher: SnapshotPublisher,
    /// Stops the node if the store can no longer be read.
    pub(crate) shutdown: CancellationToken,
}

impl Task for CacheTask {
    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if let Err(error) = follow(&mut self.cache, &self.publisher, pass).await {
            tracing::error!(error = %chain(&error), "object cache failed; shutting down");
            self.shutdown.cancel();
        }
        Ok(Next::Done)
    }
}

async fn follow(cache: &mut ObjectCache, publisher: &SnapshotPublisher, pass: &Pass) -> Result<(), CacheError> {
    let store = cache.store.clone();
    let mut snapshot = Snapshot::clone(&publisher.snapshots.borrow());
    let mut sweeper = Sweeper::default();
    sweeper.schedule();
    let mut wake_ups = WakeLimiter::default();
    loop {
        let mut changes = match store.watch(snapshot.revision()) {
            Ok(changes) => changes,
            Err(WatchError::Compacted { .. }) => {
                snapshot = match cache.load() {
                    Err(_) if is_fenced(&store) => continue,
                    loaded => loaded?,
                };
                publisher.publish(&snapshot, true);
                continue;
            }
            Err(WatchError::Stopped) => return Ok(()),
            Err(_) if is_fenced(&store) => {
                // The agent, DNS and the proxy continue with the last known state.
                publisher.publish(&snapshot, wake_ups.deadline().is_some());
                return pass.serve(std::future::pending()).await;
            }
            Err(error) => return Err(CacheError::Watch(error)),
        };
        let announcer = publisher.watches.start(snapshot.revision());
        // Runs until the watch's revision is compacted. Installing a Raft snapshot discards the
        // earlier changes.
        loop {
            let deadline = wake_ups.deadline();
            let waiting = pass.exempt();
            let batch = tokio::select! {
                biased;
                () = sweeper.due() => {
                    if sweeper.step(&mut snapshot) {
                        // Readers release the old objects only when they move to this snapshot.
                        publisher.publish(&snapshot, true);
                    }
                    continue;
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    wake_ups.record_wake_up(Instant::now());
                    publisher.publish(&snapshot, true);
                    continue;
                }
                batch = changes.next_batch_outside(USER_PREFIX) => batch,
            };
            drop(waiting);
            let batch = match batch {
                Ok(batch) => batch,
                // Retrying would fail immediately and spin forever.
                Err(WatchError::Stopped) => return Ok(()),
                Err(_) => break,
            };
            announcer.announce(&batch);
            let mut changes = batch.revisions.iter().flat_map(|revision| revision.iter());
            let must_wake = wake_ups.admit(changes.clone().map(|change| &change.key), Instant::now());
            let is_long = changes.clone().nth(MAX_INLINE_CHANGES).is_some();
            offload_if(is_long, || changes.try_for_each(|change| snapshot.apply(&cache.decryptor.change(change))))?;
            snapshot.advance(batch.upto);
            publisher.publish(&snapshot, must_wake);
            pass.succeeded();
            if !batch.revisions.is_empty() {
                sweeper.schedule();
            }
            if cache.decryptor.needs_reload && !is_fenced(&store) {
                snapshot = cache.load()?;
                publisher.publish(&snapshot, true);
                break;
            }
        }
    }
}

/// Returns whether the store is fenced. The store reports that fault itself.
fn is_fenced(store: &Store) -> bool {
    store.fault().is_some()
}
