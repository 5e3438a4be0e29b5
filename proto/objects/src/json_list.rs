//! Lists in untyped JSON.

use serde_json::Value;

/// Returns the items of a list. A missing field, or any other value, has none.
#[must_use]
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
