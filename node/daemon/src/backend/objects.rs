//! The API server's object store, backed by Raft and this node's latest snapshot.
//!
//! It encrypts the Secrets that it writes, and decrypts those that it reads.
//!
//! Invariant: a snapshot is never older than the read's consistency level allows, and every store
//! error maps to an API error that states whether the write may have been applied.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use quorate_apiserver::{ChangeStream, ObjectStore};
use quorate_keys::{
    envelope,
    sealer::{SecretError, SecretSealer},
};
use quorate_membership::registration;
use quorate_objects::{kinds::SECRETS, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        query::{Page, Query, ReadConsistency},
        txn::{Change, Outcome, Revision, Txn, Versioned},
    },
};
use quorate_raft::{ProposeError, RESERVE, ReadError, Store, WatchError};
use quorate_state::snapshots::Snapshots;
use tokio::sync::watch;

use crate::cache::watch_router::WatchRouter;

/// Time that the snapshot may take to catch up with the store.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Hint for errors that affect only this node.
const RETRY_HINT: &str = "try again, or use another node";

/// The Raft store together with this node's snapshots of it.
#[derive(Clone)]
pub struct RaftObjectStore {
    store: Store,
    snapshots: Snapshots,
    reached: watch::Receiver<Revision>,
    watches: WatchRouter,
    sealer: SecretSealer,
}

impl RaftObjectStore {
    /// Creates the object store. `reached` is the revision of the latest snapshot.
    #[must_use]
    pub(crate) const fn new(
        store: Store,
        snapshots: Snapshots,
        reached: watch::Receiver<Revision>,
        watches: WatchRouter,
        sealer: SecretSealer,
    ) -> Self {
        Self { store, snapshots, reached, watches, sealer }
    }

    /// Decrypts the Secrets in the changes of one revision.
    async fn open_changes(&self, changes: Arc<[Change]>) -> Result<Arc<[Change]>, ApiError> {
        let Some(secret) = changes.iter().find(|change| SECRETS.matches_key(&change.key)) else { return Ok(changes) };
        // The object cache learns the data keys, and a watch may be ahead of it.
        self.snapshot(ReadConsistency::AtLeast(secret.revision)).await?;
        let opened = changes.iter().map(|change| Ok(envelope::open_change(change, &self.sealer)?.into_owned()));
        opened.collect::<Result<_, SecretError>>().map_err(|error| expired_error(&error))
    }
}

#[async_trait]
impl ObjectStore for RaftObjectStore {
    async fn snapshot(&self, read: ReadConsistency) -> Result<Arc<Snapshot>, ApiError> {
        let revision = self.store.read(read).await.map_err(|error| read_error(&error))?;
        let mut reached = self.reached.clone();
        let newer = reached.wait_for(|reached| *reached >= revision);
        match tokio::time::timeout(CATCH_UP_TIMEOUT, newer).await {
            Ok(Ok(_)) => Ok(Arc::clone(&self.snapshots.borrow())),
            Ok(Err(_)) => {
                Err(ApiError::new(Reason::Unavailable, "failed to read the cluster state", "the node is stopping"))
            }
            Err(_) => Err(catch_up_error(revision)),
        }
    }

    fn latest(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    async fn propose(&self, request: RequestId, txn: Txn) -> Result<Outcome, ApiError> {
        let txn = envelope::seal_writes(txn, &self.latest(), &self.sealer)?;
        let proposed = self.store.propose(request, txn).await;
        proposed.map_err(|error| {
            propose_error_with_names(&error, |node| registration::name_of(&self.snapshots.borrow(), node))
        })
    }

    fn changes(&self, prefix: String, after: Revision, read: ReadConsistency) -> ChangeStream {
        let watch = match self.store.watch(after) {
            Ok(watch) => watch,
            Err(error) => return stream::iter([Err(watch_error(&error))]).boxed(),
        };
        let decrypting = prefix.starts_with(&SECRETS.prefix(None)).then(|| Box::new(self.clone()));
        let changes = stream::unfold(Some((self.watches.route(watch, prefix), decrypting)), async |state| {
            let (mut watch, decrypting) = state?;
            match watch.next().await {
                Ok(changes) => {
                    let changes = match &decrypting {
                        Some(objects) => Box::pin(objects.open_changes(changes)).await,
                        None => Ok(changes),
                    };
                    let next = changes.is_ok().then_some((watch, decrypting));
                    Some((changes, next))
                }
                Err(WatchError::Stopped) => None,
                Err(error) => Some((Err(watch_error(&error)), None)),
            }
        });
        match read {
            ReadConsistency::Linearizable => changes.take_until(self.store.wait_until_partitioned()).boxed(),
            ReadConsistency::AtLeast(_) | ReadConsistency::Stale => changes.boxed(),
        }
    }

    async fn changed_keys(&self, revision: Revision) -> Result<Vec<Key>, ApiError> {
        let Some(previous) = revision.0.checked_sub(1) else { return Ok(Vec::new()) };
        let mut watch = self.store.watch(Revision(previous)).map_err(|error| watch_error(&error))?;
        let changes = watch.next().await.map_err(|error| watch_error(&error))?;
        Ok(changes.iter().map(|change| change.key.clone()).collect())
    }

    async fn get_at(&self, key: &Key, revision: Revision) -> Result<Option<Versioned>, ApiError> {
        let mut row = self.store.get_at(key, revision).map_err(|error| history_error(&error))?;
        if let Some(row) = &mut row {
            envelope::open(key, &mut row.document, &self.sealer).map_err(|error| expired_error(&error))?;
        }
        Ok(row)
    }

    async fn query(&self, query: &Query) -> Result<Page, ApiError> {
        let mut page = self.store.query(ReadConsistency::Stale, query).await.map_err(|error| history_error(&error))?;
        for (key, document) in page.rows.iter_mut().filter_map(|row| Some((&row.key, row.document.as_mut()?))) {
            envelope::open(key, document, &self.sealer).map_err(|error| expired_error(&error))?;
        }
        Ok(page)
    }
}

fn history_error(error: &ReadError) -> ApiError {
    match error {
        ReadError::Compacted { .. } => expired_error(error),
        error => read_error(error),
    }
}

fn catch_up_error(revision: Revision) -> ApiError {
    let because = format!("this node did not catch up to revision {revision} within {} s", CATCH_UP_TIMEOUT.as_secs());
    ApiError::new(Reason::Timeout, "failed to read the cluster state", because).hint(RETRY_HINT)
}

pub(crate) fn read_error(error: &ReadError) -> ApiError {
    let hint = match error {
        ReadError::Behind { .. } => RETRY_HINT,
        _ => {
            "without a quorum, `quorate get` and `quorate kv get` can read this node's local state with --stale; \
              `quorate status` shows which nodes are reachable"
        }
    };
    ApiError::new(Reason::Unavailable, "failed to read the cluster state", chain(error)).hint(hint)
}

/// Converts a watch error. Only an unusable revision requires the client to list again. After a
/// failure of this node, the client can resume on another one.
pub(crate) fn watch_error(error: &WatchError) -> ApiError {
    match error {
        WatchError::Compacted { .. } | WatchError::FutureRevision { .. } => expired_error(error),
        WatchError::Stopped | WatchError::Storage(_) => {
            ApiError::new(Reason::Unavailable, "failed to watch the store", chain(error)).hint(RETRY_HINT)
        }
    }
}

fn expired_error(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Reason::Expired, "the watch expired", chain(error))
        .hint("list again, then watch from the revision of the list")
}

/// Like [`propose_error`], but identifies a node by its name instead of its ID, if `name_of` knows
/// it.
fn propose_error_with_names(error: &ProposeError, name_of: impl Fn(NodeId) -> Option<String>) -> ApiError {
    let because = match error {
        ProposeError::DiskFull { node, free } => name_of(*node).map(|name| {
            format!("the disk of {name} has only {} MiB free, below the reserve of {} MiB", free >> 20, RESERVE >> 20)
        }),
        ProposeError::Rejected { node, because } => {
            name_of(*node).map(|name| format!("the leader, {name}, rejected the request: {because}"))
        }
        _ => None,
    };
    let unnamed = propose_error(error);
    ApiError { because: because.unwrap_or(unnamed.because), ..unnamed }
}

pub(crate) fn propose_error(error: &ProposeError) -> ApiError {
    let what = match error {
        ProposeError::Unknown | ProposeError::Stopped => "the change was not confirmed",
        _ => "failed to write to the store",
    };
    let (reason, hint) = match error {
        // A stopping store may have sent the proposal without receiving its outcome.
        ProposeError::Unknown | ProposeError::Stopped => {
            (Reason::Timeout, "the outcome is unknown; it is safe to repeat the same command")
        }
        ProposeError::TooLarge { .. } => (Reason::TooLarge, "reduce its size or split it"),
        ProposeError::DiskFull { .. } => (
            Reason::StorageFull,
            "free up space on that disk, or delete objects or keys; deletes are still accepted, and writes resume \
             automatically",
        ),
        ProposeError::Rejected { .. } => (
            Reason::Invalid,
            "nothing was changed; if `quorate nodes` shows that the node runs an older version, upgrade it",
        ),
        _ => (Reason::Unavailable, "nothing was changed; try again, and check `quorate status` for unreachable nodes"),
    };
    ApiError::new(reason, what, chain(error)).hint(hint)
}

#[cfg(test)]
mod tests {
    use quorate_host::clock::SystemRandom;
    use quorate_objects::kinds::NAMESPACES;
    use quorate_proto::random::Random as _;

    use super::*;
    use crate::testing::{SingleNode, namespace, within};

    #[tokio::test]
    async fn changed_keys_of_the_latest_revision_are_known_until_it_is_compacted() {
        let alone = SingleNode::start().await;
        let (objects, store) = (&alone.node.objects, &alone.node.services.store);
        alone.put(namespace("shop")).await;
        let key = NAMESPACES.key(None, "shop").unwrap();
        let revision = objects.latest().get(&key).unwrap().modified;
        assert_eq!(within(objects.changed_keys(revision)).await.unwrap(), [key]);
        store.compact(SystemRandom.request_id(), revision).await.unwrap();
        assert_eq!(within(objects.changed_keys(revision)).await.unwrap_err().reason, Reason::Expired);
    }

    #[test]
    fn lagging_node_is_not_reported_as_quorum_loss() {
        let behind = read_error(&ReadError::Behind { at: Revision(7), wanted: None });
        assert_eq!(behind.because, "this node is at revision 7 and did not reach the latest revision in time");
        assert_eq!(behind.hint.as_deref(), Some(RETRY_HINT));
        assert!(read_error(&ReadError::NoQuorum).hint.unwrap().contains("with --stale"));
    }

    #[test]
    fn write_interrupted_by_shutdown_has_unknown_outcome() {
        for error in [ProposeError::Unknown, ProposeError::Stopped] {
            let api_error = propose_error(&error);
            assert_eq!((api_error.reason, api_error.what.as_str()), (Reason::Timeout, "the change was not confirmed"));
            assert!(api_error.hint.unwrap().contains("the outcome is unknown"));
        }
        assert_eq!(propose_error(&ProposeError::NoLeader).reason, Reason::Unavailable);
    }

    #[test]
    fn write_errors_name_the_node_if_it_is_known() {
        let node = NodeId(2);
        let rejected = ProposeError::Rejected { node, because: "unknown command".to_owned() };
        for error in [ProposeError::DiskFull { node, free: 3 << 20 }, rejected] {
            let unnamed = propose_error(&error);
            assert_eq!(propose_error_with_names(&error, |_| None), unnamed);
            let named = propose_error_with_names(&error, |_| Some("n2".to_owned()));
            assert_eq!(named, ApiError { because: unnamed.because.replace(&format!("node {node}"), "n2"), ..unnamed });
        }
    }

    #[test]
    fn only_an_unusable_revision_expires_a_watch() {
        for (error, reason) in [
            (WatchError::Compacted { oldest: Revision(9) }, Reason::Expired),
            (WatchError::FutureRevision { asked: Revision(9), at: Revision(1) }, Reason::Expired),
            (WatchError::Stopped, Reason::Unavailable),
            (WatchError::Storage(std::io::Error::other("bad sector")), Reason::Unavailable),
        ] {
            assert_eq!(watch_error(&error).reason, reason, "{error}");
        }
    }
}
