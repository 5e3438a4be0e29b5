//! Shared revisions: those in which one transaction changed several objects of a collection.
//!
//! Their events have the same `resourceVersion`, so it does not tell how many of them a client has
//! read. A watch that resumes there gets them again. See `docs/decisions/0040-resumed-watches.md`.
//!
//! Invariant: a revision whose changes are unknown counts as shared.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Mutex, PoisonError},
};

use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::{MAX_OPERATIONS, Revision},
    rpc::Selection,
};

use super::{Api, selection::ParsedSelection};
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

        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
    /// Returns whether a revision that this node has reached may have several events for a selection.
    pub(crate) async fn is_shared_revision(&self, selection: &Selection, revision: Revision) -> bool {
        let prefix = ParsedSelection::parse(selection, &self.registry()).map(|selected| selected.prefix());
        // The request itself reports an invalid selection.
        let Ok(prefix) = prefix else { return true };
        match self.shared.objects.changed_keys(revision).await {
            Ok(keys) => keys.iter().filter(|key| key.as_str().starts_with(&prefix)).count() > 1,
            Err(error) => {
                tracing::debug!(%revision, %error, "failed to read the changes of a revision; treating it as shared");
                true
            }
        }
    }

    /// Returns whether a watch that resumes from an event of `revision` must replay that revision.
    ///
    /// # Errors
    /// Returns `Expired` if the caller has had too many replays of it.
    pub(crate) async fn must_replay(
        &self,
        caller: &Caller,
        selection: &Selection,
        revision: Revision,
    ) -> Result<bool, ApiError> {
        // The watch waits for the revision. If that has only one event, the replay is empty.
        if revision > self.shared.objects.latest().revision() {
            return Ok(true);
        }
        if !self.is_shared_revision(selection, revision).await {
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
