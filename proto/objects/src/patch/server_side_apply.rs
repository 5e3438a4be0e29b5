//! Server-side apply: a manifest is merged into the live object, which remembers in `metadata.managedFields` who applied which fields.
//!
//! A field that its manager applied before and does not any more goes, unless another manager applied it too. To change what another one applied
//! is a conflict, or with force takes the field over. Only what was applied has an owner: what ordinary updates write belongs to nobody, is never
//! in conflict, and stays until somebody applies something else.
//! Source: structured-merge-diff `merge/update.go`, `typed/tofieldset.go`, `fieldpath/serialize.go`.
//!
//! Invariant: applying the same manifest again changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use serde_json::{Map, Value, json};

use super::without_nulls;
use crate::{
    kinds::{Kind, SECRETS},
    schema::{Merge, is_atomic, merge_key},
};

/// Where an object says who applied which fields.
pub const MANAGED: [&str; 2] = ["metadata", "managedFields"];

/// What of `metadata` says which object is meant, or is the cluster's: it belongs to no manager.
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

/// Fields that mean nothing without what was applied in them, although defaults are left: they go as a whole.
const HANDLERS: [&str; 5] = ["f:livenessProbe", "f:readinessProbe", "f:startupProbe", "f:httpGet", "f:grpc"];

/// Fields, as `fieldsV1` has them: `{"f:spec": {"f:replicas": {}}}`. What has nothing below it was applied as one value.
type Fields = Map<String, Value>;

/// Somebody else applied another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contested {
    /// The other manager.
    pub manager: String,
    /// The `apiVersion` that it used.
    pub api_version: String,
    /// The field: `.spec.template.spec.containers[name="web"].image`.
    pub path: String,
}

/// What `live` becomes when `manager` applies a manifest; `None` if there is no such object yet. An entry of `managedFields` that changed has no
/// time: whoever writes the object knows it.
///
/// # Errors
/// If others applied other values, and without `force`.
pub fn server_side(
    kind: &Kind,
    manifest: &Value,
    live: Option<&Value>,
    manager: &str,
    force: bool,
) -> Result<Value, Vec<Contested>> {
    let manifest = folded(kind, manifest);
    let entries = live.and_then(|live| live.pointer("/metadata/managedFields")?.as_array());
    let mut entries = entries.cloned().unwrap_or_default();
    let own = entries.iter().position(|entry| applied_by(entry) == Some(manager));
    let own = own.map(|place| (place, entries.remove(place)));

    let mut at = Path { kind, fields: Vec::new() };
    let wanted = at.owned(&manifest).unwrap_or_default();
    let mut merged = at.merged(&manifest, live);

    let mut contested = Vec::new();
    for entry in entries.iter_mut().filter(|entry| applied_by(entry).is_some()) {
        let mut changed = Vec::new();
        if let (Some(theirs), Some(live)) = (fields_of(entry), live) {
            differing(&wanted, theirs, &merged, live, &mut Vec::new(), &mut changed);
        }
        if force {
            if let Some(Value::Object(theirs)) = entry.get_mut("fieldsV1") {
                changed.iter().for_each(|path| forget(theirs, path));
            }
            continue;
        }
        let text = |field: &str| entry.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
        contested.extend(changed.iter().map(|path| Contested {
            manager: text("manager"),
            api_version: text("apiVersion"),
            path: path.iter().map(|element| shown(element)).collect(),
        }));
    }
    if !contested.is_empty() {
        return Err(contested);
    }
    entries.retain(|entry| applied_by(entry).is_none() || fields_of(entry).is_some_and(|fields| !fields.is_empty()));

    if let Some(before) = own.as_ref().and_then(|(_, entry)| fields_of(entry)) {
        let others: Vec<_> = entries.iter().filter(|entry| applied_by(entry).is_some()).filter_map(fields_of).collect();
        removed(before, &wanted, &others, &mut merged);
    }
    let place = own.as_ref().map_or(entries.len(), |(place, _)| (*place).min(entries.len()));
    match own {
        Some((_, entry)) if fields_of(&entry) == Some(&wanted) => entries.insert(place, entry),
        _ if wanted.is_empty() => {}
        _ => {
            let entry = json!({
                "manager": manager, "operation": "Apply", "apiVersion": kind.api_version(),
                "fieldsType": "FieldsV1", "fieldsV1": wanted,
            });
            entries.insert(place, entry);
        }
    }
    if let Some(Value::Object(metadata)) = merged.get_mut("metadata") {
        // An empty list would mean that nothing is said of it.
        if entries.is_empty() {
            entries.push(json!({}));
        }
        metadata.insert("managedFields".to_owned(), entries.into());
    }
    Ok(merged)
}

/// The manifest with a secret's texts where they are kept, and without what only the cluster says.
fn folded(kind: &Kind, manifest: &Value) -> Value {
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

/// Who applied, if an entry of `managedFields` is about that.
fn applied_by(entry: &Value) -> Option<&str> {
    let applied = entry.get("operation")?.as_str() == Some("Apply") && entry.get("subresource").is_none();
    entry.get("manager")?.as_str().filter(|_| applied)
}

fn fields_of(entry: &Value) -> Option<&Fields> {
    entry.get("fieldsV1")?.as_object()
}

/// Where in the object we are: the fields' names, without list indexes.
struct Path<'a> {
    kind: &'a Kind,
    fields: Vec<&'a str>,
}

impl<'a> Path<'a> {
    /// The fields of a value; none below it if it is one value, `None` if it says nothing.
    fn owned(&mut self, value: &'a Value) -> Option<Fields> {
        let fields: Fields = match value {
            Value::Object(map) if !map.is_empty() && !is_atomic(self.kind, &self.fields) => {
                let mut fields = Fields::new();
                for (name, value) in map {
                    if self.is_unowned(name) {
                        continue;
                    }
                    self.fields.push(name);
                    if let Some(below) = self.owned(value) {
                        fields.insert(format!("f:{name}"), below.into());
                    }
                    self.fields.pop();
                }
                fields
            }
            Value::Array(items) => match merge_key(self.kind, &self.fields) {
                Merge::Set => items.iter().map(|item| (format!("v:{item}"), json!({}))).collect(),
                Merge::ByKey(key) | Merge::ByKeyRetainKeys(key) => {
                    let Some(names) = names(key, items) else { return Some(Fields::new()) };
                    let mut fields = Fields::new();
                    for (name, item) in names.into_iter().zip(items) {
                        let mut below = self.owned(item).unwrap_or_default();
                        if !below.is_empty() {
                            below.insert(".".to_owned(), json!({}));
                        }
                        fields.insert(name, below.into());
                    }
                    fields
                }
                Merge::Replace | Merge::RetainKeys | Merge::Fields => return Some(Fields::new()),
            },
            _ => return Some(Fields::new()),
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

    /// What a live value becomes by what is applied.
    fn merged(&mut self, wanted: &'a Value, live: Option<&Value>) -> Value {
        let merge = merge_key(self.kind, &self.fields);
        match (wanted, live) {
            (Value::Object(wanted), Some(Value::Object(live))) if !is_atomic(self.kind, &self.fields) => {
                let mut merged = live.clone();
                for (name, value) in wanted {
                    if value.is_null() {
                        merged.remove(name);
                        continue;
                    }
                    self.fields.push(name);
                    merged.insert(name.clone(), self.merged(value, live.get(name)));
                    self.fields.pop();
                }
                // Fields that exclude each other: a deployment's strategy, a volume.
                if matches!(merge, Merge::RetainKeys | Merge::ByKeyRetainKeys(_)) && merged != *live {
                    merged.retain(|name, _| wanted.contains_key(name));
                }
                Value::Object(merged)
            }
            (Value::Array(wanted), Some(Value::Array(live))) => match merge {
                Merge::Set => {
                    let more = wanted.iter().filter(|item| !live.contains(item));
                    live.iter().chain(more).cloned().collect()
                }
                Merge::ByKey(key) | Merge::ByKeyRetainKeys(key) => self.items(key, wanted, live).into(),
                Merge::Replace | Merge::RetainKeys | Merge::Fields => wanted.iter().map(without_nulls).collect(),
            },
            _ => without_nulls(wanted),
        }
    }

    /// Merges items that have names. Those of the manifest get its order, in the places that they have together, and the others stay where they
    /// are: two managers that apply in turn must not move each other's.
    fn items(&mut self, key: &'static str, wanted: &'a [Value], live: &[Value]) -> Vec<Value> {
        let (Some(names), Some(present)) = (names(key, wanted), names(key, live)) else {
            return wanted.iter().map(without_nulls).collect();
        };
        let present: BTreeMap<_, _> = present.into_iter().zip(0..).collect();
        let mut places: Vec<usize> = names.iter().filter_map(|name| present.get(name).copied()).collect();
        places.sort_unstable();
        let all = live.len() + wanted.len() - places.len();
        places.extend(live.len()..all);
        let mut merged = live.to_vec();
        merged.resize(all, Value::Null);
        for ((item, name), place) in wanted.iter().zip(&names).zip(places) {
            let before = present.get(name).and_then(|place| live.get(*place));
            let item = self.merged(item, before);
            if let Some(slot) = merged.get_mut(place) {
                *slot = item;
            }
        }
        merged
    }
}

/// What a field set calls the items of a list: `k:{"name":"web"}`; `None` if they cannot be told apart.
fn names(key: &str, items: &[Value]) -> Option<Vec<String>> {
    // In a patch one key is enough, here it takes two.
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

/// Whether an element of a field set, `k:…` or `v:…`, means an item of a list.
fn means(element: &str) -> impl Fn(&Value) -> bool {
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

/// What an element of a field set leads to.
fn below<'a>(value: &'a Value, element: &str) -> Option<&'a Value> {
    match (value, element.strip_prefix("f:")) {
        (Value::Object(map), Some(name)) => map.get(name),
        (Value::Array(items), None) => {
            let means = means(element);
            items.iter().find(|item| means(item))
        }
        _ => None,
    }
}

/// Finds what both have applied, and what is not any more what it was.
fn differing<'a>(
    ours: &'a Fields,
    theirs: &Fields,
    merged: &Value,
    live: &Value,
    path: &mut Vec<&'a str>,
    found: &mut Vec<Vec<String>>,
) {
    for (element, ours) in ours.iter().filter(|(element, _)| *element != ".") {
        let (Value::Object(ours), Some(Value::Object(theirs))) = (ours, theirs.get(element)) else { continue };
        let Some(live) = below(live, element) else { continue };
        let merged = below(merged, element);
        path.push(element);
        match merged {
            Some(merged) if !ours.is_empty() && !theirs.is_empty() => {
                differing(ours, theirs, merged, live, path, found);
            }
            merged if merged != Some(live) => found.push(path.iter().map(|&element| element.to_owned()).collect()),
            _ => {}
        }
        path.pop();
    }
}

/// Takes a field out of a set, and what has nothing below it then.
fn forget(fields: &mut Fields, path: &[String]) {
    let Some((first, rest)) = path.split_first() else { return };
    if let Some(Value::Object(below)) = fields.get_mut(first)
        && !rest.is_empty()
    {
        forget(below, rest);
        if !below.is_empty() {
            return;
        }
    }
    fields.remove(first);
}

/// Removes from a value what was applied before and is not wanted any more, unless others applied it too.
fn removed(before: &Fields, wanted: &Fields, others: &[&Fields], value: &mut Value) {
    for (element, before) in before.iter().filter(|(element, _)| *element != ".") {
        let Value::Object(before) = before else { continue };
        let theirs: Vec<_> = others.iter().filter_map(|fields| fields.get(element)?.as_object()).collect();
        let nothing = Fields::new();
        let wanted = wanted.get(element).and_then(Value::as_object);
        // Whoever made an item made all that is in it; a map may have fields of others.
        let is_whole = before.is_empty() || before.contains_key(".") || HANDLERS.contains(&element.as_str());
        if wanted.is_none() && theirs.is_empty() && is_whole {
            remove(value, element);
            continue;
        }
        let Some(inner) = below_mut(value, element) else { continue };
        // A list whose items could not be told apart was applied as one value.
        if inner.is_array() && wanted.into_iter().chain(theirs.iter().copied()).any(Map::is_empty) {
            continue;
        }
        removed(before, wanted.unwrap_or(&nothing), &theirs, inner);
        let is_empty = inner.as_object().is_some_and(Map::is_empty) || inner.as_array().is_some_and(Vec::is_empty);
        if is_empty && wanted.is_none() && theirs.is_empty() {
            remove(value, element);
        }
    }
}

fn below_mut<'a>(value: &'a mut Value, element: &str) -> Option<&'a mut Value> {
    match (value, element.strip_prefix("f:")) {
        (Value::Object(map), Some(name)) => map.get_mut(name),
        (Value::Array(items), None) => {
            let means = means(element);
            items.iter_mut().find(|item| means(item))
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
            let means = means(element);
            items.retain(|item| !means(item));
        }
        _ => {}
    }
}

/// An element of a field set as Kubernetes tells it to people.
fn shown(element: &str) -> String {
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
