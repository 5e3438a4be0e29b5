//! Encodes responses as protobuf, for clients that do not accept JSON.
//!
//! Objects are stored as JSON, so a response is built as JSON first and converted here.

use std::io;

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use quorate_offload::offload;
use quorate_proto::{
    clock::Timestamp,
    codec::protobuf::{put_bytes, put_double, put_number},
};
use quorate_schema::{
    go_types::{self, type_name},
    schema::FieldType,
};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::{MAGIC, MEDIA_TYPE};
use crate::rest::{
    response::{self, Encodable, Reply},
    status::HttpError,
};

const WATCH_MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf;stream=watch";

/// A list whose items are encoded while it is parsed, so that only one is held as a JSON tree.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct List {
    api_version: String,
    kind: String,
    metadata: Value,
    items: Vec<EncodedItem>,
}

struct EncodedItem(Vec<u8>);

impl<'de> Deserialize<'de> for EncodedItem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Value::deserialize(deserializer).map(|item| Self(typed_message(&item)))
    }
}

/// Converts a JSON response: an object, a list, a `Status` or a watch. Leaves others unchanged.
pub(crate) async fn convert(reply: Reply, is_watch: bool) -> Result<Reply, HttpError> {
    if reply.extensions().get::<Encodable>().is_none() {
        return Ok(reply);
    }
    let (mut head, body) = reply.into_parts();
    if is_watch && head.status.is_success() {
        head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(WATCH_MEDIA_TYPE));
        let frames = body.into_data_stream().and_then(|lines| std::future::ready(watch_frames(&lines)));
        return Ok(Reply::from_parts(head, response::streamed(WATCH_MEDIA_TYPE, frames).into_body()));
    }
    let text = body.collect().await.map_err(|_| HttpError::unexpected())?.to_bytes();
    let encoded = offload(|| document(&text)).map_err(|_| HttpError::unexpected())?;
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    let body = response::buffered(head.status, MEDIA_TYPE, encoded).into_body();
    Ok(Reply::from_parts(head, body))
}

fn document(text: &[u8]) -> serde_json::Result<Vec<u8>> {
    let Ok(List { api_version, kind, metadata, items }) = serde_json::from_slice(text) else {
        return serde_json::from_slice(text).map(|value| object(&value));
    };
    let mut list = Vec::new();
    put_bytes(&mut list, 1, &message("ListMeta", &metadata));
    items.into_iter().for_each(|EncodedItem(item)| put_bytes(&mut list, 2, &item));
    Ok(envelope(&api_version, &kind, &list))
}

/// Converts lines of JSON to length-prefixed `WatchEvent` messages.
fn watch_frames(lines: &[u8]) -> io::Result<Bytes> {
    let mut frames = Vec::new();
    for event in serde_json::Deserializer::from_slice(lines).into_iter::<Value>() {
        let (event, mut frame) = (event?, Vec::new());
        put_bytes(&mut frame, 1, text(&event["type"]).as_bytes());
        put_bytes(&mut frame, 2, &wrapped(&object(&event["object"])));
        frames.extend(u32::try_from(frame.len()).map_err(io::Error::other)?.to_be_bytes());
        frames.extend(frame);
    }
    Ok(frames.into())
}

/// Encodes an object with its envelope.
pub(super) fn object(value: &Value) -> Vec<u8> {
    envelope(text(&value["apiVersion"]), text(&value["kind"]), &typed_message(value))
}

fn envelope(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let (mut type_meta, mut body) = (wrapped(api_version.as_bytes()), MAGIC.to_vec());
    put_bytes(&mut type_meta, 2, kind.as_bytes());
    put_bytes(&mut body, 1, &type_meta);
    put_bytes(&mut body, 2, message);
    body
}

fn typed_message(object: &Value) -> Vec<u8> {
    message(&type_name(text(&object["apiVersion"]), text(&object["kind"])), object)
}

fn message(name: &str, object: &Value) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (number, field) in go_types::fields(name).into_iter().flatten() {
        put(&mut encoded, *number, &field.type_, if field.name == "-" { object } else { &object[field.name] });
    }
    encoded
}

/// Appends a field. Appends nothing if the value is absent or has another type.
fn put(encoded: &mut Vec<u8>, number: u64, type_: &FieldType, value: &Value) -> Option<()> {
    match type_ {
        _ if value.is_null() => {}
        FieldType::Boolean => put_number(encoded, number, value.as_bool()?.into()),
        FieldType::Int32 | FieldType::Int64 => put_number(encoded, number, value.as_i64()?.cast_unsigned()),
        FieldType::Number => put_double(encoded, number, value.as_f64()?),
        FieldType::List(item_type) => {
            for item in value.as_array()? {
                put(encoded, number, item_type, item);
            }
        }
        FieldType::Map(item_type) => {
            for (key, item) in value.as_object()? {
                let mut entry = wrapped(key.as_bytes());
                match **item_type {
                    FieldType::List(_) => put_bytes(&mut entry, 2, &payload(item_type, item)?),
                    _ => put(&mut entry, 2, item_type, item)?,
                }
                put_bytes(encoded, number, &entry);
            }
        }
        _ => put_bytes(encoded, number, &payload(type_, value)?),
    }
    Some(())
}

/// Returns the contents of a length-delimited field.
fn payload(type_: &FieldType, value: &Value) -> Option<Vec<u8>> {
    let mut fields = Vec::new();
    match type_ {
        FieldType::String => return Some(value.as_str()?.into()),
        FieldType::Bytes => {
            // The `base64` tool wraps lines.
            let digits: Vec<u8> = value.as_str()?.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
            return BASE64.decode(&digits).ok();
        }
        FieldType::Object(name) if go_types::is_schema_union(name) => return Some(message(name, &union(value))),
        FieldType::Object(name) => return Some(message(name, value)),
        FieldType::Any => return Some(wrapped(value.to_string().as_bytes())),
        FieldType::Quantity => {
            return Some(wrapped(value.as_str().map_or_else(|| value.to_string(), str::to_owned).as_bytes()));
        }
        FieldType::IntOrString => {
            put_number(&mut fields, 1, value.is_string().into());
            put(&mut fields, 2, &FieldType::Int32, value).or_else(|| put(&mut fields, 3, &FieldType::String, value))?;
        }
        FieldType::Time => {
            let time: Timestamp = value.as_str()?.parse().ok()?;
            put_number(&mut fields, 1, time.as_second().cast_unsigned());
            put_number(&mut fields, 2, i64::from(time.subsec_nanosecond()).cast_unsigned());
        }
        // A list in a map is wrapped in a message.
        _ => put(&mut fields, 1, type_, value)?,
    }
    Some(fields)
}

/// Returns the members of a union such as `JSONSchemaPropsOrBool`. Only those of its type are encoded.
fn union(value: &Value) -> Value {
    match value {
        Value::Object(_) => json!({"Allows": true, "Schema": value}),
        _ => json!({"Allows": value, "JSONSchemas": value, "Property": value}),
    }
}

/// Returns a message whose field 1 is `bytes`.
fn wrapped(bytes: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    put_bytes(&mut message, 1, bytes);
    message
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
