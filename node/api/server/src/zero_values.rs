//! The keys that Kubernetes writes even if they are unset, such as `lastTimestamp: null`.
//!
//! Go's JSON encoder writes every field without `omitempty`, and every struct that is not behind a
//! pointer. Clients that read plain JSON index those keys, and JSON patches address them. They are
//! listed in `zero_values/fields.txt`, and added when an object leaves the server.
//!
//! Invariant: Go decodes an object to the same value with or without these keys, so an update that sends them
//! back changes nothing.

mod scanner;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use quorate_objects::kinds::Kind;
use quorate_proto::kv::txn::Document;
use serde_json::{Map, Value};

/// The fields of each type. A kind's name is its `apiVersion` and `kind`, joined by a dot.
type Types = BTreeMap<&'static str, Arc<[Field]>>;

static TYPES: LazyLock<Types> = LazyLock::new(|| {
    let mut types = Types::new();
    let paragraphs = include_str!("zero_values/fields.txt").split("\n\n");
    for paragraph in paragraphs.filter(|paragraph| !paragraph.starts_with('#')) {
        let mut lines = paragraph.lines();
        let name = lines.next().unwrap_or_default();
        let fields: Arc<[Field]> = lines.map(|line| Field::parse(line, &types)).collect();
        types.insert(name, fields);
    }
    types
});

/// A field that is always written, or that contains one.
struct Field {
    name: &'static str,
    /// What is written if the field is unset, or `None` if it may be absent.
    zero: Option<Zero>,
    /// The fields of its value or, for a list, of its items.
    inner: Option<Arc<[Field]>>,
}

/// The value of an unset field.
struct Zero {
    value: Value,
    /// The field's name and value as JSON text.
    entry: String,
}

impl Field {
    /// Parses a line of the table. `types` has the types that precede it.
    fn parse(line: &'static str, types: &Types) -> Self {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        // The table's `-` for no value is not JSON.
        let value = words.next().and_then(|text| serde_json::from_str::<Value>(text).ok());
        let inner = words.next().and_then(|type_name| types.get(type_name)).cloned();
        let zero = value.map(|mut value| {
            add_to(inner.as_deref().unwrap_or_default(), &mut value);
            let entry = format!("\"{name}\":{value}");
            Zero { value, entry }
        });
        Self { name, zero, inner }
    }
}

/// Returns the fields of a kind. A custom kind has none.
fn fields_of(api_version: &str, kind: &str) -> &'static [Field] {
    match TYPES.get(format!("{api_version}.{kind}").as_str()) {
        Some(fields) => fields,
        None => &[],
    }
}

fn fields_of_object(object: &Map<String, Value>) -> &'static [Field] {
    let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default();
    fields_of(text("apiVersion"), text("kind"))
}

/// Adds the missing keys to a document of `kind`, in one pass over its text.
pub(crate) fn add_to_document(kind: &Kind, document: Document) -> Document {
    let fields = fields_of(&kind.api_version(), &kind.kind);
    if fields.is_empty() {
        return document;
    }
    match scanner::complete(fields, &document.0) {
        Some(text) => Document(text.into()),
        None => document,
    }
}

/// Returns an object with its missing keys.
pub(crate) fn add(mut object: Value) -> Value {
    let fields = object.as_object().map(fields_of_object).unwrap_or_default();
    add_to(fields, &mut object);
    object
}

fn add_to(fields: &[Field], value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| add_to(fields, item)),
        Value::Object(entries) => {
            for field in fields {
                if let Some(present) = entries.get_mut(field.name) {
                    add_to(field.inner.as_deref().unwrap_or_default(), present);
                } else if let Some(zero) = &field.zero {
                    entries.insert(field.name.to_owned(), zero.value.clone());
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
