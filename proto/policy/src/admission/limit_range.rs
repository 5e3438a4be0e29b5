//! LimitRange admission: default resources, and minimum and maximum per container, pod or claim.
//!
//! Invariant: a value that a container specifies is never changed.

use std::{collections::BTreeMap, fmt};

use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, PODS},
    meta::resource_list::{ResourceList, format_amount, parse_amount},
    object::Object,
    pod::resources::default_requests_to_limits,
};
use serde_json::{Map, Value};
use thiserror::Error;

/// The part of an object that a limit applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitSubject {
    /// The named container.
    Container(String),
    /// All containers of a pod together.
    Pod,
    /// A PersistentVolumeClaim.
    Claim,
}

impl LimitSubject {
    /// Returns the `type` of its limits.
    const fn limit_type(&self) -> &'static str {
        match self {
            Self::Container(_) => "Container",
            Self::Pod => "Pod",
            Self::Claim => "PersistentVolumeClaim",
        }
    }
}

impl fmt::Display for LimitSubject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container(name) => write!(formatter, "container {name}"),
            Self::Pod => formatter.write_str("the pod"),
            Self::Claim => formatter.write_str("the claim"),
        }
    }
}

/// The violation of a LimitRange. Amounts are in the units of a [`ResourceList`]. The messages
/// start as in Kubernetes, because clients match on them.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LimitRangeError {
    /// A request is missing or too small.
    #[error(
        "minimum {resource} usage per {} is {}, but request is {} for {subject}, which a LimitRange forbids",
        .subject.limit_type(),
        format_amount(.resource, *.min),
        format_optional(.resource, *.request)
    )]
    BelowMinimum {
        /// The part that has the request.
        subject: LimitSubject,
        /// The resource.
        resource: String,
        /// The request.
        request: Option<i64>,
        /// The minimum.
        min: i64,
    },
    /// A limit is missing or too large.
    #[error(
        "maximum {resource} usage per {} is {}, but limit is {} for {subject}, which a LimitRange forbids",
        .subject.limit_type(),
        format_amount(.resource, *.max),
        format_optional(.resource, *.limit)
    )]
    AboveMaximum {
        /// The part that has the limit.
        subject: LimitSubject,
        /// The resource.
        resource: String,
        /// The limit.
        limit: Option<i64>,
        /// The maximum.
        max: i64,
    },
    /// A limit is too large for its request.
    #[error(
        "{resource} max limit to request ratio per {} is {}, but that of {subject} is higher",
        .subject.limit_type(),
        format_amount("cpu", *.max_millis)
    )]
    Ratio {
        /// The part that has the limit.
        subject: LimitSubject,
        /// The resource.
        resource: String,
        /// The maximum ratio, in thousandths.
        max_millis: i64,
    },
}

/// Iterates over the limits of one type (`Container`, `Pod`) in all LimitRanges of a namespace.
fn items<'a>(ranges: &'a [&'a Object], limit_type: &'a str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let items = ranges.iter().flat_map(|range| range.items(&["spec", "limits"]));
    items.filter(move |item| item["type"] == limit_type)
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
pub(super) fn check(ranges: &[&Object], kind: &Kind, object: &Object) -> Result<(), LimitRangeError> {
    if kind == &PODS {
        for item in items(ranges, "Container") {
            for container in object.as_pod().spec().all_containers() {
                let [requests, limits] = [container.requests(), container.limits()].map(ResourceList::from_quantities);
                let name = container.name().unwrap_or_default();
                check_limits(item, &LimitSubject::Container(name.to_owned()), &requests, &limits)?;
            }
        }
        for item in items(ranges, "Pod") {
            let [requests, limits] = ["requests", "limits"].map(|field| ResourceList::from_pod(object, field));
            check_limits(item, &LimitSubject::Pod, &requests, &limits)?;
        }
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        for item in items(ranges, "PersistentVolumeClaim") {
            let requests = ResourceList::from_quantities(object.as_claim().requests());
            check_limits(item, &LimitSubject::Claim, &requests, &requests)?;
        }
    }
    Ok(())
}

fn check_limits(
    item: &Value,
    subject: &LimitSubject,
    requests: &ResourceList,
    limits: &ResourceList,
) -> Result<(), LimitRangeError> {
    let bounds = |field: &str| ResourceList::from_quantities(item.get(field)).0;
    for (name, min) in bounds("min") {
        match requests.get(&name) {
            Some(request) if request >= min => {}
            request => {
                return Err(LimitRangeError::BelowMinimum { subject: subject.clone(), resource: name, request, min });
            }
        }
    }
    for (name, max) in bounds("max") {
        match limits.get(&name) {
            Some(limit) if limit <= max => {}
            limit => {
                return Err(LimitRangeError::AboveMaximum { subject: subject.clone(), resource: name, limit, max });
            }
        }
    }
    for (name, ratio) in item.get("maxLimitRequestRatio").and_then(Value::as_object).into_iter().flatten() {
        // A ratio has no unit. Parsing it like CPU gives thousandths, which is precise enough.
        let Some(max) = parse_amount("cpu", ratio) else { continue };
        // A missing limit is unbounded, and a missing request is 0. Both exceed every ratio.
        let limit = limits.get(name).unwrap_or(i64::MAX);
        let request = requests.get(name).unwrap_or(0);
        if i128::from(limit) * 1000 > i128::from(request) * i128::from(max) {
            return Err(LimitRangeError::Ratio { subject: subject.clone(), resource: name.clone(), max_millis: max });
        }
    }
    Ok(())
}

fn format_optional(resource: &str, amount: Option<i64>) -> String {
    amount.map_or_else(|| "an unspecified amount".to_owned(), |amount| format_amount(resource, amount))
}
