//! Watch routing: wakes an object watch only for the revisions that change its kind and namespace.
//!
//! The object cache reads every revision anyway, and announces each to the watches of the key
//! prefixes that it changes. A watch then reads that revision from the store. A watch that is behind
//! the announcements, because it resumed or is slow, reads all revisions until it has caught up.
//!
//! Invariant: a subscription receives every relevant revision after its start, or is closed.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::{
    kv::key::USER_PREFIX,
    kv::txn::{Change, Revision},
};
use quorate_raft::{ChangeBatch, Watch, WatchError};
use tokio::sync::broadcast;

/// Number of revisions after which every watch receives one, as a bookmark to resume from.
const BOOKMARK_REVISIONS: u64 = 100;

/// Number of announcements that a watch can lag behind before it must catch up by itself.
const BACKLOG: usize = 128;

/// The subscriptions of a node's object watches. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct WatchRouter(Arc<Mutex<Option<Routes>>>);

/// The router's state while the object cache follows the store.
struct Routes {
    /// The last revision that was routed.
    revision: Revision,
    last_bookmark: Revision,
    by_prefix: BTreeMap<String, broadcast::Sender<Revision>>,
}

/// Announces revisions. Dropping it closes all subscriptions.
pub(crate) struct Announcer<'a>(&'a WatchRouter);

struct Subscription {
    /// Revisions up to this one are not announced.
    start: Revision,
    revisions: broadcast::Receiver<Revision>,
}

/// A store watch that skips most revisions without changes under its prefix.
pub(crate) struct RoutedWatch {
    watch: Watch,
    prefix: String,
    router: WatchRouter,
    subscription: Option<Subscription>,
}

impl WatchRouter {
    /// Starts routing the revisions after `revision`.
    pub(crate) fn start(&self, revision: Revision) -> Announcer<'_> {
        *self.lock() = Some(Routes { revision, last_bookmark: revision, by_prefix: BTreeMap::new() });
        Announcer(self)
    }

    /// Restricts a watch to the prefix of a kind, or of a kind in one namespace.
    pub(crate) fn route(&self, watch: Watch, prefix: String) -> RoutedWatch {
        RoutedWatch { watch, prefix, router: self.clone(), subscription: None }
    }

    fn subscribe(&self, prefix: &str) -> Option<Subscription> {
        let mut routes = self.lock();
        let routes = routes.as_mut()?;
        let sender = routes.by_prefix.entry(prefix.to_owned()).or_insert_with(|| broadcast::Sender::new(BACKLOG));
        Some(Subscription { start: routes.revision, revisions: sender.subscribe() })
    }

    fn lock(&self) -> MutexGuard<'_, Option<Routes>> {
        self.0.lock()
    }
}

impl Announcer<'_> {
    /// Announces the next revisions of the store.
    pub(crate) fn announce(&self, batch: &ChangeBatch) {
        let mut routes = self.0.lock();
        let Some(routes) = routes.as_mut() else { return };
        for change in batch.revisions.iter().flat_map(|changes| changes.iter()) {
            let key = change.key.as_str();
            // A key is `/group/resource/name` or `/group/resource/namespace/name`.
            for prefix in key.match_indices('/').skip(2).map(|(end, _)| &key[..=end]) {
                if routes.by_prefix.get(prefix).is_some_and(|sender| sender.send(change.revision).is_err()) {
                    routes.by_prefix.remove(prefix);
                }
            }
        }
        routes.revision = batch.upto;
        if batch.upto.0 >= routes.last_bookmark.0 + BOOKMARK_REVISIONS {
            routes.last_bookmark = batch.upto;
            routes.by_prefix.retain(|_, sender| sender.send(batch.upto).is_ok());
        }
    }
}

impl Drop for Announcer<'_> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

impl RoutedWatch {
    /// Returns all changes of the next relevant revision, or of a bookmark revision.
    pub(crate) async fn next(&mut self) -> Result<Arc<[Change]>, WatchError> {
        loop {
            if self.subscription.is_none() {
                self.subscription = self.router.subscribe(&self.prefix);
            }
            let delivered = self.watch.delivered();
            let bookmark = Revision(delivered.0.saturating_add(BOOKMARK_REVISIONS));
            match &mut self.subscription {
                None => return self.watch.next_outside(USER_PREFIX, bookmark).await,
                Some(Subscription { start, .. }) if *start > delivered => {
                    return self.watch.next_outside(USER_PREFIX, bookmark.min(*start)).await;
                }
                Some(Subscription { revisions, .. }) => match revisions.recv().await {
                    Ok(revision) if revision > delivered => {
                        self.watch.skip_to(Revision(revision.0 - 1));
                        return self.watch.next().await;
                    }
                    Ok(_) => {}
                    Err(_) => self.subscription = None,
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _};
    use quorate_apiserver::ObjectStore as _;
    use quorate_objects::kinds::{CONFIGMAPS, NAMESPACES};
    use quorate_proto::kv::query::ReadConsistency;

    use super::*;
    use crate::testing::{SingleNode, namespace, within};

    #[tokio::test]
    async fn watch_skips_other_kinds_and_catches_up_after_lagging() {
        let alone = SingleNode::start().await;
        let objects = &alone.node.objects;
        let start = within(objects.snapshot(ReadConsistency::Linearizable)).await.unwrap().revision();
        let [mut namespaces, mut config_maps] = [NAMESPACES.prefix(None), CONFIGMAPS.prefix(Some("none"))]
            .map(|prefix| objects.changes(prefix, start, ReadConsistency::Stale));
        // The first poll subscribes.
        while namespaces.next().now_or_never().is_some() || config_maps.next().now_or_never().is_some() {}
        let names: Vec<_> = (0..2 * BACKLOG).map(|number| format!("n{number}")).collect();
        alone.put(namespace(&names[0])).await;
        within(objects.snapshot(ReadConsistency::Linearizable)).await.unwrap();
        assert!(config_maps.next().now_or_never().is_none());
        for name in &names[1..] {
            alone.put(namespace(name)).await;
        }
        let mut seen = Vec::new();
        while seen.len() < names.len() {
            let changes = within(namespaces.next()).await.unwrap().unwrap();
            let created = changes.iter().filter(|change| NAMESPACES.matches_key(&change.key));
            seen.extend(created.map(|change| change.key.name().to_owned()).filter(|name| names.contains(name)));
        }
        assert_eq!(seen, names);
        assert!(within(config_maps.next()).await.unwrap().unwrap()[0].revision > start, "a bookmark must arrive");
    }
}
