//! Requests and limits of containers and pods, and QoS classes.
//!
//! Source: `GetPodQOS` in kubernetes `pkg/apis/core/v1`.
//!
//! Validation rejects invalid quantities. One that was written by a newer version is treated as
//! unset.

use k8s_openapi::{
    api::core::v1::{Container, PodSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity as Written,
};
use serde_json::{Map, Value};

use crate::{accessors, meta::quantity::Quantity, object::Object};

/// A pod's Kubernetes quality of service class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QosClass {
    /// Every container has CPU and memory limits, and requests equal to them.
    Guaranteed,
    /// Some container has a request or a limit.
    Burstable,
    /// No container has a request or a limit.
    BestEffort,
}

impl QosClass {
    /// Computes the QoS class of a pod. Pod-level resources take the place of those of all containers.
    #[must_use]
    pub fn from_pod_spec(pod: &PodSpec) -> Self {
        if has_pod_level_resources(pod) {
            return Self::from_requirements([pod.resources.as_ref()].into_iter());
        }
        let containers = pod.init_containers.iter().flatten().chain(&pod.containers);
        Self::from_requirements(containers.map(|container| container.resources.as_ref()))
    }

    fn from_requirements<'a>(all: impl Iterator<Item = Option<&'a ResourceRequirements>>) -> Self {
        let mut has_amount = false;
        let mut is_guaranteed = true;
        for requirements in all {
            for resource in ["cpu", "memory"] {
                let limit = limit_in(requirements, resource).filter(|limit| *limit > Quantity::ZERO);
                let request = request_in(requirements, resource);
                has_amount |= limit.is_some() || request.is_some_and(|request| request > Quantity::ZERO);
                is_guaranteed &= limit.is_some() && (request.is_none() || request == limit);
            }
        }
        if !has_amount {
            return Self::BestEffort;
        }
        if is_guaranteed { Self::Guaranteed } else { Self::Burstable }
    }

    /// As in `status.qosClass`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

/// Returns whether a pod is [`QosClass::BestEffort`] without building a typed view, for callers
/// that scan many pods.
#[must_use]
pub fn is_best_effort(pod: &Object) -> bool {
    let amount = |list: Option<&Value>, name: &str| {
        let amount = list?.get(name)?;
        // Manifests may contain unquoted integers.
        let quantity = amount.as_str().map_or_else(|| amount.to_string().parse(), str::parse::<Quantity>);
        quantity.ok().filter(|quantity| *quantity > Quantity::ZERO)
    };
    let has_amount = |list: Option<&Value>| ["cpu", "memory"].into_iter().any(|name| amount(list, name).is_some());
    let spec = pod.as_pod().spec();
    if is_pod_level_set(spec) {
        return !has_amount(spec.requests()) && !has_amount(spec.limits());
    }
    !spec.all_containers().flat_map(|container| [container.requests(), container.limits()]).any(has_amount)
}

/// Defaults a container's missing requests to its limits (`SetDefaults_Pod`).
pub fn default_requests_to_limits(container: &mut Map<String, Value>) {
    let Some(Value::Object(resources)) = container.get_mut("resources") else { return };
    let Some(Value::Object(limits)) = resources.get("limits").cloned() else { return };
    if let Value::Object(requests) = resources.entry("requests").or_insert_with(|| Map::new().into()) {
        for (resource, limit) in limits {
            requests.entry(resource).or_insert(limit);
        }
    }
}

/// A limit of a container.
#[must_use]
pub fn limit(container: &Container, resource: &str) -> Option<Quantity> {
    limit_in(container.resources.as_ref(), resource)
}

/// A request of a container, as it was written.
#[must_use]
pub fn request(container: &Container, resource: &str) -> Option<Quantity> {
    request_in(container.resources.as_ref(), resource)
}

/// A pod-level limit. As for a container, zero means that there is none.
#[must_use]
pub fn pod_limit(pod: &PodSpec, resource: &str) -> Option<Quantity> {
    limit_in(pod.resources.as_ref(), resource).filter(|limit| *limit > Quantity::ZERO)
}

/// The limit that applies to a container: the lower of its own and the pod-level one.
#[must_use]
pub fn effective_limit(pod: &PodSpec, container: &Container, resource: &str) -> Option<Quantity> {
    let own = limit(container, resource).filter(|limit| *limit > Quantity::ZERO);
    own.into_iter().chain(pod_limit(pod, resource)).min()
}

/// A pod-level request.
#[must_use]
pub fn pod_request(pod: &PodSpec, resource: &str) -> Option<Quantity> {
    request_in(pod.resources.as_ref(), resource)
}

/// Returns whether a pod has a pod-level request or limit.
#[must_use]
pub fn has_pod_level_resources(pod: &PodSpec) -> bool {
    let mut lists = pod.resources.iter().flat_map(|resources| [&resources.requests, &resources.limits]).flatten();
    lists.any(|amounts| !amounts.is_empty())
}

/// Like [`has_pod_level_resources`], without a typed view.
#[must_use]
pub fn is_pod_level_set(spec: accessors::PodSpec<'_>) -> bool {
    let mut lists = [spec.requests(), spec.limits()].into_iter().flatten().filter_map(Value::as_object);
    lists.any(|amounts| !amounts.is_empty())
}

fn limit_in(requirements: Option<&ResourceRequirements>, resource: &str) -> Option<Quantity> {
    amount(requirements?.limits.as_ref()?.get(resource))
}

fn request_in(requirements: Option<&ResourceRequirements>, resource: &str) -> Option<Quantity> {
    amount(requirements?.requests.as_ref()?.get(resource))
}

fn amount(written: Option<&Written>) -> Option<Quantity> {
    written?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn qos_class(resources: &[Value]) -> QosClass {
        let containers: Vec<_> =
            resources.iter().map(|resources| json!({"name": "c", "resources": resources})).collect();
        QosClass::from_pod_spec(&serde_json::from_value(json!({ "containers": containers })).unwrap())
    }

    #[test]
    fn best_effort_check_agrees_with_qos_class() {
        for (resources, expected) in [
            (json!({}), true),
            (json!({"requests": {"cpu": "0"}, "limits": {"nvidia.com/gpu": "1"}}), true),
            (json!({"requests": {"memory": "1Mi"}}), false),
            (json!({"requests": {"cpu": "0"}, "limits": {"cpu": "1"}}), false),
        ] {
            for list in ["containers", "initContainers"] {
                let mut spec = json!({"containers": [{"name": "c"}]});
                spec[list] = json!([{"name": "c", "resources": resources}]);
                let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
                let by_spec = QosClass::from_pod_spec(&serde_json::from_value(spec).unwrap()) == QosClass::BestEffort;
                let by_object = is_best_effort(&Object::from_value(pod).unwrap());
                assert_eq!([by_object, by_spec], [expected; 2], "{list} {resources}");
            }
        }
    }

    #[test]
    fn container_without_limits_makes_pod_burstable() {
        let full = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        assert_eq!(qos_class(&[full.clone(), full.clone()]), QosClass::Guaranteed);
        assert_eq!(qos_class(&[full, json!({})]), QosClass::Burstable);
        let less = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}});
        assert_eq!(qos_class(&[less]), QosClass::Burstable);
        assert_eq!(qos_class(&[json!({"requests": {"cpu": "0"}})]), QosClass::BestEffort);
    }
}
