//! Watch handler: sends the existing objects, then every change in store order.
//!
//! A resumable watch also sends bookmarks. At a bookmark's revision, the events so far add up to
//! the selected set, so another node can resume from there. Objects that have changed since that
//! revision are looked up in the store's MVCC history.
//!
//! Invariant: at every revision, the events add up to the selected set. An object that enters the
//! selection is reported as added, and one that leaves it as deleted, whatever the cause. A watch
//! always ends with an error, never silently.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{
    FutureExt as _, StreamExt,
    stream::{self, Stream},
};
use quorate_objects::snapshot::{Snapshot, Stored};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    kv::{
        key::Key,
        txn::{Change, Revision, Versioned},
    },
    rpc::{EventKind, OutputFormat, Response, Selection, Table},
};

use crate::{
    backend::{ChangeStream, ObjectStore},
    handlers::selection::ParsedSelection,
    printers,
    registry::ResourceRegistry,
};

mod encode_cache;

use self::encode_cache::ObjectVersion;
pub(crate) use encode_cache::VersionCache;

/// Number of irrelevant revisions after which a watch gets a bookmark, so that resuming does not
/// read them again.
const BOOKMARK_INTERVAL: u64 = 100;

/// Removes the bookmarks from a watch, for clients that did not request a resumable one.
pub(crate) fn without_bookmarks(watch: impl Stream<Item = Response>) -> impl Stream<Item = Response> {
    watch.filter(|response| std::future::ready(!matches!(response, Response::Bookmark(_))))
}

/// A watch on a selection of objects.
#[derive(Clone)]
pub(crate) struct ObjectWatch {
    selected: Arc<ParsedSelection>,
    clock: Arc<dyn Clock>,
    versions: VersionCache,
}

impl ObjectWatch {
    /// Creates a watch. Fails if the selection is invalid.
    pub(crate) fn new(
        selection: &Selection,
        registry: &ResourceRegistry,
        clock: Arc<dyn Clock>,
        versions: VersionCache,
    ) -> Result<Self, ApiError> {
        Ok(Self { selected: Arc::new(ParsedSelection::parse(selection, registry)?), clock, versions })
    }

    /// Returns the prefix of the watched keys.
    pub(crate) fn prefix(&self) -> String {
        self.selected.prefix()
    }

    /// Streams the watch with bookmarks. `changes` must start directly after `snapshot`.
    pub(crate) fn resumable(
        self,
        snapshot: &Snapshot,
        changes: ChangeStream,
    ) -> impl Stream<Item = Response> + Send + use<> {
        let present: BTreeMap<Key, Arc<Stored>> = self.present(snapshot, |_| true);
        let first: Vec<Arc<Stored>> = present.values().cloned().collect();
        let existing = {
            let watch = self.clone();
            // Yield regularly, because the consumer may never have to wait.
            stream::iter(first)
                .then(|stored| tokio::task::coop::consume_budget().map(|()| stored))
                .flat_map(move |stored| stream::iter(watch.render(EventKind::Added, &ObjectVersion::new(stored))))
        };
        let bookmark = stream::iter([Response::Bookmark(snapshot.revision())]);
        let state = WatchState { present, last_bookmark: snapshot.revision(), resume: None };
        stream::iter(self.table_header()).chain(existing).chain(bookmark).chain(stream_changes(self, state, changes))
    }

    /// Resumes a watch that this or another node delivered up to `after`. `changes` must start
    /// directly after that revision, and `snapshot` must not be older.
    pub(crate) fn resume(
        self,
        snapshot: &Snapshot,
        after: Revision,
        changes: ChangeStream,
        store: Arc<dyn ObjectStore>,
    ) -> impl Stream<Item = Response> + Send + use<> {
        let since = ResumeState { after, snapshot_revision: snapshot.revision(), seen: BTreeSet::new(), store };
        let present = self.present(snapshot, |stored| stored.modified <= after);
        let state = WatchState { present, last_bookmark: after, resume: Some(since) };
        // Send a bookmark immediately, so that the client knows the watch is established even if
        // nothing changes.
        let bookmark = stream::iter([Response::Bookmark(after)]);
        stream::iter(self.table_header()).chain(bookmark).chain(stream_changes(self, state, changes))
    }

    fn present(&self, snapshot: &Snapshot, known: impl Fn(&Stored) -> bool) -> BTreeMap<Key, Arc<Stored>> {
        let selected = || self.selected.matching(snapshot, None).filter(|stored| known(stored));
        quorate_offload::offload(|| selected().map(|stored| (stored.key.clone(), Arc::clone(stored))).collect())
    }

    fn table_header(&self) -> Option<Response> {
        match self.selected.shape {
            OutputFormat::Table | OutputFormat::Both => {
                Some(Response::Table(Table { columns: printers::headings(&self.selected.columns), rows: Vec::new() }))
            }
            OutputFormat::Objects => None,
        }
    }

    fn render(&self, kind: EventKind, version: &ObjectVersion) -> Vec<Response> {
        let event = || Response::Event { kind, object: version.document() };
        let row = || {
            let rows = vec![printers::row(&self.selected.columns, &version.stored.object, self.clock.wall())];
            Response::Table(Table { columns: Vec::new(), rows })
        };
        match self.selected.shape {
            OutputFormat::Objects => vec![event()],
            OutputFormat::Table => vec![row()],
            OutputFormat::Both => vec![row(), event()],
        }
    }

    /// Returns the responses for the changes of one revision.
    fn on_revision(&self, state: &mut WatchState, changes: &[Change]) -> Result<Vec<Response>, ApiError> {
        let mut responses = Vec::new();
        for change in changes {
            responses.extend(self.on_change(state, change)?);
        }
        let revision = changes.last().map_or(state.last_bookmark, |change| change.revision);
        if !responses.is_empty() || revision.0 >= state.last_bookmark.0 + BOOKMARK_INTERVAL {
            state.last_bookmark = revision;
            responses.push(Response::Bookmark(revision));
        }
        Ok(responses)
    }

    /// Returns the responses for one change, which are empty if it does not affect the selection.
    fn on_change(&self, state: &mut WatchState, change: &Change) -> Result<Vec<Response>, ApiError> {
        if !self.selected.kind.matches_key(&change.key) {
            return Ok(Vec::new());
        }
        let selected = |versioned: Option<&Versioned>| {
            let version = versioned.map(|versioned| self.versions.read(&change.key, versioned)).transpose();
            let version = version.map_err(|error| {
                let because = format!("{error}: {}", error.source);
                ApiError::new(Reason::Internal, "watch terminated", because)
            })?;
            Ok::<_, ApiError>(version.filter(|version| self.selected.selects(&version.stored)))
        };
        let past = match &mut state.resume {
            Some(since) => since.version_at_resume(change)?,
            None => None,
        };
        let before = match past {
            Some(past) => selected(Some(&past))?.map(|version| Arc::clone(&version.stored)),
            None => state.present.remove(&change.key),
        };
        let (kind, shown) = match (before, selected(change.now.as_ref())?) {
            (None, None) => return Ok(Vec::new()),
            (None, Some(version)) => (EventKind::Added, version),
            (Some(_), Some(version)) => (EventKind::Modified, version),
            (Some(stored), None) => {
                // Use the revision of the deletion, so that a client that resumes from it does not
                // see the event twice.
                return Ok(self.render(EventKind::Deleted, &self.versions.deleted(&stored, change.revision)));
            }
        };
        state.present.insert(change.key.clone(), Arc::clone(&shown.stored));
        Ok(self.render(kind, &shown))
    }
}

/// The selected objects according to the events sent so far.
struct WatchState {
    present: BTreeMap<Key, Arc<Stored>>,
    /// The last bookmark.
    last_bookmark: Revision,
    resume: Option<ResumeState>,
}

/// State for a resumed watch, which must look up the earlier versions of objects that changed since
/// the resume revision.
struct ResumeState {
    after: Revision,
    /// Revision of the snapshot at resume time. Objects that first change after it are already in
    /// `present`.
    snapshot_revision: Revision,
    seen: BTreeSet<Key>,
    store: Arc<dyn ObjectStore>,
}

impl ResumeState {
    /// Returns an object's version at the resume revision, if `change` is its first change since
    /// then.
    fn version_at_resume(&mut self, change: &Change) -> Result<Option<Versioned>, ApiError> {
        if change.revision > self.snapshot_revision || !self.seen.insert(change.key.clone()) {
            return Ok(None);
        }
        self.store.get_at(&change.key, self.after)
    }
}

/// Streams the responses for all later changes, ending with an error.
fn stream_changes(watch: ObjectWatch, state: WatchState, changes: ChangeStream) -> impl Stream<Item = Response> + Send {
    let ended =
        ApiError::new(Reason::Unavailable, "watch terminated", "the serving node is shutting down or partitioned")
            .hint("restart the watch on any node");
    let changes = changes.chain(stream::once(std::future::ready(Err(ended))));
    let later = changes.scan(Some(state), move |state, changes| {
        let responses = match (state.as_mut(), changes) {
            (None, _) => return std::future::ready(None),
            (Some(state), Ok(changes)) => watch.on_revision(state, &changes),
            (Some(_), Err(error)) => Err(error),
        };
        let responses = responses.unwrap_or_else(|error| {
            *state = None;
            vec![Response::Error(error)]
        });
        std::future::ready(Some(stream::iter(responses)))
    });
    later.flatten()
}

#[cfg(test)]
mod tests;
