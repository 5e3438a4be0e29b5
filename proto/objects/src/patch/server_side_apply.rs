//! Server-side apply: merges a manifest into the live object and tracks field ownership in
//! `metadata.managedFields`.
//!
//! A field that its manager no longer applies is removed, unless another manager also owns it.
//! Changing a field that another manager owns is a conflict, and `force` takes ownership. Only
//! applied fields have owners. Fields written by ordinary updates never conflict and stay until a
//! manager applies a different value.
//!
//! Source: structured-merge-diff `merge/update.go`, `typed/tofieldset.go`,
//! `fieldpath/serialize.go`.
//!
//! Invariant: apply is idempotent.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use serde_json::{Map, Value, json};

use super::without_nulls;
use crate::{
    kinds::{Kind, SECRETS},
    schema::{MergeStrategy, is_atomic, merge_key},
};

/// The path of `metadata.managedFields`.
pub const MANAGED_FIELDS: [&str; 2] = ["metadata", "managedFields"];

/// Metadata fields that identify the object or are set by the server. No manager owns them.
const UNOWNED: [&str; 9] = [
    "name",
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "managedFields",
    "selfLink",
    "deletionTimestamp",
];

/// Fields that are removed as a whole, because the defaults left in them would be meaningless
/// without the applied parts.
const HANDLERS: [&str; 5] = ["f:livenessProbe", "f:readinessProbe", "f:startupProbe", "f:httpGet", "f:grpc"];

/// A field set in `fieldsV1` format, such as `{"f:spec": {"f:replicas": {}}}`. A leaf was applied
/// as one atomic value.
type FieldSet = Map<String, Value>;

/// A conflict with a value that another field manager applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyConflict {
    /// The other manager.
    pub manager: String,
    /// The `apiVersion` that the other manager used.
    pub api_version: String,
    /// The field: `.spec.template.spec.containers[name="web"].image`.
    pub path: String,
}

/// Applies `manifest` to `live` as `manager`. `live` is `None` if the object does not exist yet. A
/// changed `managedFields` entry has no `time`, which the caller sets when it writes the object.
///
/// # Errors
/// Returns the conflicts with other managers, unless `force` is set.
pub fn server_side_apply(
    kind: &Kind,
    manifest: &Value,
    live: Option<&Value>,
    manager: &str,
    force: bool,
) -> Result<Value, Vec<ApplyConflict>> {
    let manifest = normalize_manifest(kind, manifest);
    let entries = live.and_then(|live| live.pointer("/metadata/managedFields")?.as_array());
    let mut entries = entries.cloned().unwrap_or_default();
    let own = entries.iter().position(|entry| applied_by(entry) == Some(manager));
    let own = own.map(|index| (index, entries.remove(index)));

    let mut walker = ApplyWalker { kind, fields: Vec::new() };
    let desired = walker.field_set(&manifest).unwrap_or_default();
    let mut merged = walker.merge_value(&manifest, live);

    let mut conflicts = Vec::new();
    for entry in entries.iter_mut().filter(|entry| applied_by(entry).is_some()) {
        let mut changed = Vec::new();
        if let (Some(theirs), Some(live)) = (fields_of(entry), live) {
            find_conflicts(&desired, theirs, &merged, live, &mut Vec::new(), &mut changed);
        }
        if force {
            if let Some(Value::Object(theirs)) = entry.get_mut("fieldsV1") {
                changed.iter().for_each(|path| remove_path(theirs, path));
            }
            continue;
        }
        let text = |field: &str| entry.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
        conflicts.extend(changed.iter().map(|path| ApplyConflict {
            manager: text("manager"),
            api_version: text("apiVersion"),
            path: path.iter().map(|element| format_element(element)).collect(),
        }));
    }
    if !conflicts.is_empty() {
        return Err(conflicts);
    }
    entries.retain(|entry| applied_by(entry).is_none() || fields_of(entry).is_some_and(|fields| !fields.is_empty()));

    if let Some(before) = own.as_ref().and_then(|(_, entry)| fields_of(entry)) {
        let others: Vec<_> = entries.iter().filter(|entry| applied_by(entry).is_some()).filter_map(fields_of).collect();
        prune(before, &desired, &others, &mut merged);
    }
    let index = own.as_ref().map_or(entries.len(), |(index, _)| (*index).min(entries.len()));
    match own {
        Some((_, entry)) if fields_of(&entry) == Some(&desired) => entries.insert(index, entry),
        _ if desired.is_empty() => {}
        _ => {
            let entry = json!({
                "manager": manager, "operation": "Apply", "apiVersion": kind.api_version(),
                "fieldsType": "FieldsV1", "fieldsV1": desired,
            });
            entries.insert(index, entry);
        }
    }
    if let Some(Value::Object(metadata)) = merged.get_mut("metadata") {
        // An empty list would mean "leave `managedFields` unchanged".
        if entries.is_empty() {
            entries.push(json!({}));
        }
        metadata.insert("managedFields".to_owned(), entries.into());
    }
    Ok(merged)
}

/// Returns the manifest without `status`, and with a Secret's `stringData` moved into `data`.
fn normalize_manifest(kind: &Kind, manifest: &Value) -> Value {
    let mut manifest = manifest.clone();
    let Value::Object(fields) = &mut manifest else { return manifest };
    fields.remove("status");
    if kind == &SECRETS
        && let Some(Value::Object(texts)) = fields.remove("stringData")
    {
        let mut data = match fields.remove("data") {
            Some(Value::Object(data)) => data,
            _ => Map::new(),
        };
        data.extend(texts.into_iter().map(|(name, text)| match text {
            Value::String(text) => (name, BASE64.encode(text.as_bytes()).into()),
            other => (name, other),
        }));
        fields.insert("data".to_owned(), data.into());
    }
    manifest
}

/// Returns the manager of a `managedFields` entry if it records an apply of the main resource.
fn applied_by(entry: &Value) -> Option<&str> {
    let applied = entry.get("operation")?.as_str() == Some("Apply") && entry.get("subresource").is_none();
    entry.get("manager")?.as_str().filter(|_| applied)
}

fn fields_of(entry: &Value) -> Option<&FieldSet> {
    entry.get("fieldsV1")?.as_object()
}

/// The state of the merge: the kind and the current field path, without list indexes.
struct ApplyWalker<'a> {
    kind: &'a Kind,
    fields: Vec<&'a str>,
}

impl<'a> ApplyWalker<'a> {
    /// Computes the field set of a value. The set is empty for an atomic value, and `None` if the
    /// value sets no fields.
    fn field_set(&mut self, value: &'a Value) -> Option<FieldSet> {
        let fields: FieldSet = match value {
            Value::Object(map) if !map.is_empty() && !is_atomic(self.kind, &self.fields) => {
                let mut fields = FieldSet::new();
                for (name, value) in map {
                    if self.is_unowned(name) {
                        continue;
                    }
                    self.fields.push(name);
                    if let Some(below) = self.field_set(value) {
                        fields.insert(format!("f:{name}"), below.into());
                    }
                    self.fields.pop();
                }
                fields
            }
            Value::Array(items) => match merge_key(self.kind, &self.fields) {
                MergeStrategy::Set => items.iter().map(|item| (format!("v:{item}"), json!({}))).collect(),
                MergeStrategy::ByKey(key) | MergeStrategy::ByKeyRetainKeys(key) => {
                    let Some(names) = item_keys(key, items) else { return Some(FieldSet::new()) };
                    let mut fields = FieldSet::new();
                    for (name, item) in names.into_iter().zip(items) {
                        let mut below = self.field_set(item).unwrap_or_default();
                        if !below.is_empty() {
                            below.insert(".".to_owned(), json!({}));
                        }
                        fields.insert(name, below.into());
                    }
                    fields
                }
                MergeStrategy::Replace | MergeStrategy::RetainKeys | MergeStrategy::Fields => {
                    return Some(FieldSet::new());
                }
            },
            _ => return Some(FieldSet::new()),
        };
        (!fields.is_empty()).then_some(fields)
    }

    fn is_unowned(&self, name: &str) -> bool {
        match self.fields.as_slice() {
            [] => ["apiVersion", "kind"].contains(&name),
            ["metadata"] => UNOWNED.contains(&name),
            _ => false,
        }
    }

    /// Merges an applied value into the live value.
    fn merge_value(&mut self, desired: &'a Value, live: Option<&Value>) -> Value {
        let merge = merge_key(self.kind, &self.fields);
        match (desired, live) {
            (Value::Object(desired), Some(Value::Object(live))) if !is_atomic(self.kind, &self.fields) => {
                let mut merged = live.clone();
                for (name, value) in desired {
                    if value.is_null() {
                        merged.remove(name);
                        continue;
                    }
                    self.fields.push(name);
                    merged.insert(name.clone(), self.merge_value(value, live.get(name)));
                    self.fields.pop();
                }
                // Drop mutually exclusive fields, as in a Deployment's strategy or a volume source.
                if matches!(merge, MergeStrategy::RetainKeys | MergeStrategy::ByKeyRetainKeys(_)) && merged != *live {
                    merged.retain(|name, _| desired.contains_key(name));
                }
                Value::Object(merged)
            }
            (Value::Array(desired), Some(Value::Array(live))) => match merge {
                MergeStrategy::Set => {
                    let more = desired.iter().filter(|item| !live.contains(item));
                    live.iter().chain(more).cloned().collect()
                }
                MergeStrategy::ByKey(key) | MergeStrategy::ByKeyRetainKeys(key) => {
                    self.merge_keyed_list(key, desired, live).into()
                }
                MergeStrategy::Replace | MergeStrategy::RetainKeys | MergeStrategy::Fields => {
                    desired.iter().map(without_nulls).collect()
                }
            },
            _ => without_nulls(desired),
        }
    }

    /// Merges a keyed list. The manifest's items are reordered among the positions they already
    /// occupy, and other items do not move. Two managers that apply alternately therefore do not
    /// reorder each other's items.
    fn merge_keyed_list(&mut self, key: &'static str, desired: &'a [Value], live: &[Value]) -> Vec<Value> {
        let (Some(names), Some(present)) = (item_keys(key, desired), item_keys(key, live)) else {
            return desired.iter().map(without_nulls).collect();
        };
        let present: BTreeMap<_, _> = present.into_iter().zip(0..).collect();
        let mut indexes: Vec<usize> = names.iter().filter_map(|name| present.get(name).copied()).collect();
        indexes.sort_unstable();
        let all = live.len() + desired.len() - indexes.len();
        indexes.extend(live.len()..all);
        let mut merged = live.to_vec();
        merged.resize(all, Value::Null);
        for ((item, name), index) in desired.iter().zip(&names).zip(indexes) {
            let before = present.get(name).and_then(|index| live.get(*index));
            let item = self.merge_value(item, before);
            if let Some(slot) = merged.get_mut(index) {
                *slot = item;
            }
        }
        merged
    }
}

/// Returns the field set keys of list items, such as `k:{"name":"web"}`. Returns `None` if they are
/// not unique.
fn item_keys(key: &str, items: &[Value]) -> Option<Vec<String>> {
    // These lists have one merge key in a strategic merge patch, but two in server-side apply.
    let second = match key {
        "containerPort" | "port" => Some(("protocol", json!("TCP"))),
        "topologyKey" => Some(("whenUnsatisfiable", json!("DoNotSchedule"))),
        _ => None,
    };
    let name = |item: &Value| {
        let mut name = Map::new();
        name.insert(key.to_owned(), item.get(key)?.clone());
        if let Some((second, missing)) = &second {
            name.insert((*second).to_owned(), item.get(second).unwrap_or(missing).clone());
        }
        Some(format!("k:{}", Value::Object(name)))
    };
    let names: Vec<_> = items.iter().map(name).collect::<Option<_>>()?;
    let distinct: BTreeSet<_> = names.iter().collect();
    (distinct.len() == items.len()).then_some(names)
}

/// Returns a predicate for the list items that a `k:…` or `v:…` element identifies.
fn item_matcher(element: &str) -> impl Fn(&Value) -> bool {
    let (is_name, value) = match element.split_once(':') {
        Some((kind, text)) => (kind == "k", serde_json::from_str(text).unwrap_or(Value::Null)),
        None => (false, Value::Null),
    };
    move |item: &Value| match &value {
        Value::Object(name) if is_name => name.iter().all(|(key, value)| match item.get(key) {
            Some(found) => found == value,
            None => key == "protocol" && value == "TCP",
        }),
        value => !is_name && item == value,
    }
}

/// Returns the child of `value` that a field set element identifies.
fn child<'a>(value: &'a Value, element: &str) -> Option<&'a Value> {
    match (value, element.strip_prefix("f:")) {
        (Value::Object(map), Some(name)) => map.get(name),
        (Value::Array(items), None) => {
            let is_match = item_matcher(element);
            items.iter().find(|item| is_match(item))
        }
        _ => None,
    }
}

/// Collects the paths that both managers own and whose value the merge changed.
fn find_conflicts<'a>(
    ours: &'a FieldSet,
    theirs: &FieldSet,
    merged: &Value,
    live: &Value,
    path: &mut Vec<&'a str>,
    found: &mut Vec<Vec<String>>,
) {
    for (element, ours) in ours.iter().filter(|(element, _)| *element != ".") {
        let (Value::Object(ours), Some(Value::Object(theirs))) = (ours, theirs.get(element)) else { continue };
        let Some(live) = child(live, element) else { continue };
        let merged = child(merged, element);
        path.push(element);
        match merged {
            Some(merged) if !ours.is_empty() && !theirs.is_empty() => {
                find_conflicts(ours, theirs, merged, live, path, found);
            }
            merged if merged != Some(live) => found.push(path.iter().map(|&element| element.to_owned()).collect()),
            _ => {}
        }
        path.pop();
    }
}

/// Removes a path from a field set and prunes the parents that become empty.
fn remove_path(fields: &mut FieldSet, path: &[String]) {
    let Some((first, rest)) = path.split_first() else { return };
    if let Some(Value::Object(below)) = fields.get_mut(first)
        && !rest.is_empty()
    {
        remove_path(below, rest);
        if !below.is_empty() {
            return;
        }
    }
    fields.remove(first);
}

/// Removes the fields that the manager no longer applies, unless another manager owns them.
fn prune(before: &FieldSet, desired: &FieldSet, others: &[&FieldSet], value: &mut Value) {
    for (element, before) in before.iter().filter(|(element, _)| *element != ".") {
        let Value::Object(before) = before else { continue };
        let theirs: Vec<_> = others.iter().filter_map(|fields| fields.get(element)?.as_object()).collect();
        let nothing = FieldSet::new();
        let desired = desired.get(element).and_then(Value::as_object);
        // The creator of a list item owns all of it, whereas a map may hold fields of other
        // managers.
        let is_whole = before.is_empty() || before.contains_key(".") || HANDLERS.contains(&element.as_str());
        if desired.is_none() && theirs.is_empty() && is_whole {
            remove(value, element);
            continue;
        }
        let Some(inner) = child_mut(value, element) else { continue };
        // A list without unique keys was applied as one atomic value.
        if inner.is_array() && desired.into_iter().chain(theirs.iter().copied()).any(Map::is_empty) {
            continue;
        }
        prune(before, desired.unwrap_or(&nothing), &theirs, inner);
        let is_empty = inner.as_object().is_some_and(Map::is_empty) || inner.as_array().is_some_and(Vec::is_empty);
        if is_empty && desired.is_none() && theirs.is_empty() {
            remove(value, element);
        }
    }
}

fn child_mut<'a>(value: &'a mut Value, element: &str) -> Option<&'a mut Value> {
    match (value, element.strip_prefix("f:")) {
        (Value::Object(map), Some(name)) => map.get_mut(name),
        (Value::Array(items), None) => {
            let is_match = item_matcher(element);
            items.iter_mut().find(|item| is_match(item))
        }
        _ => None,
    }
}

fn remove(value: &mut Value, element: &str) {
    match (value, element.strip_prefix("f:")) {
        (Value::Object(map), Some(name)) => {
            map.remove(name);
        }
        (Value::Array(items), None) => {
            let is_match = item_matcher(element);
            items.retain(|item| !is_match(item));
        }
        _ => {}
    }
}

/// Formats a field set element as Kubernetes does in messages.
fn format_element(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("k", name)) => {
            let name: Map<String, Value> = serde_json::from_str(name).unwrap_or_default();
            let keys: Vec<_> = name.iter().map(|(key, value)| format!("{key}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        Some((_, value)) => format!("[={value}]"),
        None => element.to_owned(),
    }
}

#[cfg(test)]
mod tests;
