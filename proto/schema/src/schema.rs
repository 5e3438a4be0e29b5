//! Strict schema validation: every field must be known and well-typed, and is honoured, warned
//! about or refused.
//!
//! Two tables define the schema. `schema/fields.txt` is generated from Kubernetes' definitions by
//! `tools/schema/generate` and holds names, types and merge strategies. `schema/labels.txt` is
//! written and reviewed by hand and holds Quorate's support level for each field.
//!
//! Invariant: no field is silently ignored. A field without a label is refused, and an unsupported
//! security-relevant field is refused, never only warned about.

mod field_path;
mod field_table;
pub(crate) mod openapi;
mod quantities;
mod semantic_eq;
mod unknown_fields;
pub(crate) mod validate;

use quorate_objects::kinds::{Kind, Registry};
use serde_json::{Map, Value};

use self::field_table::{Rule, TABLE, TypeRow};
pub(crate) use self::quantities::parse as parse_quantity;
pub use self::{
    field_path::{Path, Step},
    field_table::{FieldType, MergeStrategy, SupportLevel},
    openapi::{META_PACKAGE, REFERENCE_PREFIX, definition_name, definitions},
    quantities::canonicalize_quantities,
    semantic_eq::semantic_eq,
    unknown_fields::{has_status, prune_unknown_fields},
    validate::{
        FieldError, FieldErrorKind, FieldReport, MAX_FIELD_ERRORS, Warning, check, check_reported_field, check_status,
        survey,
    },
};

/// A field of a kind, as `quorate check` and the documentation list it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// The path from the object's root, such as `spec.containers[].image`. `[]` stands for any list
    /// item, and `[x…]` for any map key with the prefix x.
    pub path: String,
    /// The type, as `schema/fields.txt` writes it: `string`, `[Container]`, `{quantity}`.
    pub type_name: String,
    /// Whether the parent object requires the field.
    pub required: bool,
    /// The support level.
    pub label: SupportLevel,
    /// Values, or keys of a map, that are accepted despite the label.
    pub unless: &'static [&'static str],
    /// The reason the field is not honoured. Empty if it is.
    pub reason: &'static str,
}

impl Field {
    const fn new(path: String, type_name: String, required: bool, rule: &'static Rule) -> Self {
        let Rule { label, unless, reason, .. } = rule;
        Self { path, type_name, required, label: *label, unless: unless.as_slice(), reason }
    }

    /// Formats the support level for users, as `<label> unless <values>: <reason>`.
    #[must_use]
    pub fn support(&self) -> String {
        let label = match self.label {
            SupportLevel::Honoured => "honoured",
            SupportLevel::Server => "set by the cluster",
            SupportLevel::Warned => "warned about",
            SupportLevel::Refused => "refused",
        };
        let unless = if self.unless.is_empty() { String::new() } else { format!(" unless {}", self.unless.join(", ")) };
        let reason = if self.reason.is_empty() { String::new() } else { format!(": {}", self.reason) };
        format!("{label}{unless}{reason}")
    }
}

/// Iterates over the kinds that have a schema: the served built-in kinds.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    Registry::builtin().served()
}

/// Lists all fields of a kind in path order. It does not descend into unsupported fields, whose
/// children have the same support level.
#[must_use]
pub fn fields(kind: &Kind) -> Vec<Field> {
    fn collect(path: &str, row: &'static TypeRow, fields: &mut Vec<Field>) {
        for (name, field) in &row.fields {
            let mut path = if path.is_empty() { (*name).to_owned() } else { format!("{path}.{name}") };
            fields.push(Field::new(path.clone(), field.type_.to_string(), field.required, &field.rule));
            for (prefix, rule) in field.keys.iter().rev() {
                fields.push(Field::new(format!("{path}[{prefix}…]"), FieldType::String.to_string(), false, rule));
            }
            if field.rule.label == SupportLevel::Honoured
                && let Some((name, suffix)) = field.type_.innermost()
                && let Some(row) = TABLE.types.get(name)
            {
                path.push_str(suffix);
                collect(&path, row, fields);
            }
        }
    }
    let mut fields = Vec::new();
    if let Some(row) = TABLE.for_kind(kind) {
        collect("", row, &mut fields);
    }
    fields
}

/// Returns the merge strategy of the field at `path`, which has no list indexes and includes map
/// keys. For example, `["spec", "template", "spec",
/// "containers"]` is merged [`ByKey`](Merge::ByKey) `name`. Unknown fields use [`MergeStrategy::Replace`].
#[must_use]
pub fn merge_key(kind: &Kind, path: &[&str]) -> MergeStrategy {
    merge_info(kind, path).0
}

/// Returns whether server-side apply treats the map at `path`, or each list item there, as atomic.
/// Selectors and references are examples.
#[must_use]
pub fn is_atomic(kind: &Kind, path: &[&str]) -> bool {
    merge_info(kind, path).1
}

fn merge_info(kind: &Kind, path: &[&str]) -> (MergeStrategy, bool) {
    const UNKNOWN: (MergeStrategy, bool) = (MergeStrategy::Replace, false);
    let Some(row) = TABLE.for_kind(kind) else { return UNKNOWN };
    let mut type_ = &FieldType::Object(row.name);
    let mut info = (MergeStrategy::Fields, false);
    for name in path {
        while let FieldType::List(item) = type_ {
            type_ = item;
        }
        (type_, info) = match type_ {
            FieldType::Map(value) => (&**value, (MergeStrategy::default_for(value), false)),
            FieldType::Object(object) => match TABLE.types.get(object).and_then(|row| row.fields.get(name)) {
                Some(field) => (&field.type_, (field.merge, field.atomic)),
                None => return UNKNOWN,
            },
            _ => return UNKNOWN,
        };
    }
    info
}

/// Replaces `null` in lists and in string maps with the empty value of its type, as Kubernetes does
/// for `labels: {old: }` and for a `-` without a value. Converts `2.0` to `2` in integer fields, as
/// `kubectl` does.
pub fn coerce_values(object: &mut Value) {
    fn fill_item(value: &mut Value, type_: &FieldType) {
        match (type_, &*value) {
            (FieldType::String | FieldType::Bytes, Value::Null) => *value = "".into(),
            (FieldType::Object(_), Value::Null) => *value = Value::Object(Map::new()),
            _ => fill(value, type_),
        }
    }
    fn fill(value: &mut Value, type_: &FieldType) {
        match (type_, value) {
            (FieldType::List(item), Value::Array(items)) => items.iter_mut().for_each(|value| fill_item(value, item)),
            (FieldType::Int32 | FieldType::Int64 | FieldType::IntOrString, Value::Number(number))
                if number.is_f64() =>
            {
                if let Some(whole) =
                    number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < i64::MAX as f64)
                {
                    *number = (whole as i64).into();
                }
            }
            (FieldType::Map(item), Value::Object(map)) => map.values_mut().for_each(|value| fill_item(value, item)),
            (FieldType::Object(name), Value::Object(map)) => {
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
    if let Some(row) = Kind::from_type_meta(text("apiVersion"), text("kind")).and_then(|kind| TABLE.for_kind(kind)) {
        fill(object, &FieldType::Object(row.name));
    }
}

#[cfg(test)]
mod tests;
