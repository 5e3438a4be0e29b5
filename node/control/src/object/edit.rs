//! Path-based object edits that preserve unknown fields.
//!
//! Invariant: an edit that changes nothing leaves the object equal, so callers can detect changes
//! by comparison.

use quorate_objects::{kinds::CUSTOMRESOURCEDEFINITIONS, object::Object, snapshot::Stored};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

/// Deserialises a field. Returns the default if it is absent.
pub(crate) fn decode<T: DeserializeOwned + Default>(field: Option<&Value>) -> Result<T, serde_json::Error> {
    field.map_or_else(|| Ok(T::default()), T::deserialize)
}

/// Returns the integer at `path`.
pub(crate) fn number(object: &Object, path: &[&str]) -> Option<i64> {
    object.at(path)?.as_i64()
}

/// Returns the timestamp at `path`.
pub(crate) fn time(object: &Object, path: &[&str]) -> Option<Timestamp> {
    object.text(path)?.parse().ok()
}

/// Returns a field of a condition.
pub(crate) fn condition_field<'a>(object: &'a Object, condition: &str, field: &str) -> Option<&'a str> {
    object.condition(condition)?.get(field)?.as_str()
}

/// The desired state of a condition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Condition<'a> {
    pub(crate) kind: &'a str,
    pub(crate) status: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) message: &'a str,
}

/// Records that a condition describes the object's current generation.
pub(crate) fn mark_observed(object: &mut Object, kind: &str) {
    let Some(generation) = object.at(&["metadata", "generation"]).cloned() else { return };
    let mut conditions = object.items(&["status", "conditions"]).to_vec();
    for condition in conditions.iter_mut().filter(|condition| condition["type"] == kind) {
        condition["observedGeneration"] = generation.clone();
    }
    object.set(&["status", "conditions"], conditions);
}

/// Sets a condition and returns whether it changed. `lastTransitionTime` changes only with the
/// status.
pub(crate) fn set_condition(object: &mut Object, desired: Condition<'_>, wall: Timestamp) -> bool {
    let mut conditions = object.items(&["status", "conditions"]).to_vec();
    let index = conditions.iter().position(|found| found.get("type").and_then(Value::as_str) == Some(desired.kind));
    let mut condition = index.map_or_else(Map::new, |index| match &conditions[index] {
        Value::Object(found) => found.clone(),
        _ => Map::new(),
    });
    let before = condition.clone();
    if condition.get("status").and_then(Value::as_str) != Some(desired.status) {
        condition.insert("lastTransitionTime".to_owned(), rfc3339(wall).into());
    }
    for (field, value) in
        [("type", desired.kind), ("status", desired.status), ("reason", desired.reason), ("message", desired.message)]
    {
        if value.is_empty() {
            condition.remove(field);
        } else {
            condition.insert(field.to_owned(), value.into());
        }
    }
    let changed = condition != before;
    if changed {
        match index {
            Some(index) => conditions[index] = condition.into(),
            None => conditions.push(condition.into()),
        }
        object.set(&["status", "conditions"], conditions);
    }
    changed
}

/// Removes a condition.
pub(crate) fn unset_condition(object: &mut Object, condition: &str) {
    if object.condition(condition).is_some() {
        let mut conditions = object.items(&["status", "conditions"]).to_vec();
        conditions.retain(|found| found.get("type").and_then(Value::as_str) != Some(condition));
        object.set(&["status", "conditions"], conditions);
    }
}

/// Adds a compare-and-swap of `stored` to `changed`, unless they are equal.
pub(crate) fn update(txn: Txn, stored: &Stored, changed: &Object) -> Txn {
    if *changed == stored.object { txn } else { txn.update(stored.key.clone(), stored.modified, changed.to_document()) }
}

/// Like [`update`], for the object that a transaction reconciles. If the transaction has other
/// writes, the object is written even when unchanged.
///
/// Its compare then acts as a lock: a second decision on the same snapshot fails instead of
/// repeating the writes.
pub(crate) fn update_as_lock(txn: Txn, stored: &Stored, changed: &Object) -> Txn {
    if txn.writes.is_empty() {
        update(txn, stored, changed)
    } else {
        txn.update(stored.key.clone(), stored.modified, changed.to_document())
    }
}

/// Like [`update`], but removes an object that is terminating and has no finalizers left.
pub(crate) fn update_or_remove(txn: Txn, stored: &Stored, changed: &Object) -> Txn {
    if changed.is_terminating() && changed.finalizers().is_empty() {
        txn.remove(stored.key.clone(), stored.modified)
    } else {
        update(txn, stored, changed)
    }
}

/// Sets a spec field, and increments the generation if the value changed.
pub(crate) fn set_spec(object: &mut Object, field: &str, value: impl Into<Value>) {
    let value = value.into();
    if object.at(&["spec", field]) != Some(&value) {
        object.set(&["spec", field], value);
        object.set(&["metadata", "generation"], object.generation() + 1);
    }
}

/// Deletes an object without waiting for an agent: immediately, or once its finalizers are removed.
///
/// Does nothing if the object is already terminating, except that a remaining grace period is set
/// to zero.
pub(crate) fn delete(txn: Txn, stored: &Stored, wall: Timestamp) -> Txn {
    let needs_cleanup = CUSTOMRESOURCEDEFINITIONS.matches_key(&stored.key) && !stored.object.is_terminating();
    if stored.object.finalizers().is_empty() && !needs_cleanup {
        return txn.remove(stored.key.clone(), stored.modified);
    }
    let grace_period = stored.object.deletion_grace_seconds().unwrap_or_default();
    if stored.object.is_terminating() && grace_period == 0 {
        return txn;
    }
    let mut terminating = stored.object.clone();
    mark_deleted(&mut terminating, wall);
    update(txn, stored, &terminating)
}

/// Marks an object for deletion once its finalizers are removed.
pub(crate) fn mark_deleted(object: &mut Object, wall: Timestamp) {
    object.add_cleanup_finalizer();
    object.merge(&json!({"metadata": {"deletionTimestamp": rfc3339(wall), "deletionGracePeriodSeconds": 0}}));
}

/// Sets a timestamp field of an existing condition.
pub(crate) fn touch_condition(object: &mut Object, condition: &str, field: &str, wall: Timestamp) {
    let mut conditions = object.items(&["status", "conditions"]).to_vec();
    let found = conditions.iter_mut().find(|found| found.get("type").and_then(Value::as_str) == Some(condition));
    if let Some(Value::Object(found)) = found {
        found.insert(field.to_owned(), rfc3339(wall).into());
        object.set(&["status", "conditions"], conditions);
    }
}
