//! Shared revisions: those in which one transaction changed several objects of a collection.
//!
//! Their events have the same `resourceVersion`, so it does not tell how many of them a client has
//! read. A watch that starts there gets them again. See `docs/decisions/0040-resumed-watches.md`.
//!
//! Invariant: a revision whose changes are unknown counts as shared.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use parking_lot::Mutex;
use quorate_objects::{kinds::NAMESPACES, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::{MAX_OPERATIONS, Revision, Txn},
    rpc::Selection,
};

use super::{Api, Shared, selection::ParsedSelection};
use crate::backend::Caller;

/// Number of replays of one revision after which a watch must list again. A client that loses its
/// connection early in each replay would otherwise never get past that revision.
const MAX_REPLAYS: usize = MAX_OPERATIONS;

/// Maximum number of watches whose replays are counted.
const MAX_COUNTED_WATCHES: usize = 4096;

/// The number of replays, by revision and by the hash of the user and the selection. A lost count
/// only delays a relist, and a hash collision only causes an early one.
#[derive(Default)]
pub(super) struct ReplayCounter(Mutex<BTreeMap<(Revision, u64), usize>>);

impl ReplayCounter {
    /// Counts a replay. Returns `false`, and starts again, if it exceeds [`MAX_REPLAYS`].
    fn allows(&self, user: &str, selection: &Selection, revision: Revision) -> bool {
        let mut hasher = DefaultHasher::new();
        (user, &selection.kind, &selection.namespace, &selection.labels, &selection.fields).hash(&mut hasher);
        let key = (revision, hasher.finish());

        let mut counts = self.0.lock();
        let replays = counts.remove(&key).unwrap_or(0) + 1;
        if replays > MAX_REPLAYS {
            return false;
        }
        if counts.len() >= MAX_COUNTED_WATCHES {
            counts.pop_first();
        }
        counts.insert(key, replays);
        true
    }
}

impl Api {
    /// Returns whether a watch from `revision` must replay that revision.
    ///
    /// # Errors
    /// Returns `Expired` if the caller has had too many replays of it.
    pub(crate) async fn must_replay(
        &self,
        caller: &Caller,
        selection: &Selection,
        revision: Revision,
    ) -> Result<bool, ApiError> {
        let snapshot = self.shared.objects.latest();
        // The watch waits for the revision. If that has only one event, the replay is empty.
        if revision > snapshot.revision() {
            return Ok(true);
        }
        let prefix = ParsedSelection::parse(selection, &self.registry()).map(|selected| selected.prefix());
        // The watch itself reports an invalid selection.
        let Ok(prefix) = prefix else { return Ok(true) };
        let keys = match self.shared.objects.changed_keys(revision).await {
            Ok(keys) => keys,
            Err(error) => {
                tracing::debug!(%revision, %error, "failed to read the changes of a revision; treating it as shared");
                if error.reason == Reason::Expired && revision == snapshot.revision() {
                    self.shared.advance_revision(&snapshot).await;
                }
                // The replay reads the same changes, and reports the error.
                return Ok(true);
            }
        };
        if keys.iter().filter(|key| key.as_str().starts_with(&prefix)).count() <= 1 {
            return Ok(false);
        }
        if !self.shared.replays.allows(&caller.user().username, selection, revision) {
            let because = format!("it was resumed within revision {revision} more than {MAX_REPLAYS} times");
            return Err(ApiError::new(Reason::Expired, "the watch expired", because)
                .hint("list again, then watch from the resourceVersion of the list"));
        }
        Ok(true)
    }
}

impl Shared {
    /// Moves the store past the revision of `snapshot`, which has expired. No watch can start at a compacted
    /// revision, so the clients of an idle cluster would otherwise list again and again.
    pub(super) async fn advance_revision(&self, snapshot: &Snapshot) {
        // This namespace cannot be deleted, and every release accepts a write of it.
        let Some(namespace) = snapshot.find(&NAMESPACES, None, "default") else { return };
        let txn = Txn::new().update(namespace.key.clone(), namespace.modified, namespace.object.to_document());
        // A failed compare means that another write has advanced the revision.
        if let Err(error) = self.objects.propose(self.random.request_id(), txn).await {
            tracing::warn!(%error, "failed to write past a compacted revision; watches expire until the next write");
        }
    }
}
