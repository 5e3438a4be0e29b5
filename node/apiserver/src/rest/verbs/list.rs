//! The answers to a list → the text of one JSON document, frame by frame: no node holds more of a long list than a frame.
//!
//! Invariant: what was begun is either ended or broken off with an error; a list is never shorter than it says.

use std::{io, mem};

use bytes::Bytes;
use quorate_objects::kinds::Kind;
use quorate_proto::rpc::{Answer, TableColumn, TableRow};

use crate::rest::negotiation::Form;

/// A list that is being told.
pub(crate) struct Listing {
    kind: &'static Kind,
    form: Form,
    columns: Vec<TableColumn>,
    /// Those of the objects that come next.
    rows: Vec<TableRow>,
    /// What stands before the next object: nothing has been told yet, if `None`.
    separator: Option<&'static str>,
}

impl Listing {
    pub(crate) const fn new(kind: &'static Kind, form: Form) -> Self {
        Self { kind, form, columns: Vec::new(), rows: Vec::new(), separator: None }
    }

    /// How the text goes on.
    pub(crate) fn next(&mut self, answer: Answer) -> Option<io::Result<Bytes>> {
        match answer {
            Answer::Table(table) => {
                if !table.columns.is_empty() {
                    self.columns = table.columns;
                }
                self.rows = table.rows;
                None
            }
            Answer::Objects { revision, objects } => {
                let mut text = match self.separator {
                    None => self.form.opening(self.kind, &revision.to_string(), &self.columns).into_bytes(),
                    Some(_) => Vec::new(),
                };
                let mut rows = mem::take(&mut self.rows).into_iter();
                let mut separator = self.separator.unwrap_or_default();
                for object in &objects {
                    text.extend_from_slice(separator.as_bytes());
                    self.form.write(object, rows.next(), &mut text);
                    separator = ",";
                }
                self.separator = Some(separator);
                Some(Ok(text.into()))
            }
            Answer::End => Some(Ok(Bytes::from_static(b"]}"))),
            Answer::Refused(refusal) => Some(Err(io::Error::other(refusal.to_string()))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::DEPLOYMENTS;
    use quorate_proto::{
        error::{Reason, Refusal},
        kv::txn::{Document, Revision},
    };
    use serde_json::{Value, json};

    use super::*;

    fn objects(names: &[&str]) -> Answer {
        let object = |name: &&str| Document(Bytes::from(json!({"metadata": {"name": name}}).to_string()));
        Answer::Objects { revision: Revision(42), objects: names.iter().map(object).collect() }
    }

    #[test]
    fn frames_add_up_to_one_document_with_the_revision_to_watch_from() {
        for frames in [vec![objects(&["a", "b"]), objects(&["c"]), Answer::End], vec![objects(&[]), Answer::End]] {
            let mut listing = Listing::new(&DEPLOYMENTS, Form::Whole);
            let names = if frames.len() == 3 { vec!["a", "b", "c"] } else { vec![] };
            let chunks = frames.into_iter().filter_map(|frame| listing.next(frame));
            let text: Vec<u8> = chunks.flat_map(Result::unwrap).collect();
            let list: Value = serde_json::from_slice(&text).unwrap();
            assert_eq!((&list["kind"], &list["apiVersion"]), (&json!("DeploymentList"), &json!("apps/v1")));
            assert_eq!(list["metadata"]["resourceVersion"], "42");
            let told: Vec<_> = list["items"].as_array().unwrap().iter().map(|item| &item["metadata"]["name"]).collect();
            assert_eq!(told, names);
        }
    }

    #[test]
    fn a_list_that_breaks_off_is_an_error_and_no_short_list() {
        let mut listing = Listing::new(&DEPLOYMENTS, Form::Whole);
        assert!(matches!(listing.next(objects(&["a"])), Some(Ok(_))));
        let refusal = Refusal::new(Reason::Unavailable, "nothing more was read", "the node is stopping");
        assert!(matches!(listing.next(Answer::Refused(refusal)), Some(Err(_))));
    }
}
