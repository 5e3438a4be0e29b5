//! Encoding of watch responses as JSON lines, one per event.
//!
//! All events of one revision are flushed together. A bookmark is sent for a revision that has no
//! event.
//!
//! Invariant: a watch ends on a revision boundary or with an `ERROR` event.

use std::mem;

use bytes::Bytes;
use quorate_objects::kinds::Kind;
use quorate_proto::{
    error::ApiError,
    kv::txn::{Document, Revision},
    rpc::{EventKind, Response, TableColumn, TableRow},
};
use serde_json::{Value, json};

use crate::rest::{
    negotiation::{self, ResponseFormat},
    status::HttpError,
};

/// Buffer size, in bytes, at which initial events are flushed.
const FLUSH_THRESHOLD: usize = 256 << 10;

/// The part of a watch that the next bookmark ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The existing objects.
    InitialEvents,
    /// The start of a resumed watch. Its bookmark is not sent, because the client is at least as far.
    Resuming,
    /// One revision.
    Following,
}

/// Encodes the events of one watch.
pub(crate) struct WatchEncoder {
    kind: Kind,
    form: ResponseFormat,
    /// Whether the client requested bookmarks.
    bookmarks: bool,
    /// Whether the first bookmark marks the end of the initial events (`sendInitialEvents`).
    send_initial_events: bool,
    /// Whether an empty bookmark precedes each further event of a revision.
    separates_events: bool,
    phase: Phase,
    /// The revision whose first event the client has read, and whose other events it may lack.
    replayed: Option<Revision>,
    /// Size in bytes of the first event since the last bookmark, if there was one.
    first_event_len: Option<usize>,
    columns: Vec<TableColumn>,
    /// The table row of the next event's object.
    row: Option<TableRow>,
    buffer: Vec<u8>,
}

impl WatchEncoder {
    pub(crate) fn new(kind: &Kind, form: ResponseFormat, bookmarks: bool, send_initial_events: bool) -> Self {
        Self {
            kind: kind.clone(),
            form,
            bookmarks,
            send_initial_events,
            separates_events: false,
            phase: Phase::InitialEvents,
            replayed: None,
            first_event_len: None,
            columns: Vec::new(),
            row: None,
            buffer: Vec::new(),
        }
    }

    /// Prepares for a watch without initial events. The first event of `replayed` is left out.
    pub(crate) fn resume(&mut self, replayed: Option<Revision>) {
        self.phase = Phase::Resuming;
        self.replayed = replayed;
    }

    /// Adapts the watch to a browser that skips an event unless its version is above the last one, as Headlamp
    /// does. A bookmark without a version clears that memory. A client that uses bookmarks gets none of these.
    pub(crate) fn separate_events(&mut self) {
        self.separates_events = !self.bookmarks;
    }

    /// Returns whether the initial events are still being sent.
    fn in_initial_events(&self) -> bool {
        self.phase == Phase::InitialEvents
    }

    /// Encodes a response. Returns the buffered lines when they are ready to be flushed.
    pub(crate) fn encode(&mut self, response: Response) -> Option<Bytes> {
        let flush = match response {
            Response::Table(table) => {
                if !table.columns.is_empty() {
                    self.columns = table.columns;
                }
                self.row = table.rows.into_iter().next();
                false
            }
            Response::Event { kind, object } => {
                if self.separates_events && self.first_event_len.is_some() && !self.in_initial_events() {
                    self.bookmark("");
                }
                self.event(kind, &object);
                if self.first_event_len.is_none() {
                    self.first_event_len = Some(self.buffer.len());
                }
                self.in_initial_events() && self.buffer.len() >= FLUSH_THRESHOLD
            }
            Response::Bookmark(revision) => {
                self.end_revision(revision);
                true
            }
            Response::Error(error) => {
                self.error(error);
                true
            }
            _ => false,
        };
        (flush && !self.buffer.is_empty()).then(|| mem::take(&mut self.buffer).into())
    }

    fn end_revision(&mut self, revision: Revision) {
        let first_event_len = self.first_event_len.take();
        if self.replayed == Some(revision) {
            self.buffer.drain(..first_event_len.unwrap_or(0));
        }
        match self.phase {
            _ if !self.bookmarks => {}
            Phase::InitialEvents => self.bookmark(&revision.to_string()),
            Phase::Following if first_event_len.is_none() => self.bookmark(&revision.to_string()),
            Phase::Following | Phase::Resuming => {}
        }
        self.phase = Phase::Following;
    }

    fn event(&mut self, kind: EventKind, object: &Document) {
        let kind = match kind {
            EventKind::Added => "ADDED",
            EventKind::Modified => "MODIFIED",
            EventKind::Deleted => "DELETED",
        };
        let table = matches!(self.form, ResponseFormat::Table(..));
        let opening = table.then(|| {
            let metadata = negotiation::metadata(object);
            let revision = metadata.get("resourceVersion").and_then(Value::as_str).unwrap_or_default();
            self.form.list_prefix(&self.kind, "Table", &json!({"resourceVersion": revision}), &self.columns)
        });
        self.write_str(&format!("{{\"type\":\"{kind}\",\"object\":{}", opening.unwrap_or_default()));
        self.form.write(object, negotiation::cells(&self.kind, &self.columns, self.row.take()), &mut self.buffer);
        self.write_str(if table { "]}}\n" } else { "}\n" });
    }

    /// Writes a bookmark, which confirms that all events up to `revision` have been sent.
    fn bookmark(&mut self, revision: &str) {
        let annotations = match self.in_initial_events() && self.send_initial_events {
            true => json!({"k8s.io/initial-events-end": "true"}),
            false => json!({}),
        };

        let metadata = json!({"resourceVersion": revision, "creationTimestamp": null, "annotations": annotations});
        let object = match self.form {
            ResponseFormat::Objects => {
                json!({"kind": self.kind.kind, "apiVersion": self.kind.api_version(), "metadata": metadata})
            }
            ResponseFormat::Metadata(version) => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": version, "metadata": metadata})
            }
            ResponseFormat::Table(version, _) => {
                json!({"kind": "Table", "apiVersion": version, "metadata": metadata, "columnDefinitions": [], "rows": []})
            }
        };
        self.write_str(&format!("{}\n", json!({"type": "BOOKMARK", "object": object})));
    }

    fn error(&mut self, error: ApiError) {
        self.write_str(&format!("{}\n", json!({"type": "ERROR", "object": HttpError::from(error).status()})));
    }

    fn write_str(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;
    use quorate_proto::{error::Reason, rpc::Table};

    use super::*;
    use crate::rest::negotiation::IncludeObject;

    fn event(kind: EventKind, name: &str, revision: &str) -> Response {
        let object = json!({"kind": "Pod", "metadata": {"name": name, "resourceVersion": revision}});
        Response::Event { kind, object: Document(Bytes::from(object.to_string())) }
    }

    /// Returns the flushed chunks. Each event is shown as its type and its name or revision.
    fn chunks(mut encoder: WatchEncoder, responses: Vec<Response>) -> Vec<Vec<String>> {
        let chunks = responses.into_iter().filter_map(|response| encoder.encode(response));
        let read = |line: &str| {
            let event: Value = serde_json::from_str(line).unwrap();
            let metadata = &event["object"]["metadata"];
            let about = metadata.get("name").or_else(|| metadata.get("resourceVersion")).and_then(Value::as_str);
            format!("{} {}", event["type"].as_str().unwrap(), about.unwrap_or_default())
        };
        chunks.map(|chunk| str::from_utf8(&chunk).unwrap().lines().map(read).collect()).collect()
    }

    #[test]
    fn flushes_per_revision_and_omits_redundant_bookmarks() {
        let responses = || {
            vec![
                event(EventKind::Added, "old", "3"),
                Response::Bookmark(Revision(7)),
                event(EventKind::Added, "a", "8"),
                event(EventKind::Deleted, "b", "8"),
                Response::Bookmark(Revision(8)),
                event(EventKind::Modified, "a", "9"),
                Response::Bookmark(Revision(9)),
                Response::Bookmark(Revision(109)),
            ]
        };
        let with = chunks(WatchEncoder::new(&PODS, ResponseFormat::Objects, true, false), responses());
        let shared = vec!["ADDED a", "DELETED b"];
        assert_eq!(with, [vec!["ADDED old", "BOOKMARK 7"], shared, vec!["MODIFIED a"], vec!["BOOKMARK 109"]]);
        let without = chunks(WatchEncoder::new(&PODS, ResponseFormat::Objects, false, false), responses());
        assert_eq!(without, [vec!["ADDED old"], vec!["ADDED a", "DELETED b"], vec!["MODIFIED a"]]);
    }

    #[test]
    fn first_bookmark_marks_end_of_initial_events() {
        let mut encoder = WatchEncoder::new(&PODS, ResponseFormat::Objects, true, true);
        for (revision, marked) in [(7, true), (107, false)] {
            let line = encoder.encode(Response::Bookmark(Revision(revision))).unwrap();
            let event: Value = serde_json::from_slice(&line).unwrap();
            let annotation = &event["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"];
            assert_eq!(annotation == "true", marked, "{event}");
        }
    }

    #[test]
    fn table_watch_includes_column_definitions() {
        let mut encoder =
            WatchEncoder::new(&PODS, ResponseFormat::Table("meta.k8s.io/v1", IncludeObject::Metadata), false, false);
        let columns = vec![TableColumn { name: "NAME".to_owned(), wide: false }];
        let row = TableRow { namespace: "shop".to_owned(), name: "web".to_owned(), cells: vec!["web".to_owned()] };
        assert_eq!(encoder.encode(Response::Table(Table { columns, rows: Vec::new() })), None);
        assert_eq!(encoder.encode(Response::Table(Table { columns: Vec::new(), rows: vec![row] })), None);
        assert_eq!(encoder.encode(event(EventKind::Modified, "web", "8")), None);
        let line = encoder.encode(Response::Bookmark(Revision(8))).unwrap();
        let event: Value = serde_json::from_slice(&line).unwrap();
        let table = &event["object"];
        assert_eq!((&event["type"], &table["metadata"]["resourceVersion"]), (&json!("MODIFIED"), &json!("8")));
        assert_eq!(
            (&table["columnDefinitions"][0]["name"], &table["rows"][0]["cells"][0]),
            (&json!("Name"), &json!("web"))
        );
    }

    #[test]
    fn compacted_revision_ends_watch_with_410() {
        let mut encoder = WatchEncoder::new(&PODS, ResponseFormat::Objects, false, false);
        let error = ApiError::new(Reason::Expired, "the watch ended", "revision 3 is no longer kept");
        let event: Value = serde_json::from_slice(&encoder.encode(Response::Error(error)).unwrap()).unwrap();
        assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    }

    #[test]
    fn browser_gets_an_empty_bookmark_between_the_events_of_a_revision() {
        for (has_bookmarks, expected) in
            [(false, vec!["ADDED a", "BOOKMARK ", "ADDED b"]), (true, vec!["ADDED a", "ADDED b"])]
        {
            let mut encoder = WatchEncoder::new(&PODS, ResponseFormat::Objects, has_bookmarks, false);
            encoder.separate_events();
            encoder.resume(None);
            let events = ["a", "b"].map(|name| event(EventKind::Added, name, "8"));
            let responses =
                [Response::Bookmark(Revision(7))].into_iter().chain(events).chain([Response::Bookmark(Revision(8))]);
            assert_eq!(chunks(encoder, responses.collect()), [expected]);
        }
    }
}
