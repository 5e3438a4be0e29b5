//! How objects are told: whole, or as rows of the tables that `kubectl get` prints.
//!
//! Invariant: a client gets a form that it accepts; whoever accepts none that is known gets objects.

use quorate_objects::kinds::Kind;
use quorate_proto::{
    kv::txn::Document,
    rpc::{Shape, TableColumn, TableRow},
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::rest::query::Query;

/// The form of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// Objects.
    Whole,
    /// A `Table`, in this version of `meta.k8s.io`, and what of each object stands beside its row.
    Table(&'static str, Beside),
}

/// What of an object stands beside its row (`includeObject`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Beside {
    /// By which `kubectl` shows namespaces and labels.
    Metadata,
    /// By which it sorts.
    Whole,
}

/// Of an object, only this; the rest is skipped.
#[derive(Deserialize)]
struct Partial {
    #[serde(default)]
    metadata: Value,
}

impl Form {
    /// The first form that an `Accept` header names and that is known.
    pub(crate) fn accepted(accept: &str, query: &Query) -> Self {
        let beside = if query.text("includeObject") == "Object" { Beside::Whole } else { Beside::Metadata };
        let known = |range: &str| match (parameter(range, "as"), parameter(range, "v")) {
            (None, _) => Some(Self::Whole),
            (Some("Table"), Some("v1")) => Some(Self::Table("meta.k8s.io/v1", beside)),
            (Some("Table"), Some("v1beta1")) => Some(Self::Table("meta.k8s.io/v1beta1", beside)),
            _ => None,
        };
        accept.split(',').find_map(known).unwrap_or(Self::Whole)
    }

    /// In which shape the node is asked for objects that are told so.
    pub(crate) const fn shape(self) -> Shape {
        match self {
            Self::Whole => Shape::Objects,
            Self::Table(..) => Shape::Both,
        }
    }

    /// How the text of a list begins; its items and `]}` follow.
    pub(crate) fn opening(self, kind: &Kind, revision: &str, columns: &[TableColumn]) -> String {
        let metadata = json!({"resourceVersion": revision});
        match self {
            Self::Whole => {
                let (kind, version) = (kind.kind, kind.api_version());
                format!(r#"{{"kind":"{kind}List","apiVersion":"{version}","metadata":{metadata},"items":["#)
            }
            Self::Table(version, _) => {
                let columns = definitions(columns);
                let head = format!(r#"{{"kind":"Table","apiVersion":"{version}","metadata":{metadata}"#);
                format!(r#"{head},"columnDefinitions":{columns},"rows":["#)
            }
        }
    }

    /// Adds an object to the text of a list. A table needs its row.
    pub(crate) fn write(self, object: &Document, row: Option<TableRow>, text: &mut Vec<u8>) {
        let Self::Table(version, beside) = self else {
            text.extend_from_slice(&object.0);
            return;
        };
        let object = match beside {
            Beside::Metadata => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": version, "metadata": metadata(object)})
            }
            Beside::Whole => serde_json::from_slice(&object.0).unwrap_or_default(),
        };
        let row = json!({"cells": row.map(|row| row.cells).unwrap_or_default(), "object": object});
        text.extend_from_slice(row.to_string().as_bytes());
    }
}

/// The `metadata` of an object.
pub(crate) fn metadata(object: &Document) -> Value {
    serde_json::from_slice::<Partial>(&object.0).map(|partial| partial.metadata).unwrap_or_default()
}

/// The value of a parameter of a media range: `v1` of `application/json;as=Table;v=v1;g=meta.k8s.io`.
pub(crate) fn parameter<'a>(range: &'a str, name: &str) -> Option<&'a str> {
    range.split(';').skip(1).find_map(|parameter| parameter.trim().strip_prefix(name)?.strip_prefix('='))
}

fn definitions(columns: &[TableColumn]) -> Value {
    let definition = |(index, column): (usize, &TableColumn)| {
        let format = if index == 0 { "name" } else { "" };
        // `kubectl` shows what has a priority above 0 only if asked for wide tables.
        let priority = u8::from(column.wide);
        json!({"name": column.name, "type": "string", "format": format, "description": "", "priority": priority})
    };
    columns.iter().enumerate().map(definition).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_objects::kinds::PODS;

    use super::*;

    #[test]
    fn kubectl_get_asks_for_a_table_and_kubectl_get_o_json_for_objects() {
        let get = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        let accepted = |accept, query| Form::accepted(accept, &Query::parse(Some(query)));
        assert_eq!(accepted(get, ""), Form::Table("meta.k8s.io/v1", Beside::Metadata));
        assert_eq!(accepted(get, "includeObject=Object"), Form::Table("meta.k8s.io/v1", Beside::Whole));
        assert_eq!(accepted("application/json", ""), Form::Whole);
        assert_eq!(accepted("application/json;as=Chart;v=v1;g=meta.k8s.io, */*", ""), Form::Whole);
    }

    #[test]
    fn a_row_has_the_metadata_by_which_kubectl_shows_namespaces_and_labels() {
        let pod = br#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"web","namespace":"shop"},"spec":{}}"#;
        let row = TableRow { namespace: "shop".to_owned(), name: "web".to_owned(), cells: vec!["web".to_owned()] };
        let form = Form::Table("meta.k8s.io/v1", Beside::Metadata);
        let columns = [("NAME", false), ("IP", true)];
        let columns = columns.map(|(name, wide)| TableColumn { name: name.to_owned(), wide });
        let mut text = form.opening(&PODS, "7", &columns).into_bytes();
        form.write(&Document(Bytes::from_static(pod)), Some(row), &mut text);
        text.extend_from_slice(b"]}");
        let table: Value = serde_json::from_slice(&text).unwrap();
        assert_eq!((&table["kind"], &table["metadata"]["resourceVersion"]), (&json!("Table"), &json!("7")));
        assert_eq!(table["columnDefinitions"][1]["priority"], 1);
        let object = json!({
            "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1",
            "metadata": {"name": "web", "namespace": "shop"},
        });
        assert_eq!(table["rows"], json!([{"cells": ["web"], "object": object}]));
    }
}
