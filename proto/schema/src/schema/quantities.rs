//! Canonical notation of the quantities in an object, as Kubernetes stores them.
//!
//! Earlier releases stored quantities as written, and their controllers compare pod templates as
//! text. An update therefore keeps the stored notation of an amount that it does not change.
//!
//! Invariant: an update that changes no amount changes no quantity, so it starts no rollout.

use quorate_objects::{kinds::Kind, meta::quantity::Quantity};
use serde_json::Value;

use super::field_table::{FieldType, TABLE};

/// Rewrites the quantities in an object's `spec` in canonical notation: `0.5` becomes `"500m"` and
/// `1024Mi` becomes `1Gi`. A quantity with the same amount in `stored_spec` is copied from there.
pub fn canonicalize_quantities(kind: &Kind, spec: &mut Value, stored_spec: Option<&Value>) {
    if let Some(field) = TABLE.for_kind(kind).and_then(|row| row.fields.get("spec")) {
        canonicalize(spec, stored_spec, &field.type_);
    }
}

fn canonicalize(value: &mut Value, stored: Option<&Value>, type_: &FieldType) {
    match (type_, value) {
        (FieldType::Quantity, value) => rewrite(value, stored, |quantity| quantity),
        (FieldType::List(item_type), Value::Array(items)) => {
            for (index, item) in items.iter_mut().enumerate() {
                canonicalize(item, stored.and_then(|stored| stored.get(index)), item_type);
            }
        }
        // Kubernetes rounds the amounts in a resource list up to thousandths.
        (FieldType::Map(value_type), Value::Object(map)) if **value_type == FieldType::Quantity => {
            for (name, value) in map {
                rewrite(value, stored.and_then(|stored| stored.get(name)), Quantity::round_up_to_millis);
            }
        }
        (FieldType::Object(type_name), Value::Object(map)) => {
            for (name, value) in map {
                if let Some(field) = TABLE.types.get(type_name).and_then(|row| row.fields.get(name.as_str())) {
                    canonicalize(value, stored.and_then(|stored| stored.get(name)), &field.type_);
                }
            }
        }
        _ => {}
    }
}

/// Rewrites one quantity. Validation reports an invalid one.
fn rewrite(value: &mut Value, stored: Option<&Value>, round: fn(Quantity) -> Quantity) {
    let Some(amount) = parse(value).map(round) else { return };
    *value = match stored.filter(|stored| parse(stored).map(round) == Some(amount)) {
        Some(stored) => stored.clone(),
        None => amount.to_string().into(),
    };
}

/// Parses a quantity that is a JSON string or number. Kubernetes ignores surrounding white space.
pub(crate) fn parse(value: &Value) -> Option<Quantity> {
    match value {
        Value::String(text) => text.trim().parse().ok(),
        Value::Number(number) => number.to_string().parse().ok(),
        _ => None,
    }
}
