//! Content negotiation: full objects, or the table rows that `kubectl get` prints.
//!
//! The client gets the first supported format that it accepts, or full objects if there is none.

use quorate_objects::kinds::Kind;
use quorate_proto::{
    kv::txn::Document,
    rpc::{OutputFormat, TableColumn, TableRow},
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::rest::query::Query;

/// The format of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    /// Full objects.
    Objects,
    /// A `Table` in this version of `meta.k8s.io`, and the part of each object included with its
    /// row.
    Table(&'static str, IncludeObject),
}

/// The part of an object included with its row (`includeObject`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IncludeObject {
    /// Metadata only, which `kubectl` uses to show namespaces and labels.
    Metadata,
    /// The full object, which `kubectl` uses for sorting.
    Full,
}

/// Deserializes only the metadata of an object.
#[derive(Deserialize)]
struct MetadataOnly {
    #[serde(default)]
    metadata: Value,
}

impl ResponseFormat {
    /// Selects the first supported format in an `Accept` header.
    pub(crate) fn from_accept(accept: &str, query: &Query) -> Self {
        let include =
            if query.text("includeObject") == "Object" { IncludeObject::Full } else { IncludeObject::Metadata };
        let known = |range: &str| match (parameter(range, "as"), parameter(range, "v")) {
            (None, _) => Some(Self::Objects),
            (Some("Table"), Some("v1")) => Some(Self::Table("meta.k8s.io/v1", include)),
            (Some("Table"), Some("v1beta1")) => Some(Self::Table("meta.k8s.io/v1beta1", include)),
            _ => None,
        };
        accept.split(',').find_map(known).unwrap_or(Self::Objects)
    }

    /// Returns the output format to request from the handlers.
    pub(crate) const fn output_format(self) -> OutputFormat {
        match self {
            Self::Objects => OutputFormat::Objects,
            Self::Table(..) => OutputFormat::Both,
        }
    }

    /// Returns the start of a list's JSON. The items and `]}` follow.
    pub(crate) fn list_prefix(self, kind: &Kind, revision: &str, columns: &[TableColumn]) -> String {
        let metadata = json!({"resourceVersion": revision});
        match self {
            Self::Objects => {
                let (kind, version) = (&kind.kind, kind.api_version());
                format!(r#"{{"kind":"{kind}List","apiVersion":"{version}","metadata":{metadata},"items":["#)
            }
            Self::Table(version, _) => {
                let columns = definitions(columns);
                let head = format!(r#"{{"kind":"Table","apiVersion":"{version}","metadata":{metadata}"#);
                format!(r#"{head},"columnDefinitions":{columns},"rows":["#)
            }
        }
    }

    /// Appends an object to a list's JSON. A table needs the object's `row`.
    pub(crate) fn write(self, object: &Document, row: Option<TableRow>, text: &mut Vec<u8>) {
        let Self::Table(version, include) = self else {
            text.extend_from_slice(&object.0);
            return;
        };
        let object = match include {
            IncludeObject::Metadata => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": version, "metadata": metadata(object)})
            }
            IncludeObject::Full => serde_json::from_slice(&object.0).unwrap_or_default(),
        };
        let row = json!({"cells": row.map(|row| row.cells).unwrap_or_default(), "object": object});
        text.extend_from_slice(row.to_string().as_bytes());
    }
}

/// Returns an object's `metadata`.
pub(crate) fn metadata(object: &Document) -> Value {
    serde_json::from_slice::<MetadataOnly>(&object.0).map(|partial| partial.metadata).unwrap_or_default()
}

/// Returns a parameter of a media range, such as `v1` for `v` in
/// `application/json;as=Table;v=v1;g=meta.k8s.io`.
pub(crate) fn parameter<'a>(range: &'a str, name: &str) -> Option<&'a str> {
    range.split(';').skip(1).find_map(|parameter| parameter.trim().strip_prefix(name)?.strip_prefix('='))
}

fn definitions(columns: &[TableColumn]) -> Value {
    let definition = |(index, column): (usize, &TableColumn)| {
        let format = if index == 0 { "name" } else { "" };
        // `kubectl` shows columns with a priority above 0 only in wide output.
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
    fn accept_header_selects_table_or_objects() {
        let get = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        let accepted = |accept, query| ResponseFormat::from_accept(accept, &Query::parse(Some(query)));
        assert_eq!(accepted(get, ""), ResponseFormat::Table("meta.k8s.io/v1", IncludeObject::Metadata));
        assert_eq!(accepted(get, "includeObject=Object"), ResponseFormat::Table("meta.k8s.io/v1", IncludeObject::Full));
        assert_eq!(accepted("application/json", ""), ResponseFormat::Objects);
        assert_eq!(accepted("application/json;as=Chart;v=v1;g=meta.k8s.io, */*", ""), ResponseFormat::Objects);
    }

    #[test]
    fn table_row_includes_object_metadata() {
        let pod = br#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"web","namespace":"shop"},"spec":{}}"#;
        let row = TableRow { namespace: "shop".to_owned(), name: "web".to_owned(), cells: vec!["web".to_owned()] };
        let form = ResponseFormat::Table("meta.k8s.io/v1", IncludeObject::Metadata);
        let columns = [("NAME", false), ("IP", true)];
        let columns = columns.map(|(name, wide)| TableColumn { name: name.to_owned(), wide });
        let mut text = form.list_prefix(&PODS, "7", &columns).into_bytes();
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
