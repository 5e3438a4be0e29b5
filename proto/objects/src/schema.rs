//! Strict decoding: every field of an object is known, has the right type, and is honoured, warned about or refused (D1).
//!
//! Two tables say so. `schema/fields.txt` is derived from Kubernetes' own definitions by `tools/schema/generate`: names, types, how
//! a patch merges. `schema/labels.txt` is written by hand and reviewed: what Quorate does with each field.
//!
//! Invariant: nothing is silently ignored. A field without a label is refused, and a security-relevant field that is not honoured
//! is refused, never only warned about.

mod field_path;
mod field_table;
pub(crate) mod openapi;
mod semantic_eq;
mod unsupported_kinds;
pub(crate) mod validate;

use serde_json::Value;

use self::field_table::{Rule, TABLE, TypeRow};
pub use self::{
    field_path::{Path, Step},
    field_table::{Label, Merge, Type},
    openapi::definitions,
    unsupported_kinds::instead,
    validate::{MAX_PROBLEMS, Problem, Survey, Warning, check, survey},
};
pub(crate) use self::{
    field_path::{one_line, shown},
    semantic_eq::is_same,
};
use crate::kinds::{Access, KINDS, Kind};

/// A field of a kind, as `quorate check` and the documentation list it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// Its path from the object's root: `spec.containers[].image`. `[]` stands for any item of a list, `[x…]` for any key of a map
    /// that begins with x.
    pub path: String,
    /// The type, as `schema/fields.txt` writes it: `string`, `[Container]`, `{quantity}`.
    pub type_name: String,
    /// Whether the object it stands in is refused without it.
    pub required: bool,
    /// What is done with it.
    pub label: Label,
    /// The values that are accepted although the label says otherwise; for maps, the keys.
    pub unless: &'static [&'static str],
    /// Why it is not honoured; empty if it is.
    pub reason: &'static str,
}

impl Field {
    const fn of(path: String, type_name: String, required: bool, rule: &'static Rule) -> Self {
        let Rule { label, unless, reason, .. } = rule;
        Self { path, type_name, required, label: *label, unless: unless.as_slice(), reason }
    }

    /// What is done with it, as people are told: `refused unless 0.1: that is how far a mean may be off`.
    #[must_use]
    pub fn support(&self) -> String {
        let label = match self.label {
            Label::Honoured => "honoured",
            Label::Server => "set by the cluster",
            Label::Warned => "warned about",
            Label::Refused => "refused",
        };
        let unless = if self.unless.is_empty() { String::new() } else { format!(" unless {}", self.unless.join(", ")) };
        let reason = if self.reason.is_empty() { String::new() } else { format!(": {}", self.reason) };
        format!("{label}{unless}{reason}")
    }
}

/// The kinds that have a schema: all that are served.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().copied().filter(|kind| kind.access != Access::Internal)
}

/// All fields of a kind, in the order of their paths, down to the first that is not honoured: what is below it shares its fate.
#[must_use]
pub fn fields(kind: &Kind) -> Vec<Field> {
    fn below(path: &str, row: &'static TypeRow, fields: &mut Vec<Field>) {
        for (name, field) in &row.fields {
            let mut path = if path.is_empty() { (*name).to_owned() } else { format!("{path}.{name}") };
            fields.push(Field::of(path.clone(), field.type_.to_string(), field.required, &field.rule));
            for (prefix, rule) in field.keys.iter().rev() {
                fields.push(Field::of(format!("{path}[{prefix}…]"), Type::String.to_string(), false, rule));
            }
            if field.rule.label == Label::Honoured
                && let Some((name, suffix)) = field.type_.innermost()
                && let Some(row) = TABLE.types.get(name)
            {
                path.push_str(suffix);
                below(&path, row, fields);
            }
        }
    }
    let mut fields = Vec::new();
    if let Some(row) = TABLE.of(kind) {
        below("", row, &mut fields);
    }
    fields
}

/// How a patch merges the field at a path of field names without indexes: `["spec", "template", "spec", "containers"]` is merged
/// [`ByKey`](Merge::ByKey) `name`. Below a map, its keys are names too. [`Merge::Replace`] where the table knows no such field.
#[must_use]
pub fn merge_key(kind: &Kind, path: &[&str]) -> Merge {
    merging(kind, path).0
}

/// Whether server-side apply takes the map at a path, or each item of the list there, as one value: selectors, references.
#[must_use]
pub fn is_atomic(kind: &Kind, path: &[&str]) -> bool {
    merging(kind, path).1
}

fn merging(kind: &Kind, path: &[&str]) -> (Merge, bool) {
    const UNKNOWN: (Merge, bool) = (Merge::Replace, false);
    let Some(row) = TABLE.of(kind) else { return UNKNOWN };
    let mut type_ = &Type::Object(row.name);
    let mut merging = (Merge::Fields, false);
    for name in path {
        while let Type::List(item) = type_ {
            type_ = item;
        }
        (type_, merging) = match type_ {
            Type::Map(value) => (&**value, (Merge::of(value), false)),
            Type::Object(object) => match TABLE.types.get(object).and_then(|row| row.fields.get(name)) {
                Some(field) => (&field.type_, (field.merge, field.atomic)),
                None => return UNKNOWN,
            },
            _ => return UNKNOWN,
        };
    }
    merging
}

/// Takes what is `null` in a map of texts for an empty text, as Kubernetes does: `labels: {old: }`.
pub(crate) fn fill_texts(object: &mut Value) {
    fn fill(value: &mut Value, type_: &Type) {
        match (type_, value) {
            (Type::List(item), Value::Array(items)) => items.iter_mut().for_each(|value| fill(value, item)),
            (Type::Map(item), Value::Object(map)) => {
                for value in map.values_mut() {
                    if value.is_null() && matches!(**item, Type::String | Type::Bytes) {
                        *value = "".into();
                    } else {
                        fill(value, item);
                    }
                }
            }
            (Type::Object(name), Value::Object(map)) => {
                for (field, value) in map {
                    if let Some(row) = TABLE.types.get(name).and_then(|row| row.fields.get(field.as_str())) {
                        fill(value, &row.type_);
                    }
                }
            }
            _ => {}
        }
    }
    let text = |field: &str| object.get(field).and_then(Value::as_str).unwrap_or_default();
    if let Some(row) = Kind::of(text("apiVersion"), text("kind")).and_then(|kind| TABLE.of(kind)) {
        fill(object, &Type::Object(row.name));
    }
}

#[cfg(test)]
mod tests;
