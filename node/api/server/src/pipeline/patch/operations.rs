//! The operations of a JSON patch, as Kubernetes applies them.
//!
//! Its Go library accepts more than RFC 6902, and clients rely on that: a negative index counts from
//! the end, a missing field of an existing map and a missing `value` are `null`, and the patch `null`
//! is empty.

use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::MAX_TXN,
};
use serde::Deserialize;
use serde_json::Value;

use crate::errors::{ErrorSubject, truncate};

/// Maximum number of operations in a JSON patch, including that of an admission webhook.
/// Manual: limits/api
const MAX_OPERATIONS: usize = 1_000;

/// Maximum nesting depth of the JSON in a request.
/// Manual: limits/api
const READ_DEPTH: usize = 128;

/// Maximum nesting depth during patching. Objects are processed recursively, and a stack overflow
/// would abort the node.
pub(super) const MAX_DEPTH: usize = 2 * READ_DEPTH;

#[derive(Debug, Deserialize)]
struct Operation {
    op: Action,
    path: String,
    from: Option<String>,
    #[serde(default)]
    value: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Add,
    Remove,
    Replace,
    Move,
    Copy,
    Test,
}

/// Applies a JSON patch within the limits on operations, copies and nesting.
pub(super) fn apply(subject: &ErrorSubject, patch: &Value, mut document: Value) -> Result<Value, ApiError> {
    let operations = match patch {
        Value::Null => return Ok(document),
        Value::Array(operations) => operations,
        _ => return Err(subject.error(Reason::BadRequest, "a JSON patch must be a list of operations (RFC 6902)")),
    };
    if operations.len() > MAX_OPERATIONS {
        let because = format!("the patch has {} operations, the limit is {MAX_OPERATIONS}", operations.len());
        return Err(subject.error(Reason::TooLarge, because));
    }
    let (mut depth, mut copied) = (READ_DEPTH, 0);
    for (number, operation) in (1..).zip(operations) {
        let failed = |cause: &str| {
            subject.error(Reason::Invalid, format!("operation {number} of the JSON patch does not apply: {cause}"))
        };
        let operation = Operation::deserialize(operation).map_err(|error| failed(&truncate(&error.to_string())))?;
        depth = operation.depth_after(depth);
        if depth > MAX_DEPTH {
            let because = format!("the patch could nest the object deeper than the limit of {MAX_DEPTH} levels");
            return Err(subject.error(Reason::TooLarge, because));
        }
        if operation.op == Action::Copy {
            copied += get(&mut document, operation.source()).map_or(0, |value| value.to_string().len());
        }
        // Nested copies can expand to gigabytes.
        if copied > MAX_TXN {
            let because = format!("the patch copies more than the limit of {MAX_TXN} bytes (1.5 MiB)");
            return Err(subject.error(Reason::TooLarge, because));
        }
        let cause = operation.failure();
        operation.apply(&mut document).ok_or_else(|| failed(&cause))?;
    }
    Ok(document)
}

impl Operation {
    /// Returns the path of the value that is moved or copied. The default is one that does not exist.
    fn source(&self) -> &str {
        self.from.as_deref().unwrap_or("-")
    }

    /// Returns a bound on the document's depth. Each operation can nest below the result of the
    /// previous one.
    fn depth_after(&self, depth: usize) -> usize {
        let levels = |path: &str| path.matches('/').count();
        match self.op {
            Action::Move | Action::Copy => depth + levels(&self.path).saturating_sub(levels(self.source())),
            _ => depth.max(levels(&self.path) + READ_DEPTH),
        }
    }

    /// Describes why the operation can fail.
    fn failure(&self) -> String {
        let path = truncate(&self.path);
        match self.op {
            Action::Add | Action::Replace => format!("the object has no place for `{path}`"),
            Action::Remove => format!("`{path}` does not exist"),
            Action::Move | Action::Copy => format!("its `from` does not exist, or there is no place for `{path}`"),
            Action::Test => format!("`{path}` does not have the tested value"),
        }
    }

    /// Returns `None` if the operation does not apply.
    fn apply(self, document: &mut Value) -> Option<()> {
        match self.op {
            Action::Add => add(document, &self.path, self.value),
            Action::Remove => remove(document, &self.path).map(drop),
            Action::Replace => replace(document, &self.path, self.value),
            Action::Move => {
                let value = remove(document, self.source())?;
                add(document, &self.path, value)
            }
            Action::Copy => {
                let value = get(document, self.source())?.clone();
                add(document, &self.path, value)
            }
            Action::Test => (*get(document, &self.path)? == self.value).then_some(()),
        }
    }
}

fn get<'a>(document: &'a mut Value, path: &str) -> Option<&'a Value> {
    if path.is_empty() {
        return Some(document);
    }
    match parent(document, path)? {
        (Value::Object(fields), key) => Some(fields.get(&key).unwrap_or(&Value::Null)),
        (Value::Array(items), key) => items.get(index(&key, items.len())?),
        _ => None,
    }
}

fn add(document: &mut Value, path: &str, value: Value) -> Option<()> {
    if path.is_empty() {
        *document = value;
        return Some(());
    }
    match parent(document, path)? {
        (Value::Object(fields), key) => {
            fields.insert(key, value);
        }
        (Value::Array(items), key) => {
            let position = if key == "-" { items.len() } else { index(&key, items.len() + 1)? };
            items.insert(position, value);
        }
        _ => return None,
    }
    Some(())
}

fn replace(document: &mut Value, path: &str, value: Value) -> Option<()> {
    if let Some((Value::Array(items), key)) = parent(document, path) {
        let position = index(&key, items.len())?;
        items[position] = value;
        return Some(());
    }
    add(document, path, value)
}

fn remove(document: &mut Value, path: &str) -> Option<Value> {
    match parent(document, path)? {
        (Value::Object(fields), key) => fields.remove(&key),
        (Value::Array(items), key) => {
            let position = index(&key, items.len())?;
            Some(items.remove(position))
        }
        _ => None,
    }
}

/// Returns the value that contains the target of a path, and the target's key in it.
fn parent<'a>(document: &'a mut Value, path: &str) -> Option<(&'a mut Value, String)> {
    let unescape = |token: &str| token.replace("~1", "/").replace("~0", "~");
    let (parents, last) = path.rsplit_once('/')?;
    let mut value = document;
    // Kubernetes ignores any text before the first slash.
    for token in parents.split('/').skip(1) {
        value = match value {
            Value::Object(fields) => fields.get_mut(&unescape(token))?,
            Value::Array(items) => {
                let position = index(token, items.len())?;
                &mut items[position]
            }
            _ => return None,
        };
    }
    Some((value, unescape(last)))
}

/// Resolves an index to a position below `length`.
fn index(token: &str, length: usize) -> Option<usize> {
    let number: isize = token.parse().ok()?;
    let position = if number < 0 { length.checked_add_signed(number)? } else { number.unsigned_abs() };
    (position < length).then_some(position)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::errors::Verb;

    fn patched(operation: &Value) -> Result<Value, ApiError> {
        apply(&ErrorSubject::unknown(Verb::Patch), &json!([operation]), json!({"l": [1, 2], "a/~": {}}))
    }

    #[test]
    fn operations_change_their_target() {
        for (operation, key, expected) in [
            (json!({"op": "add", "path": "/l/-", "value": 3}), "l", json!([1, 2, 3])),
            (json!({"op": "add", "path": "/l/2", "value": 3}), "l", json!([1, 2, 3])),
            (json!({"op": "add", "path": "/l/-3", "value": 3}), "l", json!([3, 1, 2])),
            (json!({"op": "replace", "path": "/l/-1", "value": 3}), "l", json!([1, 3])),
            (json!({"op": "remove", "path": "/l/0"}), "l", json!([2])),
            (json!({"op": "move", "from": "/l/0", "path": "/l/1"}), "l", json!([2, 1])),
            (json!({"op": "copy", "from": "/l/1", "path": "/l/0"}), "l", json!([2, 1, 2])),
            (json!({"op": "test", "path": "/missing"}), "l", json!([1, 2])),
            (json!({"op": "replace", "path": "/a~1~0/~01"}), "a/~", json!({"~1": null})),
            (json!({"op": "replace", "path": "", "value": {"l": 1}}), "l", json!(1)),
        ] {
            assert_eq!(patched(&operation).unwrap()[key], expected, "{operation}");
        }
    }

    #[test]
    fn operation_without_a_target_is_rejected() {
        for operation in [
            json!({"op": "add", "path": "/l/3", "value": 3}),
            json!({"op": "add", "path": "/missing/a", "value": 3}),
            json!({"op": "replace", "path": "/l/-", "value": 3}),
            json!({"op": "remove", "path": "/l/-3"}),
            json!({"op": "remove", "path": ""}),
            json!({"op": "move", "from": "/a~1~0", "path": "/a~1~0/inside"}),
            json!({"op": "copy", "path": "/b"}),
            json!({"op": "test", "path": "/l/0", "value": 2}),
            json!({"op": "merge", "path": "/l"}),
        ] {
            assert_eq!(patched(&operation).unwrap_err().reason, Reason::Invalid, "{operation}");
        }
    }
}
