//! The Go types of Kubernetes' objects: protobuf field numbers, and the values that Go cannot tell apart.
//!
//! A Go client does not write back what it has read. It drops `hostNetwork: false` and `env: []`, adds
//! `resources: {}`, and rewrites quantities and times. [`keep_notation`] undoes all of that, so that every
//! later comparison can be exact. [`remove_unset`] makes a request mean what it means to Go.

use std::{collections::BTreeMap, sync::LazyLock};

use quorate_objects::kinds::Kind;
use quorate_proto::clock::Timestamp;
use serde_json::{Map, Value};

use crate::schema::{FieldType, parse_quantity};

/// The fields of a type, by protobuf field number.
pub type GoFields = BTreeMap<u64, GoField>;

static TYPES: LazyLock<BTreeMap<&str, GoFields>> = LazyLock::new(|| {
    let mut types = BTreeMap::new();
    let lines = include_str!("go_types.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut name = "";
    for line in lines {
        if !line.starts_with(' ') {
            name = line;
        }
        // A type without fields gets an entry too.
        let fields: &mut GoFields = types.entry(name).or_default();
        fields.extend(line.strip_prefix("  ").and_then(GoField::parse));
    }
    // This pointer defaults to the empty string, which is served without being stored.
    let grpc_fields = types.entry("GRPCAction").or_default().values_mut();
    grpc_fields.filter(|field| field.name == "service").for_each(|field| field.zero = Zero::Written);
    types
});

/// A field of a Go struct.
#[derive(Debug)]
pub struct GoField {
    /// The JSON name, or `-` if the field is inlined.
    pub name: &'static str,
    /// The type, without the pointer.
    pub type_: FieldType,
    /// What its zero value means.
    pub zero: Zero,
    /// Whether Go's JSON has the key even if the field is unset.
    pub is_always_written: bool,
}

/// The meaning of a field's zero value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Zero {
    /// It is the same as an absent field, and Go omits it.
    Omitted,
    /// It is the same as an absent field, and Go writes it.
    Written,
    /// It differs from an absent field, because the field is a pointer.
    Significant,
}

impl GoField {
    fn parse(line: &'static str) -> Option<(u64, Self)> {
        let mut words = line.split(' ');
        let number = words.next()?.parse().ok()?;
        let name = words.next()?;
        let type_ = FieldType::parse(words.next()?);
        let zero = match words.next() {
            Some("omitempty") => Zero::Omitted,
            Some("pointer") => Zero::Significant,
            _ => Zero::Written,
        };
        Some((number, Self { name, type_, zero, is_always_written: line.ends_with(" always") }))
    }

    /// Returns the type whose fields stand in place of this one, if it is inlined.
    #[must_use]
    pub fn inlined(&self) -> Option<&'static str> {
        match self.type_ {
            FieldType::Object(name) if self.name == "-" => Some(name),
            _ => None,
        }
    }

    /// Returns whether Go reads a value of this field like an absent one.
    fn is_unset(&self, value: &Value) -> bool {
        value.is_null() || self.zero != Zero::Significant && is_zero(&self.type_, value)
    }
}

/// Returns the fields of a type.
#[must_use]
pub fn fields(type_name: &str) -> Option<&'static GoFields> {
    TYPES.get(type_name)
}

/// Returns the name of a kind's type. A name that is not unique is prefixed with its version or group.
#[must_use]
pub fn type_name(api_version: &str, kind: &str) -> String {
    let prefixes = [api_version.rsplit('/').next(), api_version.split('.').next()].into_iter().flatten();
    let prefixed = prefixes.map(|prefix| format!("{prefix}.{kind}")).find(|name| TYPES.contains_key(name.as_str()));
    prefixed.unwrap_or_else(|| kind.to_owned())
}

/// Returns whether a type is a union of a JSON schema and something else, which JSON writes as its member.
#[must_use]
pub fn is_schema_union(type_name: &str) -> bool {
    type_name.starts_with("JSONSchemaPropsOr")
}

/// Rewrites each part of the object `changed` that Go cannot tell from that of `original` as `original` has it.
/// The meaning of `changed` stays the same. Of a custom resource, only the metadata has a Go type.
pub fn keep_notation(kind: &Kind, original: &Map<String, Value>, changed: &mut Value) {
    let Value::Object(changed) = changed else { return };
    keep_in_struct(&object_type(kind), original, changed);
}

/// Removes the fields that Go reads as unset and does not write, such as `subPath: ""` and `env: []`. No later rule
/// can then mistake one for a setting.
pub fn remove_unset(kind: &Kind, object: &mut Value) {
    if let Value::Object(object) = object {
        remove_in_struct(&object_type(kind), object);
    }
}

fn object_type(kind: &Kind) -> String {
    let name = kind.is_builtin().then(|| type_name(&kind.api_version(), &kind.kind));
    name.filter(|name| TYPES.contains_key(name.as_str())).unwrap_or_else(|| "PartialObjectMetadata".to_owned())
}

fn remove_in_struct(type_name: &str, object: &mut Map<String, Value>) {
    for field in fields(type_name).into_iter().flat_map(GoFields::values) {
        if let Some(inlined) = field.inlined() {
            remove_in_struct(inlined, object);
            continue;
        }
        let Some(value) = object.get_mut(field.name) else { continue };
        let can_be_dropped = match field.type_ {
            // `omitempty` has no effect on a struct, which a quantity is too.
            FieldType::Object(_) | FieldType::Quantity => false,
            // An empty `managedFields` is a request of its own.
            FieldType::List(_) | FieldType::Map(_) => field.zero != Zero::Significant && field.name != "managedFields",
            _ => field.zero == Zero::Omitted,
        };
        if can_be_dropped && is_zero(&field.type_, value) {
            object.remove(field.name);
        } else {
            remove_in_value(&field.type_, value);
        }
    }
}

fn remove_in_value(type_: &FieldType, value: &mut Value) {
    match (type_, value) {
        (FieldType::Object(name), Value::Object(object)) => {
            remove_in_struct(if is_schema_union(name) { "JSONSchemaProps" } else { name }, object);
        }
        (FieldType::List(item_type), Value::Array(items)) => {
            items.iter_mut().for_each(|item| remove_in_value(item_type, item));
        }
        (FieldType::Map(value_type), Value::Object(entries)) => {
            entries.values_mut().for_each(|value| remove_in_value(value_type, value));
        }
        _ => {}
    }
}

fn keep_in_struct(type_name: &str, original: &Map<String, Value>, changed: &mut Map<String, Value>) {
    for field in fields(type_name).into_iter().flat_map(GoFields::values) {
        if let Some(inlined) = field.inlined() {
            keep_in_struct(inlined, original, changed);
            continue;
        }
        let before = original.get(field.name);
        let after = changed.get_mut(field.name);
        if before == after.as_deref() {
            continue;
        }
        let is_unset = |value: Option<&Value>| value.is_none_or(|value| field.is_unset(value));
        let are_both_unset = is_unset(before) && is_unset(after.as_deref());
        match (before, after) {
            (Some(before), _) if are_both_unset => drop(changed.insert(field.name.to_owned(), before.clone())),
            (None, _) if are_both_unset => drop(changed.remove(field.name)),
            (Some(before), Some(after)) => keep_in_value(&field.type_, before, after),
            _ => {}
        }
    }
}

fn keep_in_value(type_: &FieldType, original: &Value, changed: &mut Value) {
    match (type_, original, changed) {
        (FieldType::Object(name), Value::Object(original), Value::Object(changed)) => {
            keep_in_struct(if is_schema_union(name) { "JSONSchemaProps" } else { name }, original, changed);
        }
        (FieldType::List(item_type), Value::Array(original), Value::Array(changed)) => {
            // An item that has moved is left as it is. Its list has changed anyway.
            let pairs = original.iter().zip(changed).filter(|(before, after)| has_same_name(before, after));
            for (before, after) in pairs {
                // An item that was emptied stays empty: `managedFields: [{}]` clears the entries.
                if !after.as_object().is_some_and(Map::is_empty) || is_zero(item_type, before) {
                    keep_in_value(item_type, before, after);
                }
            }
        }
        (FieldType::Map(value_type), Value::Object(original), Value::Object(changed)) => {
            for (key, after) in changed {
                if let Some(before) = original.get(key) {
                    keep_in_value(value_type, before, after);
                }
            }
        }
        (_, _, changed) if is_same_scalar(type_, original, changed) => changed.clone_from(original),
        _ => {}
    }
}

fn has_same_name(one: &Value, other: &Value) -> bool {
    one["name"].as_str().unwrap_or_default() == other["name"].as_str().unwrap_or_default()
}

/// Returns whether `changed` is another notation of the scalar `original`.
fn is_same_scalar(type_: &FieldType, original: &Value, changed: &Value) -> bool {
    match (type_, original, changed) {
        (FieldType::Quantity, ..) => parse_quantity(original).is_some_and(|one| parse_quantity(changed) == Some(one)),
        (FieldType::Number, Value::Number(one), Value::Number(other)) => one.as_f64() == other.as_f64(),
        (FieldType::Bytes, Value::String(one), Value::String(other)) => {
            let is_digit = |byte: &u8| !matches!(byte, b'\r' | b'\n');
            one.bytes().filter(is_digit).eq(other.bytes().filter(is_digit))
        }
        (FieldType::Time, Value::String(one), Value::String(other)) => {
            let (Ok(before), Ok(after)) = (one.parse::<Timestamp>(), other.parse::<Timestamp>()) else { return false };
            // Go writes most times without their fraction.
            before == after || !other.contains('.') && before.as_second() == after.as_second()
        }
        _ => false,
    }
}

fn is_zero(type_: &FieldType, value: &Value) -> bool {
    match (type_, value) {
        (FieldType::Any, _) => false,
        (FieldType::Quantity, _) => parse_quantity(value) == parse_quantity(&Value::from(0)),
        (FieldType::Object(name), Value::Object(entries)) => {
            entries.iter().all(|(key, value)| find_field(name, key).is_some_and(|field| field.is_unset(value)))
        }
        (_, Value::Object(entries)) => entries.is_empty(),
        (_, Value::Array(items)) => items.is_empty(),
        (FieldType::String | FieldType::Bytes, Value::String(text)) => text.is_empty(),
        (_, Value::Number(number)) => number.as_i64() == Some(0),
        (_, Value::Bool(flag)) => !flag,
        (_, Value::String(_) | Value::Null) => false,
    }
}

/// Finds a field by its JSON name, also in inlined types.
#[must_use]
pub fn find_field(type_name: &str, name: &str) -> Option<&'static GoField> {
    fields(type_name)?.values().find_map(|field| match field.inlined() {
        Some(inlined) => find_field(inlined, name),
        None => (field.name == name).then_some(field),
    })
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{PODS, SECRETS};
    use serde_json::json;

    use super::*;

    fn kept(kind: &Kind, original: &Value, mut changed: Value) -> Value {
        keep_notation(kind, original.as_object().unwrap(), &mut changed);
        changed
    }

    #[test]
    fn notation_is_kept_beside_a_real_change() {
        let pod = |image: &str| {
            let container = json!({
                "name": "c", "image": image, "args": [], "env": [{"name": "A", "value": ""}],
                "resources": {"limits": {"cpu": 0.5}},
            });
            json!({"spec": {"hostNetwork": false, "nodeSelector": {}, "containers": [container]}})
        };
        let container =
            json!({"name": "c", "image": "new", "env": [{"name": "A"}], "resources": {"limits": {"cpu": "500m"}}});
        let sent = json!({"metadata": {"creationTimestamp": null}, "spec": {"containers": [container]}, "status": {}});
        assert_eq!(kept(&PODS, &pod("old"), sent), pod("new"));
    }

    #[test]
    fn default_service_of_a_grpc_probe_is_no_change() {
        let pod = |grpc: Value| json!({"spec": {"containers": [{"name": "c", "livenessProbe": {"grpc": grpc}}]}});
        let stored = pod(json!({"port": 1}));
        assert_eq!(kept(&PODS, &stored, pod(json!({"port": 1, "service": ""}))), stored);
    }

    #[test]
    fn zero_behind_a_pointer_or_in_a_map_is_a_change() {
        for spec in [
            json!({"automountServiceAccountToken": false}),
            json!({"securityContext": {}}),
            json!({"terminationGracePeriodSeconds": 0}),
            json!({"nodeSelector": {"a": ""}}),
            json!({"unknownField": false}),
        ] {
            let (plain, changed) = (json!({"spec": {"nodeName": "n1"}}), json!({"spec": spec}));
            assert_eq!(kept(&PODS, &plain, changed.clone()), changed);
            assert_eq!(kept(&PODS, &changed, plain.clone()), plain);
        }
    }

    #[test]
    fn wrapped_base64_and_times_in_other_zones_are_kept() {
        let secret = |data: &str, time: &str| json!({"data": {"a": data}, "metadata": {"deletionTimestamp": time}});
        let original = secret("aGVs\nbG8=", "2027-01-15T09:00:00.5+01:00");
        assert_eq!(kept(&SECRETS, &original, secret("aGVsbG8=", "2027-01-15T08:00:00Z")), original);
        let other = secret("aGVsbA==", "2027-01-15T08:00:00.000000Z");
        assert_eq!(kept(&SECRETS, &original, other.clone()), other);
    }
}
