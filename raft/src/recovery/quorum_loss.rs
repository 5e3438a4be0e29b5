//! Recovery from permanent quorum loss: turns a surviving member into a single-node cluster.
//!
//! Only an operator can know that the other members will not return, so recovery never runs
//! automatically. The store must be stopped.
//!
//! Invariant: after a crash at any point, the directory holds either the original group or the
//! single-node group, with at least the state up to the chosen cut. The single-node group never
//! reuses a revision that a client may have seen.

use std::{collections::BTreeSet, fs, io, path::Path};

use quorate_proto::{
    ids::{ClusterId, NodeId},
    kv::{
        key::Key,
        txn::{Revision, Versioned},
    },
};

use crate::{
    config::{Config, Timing},
    consensus::log_store::high_water_mark::HighWaterMark,
    mvcc::{self, ApplyBatch, ApplyCache, Meta},
    open::{self, OpenError, OpenedStorage, Storage},
    record::{self, LogId, Vote},
    recovery::force_new_cluster,
    storage::{Batch, with_view},
};

/// A log position. Newer positions compare greater, which is how surviving members are ranked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The term of the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// The stored state of a surviving member after quorum loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivorState {
    /// The term of its vote.
    pub term: u64,
    /// The node that it voted for in that term, or `None` if it never voted.
    pub voted_for: Option<NodeId>,
    /// The last log entry, or `None` if it never had one.
    pub last: Option<Position>,
    /// The last entry known to be committed. Entries up to here cannot be lost.
    pub committed: Option<Position>,
    /// The last entry applied to the state machine.
    pub applied: Option<Position>,
    /// The revision of that state.
    pub revision: Revision,
    /// The hash over all changes up to that revision.
    pub hash: u32,
    /// The voters, according to the applied state.
    pub voters: BTreeSet<NodeId>,
    /// All members, voters included.
    pub members: BTreeSet<NodeId>,
}

/// The point at which recovery truncates a surviving member's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecoveryPoint {
    /// Retains every entry. Nothing that was acknowledged is lost, but unacknowledged writes may
    /// take effect.
    #[default]
    Last,
    /// Retains only applied entries. Writes acknowledged shortly before the quorum loss may be
    /// missing.
    Applied,
}

/// Inspects the store in a directory without modifying it. The store must be stopped.
///
/// # Errors
/// Fails if the store is corrupt or belongs to another node. See [`OpenError`].
pub fn inspect_store(directory: &Path, cluster: ClusterId, node: NodeId) -> Result<SurvivorState, OpenError> {
    with_store_copy(directory, cluster, node, |opened| Ok(survivor_state(opened)))
}

/// Like [`inspect_store`], but also returns all keys that start with `prefix`.
///
/// # Errors
/// See [`inspect_store`].
pub fn inspect_store_with_keys(
    directory: &Path,
    cluster: ClusterId,
    node: NodeId,
    prefix: &str,
) -> Result<(SurvivorState, Vec<(Key, Versioned)>), OpenError> {
    with_store_copy(directory, cluster, node, |opened| {
        Ok((survivor_state(opened), with_view(&*opened.engine, |view| mvcc::rows(view, prefix))?.1))
    })
}

/// Runs `find` on a temporary copy of a store. Opening the original would replay its log, and
/// an inspection must change nothing.
fn with_store_copy<T>(
    directory: &Path,
    cluster: ClusterId,
    node: NodeId,
    find: impl FnOnce(&OpenedStorage) -> io::Result<T>,
) -> Result<T, OpenError> {
    ensure_exists(directory)?;
    let copy = open::copy(directory).map_err(open::error_at(directory));
    let found = copy.and_then(|copy| open_existing(&copy, cluster, node)).and_then(|opened| {
        let found = find(&opened);
        opened.engine.close();
        found.map_err(open::error_at(directory))
    });
    open::remove_copy(directory).map_err(open::error_at(directory))?;
    found.map_err(|error| error.with_path(directory))
}

/// Converts the store in a directory into a Raft group whose only member is this node. The store
/// must be stopped. The operation is idempotent.
///
/// If acknowledged writes may be missing, the revision jumps far ahead and all earlier revisions
/// are compacted.
///
/// # Errors
/// Fails if the store is corrupt or cannot be written. The store is then either unchanged or
/// already converted, and repeating the call completes the recovery.
pub fn recover(
    directory: &Path,
    cluster: ClusterId,
    node: NodeId,
    cut: RecoveryPoint,
) -> Result<SurvivorState, OpenError> {
    let mut opened = open_existing(directory, cluster, node)?;
    let result = rewrite(directory, &opened, node, cut);
    opened.engine.close();
    let running = opened.running.take();
    drop(opened);
    // Remove the `running` marker. Otherwise the next start would verify the entire state, which
    // takes minutes during which no requests are served.
    result.and_then(|()| running.map_or(Ok(()), fs::remove_file)).map_err(open::error_at(directory))?;
    inspect_store(directory, cluster, node)
}

/// Fails if the directory has no store, because opening it would create one.
fn ensure_exists(directory: &Path) -> Result<(), OpenError> {
    if directory.join("mark").exists() {
        return Ok(());
    }
    let source = io::Error::new(io::ErrorKind::NotFound, "no store found");
    Err(OpenError::Io { path: directory.to_owned(), source })
}

/// Opens an existing store.
fn open_existing(directory: &Path, cluster: ClusterId, node: NodeId) -> Result<OpenedStorage, OpenError> {
    ensure_exists(directory)?;
    // The timing is irrelevant because Raft is not started.
    open::open(&Config::new(cluster, node, Timing::CAREFUL), Storage::Disk(directory.to_owned()))
}

fn survivor_state(opened: &OpenedStorage) -> SurvivorState {
    let OpenedStorage { log, meta, .. } = opened;
    let found = log.loaded_state();
    let position = |id: LogId| Position { term: id.term, index: id.index };
    let membership = &meta.membership.membership;
    SurvivorState {
        term: found.vote.map_or(0, |vote| vote.term),
        voted_for: found.vote.map(|vote| vote.node),
        last: found.last.max(meta.applied).map(position),
        committed: found.committed.max(meta.applied).map(position),
        applied: meta.applied.map(position),
        revision: meta.revision,
        hash: meta.hash,
        voters: membership.voters.iter().flatten().copied().collect(),
        members: membership.members.clone(),
    }
}

fn rewrite(directory: &Path, opened: &OpenedStorage, node: NodeId, cut: RecoveryPoint) -> io::Result<()> {
    let OpenedStorage { engine, snapshots, log, meta, .. } = opened;
    let found = log.loaded_state();
    let (mut batch, mut state) = (Batch::default(), meta.clone());
    if cut == RecoveryPoint::Last && found.last > meta.applied {
        (batch, state) = apply_remaining(opened, meta)?;
    }
    let last = state.applied.ok_or_else(|| io::Error::other("the store is empty: there is nothing to recover"))?;
    let term = found.vote.map_or(0, |vote| vote.term).max(last.term) + 1;
    let vote = Vote { term, node, committed: false };
    force_new_cluster::force_single_member(&mut batch, node, last, vote)?;
    // A single-node group that retains its entire log has lost nothing. In any other group, entries
    // may have been committed without this node.
    if found.last > state.applied || state.membership.membership.members != BTreeSet::from([node]) {
        force_new_cluster::bump_revision(&mut batch, node, state.revision)?;
    }

    // The high-water mark may be ahead of the cut. Lower it first, since a mark behind the store is
    // harmless.
    let path = directory.join("mark");
    let mut mark = HighWaterMark::open(&path)?;
    if mark.contents().last > Some(last) {
        mark.set_last(Some(last))?;
        mark.sync()?;
    }
    // An existing Raft snapshot would not reach the new start of the log.
    snapshots.discard()?;
    // Opening the store flushed all applied entries, so one batch can update both the state and the
    // log.
    engine.write(batch)?;
    engine.sync()?;
    mark.set_last(Some(last))?;
    mark.set_vote(vote)
}

/// Applies all log entries beyond the applied state.
fn apply_remaining(opened: &OpenedStorage, meta: &Meta) -> io::Result<(Batch, Meta)> {
    with_view(&*opened.engine, |view| {
        let cache = ApplyCache::load(view, meta)?;
        let mut applying = ApplyBatch::new(view, meta.clone()).with_cache(&cache);
        let mut next = meta.applied.map_or(0, |id| id.index + 1);
        loop {
            let entries = opened.log.read_chunk(next, u64::MAX)?;
            let Some(last) = entries.last() else { break };
            next = last.log_id.index + 1;
            for entry in &entries {
                applying.apply(&record::Entry::from(entry))?;
            }
        }
        let applied = applying.finish()?;
        Ok((applied.batch, applied.meta))
    })
}
