//! Limit ranges: what containers get that do not say, and how much one container or pod may ask for.
//!
//! Invariant: what a container says itself is never changed.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::resource_list::{Amounts, amount, containers, written};
use crate::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    pod::resources::ask_for_limits,
};

/// The limits of a type (`Container`, `Pod`) in all ranges of a namespace.
fn items<'a>(ranges: &[&'a Object], of: &'a str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let items = ranges.iter().filter_map(|range| range.at(&["spec", "limits"])?.as_array()).flatten();
    items.filter(move |item| item["type"] == of).collect::<Vec<_>>().into_iter()
}

/// Gives containers the limits and requests that they do not name. What a range has no default for is its `max`, and a request its limit or
/// the `min` (`SetDefaults_LimitRangeItem`).
pub(super) fn fill(ranges: &[&Object], pod: &mut Object) {
    let (mut limits, mut requests) = (BTreeMap::new(), BTreeMap::new());
    for item in items(ranges, "Container") {
        let given = |fields: &[&str]| -> Vec<(String, Value)> {
            let maps = fields.iter().rev().filter_map(|field| item.get(*field)?.as_object());
            maps.flatten().map(|(name, amount)| (name.clone(), amount.clone())).collect()
        };
        limits.extend(given(&["default", "max"]));
        requests.extend(given(&["defaultRequest", "default", "max", "min"]));
    }
    for list in ["initContainers", "containers"] {
        let mut filled: Vec<Value> = containers(pod, list).cloned().collect();
        for container in filled.iter_mut().filter_map(Value::as_object_mut) {
            ask_for_limits(container);
            complete(container, "limits", &limits);
            complete(container, "requests", &requests);
        }
        if !filled.is_empty() {
            pod.set(&["spec", list], filled);
        }
    }
}

fn complete(container: &mut Map<String, Value>, field: &str, amounts: &BTreeMap<String, Value>) {
    if amounts.is_empty() {
        return;
    }
    let Value::Object(resources) = container.entry("resources").or_insert_with(|| Map::new().into()) else { return };
    let Value::Object(given) = resources.entry(field).or_insert_with(|| Map::new().into()) else { return };
    for (name, amount) in amounts {
        given.entry(name.as_str()).or_insert_with(|| amount.clone());
    }
}

/// Whether a pod and each of its containers, or a claim, keep within the ranges.
pub(super) fn check(ranges: &[&Object], kind: &Kind, object: &Object) -> Result<(), String> {
    if kind == &PODS {
        for item in items(ranges, "Container") {
            for container in containers(object, "initContainers").chain(containers(object, "containers")) {
                let resources = |field: &str| Amounts::read(container.get("resources").and_then(|all| all.get(field)));
                let name = container["name"].as_str().unwrap_or_default();
                within(item, &format!("container {name}"), &resources("requests"), &resources("limits"))?;
            }
        }
        for item in items(ranges, "Pod") {
            let [requests, limits] = ["requests", "limits"].map(|field| Amounts::of_pod(object, field));
            within(item, "the pod", &requests, &limits)?;
        }
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        for item in items(ranges, "PersistentVolumeClaim") {
            let requests = Amounts::read(object.at(&["spec", "resources", "requests"]));
            within(item, "the claim", &requests, &requests)?;
        }
    }
    Ok(())
}

fn within(item: &Value, who: &str, requests: &Amounts, limits: &Amounts) -> Result<(), String> {
    let bounds = |field: &str| Amounts::read(item.get(field)).0;
    for (name, least) in bounds("min") {
        match requests.get(&name) {
            Some(asked) if asked >= least => {}
            asked => return Err(bound(who, &name, "asks for", asked, "at least", least)),
        }
    }
    for (name, most) in bounds("max") {
        match limits.get(&name) {
            Some(limit) if limit <= most => {}
            limit => return Err(bound(who, &name, "may take", limit, "at most", most)),
        }
    }
    for (name, ratio) in item.get("maxLimitRequestRatio").and_then(Value::as_object).into_iter().flatten() {
        // A ratio is a plain number whatever the resource is measured in: thousandths of it are exact enough.
        let Some(most) = amount("cpu", ratio) else { continue };
        let (limit, asked) = (limits.get(name).unwrap_or(i64::MAX), requests.get(name).unwrap_or_default());
        if i128::from(limit) * 1000 > i128::from(asked) * i128::from(most) {
            let ratio = written("cpu", most);
            return Err(format!("the limit for {name} of {who} is more than {ratio} times its request, the most here"));
        }
    }
    Ok(())
}

fn bound(who: &str, name: &str, does: &str, found: Option<i64>, bound: &str, amount: i64) -> String {
    let found = found.map_or_else(|| "an amount it does not name".to_owned(), |found| written(name, found));
    format!("{who} {does} {found} of {name}, and {bound} {} is allowed here", written(name, amount))
}
