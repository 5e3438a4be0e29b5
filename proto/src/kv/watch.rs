//! Watch requests and events of the key-value store.
//!
//! Invariant: an [`Update`] contains all events of one revision that match the watch's range and
//! filters.

use serde::{Deserialize, Serialize};

use crate::{
    codec::bounded_vec,
    kv::{
        key::Key,
        query::Row,
        range::KeyRange,
        txn::{Change, Revision},
    },
};

/// Minimum interval between progress notifications in milliseconds.
pub const MIN_PROGRESS: u64 = 100;

/// A request to watch a key range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchSpec {
    /// The keys to watch.
    pub range: KeyRange,
    /// The start position.
    pub from: WatchFrom,
    /// Whether to filter out puts.
    pub no_puts: bool,
    /// Whether to filter out deletes.
    pub no_deletes: bool,
    /// Whether to include the previous rows.
    pub previous: bool,
    /// The idle time in milliseconds after which a progress notification is sent, at least
    /// [`MIN_PROGRESS`]. `None` disables them.
    pub progress_millis: Option<u64>,
}

/// The start position of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchFrom {
    /// After the serving node's current revision.
    Now,
    /// After this revision, which may be in the past or the future.
    After(Revision),
}

/// A message delivered to a watcher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// The events of one revision.
    Update(Update),
    /// All events up to this revision were delivered, so the watch can resume after it.
    Progress(Revision),
}

/// The events of one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The revision.
    pub revision: Revision,
    /// At least one, in the order of its transaction.
    #[serde(deserialize_with = "bounded_vec::at_most::<100_000, _, _>")]
    pub events: Vec<Event>,
}

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The key.
    pub key: Key,
    /// The new row, or `None` if the key was deleted.
    pub now: Option<Row>,
    /// The previous row. `None` if it did not exist, was not requested or has been compacted.
    pub before: Option<Row>,
}

impl WatchSpec {
    /// Creates an unfiltered watch on `range`.
    #[must_use]
    pub const fn new(range: KeyRange, from: WatchFrom) -> Self {
        Self { range, from, no_puts: false, no_deletes: false, previous: false, progress_millis: None }
    }

    /// Whether an event is within range and filters.
    #[must_use]
    pub fn matches(&self, event: &Event) -> bool {
        let filtered = if event.now.is_some() { self.no_puts } else { self.no_deletes };
        !filtered && self.range.contains(&event.key)
    }
}

impl Event {
    /// Returns the bytes that the event counts towards a buffer limit.
    #[must_use]
    pub fn weight(&self) -> usize {
        let row = |row: &Option<Row>| row.as_ref().map_or(0, Row::weight);
        64 + self.key.as_str().len() + row(&self.now) + row(&self.before)
    }
}

impl Update {
    /// Converts the events to [`Change`]s.
    pub fn changes(&self) -> impl Iterator<Item = Change> + '_ {
        self.events.iter().map(|event| Change {
            revision: self.revision,
            key: event.key.clone(),
            now: event.now.as_ref().and_then(Row::versioned),
        })
    }
}
