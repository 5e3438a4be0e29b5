//! The keys that Kubernetes writes even if they are unset, such as `lastTimestamp: null`.
//!
//! Go's JSON encoder writes every field without `omitempty`, and every struct that is not behind a
//! pointer. Clients that read plain JSON index those keys, and JSON patches address them. They are
//! derived from [`go_types`], and added when an object leaves the server.
//!
//! Invariant: Go decodes an object to the same value with or without these keys, so an update that sends them
//! back changes nothing.

mod scanner;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use quorate_objects::kinds::{KINDS, Kind, OLDER_VERSIONS};
use quorate_proto::kv::txn::Document;
use quorate_schema::{
    go_types::{self, GoField, GoFields},
    schema::FieldType,
};
use serde_json::{Map, Value, json};

/// Types in which nothing can be missing. They are large, so responses are faster without a look inside.
const COMPLETE_TYPES: [&str; 2] = ["JSONSchemaProps", "ObjectMeta"];

/// The fields of each of Kubernetes' kinds, by its `apiVersion` and `kind`, joined by a dot.
static KIND_FIELDS: LazyLock<BTreeMap<String, Box<[Field]>>> = LazyLock::new(|| {
    let mut nested = NestedTypes::default();
    let kinds = KINDS.iter().copied().chain(OLDER_VERSIONS.iter()).filter(|kind| kind.group != "quorate.dev");
    let entries = kinds.map(|kind| {
        let mut fields = nested.derive_fields(&go_types::type_name(&kind.api_version(), &kind.kind));
        // Every object has its metadata.
        fields.retain(|field| field.name != "metadata");
        (format!("{}.{}", kind.api_version(), kind.kind), fields.into())
    });
    entries.collect()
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

/// The fields of the Go types that have been visited, which many kinds share.
#[derive(Default)]
struct NestedTypes(BTreeMap<&'static str, Arc<[Field]>>);

impl NestedTypes {
    fn derive_fields(&mut self, type_name: &str) -> Vec<Field> {
        let mut fields = Vec::new();
        for field in go_types::fields(type_name).into_iter().flat_map(GoFields::values) {
            if let Some(inlined) = field.inlined() {
                fields.extend(self.derive_fields(inlined));
                continue;
            }
            let inner = self.fields_inside(&field.type_);
            let zero = field.is_always_written.then(|| {
                let mut value = unset_value(field);
                add_to(inner.as_deref().unwrap_or_default(), &mut value);
                let entry = format!("\"{}\":{value}", field.name);
                Zero { value, entry }
            });
            if zero.is_some() || inner.is_some() {
                fields.push(Field { name: field.name, zero, inner });
            }
        }
        fields
    }

    /// Returns the fields of a struct, or of the items of a list, if it has any. The structs that maps
    /// hold have only required fields.
    fn fields_inside(&mut self, type_: &FieldType) -> Option<Arc<[Field]>> {
        let name = match type_ {
            FieldType::List(item_type) => return self.fields_inside(item_type),
            FieldType::Object(name) if !COMPLETE_TYPES.contains(name) => *name,
            _ => return None,
        };
        if !self.0.contains_key(name) {
            let fields = self.derive_fields(name);
            self.0.insert(name, fields.into());
        }
        self.0.get(name).filter(|fields| !fields.is_empty()).cloned()
    }
}

/// Returns what Go writes for a field that is not set, without the keys inside it.
fn unset_value(field: &GoField) -> Value {
    match field.type_ {
        _ if field.zero == go_types::Zero::Significant => Value::Null,
        FieldType::String => json!(""),
        FieldType::Boolean => json!(false),
        FieldType::Int32 | FieldType::Int64 | FieldType::Number | FieldType::IntOrString => json!(0),
        FieldType::Quantity => json!("0"),
        FieldType::Object(_) => json!({}),
        FieldType::Time | FieldType::Bytes | FieldType::Any | FieldType::List(_) | FieldType::Map(_) => Value::Null,
    }
}

/// Returns the fields of a kind. A custom kind has none.
fn fields_of(api_version: &str, kind: &str) -> &'static [Field] {
    match KIND_FIELDS.get(&format!("{api_version}.{kind}")) {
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
