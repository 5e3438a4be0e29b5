//! Reads bodies that come as protobuf as the JSON that they would be: since 1.32 `kubectl create` sends such, as other clients written in Go do.
//!
//! A message has numbers where JSON has names, and zeros where nobody wrote anything. `protobuf/fields.txt` says which field has which
//! number, and whether a zero of it means something. Whatever else may be wrong is found as in JSON.
//!
//! Invariant: what was sent is read or refused, never dropped. Messages are as deep as the types of the table, of which none contains itself.

mod wire;

use std::{collections::BTreeMap, sync::LazyLock};

use data_encoding::BASE64;
use quorate_objects::schema::Type;
use quorate_proto::clock::Timestamp;
use serde_json::{Map, Value, json};

use self::wire::Sent;
use crate::rest::status::{Failure, cut};

/// What a body begins with that is protobuf.
pub(crate) const MAGIC: &[u8] = b"k8s\0";

/// The fields of each type, by their numbers. Immutable after the first use.
static TYPES: LazyLock<BTreeMap<&str, BTreeMap<u64, Field>>> = LazyLock::new(|| {
    let mut types = BTreeMap::<_, BTreeMap<u64, Field>>::new();
    let mut name = "";
    for line in include_str!("protobuf/fields.txt").lines().filter(|line| !line.starts_with('#')) {
        match line.strip_prefix("  ") {
            Some(line) => types.entry(name).or_default().extend(Field::read(line)),
            None => name = line,
        }
    }
    types
});

/// A field of a type.
struct Field {
    /// As JSON has it; `-` if the fields of its type stand there in its place.
    name: &'static str,
    type_: Type,
    /// Whether a zero says that nobody wrote it.
    omitempty: bool,
}

impl Field {
    fn read(line: &'static str) -> Option<(u64, Self)> {
        let mut words = line.split(' ');
        let number = words.next()?.parse().ok()?;
        let (name, type_) = (words.next()?, Type::read(words.next()?));
        Some((number, Self { name, type_, omitempty: words.next().is_some() }))
    }
}

/// The JSON of a body, by what follows its [`MAGIC`]: an `Unknown` of `k8s.io/apimachinery/pkg/runtime/generated.proto`.
pub(crate) fn read(body: &[u8]) -> Result<Value, Failure> {
    let (version, kind, message) = envelope(body).ok_or_else(broken)?;
    let mut object = Map::new();
    object.insert("apiVersion".to_owned(), version.into());
    object.insert("kind".to_owned(), kind.into());
    // The types of a version that has other fields than the newest one are called after it.
    let older = format!("{}.{kind}", version.rsplit('/').next().unwrap_or_default());
    add(if TYPES.contains_key(older.as_str()) { &older } else { kind }, message, &mut object)?;
    Ok(Value::Object(object))
}

/// The version and the kind of what is in a body, and its message.
fn envelope(body: &[u8]) -> Option<(&str, &str, &[u8])> {
    let [about, message, _] = wire::parts(body)?;
    let [version, kind, _] = wire::parts(about.bytes()?)?;
    Some((version.text()?, kind.text()?, message.bytes()?))
}

/// Adds the fields of a message to an object.
fn add(name: &str, mut message: &[u8], object: &mut Map<String, Value>) -> Result<(), Failure> {
    let Some(fields) = TYPES.get(name) else {
        return Err(Failure::bad(format!("`{}` is no kind that is read from protobuf", cut(name))));
    };
    while !message.is_empty() {
        let (number, sent) = wire::take(&mut message).ok_or_else(broken)?;
        let Some(field) = fields.get(&number) else {
            // Newer clients send the zeros of all that they know.
            if sent.is_zero() {
                continue;
            }
            let because = format!("its body has field {number} of {name}, which is newer than this cluster");
            return Err(Failure::bad(because).hint("`kubectl` shows what it sends with `--dry-run=client -o yaml`"));
        };
        match &field.type_ {
            Type::Object(inner) if field.name == "-" => add(inner, sent.bytes().ok_or_else(broken)?, object)?,
            Type::List(item) => {
                let item = value(item, sent)?;
                if let Some(items) = object.entry(field.name).or_insert_with(|| json!([])).as_array_mut() {
                    items.push(item);
                }
            }
            Type::Map(item) => {
                let [key, held, _] = sent.bytes().and_then(wire::parts).ok_or_else(broken)?;
                let (key, item) = (key.text().ok_or_else(broken)?, value(item, held)?);
                if let Some(items) = object.entry(field.name).or_insert_with(|| json!({})).as_object_mut() {
                    items.insert(key.to_owned(), item);
                }
            }
            type_ => {
                let value = value(type_, sent)?;
                if !(value.is_null() || field.omitempty && is_zero(&value)) {
                    object.insert(field.name.to_owned(), value);
                }
            }
        }
    }
    Ok(())
}

fn value(type_: &Type, sent: Sent<'_>) -> Result<Value, Failure> {
    if let (Type::Object(name), Some(message)) = (type_, sent.bytes()) {
        let mut object = Map::new();
        add(name, message, &mut object)?;
        return Ok(Value::Object(object));
    }
    scalar(type_, sent).ok_or_else(broken)
}

/// The JSON of a value that has no fields there; `None` if it is of another type.
fn scalar(type_: &Type, sent: Sent<'_>) -> Option<Value> {
    Some(match type_ {
        Type::Boolean => (sent.number()? != 0).into(),
        Type::Int32 | Type::Int64 => sent.number()?.into(),
        Type::String => sent.text()?.into(),
        Type::Bytes => BASE64.encode(sent.bytes()?).into(),
        Type::Quantity => {
            let [amount, ..] = wire::parts(sent.bytes()?)?;
            amount.text()?.into()
        }
        Type::IntOrString => {
            let [is_text, number, text] = wire::parts(sent.bytes()?)?;
            if is_text.number()? == 0 { number.number()?.into() } else { text.text()?.into() }
        }
        Type::Time | Type::Any if sent.is_zero() => Value::Null,
        Type::Time => {
            let [seconds, nanos, _] = wire::parts(sent.bytes()?)?;
            let nanos = i32::try_from(nanos.number()?).ok()?;
            Timestamp::new(seconds.number()?, nanos).ok()?.to_string().into()
        }
        Type::Any => {
            let [json, ..] = wire::parts(sent.bytes()?)?;
            serde_json::from_slice(json.bytes()?).ok()?
        }
        Type::Number | Type::List(_) | Type::Map(_) | Type::Object(_) => return None,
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

fn broken() -> Failure {
    Failure::bad("its body is not what clients of Kubernetes send as protobuf")
}

#[cfg(test)]
mod tests;
