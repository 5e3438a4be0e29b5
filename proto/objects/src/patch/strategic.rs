//! Strategic merge patches, as `kubectl patch`, `apply`, `edit` and `set` send them: what they name is merged, and directives say the rest.
//!
//! `$patch: delete` or `replace` is about the map or the list it stands in, `$retainKeys` names the fields that stay of a map,
//! `$deleteFromPrimitiveList/x` takes scalars from the list `x`, `$setElementOrder/x` orders its items.
//! Source: apimachinery `pkg/util/strategicpatch/patch.go`, `StrategicMergeMapPatch`.
//!
//! Invariant: no directive is left in what a patch leads to, and what a patch does not name stays as it is, items of lists where they are.
//! Items are looked up, not looked for: a patch may name a hundred thousand, and whoever merges them does nothing else meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::tells_apart;
use crate::{
    kinds::Kind,
    schema::{Merge, merge_key},
};

/// Says what becomes of the map or the item it stands in.
const PATCH: &str = "$patch";

/// Names the fields of a map that stay.
const RETAIN_KEYS: &str = "$retainKeys";

/// What `live` becomes by a strategic merge patch.
#[must_use]
pub fn strategic(kind: &Kind, patch: &Value, live: &Value) -> Value {
    let mut merged = live.clone();
    Path { kind, fields: Vec::new() }.value(patch, &mut merged);
    merged
}

/// Where in the object we are: the fields' names, without list indexes.
struct Path<'a> {
    kind: &'a Kind,
    fields: Vec<&'a str>,
}

impl<'a> Path<'a> {
    fn value(&mut self, patch: &'a Value, live: &mut Value) {
        let merge = merge_key(self.kind, &self.fields);
        match (patch, live) {
            (Value::Object(patch), Value::Object(live)) if merge != Merge::Replace => {
                self.one_of_or_all(merge == Merge::RetainKeys, patch, live);
            }
            (Value::Array(patch), Value::Array(live)) => self.list(merge, patch, live),
            (patch, live) => *live = plain(patch),
        }
    }

    /// Merges a map. In one whose fields exclude each other (a deployment's strategy, a volume), a change keeps only the patch's fields, unless
    /// the patch says itself which stay.
    fn one_of_or_all(&mut self, retain: bool, patch: &'a Map<String, Value>, live: &mut Map<String, Value>) {
        let before = (retain && !patch.contains_key(RETAIN_KEYS)).then(|| live.clone());
        self.map(patch, live);
        if before.is_some_and(|before| before != *live) {
            live.retain(|field, _| patch.contains_key(field));
        }
    }

    fn map(&mut self, patch: &'a Map<String, Value>, live: &mut Map<String, Value>) {
        let directive = patch.get(PATCH).and_then(Value::as_str);
        if matches!(directive, Some("delete" | "replace")) {
            live.clear();
        }
        if directive == Some("delete") {
            return;
        }
        if let Some(Value::Array(kept)) = patch.get(RETAIN_KEYS) {
            let kept: BTreeSet<_> = kept.iter().filter_map(Value::as_str).collect();
            live.retain(|field, _| kept.contains(field.as_str()));
        }
        for (field, value) in patch.iter().filter(|(field, _)| !field.starts_with('$')) {
            if value.is_null() {
                live.remove(field);
            } else if let Some(present) = live.get_mut(field) {
                self.fields.push(field);
                self.value(value, present);
                self.fields.pop();
            } else {
                live.insert(field.clone(), plain(value));
            }
        }
        for (directive, items) in patch {
            let (Some((directive, field)), Value::Array(items)) = (directive.split_once('/'), items) else { continue };
            let Some(Value::Array(live)) = live.get_mut(field) else { continue };
            match directive {
                "$deleteFromPrimitiveList" => {
                    let gone = texts(items);
                    live.retain(|item| !gone.contains(&item.to_string()));
                }
                "$setElementOrder" => {
                    self.fields.push(field);
                    arrange(merge_key(self.kind, &self.fields), items, live);
                    self.fields.pop();
                }
                _ => {}
            }
        }
    }

    fn list(&mut self, merge: Merge, patch: &'a [Value], live: &mut Vec<Value>) {
        let (key, retain) = match merge {
            Merge::ByKey(key) => (key, false),
            Merge::ByKeyRetainKeys(key) => (key, true),
            Merge::Set => {
                let present = texts(live);
                live.extend(patch.iter().filter(|item| !present.contains(&item.to_string())).cloned());
                return;
            }
            Merge::Replace | Merge::RetainKeys | Merge::Fields => {
                *live = plain_items(patch);
                return;
            }
        };
        // Items with one key would swallow each other: a DNS service has port 53 twice. The item that is `$patch: replace` has no key.
        if !tells_apart(key, patch) {
            *live = plain_items(patch);
            return;
        }
        let name = |item: &Value| item.get(key).map(Value::to_string);
        let is_gone = |item: &&Value| item.get(PATCH).and_then(Value::as_str) == Some("delete");
        let (gone, named): (Vec<_>, Vec<_>) = patch.iter().partition(is_gone);
        let gone: BTreeSet<_> = gone.into_iter().map(name).collect();
        live.retain(|item| !gone.contains(&name(item)));
        let places = places(live, name);
        for item in named {
            let present = places.get(&name(item)).and_then(|place| live.get_mut(*place));
            if let (Value::Object(item), Some(Value::Object(present))) = (item, present) {
                self.one_of_or_all(retain, item, present);
            } else {
                live.push(plain(item));
            }
        }
    }
}

/// Puts the items that are named into the order in which they are; the others stay where they are.
fn arrange(merge: Merge, order: &[Value], items: &mut [Value]) {
    let name = |item: &Value| match merge {
        Merge::ByKey(key) | Merge::ByKeyRetainKeys(key) => item.get(key).map(Value::to_string),
        _ => Some(item.to_string()),
    };
    let places = places(order, name);
    let place = |item: &Value| places.get(&name(item)).copied();
    let mut named: Vec<Value> = items.iter().filter(|item| place(item).is_some()).cloned().collect();
    named.sort_by_cached_key(place);
    let slots = items.iter_mut().filter(|item| place(item).is_some());
    for (slot, item) in slots.zip(named) {
        *slot = item;
    }
}

/// Where the first item with each name is.
fn places(items: &[Value], name: impl Fn(&Value) -> Option<String>) -> BTreeMap<Option<String>, usize> {
    items.iter().enumerate().rev().map(|(place, item)| (name(item), place)).collect()
}

fn texts(items: &[Value]) -> BTreeSet<String> {
    items.iter().map(Value::to_string).collect()
}

/// What a part of a patch is where there was nothing: without directives, and without fields that are `null`.
fn plain(patch: &Value) -> Value {
    match patch {
        Value::Object(fields) => {
            let kept = fields.iter().filter(|(field, value)| !value.is_null() && !field.starts_with('$'));
            Value::Object(kept.map(|(field, value)| (field.clone(), plain(value))).collect())
        }
        Value::Array(items) => Value::Array(plain_items(items)),
        other => other.clone(),
    }
}

fn plain_items(items: &[Value]) -> Vec<Value> {
    items.iter().filter(|item| item.get(PATCH).is_none()).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::{DEPLOYMENTS, PODS, SERVICES};

    fn deployment(containers: &Value) -> Value {
        json!({"spec": {"template": {"spec": {"containers": containers}}}})
    }

    #[test]
    fn apply_removes_a_container_that_its_manifest_dropped_and_orders_the_others() {
        let live = deployment(&json!([
            {"name": "old", "image": "old:1"},
            {"name": "a", "image": "a:1", "imagePullPolicy": "IfNotPresent"},
            {"name": "injected", "image": "i"},
        ]));
        let mut patch = deployment(&json!([
            {"name": "a", "image": "a:2"},
            {"name": "new", "image": "new:1"},
            {"$patch": "delete", "name": "old"},
        ]));
        patch["spec"]["template"]["spec"]["$setElementOrder/containers"] = json!([{"name": "new"}, {"name": "a"}]);
        let expected = deployment(&json!([
            {"name": "new", "image": "new:1"},
            {"name": "injected", "image": "i"},
            {"name": "a", "image": "a:2", "imagePullPolicy": "IfNotPresent"},
        ]));
        assert_eq!(strategic(&DEPLOYMENTS, &patch, &live), expected);
    }

    #[test]
    fn a_patch_of_a_hundred_thousand_items_holds_nobody_up() {
        const ITEMS: u32 = 100_000;
        let (done, is_done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let items = |item: fn(u32) -> Value| (0..ITEMS).map(item).collect::<Value>();
            let mut patch = deployment(&items(|number| json!({"name": number.to_string()})));
            patch["spec"]["template"]["spec"]["$setElementOrder/containers"] =
                items(|number| json!({"name": (ITEMS - 1 - number).to_string()}));
            let finalizers = items(|number| number.to_string().into());
            patch["metadata"] = json!({"finalizers": finalizers, "$deleteFromPrimitiveList/finalizers": finalizers});
            let mut live = deployment(&json!([{"name": "a"}]));
            live["metadata"] = json!({"finalizers": ["a/1"]});
            done.send(strategic(&DEPLOYMENTS, &patch, &live)).unwrap();
        });
        let merged = is_done.recv_timeout(std::time::Duration::from_secs(30)).unwrap();
        assert_eq!(merged["metadata"]["finalizers"], json!(["a/1"]));
        let containers = &merged["spec"]["template"]["spec"]["containers"];
        assert_eq!((&containers[0]["name"], &containers[1]["name"]), (&json!("a"), &json!("99999")));
    }

    #[test]
    fn a_list_is_only_ordered_if_the_patch_says_no_more_about_it() {
        let live = deployment(&json!([{"name": "a"}, {"name": "b"}]));
        let order = json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}]});
        let patch = json!({"spec": {"template": {"spec": order}}});
        assert_eq!(strategic(&DEPLOYMENTS, &patch, &live), deployment(&json!([{"name": "b"}, {"name": "a"}])));
    }

    #[test]
    fn a_change_of_one_port_leaves_the_others_even_if_two_have_the_same_number() {
        let dns =
            json!([{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}, {"port": 9153, "name": "m"}]);
        let live = json!({"spec": {"ports": dns}});
        let patch = json!({"spec": {"ports": [{"port": 9153, "name": "metrics"}]}});
        let merged = strategic(&SERVICES, &patch, &live);
        assert_eq!(merged["spec"]["ports"][2], json!({"port": 9153, "name": "metrics"}));
        assert_eq!(merged["spec"]["ports"].as_array().map(Vec::len), Some(3));
    }

    #[test]
    fn what_excludes_each_other_is_kept_as_the_patch_says() {
        let live = json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}});
        let strategy = json!({"spec": {"strategy": {"type": "Recreate"}}});
        assert_eq!(strategic(&DEPLOYMENTS, &strategy, &live), strategy);
        let surge =
            json!({"spec": {"strategy": {"$retainKeys": ["type", "rollingUpdate"], "rollingUpdate": {"maxSurge": 2}}}});
        let expected = json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 2}}}});
        assert_eq!(strategic(&DEPLOYMENTS, &surge, &live), expected);
    }

    #[test]
    fn finalizers_are_taken_and_maps_and_lists_replaced_by_directive() {
        let live = json!({"metadata": {"finalizers": ["a/1", "b/1"], "labels": {"x": "1", "y": "2"}}, "spec": {"containers": [{"name": "a"}]}});
        let patch = json!({
            "metadata": {"$deleteFromPrimitiveList/finalizers": ["a/1"], "labels": {"$patch": "replace", "z": "3"}},
            "spec": {"containers": [{"name": "b", "stdin": null}, {"$patch": "replace"}]},
        });
        let expected =
            json!({"metadata": {"finalizers": ["b/1"], "labels": {"z": "3"}}, "spec": {"containers": [{"name": "b"}]}});
        assert_eq!(strategic(&PODS, &patch, &live), expected);
    }
}
