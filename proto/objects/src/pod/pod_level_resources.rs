//! Pod-level `resources`: their defaults, and their consistency with those of the containers.
//!
//! Source: `defaultPodRequests` and `validatePodResourceConsistency` in Kubernetes 1.34. Unlike there,
//! requests are defaulted after a LimitRange has given the containers theirs.

use serde_json::Value;
use thiserror::Error;

use super::resources::{default_requests_to_limits, is_pod_level_set};
use crate::{
    accessors::PodSpec,
    meta::{
        quantity::Quantity,
        resource_list::{ResourceList, format_amount},
    },
    object::Object,
};

/// The resources that a whole pod can request and limit.
pub const RESOURCES: [&str; 2] = ["cpu", "memory"];

fn has_limits(spec: PodSpec<'_>) -> bool {
    spec.limits().and_then(Value::as_object).is_some_and(|limits| !limits.is_empty())
}

/// Gives a pod with pod-level limits its missing pod-level requests: what its containers request
/// together, or else the limit.
pub fn set_default_requests(pod: &mut Object) {
    let spec = pod.as_pod().spec();
    if !has_limits(spec) {
        return;
    }
    let requests = ResourceList::from_quantities(spec.requests());
    let limits = ResourceList::from_quantities(spec.limits());
    let of_containers = container_requests(spec);
    for resource in RESOURCES.into_iter().filter(|resource| requests.get(resource).is_none()) {
        if let Some(amount) = of_containers.get(resource).or_else(|| limits.get(resource)) {
            pod.set(&["spec", "resources", "requests", resource], format_amount(resource, amount));
        }
    }
}

/// Keeps the pod-level requests that an update omits, because they may be defaults.
pub fn preserve_requests(stored: &Object, next: &mut Object) {
    if !has_limits(next.as_pod().spec()) {
        return;
    }
    for resource in RESOURCES {
        let path = ["spec", "resources", "requests", resource];
        if let Some(amount) = stored.at(&path).filter(|_| next.at(&path).is_none()) {
            next.set(&path, amount.clone());
        }
    }
}

/// Returns what the containers request together. A template's limits have not become requests yet.
fn container_requests(spec: PodSpec<'_>) -> ResourceList {
    let mut defaulted = spec.as_json().clone();
    for list in ["initContainers", "containers"] {
        let containers = defaulted.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        containers.filter_map(Value::as_object_mut).for_each(default_requests_to_limits);
    }
    ResourceList::from_containers(PodSpec::new(&defaulted), "requests")
}

/// A pod-level amount that is too small for the pod's containers. It displays as the words that
/// follow the field's name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("is {actual}, but must be {bound}")]
pub struct Conflict {
    /// The path of the field in the pod spec.
    pub field: String,
    actual: Quantity,
    bound: Bound,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
enum Bound {
    #[error("greater than or equal to aggregate container requests of {0}")]
    ContainerRequests(Quantity),
    #[error("less than or equal to pod limits of {0}")]
    PodLimit(Quantity),
}

/// Compares the pod-level amounts of a pod or a template with those of its containers.
#[must_use]
pub fn conflicts(spec: PodSpec<'_>) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    if !is_pod_level_set(spec) {
        return conflicts;
    }
    let requests = ResourceList::from_quantities(spec.requests());
    let limits = ResourceList::from_quantities(spec.limits());
    let of_containers = container_requests(spec);
    for resource in RESOURCES {
        let quantity = |amount| Quantity::from_amount(resource, amount);
        let needed = of_containers.get(resource).unwrap_or_default();
        for (list, amounts) in [("requests", &requests), ("limits", &limits)] {
            if let Some(amount) = amounts.get(resource).filter(|amount| (0..needed).contains(amount)) {
                conflicts.push(Conflict {
                    field: format!("resources.{list}[{resource}]"),
                    actual: quantity(amount),
                    bound: Bound::ContainerRequests(quantity(needed)),
                });
            }
        }
        let Some(pod_limit) = limits.get(resource) else { continue };
        // As in Kubernetes, init containers are not compared. The agent lowers their limits.
        for (index, container) in spec.containers().enumerate() {
            let limit = ResourceList::from_quantities(container.limits()).get(resource);
            if let Some(limit) = limit.filter(|limit| *limit > pod_limit) {
                conflicts.push(Conflict {
                    field: format!("containers[{index}].resources.limits[{resource}]"),
                    actual: quantity(limit),
                    bound: Bound::PodLimit(quantity(pod_limit)),
                });
            }
        }
    }
    conflicts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        k8s::api::core::v1::Pod,
        pod::resources::{QosClass, is_best_effort},
    };

    /// Returns a pod with two containers that have the same resources.
    fn pod(of_pod: &Value, of_container: &Value) -> Object {
        let containers = ["a", "b"].map(|name| json!({"name": name, "resources": of_container}));
        let spec = json!({"resources": of_pod, "containers": containers});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    #[test]
    fn requests_default_to_those_of_the_containers_and_then_to_the_limits() {
        let limits = json!({"limits": {"cpu": "2", "memory": "1Gi"}});
        for (of_pod, of_container, expected) in [
            (&limits, json!({}), json!({"cpu": "2", "memory": "1Gi"})),
            (&limits, json!({"requests": {"cpu": "100m"}}), json!({"cpu": "200m", "memory": "1Gi"})),
            (&limits, json!({"limits": {"memory": "64Mi"}}), json!({"cpu": "2", "memory": "128Mi"})),
            (&json!({"requests": {"cpu": "1"}}), json!({"requests": {"memory": "1Mi"}}), json!({"cpu": "1"})),
        ] {
            let written = pod(of_pod, &of_container);
            let mut stored = written.clone();
            set_default_requests(&mut stored);
            assert_eq!(stored.as_pod().spec().requests(), Some(&expected), "{of_pod} {of_container}");

            let mut applied_again = written;
            preserve_requests(&stored, &mut applied_again);
            assert_eq!(applied_again, stored);
        }
    }

    #[test]
    fn pod_level_amounts_replace_the_sum_of_the_containers() {
        let of_pod = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}});
        let mut pod = pod(&of_pod, &json!({"requests": {"cpu": "100m", "memory": "1Mi"}}));
        pod.set(&["spec", "overhead"], json!({"cpu": "10m"}));
        let total = |field| Value::Object(ResourceList::from_pod(&pod, field).to_quantities());
        assert_eq!(total("requests"), json!({"cpu": "1010m", "memory": "2Mi"}));
        assert_eq!(total("limits"), json!({"cpu": "2010m"}));
    }

    #[test]
    fn pod_level_amounts_alone_decide_the_qos_class() {
        let full = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Gi"}});
        for (of_pod, of_container, expected) in [
            (&full, &json!({}), QosClass::Guaranteed),
            (&json!({}), &full, QosClass::Guaranteed),
            (&json!({"requests": {"cpu": "2"}}), &full, QosClass::Burstable),
            (&json!({"limits": {"memory": "1Gi"}}), &json!({}), QosClass::Burstable),
            (&json!({"requests": {"cpu": "0"}}), &json!({}), QosClass::BestEffort),
        ] {
            let pod = pod(of_pod, of_container);
            assert_eq!(QosClass::from_pod_spec(&pod.view::<Pod>().unwrap().spec.unwrap()), expected, "{of_pod}");
            assert_eq!(is_best_effort(&pod), expected == QosClass::BestEffort, "{of_pod}");
        }
    }

    #[test]
    fn containers_must_fit_into_the_pod() {
        let too_small = "is 1, but must be greater than or equal to aggregate container requests of 1200m";
        let too_large = "is 2, but must be less than or equal to pod limits of 1";
        let one_cpu = |list: &str| json!({list: {"cpu": "1"}});
        for (of_pod, of_container, expected) in [
            (one_cpu("requests"), json!({"requests": {"cpu": "500m"}}), None),
            // Limits may add up to more than the pod's.
            (one_cpu("limits"), json!({"requests": {"cpu": "0"}, "limits": {"cpu": "1"}}), None),
            (one_cpu("requests"), json!({"limits": {"cpu": "600m"}}), Some(("resources.requests[cpu]", too_small))),
            (one_cpu("limits"), json!({"requests": {"cpu": "600m"}}), Some(("resources.limits[cpu]", too_small))),
            (
                one_cpu("limits"),
                json!({"requests": {"cpu": "0"}, "limits": {"cpu": "2"}}),
                Some(("containers[0].resources.limits[cpu]", too_large)),
            ),
        ] {
            let found = conflicts(pod(&of_pod, &of_container).as_pod().spec());
            let first = found.first().map(|conflict| format!("{} {conflict}", conflict.field));
            assert_eq!(first, expected.map(|(field, words)| format!("{field} {words}")), "{of_pod} {of_container}");
        }
    }
}
