//! Kubernetes API objects, stored as canonical JSON documents.
//!
//! Readers use a typed view. Writers patch the document, which preserves fields that this binary
//! does not know. `resourceVersion` is not stored: it is the revision that last modified the key,
//! and is added when the object is served.
//!
//! Invariant: equal objects have equal bytes on every node. Keys are sorted, and numbers and
//! strings have one encoding.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use quorate_proto::{
    clock::Timestamp,
    kv::txn::{Document, MAX_TXN, Revision},
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use thiserror::Error;

pub use self::field_cache::{EventTimes, LEAVE_FINALIZER, PRESSURE_CONDITIONS};
pub use self::ownership::{ControllerId, Owner};
pub use self::packed_schemas::unpack_schema;
pub use self::www_alias::www_alias;
use self::{
    encoded::Encoded,
    field_cache::{FieldCache, LazyFieldCache},
};
use crate::{
    json_list,
    kinds::{CLEANUP_FINALIZER, CUSTOMRESOURCEDEFINITIONS, is_custom_api_version},
};

mod encoded;
pub(crate) mod field_cache;
mod ownership;
mod packed_schemas;
mod summary;
mod www_alias;

/// Maximum size of an object as JSON, after the API has added the default values. The pod template of a workload counts
/// twice.
/// Manual: limits/store; unit: bytes
///
/// It is below the transaction limit so that an accepted object can still be bound, receive status updates and be
/// deleted.
pub const MAX_OBJECT: usize = MAX_TXN - (128 << 10);

/// Maximum size of an object after status updates from its node. The remaining headroom is reserved
/// for deletion.
pub const MAX_OBJECT_WITH_STATUS: usize = MAX_TXN - (64 << 10);

/// The path of an object's finalizers.
const FINALIZERS: [&str; 2] = ["metadata", "finalizers"];

/// A Kubernetes object. Only `apiVersion`, `kind` and `metadata.name` are guaranteed to be present.
///
/// Clones are copy-on-write, because controllers clone an object to compute its desired state and
/// usually change nothing.
#[derive(Debug, Clone)]
pub struct Object {
    /// The parsed document. If it is absent, `encoded` is present.
    fields: OnceLock<Arc<Map<String, Value>>>,
    encoded: Option<Arc<Encoded>>,
    cache: LazyFieldCache,
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        match (&self.encoded, &other.encoded) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other) || one.document == other.document,
            _ => self.parsed() == other.parsed(),
        }
    }
}

impl Eq for Object {}

/// The reason a document is not a valid object.
#[derive(Debug, Error)]
pub enum ObjectError {
    /// Not JSON.
    #[error("not a JSON document")]
    Json(#[from] serde_json::Error),
    /// JSON, but not a map.
    #[error("expected a map, found {0}")]
    NotAMap(&'static str),
    /// A field that every object has is missing or not a string.
    #[error("`{0}` is missing or not a string")]
    Missing(&'static str),
}

impl Object {
    /// Converts a JSON value to an object.
    ///
    /// # Errors
    /// Fails if the value is not a map or lacks `apiVersion`, `kind` or `metadata.name`.
    pub fn from_value(value: Value) -> Result<Self, ObjectError> {
        let object = match value {
            Value::Object(fields) => Self::from_fields(fields),
            Value::Null => return Err(ObjectError::NotAMap("null")),
            Value::Bool(_) => return Err(ObjectError::NotAMap("a boolean")),
            Value::Number(_) => return Err(ObjectError::NotAMap("a number")),
            Value::String(_) => return Err(ObjectError::NotAMap("a string")),
            Value::Array(_) => return Err(ObjectError::NotAMap("a list")),
        };
        for (path, name) in
            [(&["apiVersion"][..], "apiVersion"), (&["kind"], "kind"), (&["metadata", "name"], "metadata.name")]
        {
            if object.text(path).is_none() {
                return Err(ObjectError::Missing(name));
            }
        }
        Ok(object)
    }

    fn from_fields(fields: Map<String, Value>) -> Self {
        Self { fields: Arc::new(fields).into(), encoded: None, cache: LazyFieldCache::default() }
    }

    /// Reads a stored document.
    ///
    /// # Errors
    /// If it is not JSON or not an object.
    pub fn from_document(document: &Document) -> Result<Self, ObjectError> {
        Self::from_value(serde_json::from_slice(&document.0)?)
    }

    /// The canonical bytes.
    #[must_use]
    pub fn to_document(&self) -> Document {
        match &self.encoded {
            Some(encoded) => Document(encoded.document.clone()),
            None => Document(Bytes::from(self.clone().with_unpacked_schemas().to_string())),
        }
    }

    fn parsed(&self) -> &Arc<Map<String, Value>> {
        self.fields.get_or_init(|| self.parse_encoded())
    }

    /// Parses the encoded form, which every object without a parsed form has.
    fn parse_encoded(&self) -> Arc<Map<String, Value>> {
        self.encoded.as_deref().map(Encoded::parse).unwrap_or_default()
    }

    /// The document as JSON.
    #[must_use]
    pub fn as_map(&self) -> &Map<String, Value> {
        self.parsed()
    }

    /// The document as a JSON value.
    #[must_use]
    pub fn into_value(mut self) -> Value {
        Value::Object(self.edit_fields(std::mem::take))
    }

    /// A typed view of the whole object, for example of `k8s_openapi::api::core::v1::Pod`. Fields the type does not know are left out.
    ///
    /// # Errors
    /// If a known field has the wrong type.
    pub fn view<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(self.as_map())
    }

    /// The value at a path of field names.
    #[must_use]
    pub fn at(&self, path: &[&str]) -> Option<&Value> {
        let (first, rest) = path.split_first()?;
        rest.iter().try_fold(self.parsed().get(*first)?, |value, field| value.get(field))
    }

    /// The string at a path.
    #[must_use]
    pub fn text(&self, path: &[&str]) -> Option<&str> {
        let known = self.encoded.as_ref().and_then(|encoded| encoded.text(path));
        known.unwrap_or_else(|| self.at(path)?.as_str())
    }

    /// The items of a list at a path; none if there is no list.
    #[must_use]
    pub fn items(&self, path: &[&str]) -> &[Value] {
        self.at(path).map(json_list::items).unwrap_or_default()
    }

    /// Returns the cache of frequently read fields.
    pub(crate) fn cached(&self) -> &FieldCache {
        self.cache.get_or_compute(self)
    }

    /// Changes the document, and discards everything that was derived from it.
    fn edit_fields<T>(&mut self, edit: impl FnOnce(&mut Map<String, Value>) -> T) -> T {
        // Taking the document out, instead of cloning the `Arc`, lets a sole owner edit it in place.
        let mut fields = self.fields.take().unwrap_or_else(|| self.parse_encoded());
        self.encoded = None;
        self.cache = LazyFieldCache::default();
        let result = edit(Arc::make_mut(&mut fields));
        self.fields = fields.into();
        result
    }

    /// Sets the value at a path, creating intermediate maps.
    pub fn set(&mut self, path: &[&str], value: impl Into<Value>) {
        let Some((last, parents)) = path.split_last() else { return };
        self.edit_fields(|mut map| {
            for field in parents {
                let slot = map.entry(*field).or_insert_with(|| Value::Object(Map::new()));
                if !slot.is_object() {
                    *slot = Value::Object(Map::new());
                }
                let Value::Object(inner) = slot else { return };
                map = inner;
            }
            map.insert((*last).to_owned(), value.into());
        });
    }

    /// Removes the value at a path.
    pub fn unset(&mut self, path: &[&str]) {
        let Some((last, parents)) = path.split_last() else { return };
        self.edit_fields(|mut map| {
            for field in parents {
                let Some(Value::Object(inner)) = map.get_mut(*field) else { return };
                map = inner;
            }
            map.remove(*last);
        });
    }

    /// Merges a patch: maps are merged, `null` removes, everything else replaces (RFC 7386).
    pub fn merge(&mut self, patch: &Value) {
        fn merge(target: &mut Value, patch: &Value) {
            let Value::Object(patch) = patch else {
                patch.clone_into(target);
                return;
            };
            if !target.is_object() {
                *target = Value::Object(Map::new());
            }
            let Value::Object(map) = target else { return };
            for (field, value) in patch {
                if value.is_null() {
                    map.remove(field);
                } else {
                    merge(map.entry(field.clone()).or_insert(Value::Null), value);
                }
            }
        }
        self.edit_fields(|fields| {
            let mut value = Value::Object(std::mem::take(fields));
            merge(&mut value, patch);
            if let Value::Object(map) = value {
                *fields = map;
            }
        });
    }

    /// `apiVersion`, for example `apps/v1`.
    #[must_use]
    pub fn api_version(&self) -> &str {
        self.text(&["apiVersion"]).unwrap_or_default()
    }

    /// `kind`, for example `Deployment`.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.text(&["kind"]).unwrap_or_default()
    }

    /// `metadata.name`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.text(&["metadata", "name"]).unwrap_or_default()
    }

    /// `metadata.namespace`; `None` for a cluster-scoped object.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.text(&["metadata", "namespace"])
    }

    /// Returns `NAMESPACE/NAME`, by which messages refer to a namespaced object.
    #[must_use]
    pub fn namespaced_name(&self) -> String {
        format!("{}/{}", self.namespace().unwrap_or_default(), self.name())
    }

    /// `metadata.uid`; empty before the object is stored.
    #[must_use]
    pub fn uid(&self) -> &str {
        self.text(&["metadata", "uid"]).unwrap_or_default()
    }

    /// `metadata.generation`, which increases with every spec change.
    #[must_use]
    pub fn generation(&self) -> i64 {
        self.at(&["metadata", "generation"]).and_then(Value::as_i64).unwrap_or_default()
    }

    /// A label's value.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.text(&["metadata", "labels", name])
    }

    /// An annotation's value.
    #[must_use]
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.text(&["metadata", "annotations", name])
    }

    /// All labels.
    #[must_use]
    pub fn labels(&self) -> BTreeMap<&str, &str> {
        match &self.encoded {
            Some(encoded) => encoded.labels().collect(),
            None => self.strings(&["metadata", "labels"]),
        }
    }

    /// A map of strings at a path; values that are not strings are left out.
    #[must_use]
    pub fn strings(&self, path: &[&str]) -> BTreeMap<&str, &str> {
        let Some(Value::Object(map)) = self.at(path) else { return BTreeMap::new() };
        map.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect()
    }

    /// `metadata.finalizers`.
    #[must_use]
    pub fn finalizers(&self) -> Vec<&str> {
        if self.encoded.as_ref().is_some_and(|encoded| !encoded.has_finalizers) {
            return Vec::new();
        }
        self.items(&FINALIZERS).iter().filter_map(Value::as_str).collect()
    }

    /// Adds a finalizer, if it is not there.
    pub fn add_finalizer(&mut self, finalizer: &str) {
        if !self.finalizers().contains(&finalizer) {
            let all = self.items(&FINALIZERS).iter().cloned().chain([finalizer.into()]);
            self.set(&FINALIZERS, all.collect::<Vec<_>>());
        }
    }

    /// Adds the finalizer that a CustomResourceDefinition gets when its deletion is first requested.
    /// Leaves other objects unchanged.
    pub fn add_cleanup_finalizer(&mut self) {
        if self.is_definition() && !self.is_terminating() {
            self.add_finalizer(CLEANUP_FINALIZER);
        }
    }

    /// Returns whether the object's API group is one that only a CustomResourceDefinition can serve.
    #[must_use]
    pub fn is_custom(&self) -> bool {
        is_custom_api_version(self.api_version())
    }

    /// Returns whether this is a CustomResourceDefinition.
    #[must_use]
    pub fn is_definition(&self) -> bool {
        self.kind() == CUSTOMRESOURCEDEFINITIONS.kind && self.api_version() == CUSTOMRESOURCEDEFINITIONS.api_version()
    }

    /// Removes a finalizer, if it is there.
    pub fn remove_finalizer(&mut self, finalizer: &str) {
        if !self.finalizers().contains(&finalizer) {
            return;
        }
        let mut left = self.items(&FINALIZERS).to_vec();
        left.retain(|found| found != finalizer);
        if left.is_empty() {
            self.unset(&FINALIZERS);
        } else {
            self.set(&FINALIZERS, left);
        }
    }

    /// `metadata.deletionTimestamp`, which is set once deletion has been requested.
    #[must_use]
    pub fn deletion_timestamp(&self) -> Option<&str> {
        self.text(&["metadata", "deletionTimestamp"])
    }

    /// `metadata.deletionGracePeriodSeconds`. It is 0 once only finalizers retain the object.
    #[must_use]
    pub fn deletion_grace_seconds(&self) -> Option<i64> {
        self.at(&["metadata", "deletionGracePeriodSeconds"])?.as_i64()
    }

    /// Returns whether deletion has been requested.
    #[must_use]
    pub fn is_terminating(&self) -> bool {
        self.cached().terminating
    }

    /// Returns the times of an event, or `None` for other kinds.
    #[must_use]
    pub fn event_times(&self) -> Option<EventTimes> {
        self.cached().event.as_deref().copied()
    }

    /// `metadata.creationTimestamp`.
    #[must_use]
    pub fn creation_timestamp(&self) -> Option<&str> {
        self.text(&["metadata", "creationTimestamp"])
    }

    /// Returns the parsed [`Self::creation_timestamp`].
    #[must_use]
    pub fn creation_time(&self) -> Option<Timestamp> {
        self.creation_timestamp()?.parse().ok()
    }

    /// Returns the object as it is served, with `metadata.resourceVersion` set.
    #[must_use]
    pub fn with_resource_version(mut self, revision: Revision) -> Self {
        self.set(&["metadata", "resourceVersion"], revision.to_string());
        self
    }

    /// Whether a condition in `status.conditions` is `True`.
    #[must_use]
    pub fn is_true(&self, condition: &str) -> bool {
        self.condition(condition).and_then(|found| found.get("status")).and_then(Value::as_str) == Some("True")
    }

    /// A condition in `status.conditions`, by its type.
    #[must_use]
    pub fn condition(&self, condition: &str) -> Option<&Value> {
        let Value::Array(conditions) = self.at(&["status", "conditions"])? else { return None };
        conditions.iter().find(|found| found.get("type").and_then(Value::as_str) == Some(condition))
    }
}

impl std::fmt::Display for Object {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match serde_json::to_string(self.as_map()) {
            Ok(text) => formatter.write_str(&text),
            Err(_) => Err(std::fmt::Error), // a map of JSON values always serialises
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).unwrap()
    }

    #[test]
    fn canonical_bytes_ignore_key_order() {
        let one = br#"{"kind":"Pod","metadata":{"name":"a","labels":{"x":"1","b":"2"}},"apiVersion":"v1"}"#;
        let two = br#"{"apiVersion":"v1", "metadata":{"labels":{"b":"2","x":"1"},"name":"a"},"kind":"Pod"}"#;
        let [one, two] = [&one[..], two].map(|bytes| object(serde_json::from_slice(bytes).unwrap()).to_document());
        assert_eq!(one, two);
        assert_eq!(
            &one.0[..],
            br#"{"apiVersion":"v1","kind":"Pod","metadata":{"labels":{"b":"2","x":"1"},"name":"a"}}"#
        );
    }

    #[test]
    fn missing_identity_fields_are_rejected() {
        for (value, missing) in [
            (json!({"kind": "Pod", "metadata": {"name": "a"}}), "apiVersion"),
            (json!({"apiVersion": "v1", "metadata": {"name": "a"}}), "kind"),
            (json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}}), "metadata.name"),
        ] {
            assert_eq!(
                Object::from_value(value).unwrap_err().to_string(),
                format!("`{missing}` is missing or not a string")
            );
        }
    }

    #[test]
    fn merge_removes_nulls_and_preserves_unknown_fields() {
        let mut pod = object(
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"x": "1"}}, "new": [1]}),
        );
        pod.merge(&json!({"metadata": {"labels": {"x": null, "y": "2"}}, "spec": {"nodeName": "n1"}}));
        let expected = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"y": "2"}}, "new": [1], "spec": {"nodeName": "n1"}});
        assert_eq!(pod.into_value(), expected);
    }

    #[test]
    fn clone_is_copy_on_write() {
        let pod = object(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}));
        let mut copy = pod.clone();
        assert!(std::ptr::eq(pod.as_map(), copy.as_map()));
        copy.set(&["status", "phase"], "Running");
        assert_eq!((pod.text(&["status", "phase"]), copy.text(&["status", "phase"])), (None, Some("Running")));
    }

    #[test]
    fn paths_are_set_and_removed() {
        let mut pod = object(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}));
        pod.set(&["status", "phase"], "Running");
        assert_eq!(pod.text(&["status", "phase"]), Some("Running"));
        pod.unset(&["status", "phase"]);
        assert_eq!(pod.at(&["status", "phase"]), None);
    }
}
