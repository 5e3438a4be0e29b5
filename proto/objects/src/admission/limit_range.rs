//! LimitRange admission: default resources, and minimum and maximum per container, pod or claim.
//!
//! Invariant: a value that a container specifies is never changed.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, PODS},
    meta::resource_list::{ResourceList, format_amount, parse_amount},
    object::Object,
    pod::resources::default_requests_to_limits,
};

/// Iterates over the limits of one type (`Container`, `Pod`) in all LimitRanges of a namespace.
fn items<'a>(ranges: &[&'a Object], limit_type: &'a str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let items = ranges.iter().filter_map(|range| range.at(&["spec", "limits"])?.as_array()).flatten();
    items.filter(move |item| item["type"] == limit_type).collect::<Vec<_>>().into_iter()
}

/// Sets default limits and requests on containers that omit them. A missing default limit falls
/// back to `max`, and a missing default request to the limit, then to `min`
/// (`SetDefaults_LimitRangeItem`).
pub(super) fn set_defaults(ranges: &[&Object], pod: &mut Object) {
    let (mut limits, mut requests) = (BTreeMap::new(), BTreeMap::new());
    for item in items(ranges, "Container") {
        let given = |fields: &[&str]| -> Vec<(String, Value)> {
            let maps = fields.iter().rev().filter_map(|field| item.get(*field)?.as_object());
            maps.flatten().map(|(name, amount)| (name.clone(), amount.clone())).collect()
        };
        limits.extend(given(&["default", "max"]));
        requests.extend(given(&["defaultRequest", "default", "max", "min"]));
    }
    let spec = pod.as_pod().spec();
    let lists = [("initContainers", spec.init_containers()), ("containers", spec.containers())];
    for (list, mut filled) in lists.map(|(list, containers)| (list, containers.as_json().to_vec())) {
        for container in filled.iter_mut().filter_map(Value::as_object_mut) {
            default_requests_to_limits(container);
            insert_missing(container, "limits", &limits);
            insert_missing(container, "requests", &requests);
        }
        if !filled.is_empty() {
            pod.set(&["spec", list], filled);
        }
    }
}

fn insert_missing(container: &mut Map<String, Value>, field: &str, amounts: &BTreeMap<String, Value>) {
    if amounts.is_empty() {
        return;
    }
    let Value::Object(resources) = container.entry("resources").or_insert_with(|| Map::new().into()) else { return };
    let Value::Object(given) = resources.entry(field).or_insert_with(|| Map::new().into()) else { return };
    for (name, amount) in amounts {
        given.entry(name.as_str()).or_insert_with(|| amount.clone());
    }
}

/// Checks a pod and its containers, or a claim, against the LimitRanges.
pub(super) fn check(ranges: &[&Object], kind: &Kind, object: &Object) -> Result<(), String> {
    if kind == &PODS {
        for item in items(ranges, "Container") {
            for container in object.as_pod().spec().all_containers() {
                let [requests, limits] = [container.requests(), container.limits()].map(ResourceList::from_quantities);
                let name = container.name().unwrap_or_default();
                check_limits(item, &format!("container {name}"), &requests, &limits)?;
            }
        }
        for item in items(ranges, "Pod") {
            let [requests, limits] = ["requests", "limits"].map(|field| ResourceList::from_pod(object, field));
            check_limits(item, "the pod", &requests, &limits)?;
        }
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        for item in items(ranges, "PersistentVolumeClaim") {
            let requests = ResourceList::from_quantities(object.at(&["spec", "resources", "requests"]));
            check_limits(item, "the claim", &requests, &requests)?;
        }
    }
    Ok(())
}

fn check_limits(item: &Value, subject: &str, requests: &ResourceList, limits: &ResourceList) -> Result<(), String> {
    let bounds = |field: &str| ResourceList::from_quantities(item.get(field)).0;
    for (name, min) in bounds("min") {
        match requests.get(&name) {
            Some(request) if request >= min => {}
            request => return Err(limit_message(subject, &name, "requests", request, "the minimum", min)),
        }
    }
    for (name, max) in bounds("max") {
        match limits.get(&name) {
            Some(limit) if limit <= max => {}
            limit => return Err(limit_message(subject, &name, "is limited to", limit, "the maximum", max)),
        }
    }
    for (name, ratio) in item.get("maxLimitRequestRatio").and_then(Value::as_object).into_iter().flatten() {
        // A ratio has no unit. Parsing it like CPU gives thousandths, which is precise enough.
        let Some(max) = parse_amount("cpu", ratio) else { continue };
        let (limit, request) = (limits.get(name).unwrap_or(i64::MAX), requests.get(name).unwrap_or_default());
        if i128::from(limit) * 1000 > i128::from(request) * i128::from(max) {
            let ratio = format_amount("cpu", max);
            return Err(format!("the {name} limit of {subject} exceeds the maximum limit-to-request ratio of {ratio}"));
        }
    }
    Ok(())
}

fn limit_message(subject: &str, name: &str, verb: &str, found: Option<i64>, bound: &str, amount: i64) -> String {
    let found = found.map_or_else(|| "an unspecified amount".to_owned(), |found| format_amount(name, found));
    format!(
        "{subject} {verb} {found} of {name}, but {bound} allowed by the LimitRange is {}",
        format_amount(name, amount)
    )
}
