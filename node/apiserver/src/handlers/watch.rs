//! Answers watches: the objects that exist, then every change, complete and in the store's order.
//!
//! A watch that can be resumed tells bookmarks too: at the revision of one, all it has told adds up to what is selected, so that another
//! node can go on from there. What was selected at that revision and has changed since is looked up in the store's history.
//!
//! Invariant: what a watch has told adds up to what is selected at each revision: an object that begins to be selected is added, one that
//! no longer is is deleted, whatever happened to it. It ends with a refusal, never in silence.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{
    StreamExt,
    stream::{self, Stream},
};
use quorate_objects::{
    kinds::Kind,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::Clock,
    error::{Reason, Refusal},
    kv::{
        key::Key,
        txn::{Change, Revision, Versioned},
    },
    rpc::{Answer, EventKind, Selection, Shape, Table},
};

use crate::{
    backend::{Changes, Desired},
    handlers::selection::Selected,
    printers,
};

mod encode_cache;

use self::encode_cache::Version;
pub(crate) use encode_cache::Versions;

/// After so many revisions that are none of a watch's business it is told a bookmark, so that it can be resumed without reading them again.
const BOOKMARK_EVERY: u64 = 100;

/// A selection that is to be followed, and what its answers are made with.
#[derive(Clone)]
pub(crate) struct Watch {
    selected: Arc<Selected>,
    clock: Arc<dyn Clock>,
    versions: Versions,
}

impl Watch {
    /// Of a selection, unless that makes no sense.
    pub(crate) fn new(selection: &Selection, clock: Arc<dyn Clock>, versions: Versions) -> Result<Self, Refusal> {
        Ok(Self { selected: Arc::new(Selected::parse(selection)?), clock, versions })
    }

    /// Follows it, without bookmarks. `changes` must begin right after the snapshot.
    pub(crate) fn answers(self, snapshot: &Snapshot, changes: Changes) -> impl Stream<Item = Answer> + Send + use<> {
        self.resumable(snapshot, changes).filter(|answer| std::future::ready(!matches!(answer, Answer::Bookmark(_))))
    }

    /// Follows it. `changes` must begin right after the snapshot.
    pub(crate) fn resumable(self, snapshot: &Snapshot, changes: Changes) -> impl Stream<Item = Answer> + Send + use<> {
        let present: BTreeMap<Key, Arc<Stored>> = self.present(snapshot, |_| true);
        let first: Vec<Arc<Stored>> = present.values().cloned().collect();
        let existing = {
            let watch = self.clone();
            stream::iter(first).flat_map(move |stored| stream::iter(watch.show(EventKind::Added, &Version::of(stored))))
        };
        let here = stream::iter([Answer::Bookmark(snapshot.revision())]);
        let state = State { present, told: snapshot.revision(), since: None };
        stream::iter(self.headings()).chain(existing).chain(here).chain(later(self, state, changes))
    }

    /// Goes on where it was followed up to `after`, here or on another node. `changes` must begin right after that, and the
    /// snapshot must not be older.
    pub(crate) fn resumed(
        self,
        snapshot: &Snapshot,
        after: Revision,
        changes: Changes,
        desired: Arc<dyn Desired>,
    ) -> impl Stream<Item = Answer> + Send + use<> {
        let since = Since { after, known: snapshot.revision(), seen: BTreeSet::new(), desired };
        let present = self.present(snapshot, |stored| stored.modified <= after);
        let state = State { present, told: after, since: Some(since) };
        // Said at once: whoever asks learns that it is heard, also if nothing happens for long.
        let here = stream::iter([Answer::Bookmark(after)]);
        stream::iter(self.headings()).chain(here).chain(later(self, state, changes))
    }

    fn present(&self, snapshot: &Snapshot, known: impl Fn(&Stored) -> bool) -> BTreeMap<Key, Arc<Stored>> {
        let selected = self.selected.of(snapshot).filter(|stored| known(stored));
        selected.map(|stored| (stored.key.clone(), Arc::clone(stored))).collect()
    }

    fn headings(&self) -> Option<Answer> {
        match self.selected.shape {
            Shape::Table | Shape::Both => {
                Some(Answer::Table(Table { columns: printers::columns(self.selected.kind), rows: Vec::new() }))
            }
            Shape::Objects => None,
        }
    }

    fn show(&self, kind: EventKind, version: &Version) -> Vec<Answer> {
        let event = || Answer::Event { kind, object: version.shown() };
        let row = || {
            let rows = vec![printers::row(self.selected.kind, &version.stored.object, self.clock.wall())];
            Answer::Table(Table { columns: Vec::new(), rows })
        };
        match self.selected.shape {
            Shape::Objects => vec![event()],
            Shape::Table => vec![row()],
            Shape::Both => vec![row(), event()],
        }
    }

    /// What the changes of one revision mean.
    fn revision(&self, state: &mut State, changes: &[Change]) -> Result<Vec<Answer>, Refusal> {
        let mut answers = Vec::new();
        for change in changes {
            answers.extend(self.change(state, change)?);
        }
        let revision = changes.last().map_or(state.told, |change| change.revision);
        if !answers.is_empty() || revision.0 >= state.told.0 + BOOKMARK_EVERY {
            state.told = revision;
            answers.push(Answer::Bookmark(revision));
        }
        Ok(answers)
    }

    /// What a change means; nothing if it is none of the watch's business.
    fn change(&self, state: &mut State, change: &Change) -> Result<Vec<Answer>, Refusal> {
        if Kind::at(&change.key) != Some(self.selected.kind) {
            return Ok(Vec::new());
        }
        let selected = |versioned: Option<&Versioned>| {
            let version = versioned.map(|versioned| self.versions.read(&change.key, versioned)).transpose();
            let version = version.map_err(|error| {
                let because = format!("{error}: {}", error.source);
                Refusal::new(Reason::Internal, "the watch ended", because)
            })?;
            Ok::<_, Refusal>(version.filter(|version| self.selected.selects(&version.stored)))
        };
        let past = match &mut state.since {
            Some(since) => since.before(change)?,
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
                // The revision is that of the deletion, so that who resumes from it does not see it twice.
                return Ok(self.show(EventKind::Deleted, &self.versions.gone(&stored, change.revision)));
            }
        };
        state.present.insert(change.key.clone(), Arc::clone(&shown.stored));
        Ok(self.show(kind, &shown))
    }
}

/// What is selected as far as it was told.
struct State {
    present: BTreeMap<Key, Arc<Stored>>,
    /// The last bookmark.
    told: Revision,
    since: Option<Since>,
}

/// What is not known of a watch that is resumed: how those objects were that have changed since.
struct Since {
    after: Revision,
    /// Up to here they have changed; whatever changes later was known when the watch was resumed.
    known: Revision,
    seen: BTreeSet<Key>,
    desired: Arc<dyn Desired>,
}

impl Since {
    /// How an object was when the watch broke off, when its first change since then is told.
    fn before(&mut self, change: &Change) -> Result<Option<Versioned>, Refusal> {
        if change.revision > self.known || !self.seen.insert(change.key.clone()) {
            return Ok(None);
        }
        self.desired.at(&change.key, self.after)
    }
}

/// The answers to all that changes, up to the refusal that ends them.
fn later(watch: Watch, state: State, changes: Changes) -> impl Stream<Item = Answer> + Send {
    let ended =
        Refusal::new(Reason::Unavailable, "the watch ended", "the node that answered it is stopping, or cut off")
            .hint("watch again, from any node");
    let changes = changes.chain(stream::once(std::future::ready(Err(ended))));
    let later = changes.scan(Some(state), move |state, changes| {
        let answers = match (state.as_mut(), changes) {
            (None, _) => return std::future::ready(None),
            (Some(state), Ok(changes)) => watch.revision(state, &changes),
            (Some(_), Err(refusal)) => Err(refusal),
        };
        let answers = answers.unwrap_or_else(|refusal| {
            *state = None;
            vec![Answer::Refused(refusal)]
        });
        std::future::ready(Some(stream::iter(answers)))
    });
    later.flatten()
}

#[cfg(test)]
mod tests;
