//! An index of recent warning events, which hold the causes that no status field has.

use std::collections::BTreeMap;

use quorate_objects::{kinds::EVENTS, object::Object, snapshot::Snapshot};
use quorate_proto::clock::Timestamp;

use crate::report::seconds_between;

/// Age in seconds above which an event is ignored.
const MAX_AGE: i64 = 3600;

/// One warning event.
#[derive(Debug)]
pub(crate) struct Warning {
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) last_seen: Timestamp,
}

/// The recent warnings of namespaced objects.
#[derive(Debug, Default)]
pub struct Warnings {
    /// By the event's namespace and the object's UID. Any tenant can write an event with any UID,
    /// but only in its own namespace.
    by_object: BTreeMap<(String, String), Vec<Warning>>,
}

impl Warnings {
    /// Indexes the events of a snapshot.
    #[must_use]
    pub fn collect(snapshot: &Snapshot, now: Timestamp) -> Self {
        let mut warnings = Self::default();
        for stored in snapshot.list(&EVENTS) {
            let Some(times) = stored.object.event_times() else { continue };
            if seconds_between(times.last_seen, now).abs() > MAX_AGE {
                continue;
            }
            let event = stored.object.unparsed();
            if event.text(&["type"]) != Some("Warning") {
                continue;
            }
            let text = |path: &[&str]| event.text(path).unwrap_or_default().to_owned();
            let key = (text(&["metadata", "namespace"]), text(&["involvedObject", "uid"]));
            let warning =
                Warning { reason: text(&["reason"]), message: text(&["message"]), last_seen: times.last_seen };
            warnings.by_object.entry(key).or_default().push(warning);
        }
        warnings
    }

    /// Returns an object's latest warning with one of these reasons.
    pub(crate) fn latest(&self, object: &Object, reasons: &[&str]) -> Option<&Warning> {
        let key = (object.namespace()?.to_owned(), object.uid().to_owned());
        let matching = self.by_object.get(&key)?.iter().filter(|warning| reasons.contains(&warning.reason.as_str()));
        matching.max_by_key(|warning| warning.last_seen)
    }
}
