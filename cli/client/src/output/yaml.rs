//! YAML output that passes the console's escaping unchanged (pure).
//!
//! The serializer escapes control characters, but leaves bidirectional controls as they are, even
//! outside quotes, where an escape would change the value. It cannot be told to quote a key. So each
//! such character gets a NUL before it, which forces double quotes, and the pair is then replaced
//! with the character's escape.

use std::io;

use serde_json::Value;

use super::escape::{self, is_bidi_control};

/// A NUL as the serializer writes it.
const ESCAPED_MARKER: &str = r"\0";

/// Serializes a value as YAML.
pub fn yaml_text(value: &Value) -> io::Result<String> {
    let text = serialize(value)?;
    if !text.contains(is_bidi_control) {
        return Ok(text);
    }
    let mut unmarked = String::new();
    for character in serialize(&mark_value(value))?.chars() {
        if is_bidi_control(character) && unmarked.ends_with(ESCAPED_MARKER) {
            unmarked.truncate(unmarked.len() - ESCAPED_MARKER.len());
        }
        unmarked.push(character);
    }
    Ok(escape::text(&unmarked).into_owned())
}

fn serialize(value: &Value) -> io::Result<String> {
    let text = serde_saphyr::to_string(value).map_err(io::Error::other)?;
    Ok(format!("{}\n", text.trim_end()))
}

fn mark_value(value: &Value) -> Value {
    match value {
        Value::String(text) => Value::String(mark_text(text)),
        Value::Array(items) => items.iter().map(mark_value).collect(),
        Value::Object(fields) => fields.iter().map(|(key, field)| (mark_text(key), mark_value(field))).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

fn mark_text(text: &str) -> String {
    let mut marked = String::with_capacity(text.len());
    for character in text.chars() {
        if is_bidi_control(character) {
            marked.push('\0');
        }
        marked.push(character);
    }
    marked
}
