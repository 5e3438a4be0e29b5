//! Defaulting as in Kubernetes, with one module per API group. Each kind's strategy calls its rules.
//!
//! An empty string counts as unset wherever Kubernetes does not distinguish the two. Source:
//! kubernetes `pkg/apis/core/v1/defaults.go` and its equivalents for the other groups.
//!
//! Invariant: the meaning of a value that is set never changes, and a defaulted object is a valid
//! manifest.

pub(crate) mod admissionregistration;
pub(crate) mod apps;
pub(crate) mod autoscaling;
pub(crate) mod batch;
pub(crate) mod core;
pub(crate) mod explicit;
pub(crate) mod pod;

use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::clock::Timestamp;
use quorate_schema::schema;
use serde_json::{Map, Value};

/// Modifies a top-level map of the object, if it exists.
pub(crate) fn edit(object: &mut Object, field: &str, change: impl FnOnce(&mut Map<String, Value>)) {
    if let Some(Value::Object(map)) = object.at(&[field]) {
        let mut map = map.clone();
        change(&mut map);
        object.set(&[field], map);
    }
}

/// Calls `change` for each map at a dotted path. A list on the path stands for all of its items.
pub(crate) fn visit(object: &mut Object, path: &str, change: &mut dyn FnMut(&mut Map<String, Value>)) {
    fn descend(value: &mut Value, path: &[&str], change: &mut dyn FnMut(&mut Map<String, Value>)) {
        match (value, path) {
            (Value::Array(items), _) => items.iter_mut().for_each(|item| descend(item, path, change)),
            (Value::Object(map), []) => change(map),
            (Value::Object(map), [name, rest @ ..]) => {
                map.get_mut(*name).into_iter().for_each(|child| descend(child, rest, change));
            }
            _ => {}
        }
    }
    let path: Vec<&str> = path.split('.').collect();
    let (top, rest) = path.split_at(1);
    if let Some(mut value) = object.at(top).cloned() {
        descend(&mut value, rest, change);
        object.set(top, value);
    }
}

/// Sets the field at a dotted path wherever it is missing and its parent exists. See [`visit`].
pub(crate) fn set_at(object: &mut Object, path: &str, value: impl Into<Value>) {
    let value = value.into();
    match path.rsplit_once('.') {
        Some((parent, field)) => visit(object, parent, &mut |map| set_if_missing(map, field, value.clone())),
        None if object.at(&[path]).is_none() => object.set(&[path], value),
        None => {}
    }
}

/// Formats the times at the given JSON pointers with six decimals. Go clients cannot parse a
/// `MicroTime` with any other precision.
pub(crate) fn micro_times(object: &mut Value, pointers: &[&str]) {
    for pointer in pointers {
        if let Some(Value::String(text)) = object.pointer_mut(pointer)
            && let Ok(time) = text.parse::<Timestamp>()
        {
            *text = format!("{time:.6}");
        }
    }
}

/// Rewrites the object's quantities in canonical notation, except those whose amount is the same
/// in `stored`.
pub(crate) fn canonicalize_quantities(kind: &Kind, object: &mut Object, stored: Option<&Object>) {
    if let Some(mut spec) = object.at(&["spec"]).cloned() {
        schema::canonicalize_quantities(kind, &mut spec, stored.and_then(|stored| stored.at(&["spec"])));
        object.set(&["spec"], spec);
    }
}

/// Removes those of `fields` that are empty strings.
fn remove_empty(map: &mut Map<String, Value>, fields: &[&str]) {
    map.retain(|field, value| *value != "" || !fields.contains(&field.as_str()));
}

/// Sets a field if it is missing.
fn set_if_missing(map: &mut Map<String, Value>, field: &str, value: impl Into<Value>) {
    map.entry(field).or_insert_with(|| value.into());
}

/// Returns the map in `field`.
fn inner<'a>(map: &'a mut Map<String, Value>, field: &str) -> Option<&'a mut Map<String, Value>> {
    map.get_mut(field)?.as_object_mut()
}

/// Returns the maps in the list `field`.
fn items<'a>(
    map: &'a mut Map<String, Value>,
    field: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> + use<'a> {
    let list = map.get_mut(field).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}
