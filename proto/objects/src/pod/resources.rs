//! Container requests and limits, and pod QoS classes.
//!
//! Source: `GetPodQOS` in kubernetes `pkg/apis/core/v1`.
//!
//! Validation rejects invalid quantities. One that was written by a newer version is treated as
//! unset.

use k8s_openapi::{
    api::core::v1::{Container, PodSpec},
    apimachinery::pkg::api::resource::Quantity as Written,
};
use serde_json::{Map, Value};

use crate::{meta::quantity::Quantity, object::Object};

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
    /// Computes the QoS class of a pod.
    #[must_use]
    pub fn from_pod_spec(pod: &PodSpec) -> Self {
        let containers = || pod.init_containers.iter().flatten().chain(&pod.containers);
        let some = |container: &Container, resource: &str| {
            let amounts = [limit(container, resource), request(container, resource)];
            amounts.into_iter().flatten().any(|amount| amount > Quantity::ZERO)
        };
        if !containers().any(|container| some(container, "cpu") || some(container, "memory")) {
            return Self::BestEffort;
        }
        let guaranteed = containers().all(|container| {
            ["cpu", "memory"].into_iter().all(|resource| match limit(container, resource) {
                Some(limit) => {
                    limit > Quantity::ZERO && request(container, resource).is_none_or(|requested| requested == limit)
                }
                None => false,
            })
        });
        if guaranteed { Self::Guaranteed } else { Self::Burstable }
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
    let mut lists =
        pod.as_pod().spec().all_containers().flat_map(|container| [container.requests(), container.limits()]);
    !lists.any(|list| ["cpu", "memory"].into_iter().any(|name| amount(list, name).is_some()))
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
    amount(container.resources.as_ref()?.limits.as_ref()?.get(resource))
}

/// A request of a container, as it was written.
#[must_use]
pub fn request(container: &Container, resource: &str) -> Option<Quantity> {
    amount(container.resources.as_ref()?.requests.as_ref()?.get(resource))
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
