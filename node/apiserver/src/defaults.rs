//! Defaulting as in Kubernetes, with one module per API group. Each kind's strategy calls its rules.
//!
//! An empty string counts as unset wherever Kubernetes does not distinguish the two. Source:
//! kubernetes `pkg/apis/core/v1/defaults.go` and its equivalents for the other groups.
//!
//! Invariant: the meaning of a value that is set never changes, and a defaulted object is a valid
//! manifest.

pub(crate) mod apps;
pub(crate) mod autoscaling;
pub(crate) mod batch;
pub(crate) mod core;
pub(crate) mod pod;

use quorate_objects::{kinds::Kind, object::Object, schema};
use serde_json::{Map, Value};

/// Modifies a top-level map of the object, if it exists.
pub(crate) fn edit(object: &mut Object, field: &str, change: impl FnOnce(&mut Map<String, Value>)) {
    if let Some(Value::Object(map)) = object.at(&[field]) {
        let mut map = map.clone();
        change(&mut map);
        object.set(&[field], map);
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

/// Returns a field's value, inserting it if it is missing.
fn entry<'a>(map: &'a mut Map<String, Value>, field: &str, missing: impl FnOnce() -> Value) -> &'a mut Value {
    map.entry(field).or_insert_with(missing)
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
