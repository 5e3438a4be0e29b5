//! Decodes protobuf request bodies to the equivalent JSON. `kubectl create` has sent protobuf since
//! 1.32, as do other Go clients.
//!
//! Protobuf has field numbers instead of names, and zero values for unset fields.
//! [`go_types`] maps numbers to names and records whether a zero value is significant. All
//! other validation happens on the JSON.
//!
//! Responses are converted in the other direction by [`response`].
//!
//! Invariant: a non-zero field is decoded or rejected, never dropped. Recursion is bounded by
//! [`MAX_DEPTH`].

pub(crate) mod response;

use data_encoding::BASE64;
use quorate_proto::{
    clock::Timestamp,
    codec::protobuf::{WireValue, take_field},
};
use quorate_schema::{
    go_types::{self, Zero, type_name},
    schema::FieldType,
};
use serde_json::{Map, Value, json};

use crate::rest::status::{HttpError, truncate};

/// The media type of Kubernetes' protobuf encoding.
pub(crate) const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// Prefix of a Kubernetes protobuf body.
pub(crate) const MAGIC: &[u8] = b"k8s\0";

/// Maximum nesting of messages. Only the schema of a custom resource is recursive.
const MAX_DEPTH: usize = 100;

/// Decodes the bytes after [`MAGIC`], which are an `Unknown` of
/// `k8s.io/apimachinery/pkg/runtime/generated.proto`.
pub(crate) fn decode(body: &[u8]) -> Result<Value, HttpError> {
    let (version, kind, message) = envelope(body).ok_or_else(malformed)?;
    let mut object = Map::new();
    object.insert("apiVersion".to_owned(), version.into());
    object.insert("kind".to_owned(), kind.into());
    decode_message(&type_name(version, kind), message, &mut object, 0)?;
    Ok(Value::Object(object))
}

/// Returns the API version, kind and message of an envelope.
fn envelope(body: &[u8]) -> Option<(&str, &str, &[u8])> {
    let [type_meta, message, _] = first_three_fields(body)?;
    let [version, kind, _] = first_three_fields(type_meta.bytes()?)?;
    Some((version.text()?, kind.text()?, message.bytes()?))
}

/// Decodes the fields of a message into `object`.
fn decode_message(
    name: &str,
    mut message: &[u8],
    object: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), HttpError> {
    if depth > MAX_DEPTH {
        return Err(HttpError::bad_request(format!("the request body nests more than {MAX_DEPTH} messages")));
    }
    let Some(fields) = go_types::fields(name) else {
        return Err(HttpError::bad_request(format!("kind `{}` is not supported in protobuf requests", truncate(name))));
    };
    while !message.is_empty() {
        let (number, raw) = take_field(&mut message).ok_or_else(malformed)?;
        let Some(field) = fields.get(&number) else {
            // Newer clients send zero values for all fields that they know.
            if raw.is_zero() {
                continue;
            }
            let because = format!("the request body sets field {number} of {name}, which is newer than this cluster");
            return Err(
                HttpError::bad_request(because).hint("`kubectl` shows the request with `--dry-run=client -o yaml`")
            );
        };
        match &field.type_ {
            FieldType::Object(inner) if field.name == "-" => {
                decode_message(inner, raw.bytes().ok_or_else(malformed)?, object, depth)?;
            }
            FieldType::List(item) => {
                let item = value(item, raw, depth)?;
                if let Some(items) = object.entry(field.name).or_insert_with(|| json!([])).as_array_mut() {
                    items.push(item);
                }
            }
            FieldType::Map(item) => {
                let [key, raw_value, _] = raw.bytes().and_then(first_three_fields).ok_or_else(malformed)?;
                let (key, item) = (key.text().ok_or_else(malformed)?, value(item, raw_value, depth)?);
                if let Some(items) = object.entry(field.name).or_insert_with(|| json!({})).as_object_mut() {
                    items.insert(key.to_owned(), item);
                }
            }
            type_ => {
                let value = value(type_, raw, depth)?;
                if !(value.is_null() || field.zero == Zero::Omitted && is_zero(&value)) {
                    object.insert(field.name.to_owned(), value);
                }
            }
        }
    }
    Ok(())
}

fn value(type_: &FieldType, raw: WireValue<'_>, depth: usize) -> Result<Value, HttpError> {
    match (type_, raw.bytes()) {
        (FieldType::Object(name), Some(message)) => {
            let mut object = Map::new();
            decode_message(name, message, &mut object, depth + 1)?;
            Ok(if go_types::is_schema_union(name) { union_member(object) } else { Value::Object(object) })
        }
        // A list in a map is wrapped in a message.
        (FieldType::List(item), Some(mut message)) => {
            let mut items = Vec::new();
            while !message.is_empty() {
                items.push(value(item, take_field(&mut message).ok_or_else(malformed)?.1, depth)?);
            }
            Ok(items.into())
        }
        _ => scalar(type_, raw).ok_or_else(malformed),
    }
}

/// Returns the JSON form of a union such as `JSONSchemaPropsOrBool`: its schema if it has one, and
/// otherwise its other member.
fn union_member(mut members: Map<String, Value>) -> Value {
    members.remove("Schema").or_else(|| members.into_values().next()).unwrap_or_default()
}

/// Converts a value that is a scalar in JSON. Returns `None` if it has another type.
fn scalar(type_: &FieldType, raw: WireValue<'_>) -> Option<Value> {
    Some(match type_ {
        FieldType::Boolean => (raw.number()? != 0).into(),
        FieldType::Int32 | FieldType::Int64 => raw.number()?.into(),
        FieldType::String => raw.text()?.into(),
        FieldType::Bytes => BASE64.encode(raw.bytes()?).into(),
        FieldType::Quantity => {
            let [amount, ..] = first_three_fields(raw.bytes()?)?;
            amount.text()?.into()
        }
        FieldType::IntOrString => {
            let [is_text, number, text] = first_three_fields(raw.bytes()?)?;
            if is_text.number()? == 0 { number.number()?.into() } else { text.text()?.into() }
        }
        FieldType::Time | FieldType::Any if raw.is_zero() => Value::Null,
        FieldType::Time => {
            let [seconds, nanos, _] = first_three_fields(raw.bytes()?)?;
            let nanos = i32::try_from(nanos.number()?).ok()?;
            Timestamp::new(seconds.number()?, nanos).ok()?.to_string().into()
        }
        FieldType::Any => {
            let [json, ..] = first_three_fields(raw.bytes()?)?;
            serde_json::from_slice(json.bytes()?).ok()?
        }
        FieldType::Number => {
            let WireValue::Fixed(bits) = raw else { return None };
            // As in Go's JSON, a whole number has no fraction.
            serde_json::from_str(&f64::from_bits(bits).to_string()).ok()?
        }
        FieldType::List(_) | FieldType::Map(_) | FieldType::Object(_) => return None,
    })
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Null | Value::Array(_) => false,
    }
}

fn malformed() -> HttpError {
    HttpError::bad_request("the request body is not valid Kubernetes protobuf")
}

/// Returns the values of fields 1, 2 and 3 of a message.
fn first_three_fields(mut message: &[u8]) -> Option<[WireValue<'_>; 3]> {
    let [mut first, mut second, mut third] = [WireValue::Bytes(&[]); 3];
    while !message.is_empty() {
        match take_field(&mut message)? {
            (1, value) => first = value,
            (2, value) => second = value,
            (3, value) => third = value,
            _ => {}
        }
    }
    Some([first, second, third])
}

#[cfg(test)]
mod tests;
