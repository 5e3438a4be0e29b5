//! Conversion of Kubernetes requests and limits to cgroup settings (pure).
//!
//! The rules follow the kubelet (`pkg/kubelet/cm/helpers_linux.go`, `pkg/kubelet/qos/policy.go`),
//! including its integer arithmetic and rounding.

use quorate_objects::{
    accessors,
    k8s::api::core::v1::{Container, PodSpec},
    meta::{quantity::Quantity, resource_list::ResourceList},
    pod::resources::{QosClass, effective_limit, has_pod_level_resources, limit, pod_limit, pod_request, request},
};
use quorate_runtime::{CPU_PERIOD, Limits};
use serde_json::json;

/// Minimum CFS quota that the kernel accepts, in microseconds.
const MIN_CPU_QUOTA: i64 = 1_000;
/// Minimum and maximum CPU shares that the kernel accepts.
const SHARES: (i64, i64) = (2, 262_144);
/// The priority class of node-critical pods.
const NODE_CRITICAL: &str = "system-node-critical";

/// The capacity of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct MachineCapacity {
    /// Memory in bytes.
    pub(crate) memory: u64,
    /// The millicores that pods may request.
    pub(crate) allocatable_cpu: u32,
    /// The memory that pods may request, in bytes.
    pub(crate) allocatable_memory: u64,
    /// The ephemeral storage that pods may request, in bytes.
    pub(crate) allocatable_storage: u64,
}

impl MachineCapacity {
    /// Returns the allocatable amount of a resource, or `None` for an unknown one.
    pub(crate) fn allocatable(self, resource: &str) -> Option<Quantity> {
        let bytes = |bytes| Quantity::from_bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
        match resource {
            "cpu" => Some(Quantity::from_millis(self.allocatable_cpu.into())),
            "memory" => Some(bytes(self.allocatable_memory)),
            "ephemeral-storage" => Some(bytes(self.allocatable_storage)),
            _ => None,
        }
    }
}

/// Returns the cgroup settings of a container on a node with `node_memory` bytes.
///
/// Its limits never exceed the pod's, because cgroup v1 refuses a CPU quota above the parent's. It
/// inherits them if it has none, so that a program that reads its own cgroup finds them.
#[must_use]
pub(crate) fn limits(pod: &PodSpec, container: &Container, node_memory: u64) -> Limits {
    let cpu_limit = effective_limit(pod, container, "cpu").map(Quantity::millis);
    let memory_limit = effective_limit(pod, container, "memory").map(Quantity::units);
    let is_critical = pod.priority_class_name.as_deref() == Some(NODE_CRITICAL);
    let qos = if is_critical { QosClass::Guaranteed } else { QosClass::from_pod_spec(pod) };
    let cpu_weight = request(container, "cpu").map(Quantity::millis).or(cpu_limit).unwrap_or(0);
    Limits {
        cpu_shares: cpu_shares(cpu_weight),
        cpu_quota: cpu_limit.map(cpu_quota),
        memory: memory_limit,
        oom_score: oom_score(qos, oom_memory_request(pod, container), node_memory),
    }
}

/// Returns the settings of the cgroup that a pod's containers share, if it has pod-level resources.
/// `requests` and `limits` are its totals, which include its overhead.
#[must_use]
pub(crate) fn pod_limits(pod: &PodSpec, requests: &ResourceList, limits: &ResourceList) -> Option<Limits> {
    if !has_pod_level_resources(pod) {
        return None;
    }
    // Otherwise the total covers only those containers that have a limit.
    let shared_limit = |resource: &str| pod_limit(pod, resource).and_then(|_| limits.get(resource));
    Some(Limits {
        cpu_shares: cpu_shares(requests.get("cpu").unwrap_or(0)),
        cpu_quota: shared_limit("cpu").map(cpu_quota),
        memory: shared_limit("memory"),
        oom_score: 0,
    })
}

fn cpu_shares(millis: i64) -> i64 {
    (i128::from(millis) * 1024 / 1000).try_into().unwrap_or(SHARES.1).clamp(SHARES.0, SHARES.1)
}

fn cpu_quota(millis: i64) -> i64 {
    millis.saturating_mul(CPU_PERIOD / 1000).max(MIN_CPU_QUOTA)
}

fn oom_score(qos: QosClass, memory_request: i64, node_memory: u64) -> i64 {
    match qos {
        QosClass::Guaranteed => -997,
        QosClass::BestEffort => 1000,
        QosClass::Burstable => {
            let used = 1000 * i128::from(memory_request) / i128::from(node_memory.max(1));
            i64::try_from(1000 - used).unwrap_or(3).clamp(3, 999)
        }
    }
}

/// Returns the memory request used for the OOM score. A sidecar is never killed before the app
/// containers, which depend on it.
fn oom_memory_request(pod: &PodSpec, container: &Container) -> i64 {
    let is_sidecar = container.restart_policy.as_deref() == Some("Always");
    let least = pod.containers.iter().map(memory_request).min().filter(|_| is_sidecar);
    memory_request(container).max(least.unwrap_or(0)).saturating_add(share_of_pod_request(pod))
}

/// Returns each container's equal share of the pod-level memory request that none of them requests.
fn share_of_pod_request(pod: &PodSpec) -> i64 {
    let Some(of_pod) = pod_request(pod, "memory") else { return 0 };
    let spec = json!(pod);
    let of_containers = ResourceList::from_containers(accessors::PodSpec::new(&spec), "requests").get("memory");
    let remaining = of_pod.units().saturating_sub(of_containers.unwrap_or(0)).max(0);
    let containers = pod.containers.len() + pod.init_containers.as_ref().map_or(0, Vec::len);
    remaining / i64::try_from(containers).unwrap_or(i64::MAX).max(1)
}

fn memory_request(container: &Container) -> i64 {
    request(container, "memory").or_else(|| limit(container, "memory")).map_or(0, Quantity::units)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn pod(resources: &[Value]) -> PodSpec {
        let containers: Vec<_> =
            resources.iter().map(|resources| json!({"name": "c", "resources": resources})).collect();
        serde_json::from_value(json!({ "containers": containers })).unwrap()
    }

    fn limits_of(resources: Value) -> Limits {
        let pod = pod(&[resources]);
        limits(&pod, &pod.containers[0], 16 << 30)
    }

    #[test]
    fn guaranteed_container_gets_its_limits() {
        let limits = limits_of(json!({"limits": {"cpu": "500m", "memory": "64Mi"}}));
        let expected = Limits { cpu_shares: 512, cpu_quota: Some(50_000), memory: Some(67_108_864), oom_score: -997 };
        assert_eq!(limits, expected);
    }

    #[test]
    fn best_effort_container_is_oom_killed_first() {
        let expected = Limits { cpu_shares: 2, cpu_quota: None, memory: None, oom_score: 1000 };
        assert_eq!(limits_of(json!({})), expected);
    }

    #[test]
    fn burstable_oom_score_follows_memory_request() {
        let limits = limits_of(json!({"requests": {"cpu": "1500m", "memory": "4Gi"}}));
        assert_eq!((limits.cpu_shares, limits.cpu_quota, limits.memory, limits.oom_score), (1536, None, None, 750));
        assert_eq!(limits_of(json!({"requests": {"memory": "16Gi"}})).oom_score, 3);
        assert_eq!(limits_of(json!({"requests": {"memory": "1"}})).oom_score, 999);
    }

    #[test]
    fn sidecars_and_node_critical_pods_get_oom_protection() {
        let own = ["8Gi", "4Gi"].map(|memory| json!({"name": memory, "resources": {"requests": {"memory": memory}}}));
        let sidecar = json!({"name": "s", "restartPolicy": "Always"});
        let mut pod: PodSpec = serde_json::from_value(json!({"initContainers": [sidecar], "containers": own})).unwrap();
        let score = |pod: &PodSpec| limits(pod, &pod.init_containers.as_ref().unwrap()[0], 16 << 30).oom_score;
        assert_eq!(score(&pod), 750);
        pod.priority_class_name = Some(NODE_CRITICAL.to_owned());
        assert_eq!(score(&pod), -997);
    }

    #[test]
    fn containers_stay_within_the_pod_and_share_its_memory_request() {
        let mut pod =
            pod(&[json!({}), json!({"limits": {"cpu": "4", "memory": "2Gi"}, "requests": {"memory": "2Gi"}})]);
        let shared = json!({"limits": {"cpu": "1", "memory": "8Gi"}, "requests": {"cpu": "1", "memory": "6Gi"}});
        pod.resources = serde_json::from_value(shared).unwrap();
        let [plain, limited] = [0, 1].map(|index| limits(&pod, &pod.containers[index], 16 << 30));
        assert_eq!(plain, Limits { cpu_shares: 1024, cpu_quota: Some(100_000), memory: Some(8 << 30), oom_score: 875 });
        assert_eq!(limited, Limits { memory: Some(2 << 30), oom_score: 750, ..plain });
    }

    #[test]
    fn values_are_clamped_to_kernel_bounds() {
        assert_eq!(limits_of(json!({"limits": {"cpu": "1m"}})).cpu_quota, Some(1_000));
        assert_eq!(limits_of(json!({"requests": {"cpu": "1m"}})).cpu_shares, 2);
        assert_eq!(limits_of(json!({"requests": {"cpu": "10000"}})).cpu_shares, 262_144);
    }
}
