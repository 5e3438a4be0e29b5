//! A worker's view of the cluster, and its copy on disk, from which the worker boots alone.
//!
//! The copy has two files. The private one is written before the worker acts on a change, because an
//! outdated copy would make a restarted agent stop pods. The shared one may lag, unless a node has
//! been removed or demoted: after a crash, the worker would trust that node again.
//!
//! Invariant: an unreadable copy counts as empty, and an agent does nothing on an empty view.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use quorate_objects::{
    kinds::NODES,
    node_role,
    snapshot::{Snapshot, SnapshotError},
};
use quorate_offload::{offload, offload_if};
use quorate_proto::{
    codec,
    error::chain,
    kv::{
        key::Key,
        txn::{Change, Revision, Versioned},
    },
};
use quorate_worker_sync::protocol::{Digest, Entry, MAX_FRAME, Update};

use crate::cache::sweeper::Sweeper;

const PRIVATE_FILE: &str = "private";
const SHARED_FILE: &str = "shared";

const SAVE_INTERVAL_PER_ENTRY: Duration = Duration::from_millis(120);

/// Largest update that is applied on the runtime's worker.
const MAX_INLINE_ENTRIES: usize = 64;

/// Durable storage for a few named files. Its methods may block.
pub trait LocalStorage: Send + Sync + 'static {
    /// Returns a file's contents, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    fn load(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Replaces a file atomically.
    ///
    /// # Errors
    /// Fails if the file cannot be written. Its earlier contents must then be gone.
    fn save(&self, name: &str, contents: &[u8]) -> io::Result<()>;
}

#[derive(Default)]
pub(super) struct LocalCopy {
    storage: Option<Arc<dyn LocalStorage>>,
    snapshot: Snapshot,
    /// The digest of each entry, and whether it is private.
    entries: BTreeMap<Key, (Digest, bool)>,
    has_unsaved_shared: bool,
}

impl LocalCopy {
    pub(super) fn load(storage: Option<Arc<dyn LocalStorage>>) -> Self {
        let mut copy = Self::default();
        let loaded = storage.iter().try_for_each(|storage| {
            [SHARED_FILE, PRIVATE_FILE].into_iter().try_for_each(|name| {
                copy.apply(decode(&storage.load(name)?.unwrap_or_default())?).map_err(io::Error::other)
            })
        });
        if let Err(error) = loaded {
            tracing::warn!(error = %chain(&error), "failed to read the local copy of the cluster state; waiting for a member");
            return Self { storage, ..Self::default() };
        }
        Self { storage, has_unsaved_shared: false, ..copy }
    }

    pub(super) const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    pub(super) fn digests(&self) -> Vec<Digest> {
        self.entries.values().map(|(digest, _)| *digest).collect()
    }

    /// Applies an update, and stores its private part.
    pub(super) fn apply(
        &mut self,
        Update { revision, outdated, mut removed, entries, .. }: Update,
    ) -> Result<(), SnapshotError> {
        if !outdated.is_empty() {
            let outdated = BTreeSet::from_iter(outdated);
            removed.extend(
                self.entries.iter().filter(|(_, (digest, _))| outdated.contains(digest)).map(|(key, _)| key.clone()),
            );
        }
        let is_first = self.entries.is_empty();
        let before = self.snapshot.clone();
        let mut changed_parts = BTreeSet::new();
        offload_if(removed.len() + entries.len() > MAX_INLINE_ENTRIES, || {
            for key in removed {
                changed_parts.extend(self.entries.remove(&key).map(|(_, is_private)| is_private));
                self.snapshot.apply(&Change { revision, key, now: None })?;
            }
            for Entry { key, value, is_private, digest } in entries {
                self.snapshot.apply(&Change { revision, key: key.clone(), now: Some(value) })?;
                let replaced = self.entries.insert(key, (digest, is_private));
                changed_parts.extend(replaced.map(|(_, was_private)| was_private).into_iter().chain([is_private]));
            }
            Ok(())
        })?;
        self.snapshot.advance(revision);
        self.has_unsaved_shared |= changed_parts.contains(&false);
        if is_first || retires_node(&before, &self.snapshot) {
            self.save_shared();
        }
        if changed_parts.contains(&true) {
            self.save(PRIVATE_FILE, true);
        }
        Ok(())
    }

    /// Stores the shared part if it has changed, and returns whether it had.
    pub(super) fn save_shared(&mut self) -> bool {
        if self.has_unsaved_shared {
            self.save(SHARED_FILE, false);
        }
        std::mem::take(&mut self.has_unsaved_shared)
    }

    /// Returns the minimum time between two writes of the shared part. It grows with the view, so that
    /// the write rate does not.
    pub(super) fn save_interval(&self) -> Duration {
        SAVE_INTERVAL_PER_ENTRY * u32::try_from(self.entries.len()).unwrap_or(u32::MAX)
    }

    /// Releases parsed objects. Returns whether there were any.
    pub(super) fn sweep(&mut self, sweeper: &mut Sweeper) -> bool {
        sweeper.step(&mut self.snapshot)
    }

    /// Writes one part. A failure does not stop the worker, which only loses the ability to boot alone.
    fn save(&self, name: &str, private: bool) {
        let Some(storage) = &self.storage else { return };
        let entries = self.entries.iter().filter(|(_, (_, is_private))| *is_private == private);
        let entries = entries.filter_map(|(key, &(digest, is_private))| {
            let stored = self.snapshot.get(key)?;
            let value =
                Versioned { document: stored.object.to_document(), created: stored.created, modified: stored.modified };
            Some(Entry { key: key.clone(), value, is_private, digest })
        });
        if let Err(error) = offload(|| storage.save(name, &encode(self.snapshot.revision(), entries)?)) {
            tracing::warn!(file = name, error = %chain(&error), "failed to save the local copy; this worker cannot boot alone");
        }
    }
}

/// Encodes a file: one frame with the revision, and one for each entry.
pub(crate) fn encode(revision: Revision, entries: impl Iterator<Item = Entry>) -> io::Result<Vec<u8>> {
    let mut file = codec::frame(&revision, MAX_FRAME).map_err(io::Error::other)?.to_vec();
    for entry in entries {
        file.extend_from_slice(&codec::frame(&entry, MAX_FRAME).map_err(io::Error::other)?);
    }
    Ok(file)
}

/// Decodes a file that [`encode`] wrote.
pub(crate) fn decode(mut file: &[u8]) -> io::Result<Update> {
    let (mut update, mut is_first) = (Update::default(), true);
    while !file.is_empty() {
        let (header, rest) = file.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
        let length = codec::length(*header, MAX_FRAME).map_err(io::Error::other)?;
        let (frame, rest) = rest.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
        match std::mem::take(&mut is_first) {
            true => update.revision = codec::decode(frame, MAX_FRAME).map_err(io::Error::other)?,
            false => update.entries.push(codec::decode(frame, MAX_FRAME).map_err(io::Error::other)?),
        }
        file = rest;
    }
    Ok(update)
}

/// Returns whether a node of the view `before` has lost its ID or its role in `after`.
fn retires_node(before: &Snapshot, after: &Snapshot) -> bool {
    let mut nodes = after.changes_since(before).filter(|change| NODES.matches_key(change.key));
    nodes.any(|change| match (change.before, change.after) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(old), Some(new)) => {
            old.object.as_node().id() != new.object.as_node().id()
                || node_role::role(&old.object) != node_role::role(&new.object)
        }
    })
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::KeyedCluster;

    use super::*;

    #[test]
    fn only_a_lost_id_or_role_retires_a_node() {
        let provider = |id: u128| serde_json::json!({"spec": {"providerID": format!("quorate://1/{id:032x}")}});
        let mut cluster = KeyedCluster::new();
        let empty = cluster.snapshot.clone();
        for (patch, retires) in [
            (provider(1), false),
            (serde_json::json!({"metadata": {"labels": {"disk": "ssd"}}}), false),
            (serde_json::json!({"metadata": {"labels": {node_role::ROLE_LABEL: "worker"}}}), true),
            (provider(2), true),
        ] {
            let before = cluster.snapshot.clone();
            cluster.patch_node("n1", &patch);
            assert_eq!(retires_node(&before, &cluster.snapshot), retires, "{patch}");
        }
        assert!(retires_node(&cluster.snapshot, &empty));
    }

    #[test]
    fn file_round_trips_and_truncation_is_detected() {
        let mut cluster = KeyedCluster::new();
        cluster.patch_node("w1", &serde_json::json!({}));
        let entries = vec![Entry::whole(cluster.snapshot.find(&NODES, None, "w1").unwrap(), true); 3];
        let file = encode(Revision(7), entries.iter().cloned()).unwrap();
        assert_eq!(decode(&file).unwrap(), Update { revision: Revision(7), entries, ..Update::default() });
        assert!(decode(&file[..file.len() - 1]).is_err());
    }
}
