//! The answers to a watch → lines of JSON, one an event.
//!
//! All that one revision changed is told at once: a client goes on from the revision of the last event it saw, and would miss what else that
//! revision changed. A bookmark is told where no event has its revision.
//!
//! Invariant: a watch ends after all of a revision, or with an error that is its last event.

use std::mem;

use bytes::Bytes;
use quorate_objects::kinds::Kind;
use quorate_proto::{
    error::Refusal,
    kv::txn::{Document, Revision},
    rpc::{Answer, EventKind, TableColumn, TableRow},
};
use serde_json::{Value, json};

use crate::rest::{
    negotiation::{self, Form},
    status::Failure,
};

/// How much of what exists is told at once, in bytes.
const FULL: usize = 256 << 10;

/// A watch that is being told.
pub(crate) struct Watching {
    kind: &'static Kind,
    form: Form,
    /// Whether the client wants bookmarks.
    bookmarks: bool,
    /// Whether the first of them is to say that all that exists was told (`sendInitialEvents`).
    marks_beginning: bool,
    /// Whether what is told now existed before.
    beginning: bool,
    columns: Vec<TableColumn>,
    /// That of the object that comes next.
    row: Option<TableRow>,
    text: Vec<u8>,
}

impl Watching {
    pub(crate) const fn new(kind: &'static Kind, form: Form, bookmarks: bool, marks_beginning: bool) -> Self {
        Self {
            kind,
            form,
            bookmarks,
            marks_beginning,
            beginning: true,
            columns: Vec::new(),
            row: None,
            text: Vec::new(),
        }
    }

    /// The next lines, if there is anything to tell.
    pub(crate) fn next(&mut self, answer: Answer) -> Option<Bytes> {
        let all = match answer {
            Answer::Table(table) => {
                if !table.columns.is_empty() {
                    self.columns = table.columns;
                }
                self.row = table.rows.into_iter().next();
                false
            }
            Answer::Event { kind, object } => {
                self.event(kind, &object);
                self.beginning && self.text.len() >= FULL
            }
            Answer::Bookmark(revision) => {
                if self.bookmarks && (self.beginning || self.text.is_empty()) {
                    self.bookmark(revision);
                }
                self.beginning = false;
                true
            }
            Answer::Refused(refusal) => {
                self.error(refusal);
                true
            }
            _ => false,
        };
        (all && !self.text.is_empty()).then(|| mem::take(&mut self.text).into())
    }

    fn event(&mut self, kind: EventKind, object: &Document) {
        let kind = match kind {
            EventKind::Added => "ADDED",
            EventKind::Modified => "MODIFIED",
            EventKind::Deleted => "DELETED",
        };
        let table = matches!(self.form, Form::Table(..));
        let opening = table.then(|| {
            let metadata = negotiation::metadata(object);
            let revision = metadata.get("resourceVersion").and_then(Value::as_str).unwrap_or_default();
            self.form.opening(self.kind, revision, &self.columns)
        });
        self.say(&format!("{{\"type\":\"{kind}\",\"object\":{}", opening.unwrap_or_default()));
        self.form.write(object, self.row.take(), &mut self.text);
        self.say(if table { "]}}\n" } else { "}\n" });
    }

    /// Says that everything up to a revision was told.
    fn bookmark(&mut self, revision: Revision) {
        let annotations = match self.beginning && self.marks_beginning {
            true => json!({"k8s.io/initial-events-end": "true"}),
            false => json!({}),
        };
        let revision = revision.to_string();
        let metadata = json!({"resourceVersion": revision, "creationTimestamp": null, "annotations": annotations});
        let object = match self.form {
            Form::Whole => json!({"kind": self.kind.kind, "apiVersion": self.kind.api_version(), "metadata": metadata}),
            Form::Table(version, _) => {
                json!({"kind": "Table", "apiVersion": version, "metadata": metadata, "columnDefinitions": [], "rows": []})
            }
        };
        self.say(&format!("{}\n", json!({"type": "BOOKMARK", "object": object})));
    }

    fn error(&mut self, refusal: Refusal) {
        self.say(&format!("{}\n", json!({"type": "ERROR", "object": Failure::from(refusal).status()})));
    }

    fn say(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;
    use quorate_proto::{error::Reason, rpc::Table};

    use super::*;
    use crate::rest::negotiation::Beside;

    fn event(kind: EventKind, name: &str, revision: &str) -> Answer {
        let object = json!({"kind": "Pod", "metadata": {"name": name, "resourceVersion": revision}});
        Answer::Event { kind, object: Document(Bytes::from(object.to_string())) }
    }

    /// What a client reads, an item for each time that it is told something: type and name, or revision.
    fn told(mut watching: Watching, answers: Vec<Answer>) -> Vec<Vec<String>> {
        let chunks = answers.into_iter().filter_map(|answer| watching.next(answer));
        let read = |line: &str| {
            let event: Value = serde_json::from_str(line).unwrap();
            let metadata = &event["object"]["metadata"];
            let about = metadata.get("name").or_else(|| metadata.get("resourceVersion")).and_then(Value::as_str);
            format!("{} {}", event["type"].as_str().unwrap(), about.unwrap_or_default())
        };
        chunks.map(|chunk| str::from_utf8(&chunk).unwrap().lines().map(read).collect()).collect()
    }

    #[test]
    fn what_one_revision_changed_is_told_at_once_and_a_bookmark_only_where_nothing_else_says_the_revision() {
        let answers = || {
            vec![
                event(EventKind::Added, "old", "3"),
                Answer::Bookmark(Revision(7)),
                event(EventKind::Added, "a", "8"),
                event(EventKind::Deleted, "b", "8"),
                Answer::Bookmark(Revision(8)),
                Answer::Bookmark(Revision(108)),
            ]
        };
        let with = told(Watching::new(&PODS, Form::Whole, true, false), answers());
        assert_eq!(with, [vec!["ADDED old", "BOOKMARK 7"], vec!["ADDED a", "DELETED b"], vec!["BOOKMARK 108"]]);
        let without = told(Watching::new(&PODS, Form::Whole, false, false), answers());
        assert_eq!(without, [vec!["ADDED old"], vec!["ADDED a", "DELETED b"]]);
    }

    #[test]
    fn an_informer_learns_when_it_knows_all_that_exists() {
        let mut watching = Watching::new(&PODS, Form::Whole, true, true);
        for (revision, marked) in [(7, true), (107, false)] {
            let line = watching.next(Answer::Bookmark(Revision(revision))).unwrap();
            let event: Value = serde_json::from_slice(&line).unwrap();
            let annotation = &event["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"];
            assert_eq!(annotation == "true", marked, "{event}");
        }
    }

    #[test]
    fn kubectl_get_w_is_told_rows_with_their_headings() {
        let mut watching = Watching::new(&PODS, Form::Table("meta.k8s.io/v1", Beside::Metadata), false, false);
        let columns = vec![TableColumn { name: "NAME".to_owned(), wide: false }];
        let row = TableRow { namespace: "shop".to_owned(), name: "web".to_owned(), cells: vec!["web".to_owned()] };
        assert_eq!(watching.next(Answer::Table(Table { columns, rows: Vec::new() })), None);
        assert_eq!(watching.next(Answer::Table(Table { columns: Vec::new(), rows: vec![row] })), None);
        assert_eq!(watching.next(event(EventKind::Modified, "web", "8")), None);
        let line = watching.next(Answer::Bookmark(Revision(8))).unwrap();
        let event: Value = serde_json::from_slice(&line).unwrap();
        let table = &event["object"];
        assert_eq!((&event["type"], &table["metadata"]["resourceVersion"]), (&json!("MODIFIED"), &json!("8")));
        assert_eq!(
            (&table["columnDefinitions"][0]["name"], &table["rows"][0]["cells"][0]),
            (&json!("NAME"), &json!("web"))
        );
    }

    #[test]
    fn a_watch_from_a_revision_that_is_no_longer_kept_ends_with_what_makes_clients_list_anew() {
        let mut watching = Watching::new(&PODS, Form::Whole, false, false);
        let refusal = Refusal::new(Reason::Expired, "the watch ended", "revision 3 is no longer kept");
        let event: Value = serde_json::from_slice(&watching.next(Answer::Refused(refusal)).unwrap()).unwrap();
        assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    }
}
