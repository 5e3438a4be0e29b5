//! What a container may use: Kubernetes' requests and limits as the numbers a cgroup takes (pure).
//!
//! The rules are the kubelet's (`pkg/kubelet/cm/helpers_linux.go`, `pkg/kubelet/qos/policy.go`).
//!
//! Invariant: whole numbers throughout; what is rounded is rounded as the kubelet does.

use quorate_objects::{
    k8s::api::core::v1::{Container, PodSpec},
    meta::quantity::Quantity,
    pod::resources::{Quality, limit, request},
};

use crate::runtime::Info;

/// One scheduling period of a CPU limit, in microseconds.
pub(crate) const CPU_PERIOD: i64 = 100_000;
/// The least quota per period that the kernel accepts, in microseconds.
const LEAST_QUOTA: i64 = 1_000;
/// The least CPU shares that the kernel accepts, and the most.
const SHARES: (i64, i64) = (2, 262_144);
/// The priority class of what a whole node needs.
const NODE_CRITICAL: &str = "system-node-critical";
/// Of a holder: about the last to be killed when the machine runs out of memory.
pub(crate) const HOLDER_OOM_SCORE: i64 = -998;

/// What a container may use, as a cgroup has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Limits {
    /// Its weight against others when cores are short.
    pub cpu_shares: i64,
    /// Microseconds of CPU per [`CPU_PERIOD`].
    pub cpu_quota: Option<i64>,
    /// Bytes of memory, without any swap.
    pub memory: Option<i64>,
    /// −1000 (never killed when memory runs out) to 1000 (first).
    pub oom_score: i64,
}

/// What a machine has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Machine {
    /// Cores.
    pub(crate) cpus: u32,
    /// Bytes.
    pub(crate) memory: u64,
    /// Bytes of the disk that pods write to.
    pub(crate) storage: u64,
}

impl Machine {
    pub(crate) const fn of(info: &Info) -> Self {
        Self { cpus: info.cpus, memory: info.memory, storage: info.storage }
    }

    /// How much there is of a resource, if it has any.
    pub(crate) fn has(self, resource: &str) -> Option<Quantity> {
        let bytes = |bytes| Quantity::from_bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
        match resource {
            "cpu" => Some(Quantity::from_millis(i64::from(self.cpus) * 1000)),
            "memory" => Some(bytes(self.memory)),
            "ephemeral-storage" => Some(bytes(self.storage)),
            _ => None,
        }
    }
}

/// The limits of a container of a pod, on a node with so many bytes of memory.
#[must_use]
pub(crate) fn limits(pod: &PodSpec, container: &Container, node_memory: u64) -> Limits {
    let cpu_limit = limit(container, "cpu").map(Quantity::millis);
    let memory_limit = limit(container, "memory").map(Quantity::units).filter(|bytes| *bytes > 0);
    let is_critical = pod.priority_class_name.as_deref() == Some(NODE_CRITICAL);
    let quality = if is_critical { Quality::Guaranteed } else { Quality::of(pod) };
    let cpu_weight = request(container, "cpu").map(Quantity::millis).or(cpu_limit).unwrap_or(0);
    Limits {
        cpu_shares: (i128::from(cpu_weight) * 1024 / 1000).try_into().unwrap_or(SHARES.1).clamp(SHARES.0, SHARES.1),
        cpu_quota: cpu_limit
            .filter(|milli| *milli > 0)
            .map(|milli| milli.saturating_mul(CPU_PERIOD / 1000).max(LEAST_QUOTA)),
        memory: memory_limit,
        oom_score: oom_score(quality, protected(pod, container), node_memory),
    }
}

fn oom_score(quality: Quality, memory_request: i64, node_memory: u64) -> i64 {
    match quality {
        Quality::Guaranteed => -997,
        Quality::BestEffort => 1000,
        Quality::Burstable => {
            let used = 1000 * i128::from(memory_request) / i128::from(node_memory.max(1));
            i64::try_from(1000 - used).unwrap_or(3).clamp(3, 999)
        }
    }
}

/// How much memory is taken for a container's own: what it asks for. A sidecar is no sooner killed than the pod's own, which need it.
fn protected(pod: &PodSpec, container: &Container) -> i64 {
    let is_sidecar = container.restart_policy.as_deref() == Some("Always");
    let least = pod.containers.iter().map(memory_request).min().filter(|_| is_sidecar);
    memory_request(container).max(least.unwrap_or(0))
}

fn memory_request(container: &Container) -> i64 {
    request(container, "memory").or_else(|| limit(container, "memory")).map_or(0, Quantity::units)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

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
    fn a_guaranteed_container_gets_exactly_what_it_asks_for() {
        let limits = limits_of(json!({"limits": {"cpu": "500m", "memory": "64Mi"}}));
        let expected = Limits { cpu_shares: 512, cpu_quota: Some(50_000), memory: Some(67_108_864), oom_score: -997 };
        assert_eq!(limits, expected);
    }

    #[test]
    fn a_container_that_asks_for_nothing_is_the_first_to_go() {
        let expected = Limits { cpu_shares: 2, cpu_quota: None, memory: None, oom_score: 1000 };
        assert_eq!(limits_of(json!({})), expected);
    }

    #[test]
    fn what_a_burstable_container_asks_for_protects_it() {
        let limits = limits_of(json!({"requests": {"cpu": "1500m", "memory": "4Gi"}}));
        assert_eq!((limits.cpu_shares, limits.cpu_quota, limits.memory, limits.oom_score), (1536, None, None, 750));
        assert_eq!(limits_of(json!({"requests": {"memory": "16Gi"}})).oom_score, 3);
        assert_eq!(limits_of(json!({"requests": {"memory": "1"}})).oom_score, 999);
    }

    #[test]
    fn a_sidecar_is_protected_like_those_that_need_it_and_what_a_node_needs_in_any_case() {
        let own = ["8Gi", "4Gi"].map(|memory| json!({"name": memory, "resources": {"requests": {"memory": memory}}}));
        let sidecar = json!({"name": "s", "restartPolicy": "Always"});
        let mut pod: PodSpec = serde_json::from_value(json!({"initContainers": [sidecar], "containers": own})).unwrap();
        let score = |pod: &PodSpec| limits(pod, &pod.init_containers.as_ref().unwrap()[0], 16 << 30).oom_score;
        assert_eq!(score(&pod), 750);
        pod.priority_class_name = Some(NODE_CRITICAL.to_owned());
        assert_eq!(score(&pod), -997);
    }

    #[test]
    fn the_kernels_least_and_most_are_kept() {
        assert_eq!(limits_of(json!({"limits": {"cpu": "1m"}})).cpu_quota, Some(1_000));
        assert_eq!(limits_of(json!({"requests": {"cpu": "1m"}})).cpu_shares, 2);
        assert_eq!(limits_of(json!({"requests": {"cpu": "10000"}})).cpu_shares, 262_144);
    }
}
