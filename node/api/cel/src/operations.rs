//! Operations on CEL values that the interpreter and the library share: types, traversal, order and
//! arithmetic.

use std::cmp::Ordering;

use kube_cel::cel::{
    Value,
    objects::{Key, Map, OptionalValue},
};
use quorate_objects::quoting::truncate;

use super::{budget::Budget, error::EvaluationError};

/// Maximum nesting of a value. It exceeds that of any JSON document that the server parses.
const MAX_DEPTH: usize = 160;

pub(super) type Evaluated = Result<Value, EvaluationError>;

pub(super) fn failure(message: impl Into<String>) -> EvaluationError {
    EvaluationError::Failed(message.into())
}

/// Returns the error for operands of the wrong types.
pub(super) fn no_overload<'a>(operation: &str, operands: impl IntoIterator<Item = &'a Value>) -> EvaluationError {
    let types: Vec<_> = operands.into_iter().map(type_name).collect();
    failure(format!("no such overload: `{operation}` applied to ({})", types.join(", ")))
}

/// Returns the name of a value's type.
pub(super) fn type_name(value: &Value) -> &str {
    match value {
        Value::List(_) => "list",
        Value::Map(_) => "map",
        // The library never returns a function, so this variant represents types.
        Value::Function(..) => "type",
        Value::Int(_) => "int",
        Value::UInt(_) => "uint",
        Value::Float(_) => "double",
        Value::String(_) => "string",
        Value::Bytes(_) => "bytes",
        Value::Bool(_) => "bool",
        Value::Duration(_) => "google.protobuf.Duration",
        Value::Timestamp(_) => "google.protobuf.Timestamp",
        Value::Opaque(opaque) => opaque.runtime_type_name(),
        Value::Null => "null_type",
    }
}

/// Returns the content of an optional, or `None` if the value has another type.
pub(super) fn as_optional(value: &Value) -> Option<Option<&Value>> {
    let Value::Opaque(opaque) = value else { return None };
    opaque.downcast_ref::<OptionalValue>().map(OptionalValue::value)
}

/// Returns the entries of a map in key order, so that results do not depend on hashing.
pub(super) fn entries(map: &Map) -> Vec<(&Key, &Value)> {
    let mut entries = Vec::from_iter(&*map.map);
    entries.sort_unstable_by_key(|(key, _)| *key);
    entries
}

/// Calls `visit` for a value and for everything in it. Fails if it is nested too deeply.
pub(super) fn traverse(
    value: &Value,
    depth: usize,
    visit: &mut impl FnMut(&Value) -> Result<(), EvaluationError>,
) -> Result<(), EvaluationError> {
    if depth > MAX_DEPTH {
        return Err(failure(format!("a value is nested more than {MAX_DEPTH} levels deep")));
    }
    visit(value)?;
    match value {
        Value::List(items) => items.iter().try_for_each(|item| traverse(item, depth + 1, visit)),
        Value::Map(map) => entries(map).into_iter().try_for_each(|(key, item)| {
            visit(&key.into())?;
            traverse(item, depth + 1, visit)
        }),
        _ => as_optional(value).flatten().map_or(Ok(()), |content| traverse(content, depth + 1, visit)),
    }
}

impl Budget {
    /// Charges the size of a value, and returns it.
    pub(super) fn charge_size(&mut self, value: &Value) -> Result<usize, EvaluationError> {
        let before = self.0;
        traverse(value, 0, &mut |part| match part {
            Value::String(text) => self.charge(1 + text.len() / 10),
            Value::Bytes(bytes) => self.charge(1 + bytes.len() / 10),
            _ => self.charge(1),
        })?;
        Ok(before - self.0)
    }
}

/// Orders two values, or returns `None` if their types have no common order.
pub(super) fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Bytes(left), Value::Bytes(right)) => Some(left.cmp(right)),
        (Value::Null, _) => None,
        _ => left.partial_cmp(right),
    }
}

/// Applies an arithmetic operator, with overflow checks.
pub(super) fn arithmetic(symbol: &str, left: &Value, right: &Value) -> Evaluated {
    let (one, other) = (left.clone(), right.clone());
    let result = match (symbol, left, right) {
        ("+", Value::Bytes(left), Value::Bytes(right)) => Ok(Value::Bytes([&left[..], &right[..]].concat().into())),
        ("+", ..) => one + other,
        ("-", ..) => one - other,
        ("*", ..) => one * other,
        ("/", ..) => one / other,
        ("%", ..) => one % other,
        _ => return Err(no_overload(symbol, [left, right])),
    };
    result.map_err(|error| match error {
        kube_cel::cel::ExecutionError::UnsupportedBinaryOperator(..) => no_overload(symbol, [left, right]),
        other => failure(truncate(&other.to_string())),
    })
}
