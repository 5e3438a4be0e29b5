//! Enforcement of ephemeral storage limits (pure).
//!
//! Rules and messages follow the kubelet (`localStorageEviction` in
//! `pkg/kubelet/eviction/eviction_manager.go`).
//!
//! Invariant: a pod without a limit is never measured.

use std::time::Duration;

use quorate_objects::{
    k8s::api::core::v1::{Container, Volume},
    meta::quantity::Quantity,
    pod::resources::limit,
};
use quorate_runtime::StorageUsage;

use crate::pod::BoundPod;

/// Interval between disk usage measurements of a pod with a limit.
pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_secs(30);

const RESOURCE: &str = "ephemeral-storage";

/// Returns whether the pod has an ephemeral storage limit.
pub(crate) fn is_limited(bound: &BoundPod) -> bool {
    bound.spec.volumes.iter().flatten().any(|volume| limit_of_volume(volume).is_some()) || limit_of_pod(bound).is_some()
}

/// Returns the eviction message if the pod exceeds a limit.
pub(crate) fn excess(bound: &BoundPod, usage: &StorageUsage) -> Option<String> {
    let over = |taken: u64, limit: Quantity| u64::try_from(limit.units()).is_ok_and(|limit| taken > limit);
    let of_volume = bound.spec.volumes.iter().flatten().find_map(|volume| {
        let limit = limit_of_volume(volume)?;
        let taken = usage.volumes.get(&volume.name).copied().unwrap_or_default();
        let why = || format!("Usage of EmptyDir volume {:?} exceeds the limit \"{limit}\".", volume.name);
        over(taken, limit).then(why)
    });
    let of_pod = || {
        let (limit, taken) = (limit_of_pod(bound)?, usage.total());
        let why = || format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}.");
        over(taken, limit).then(why)
    };
    let of_container = || {
        bound.containers().find_map(|(container, _)| {
            let limit = limit_of_container(container)?;
            let taken = usage.containers.get(&container.name).copied().unwrap_or_default();
            let name = &container.name;
            let why = || format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\".");
            over(taken, limit).then(why)
        })
    };
    of_volume.or_else(of_pod).or_else(of_container)
}

/// Returns the `sizeLimit` of a disk-backed `emptyDir`.
fn limit_of_volume(volume: &Volume) -> Option<Quantity> {
    let empty = volume.empty_dir.as_ref().filter(|empty| empty.medium.as_deref().unwrap_or_default().is_empty())?;
    empty.size_limit.as_ref()?.0.parse().ok().filter(|limit| *limit > Quantity::ZERO)
}

/// Returns a container's ephemeral storage limit.
fn limit_of_container(container: &Container) -> Option<Quantity> {
    limit(container, RESOURCE).filter(|limit| *limit > Quantity::ZERO)
}

/// Returns the pod's total limit, aggregated in the same way as requests.
fn limit_of_pod(bound: &BoundPod) -> Option<Quantity> {
    bound.limits.get(RESOURCE).filter(|limit| *limit > 0).map(Quantity::from_bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::pod::tests::bound;

    fn container(name: &str, limit: &str) -> Value {
        json!({"name": name, "resources": {"limits": {RESOURCE: limit}}})
    }

    fn pod(a: &str, b: &str, size: &str) -> BoundPod {
        let volumes = json!([{"name": "cache", "emptyDir": {"sizeLimit": size}}, {"name": "free", "emptyDir": {}}]);
        bound("web", json!({"containers": [container("a", a), container("b", b)], "volumes": volumes}))
    }

    #[test]
    fn eviction_message_names_exceeded_limit() {
        let limited = pod("10Mi", "30Mi", "5Mi");
        let takes = |cache: u64, free: u64, a: u64, b: u64| {
            let of = |list: [(&str, u64); 2]| list.map(|(name, mib)| (name.to_owned(), mib << 20)).into();
            let (volumes, containers) = (of([("cache", cache), ("free", free)]), of([("a", a), ("b", b)]));
            let usage = StorageUsage { volumes, containers, ..StorageUsage::default() };
            excess(&limited, &usage).unwrap_or_default()
        };
        assert_eq!(takes(5, 5, 10, 20), "", "usage at the limit should be allowed");
        assert_eq!(takes(6, 0, 0, 0), "Usage of EmptyDir volume \"cache\" exceeds the limit \"5Mi\".");
        assert_eq!(
            takes(0, 20, 10, 11),
            "Pod ephemeral local storage usage exceeds the total limit of containers 40Mi."
        );
        assert_eq!(takes(0, 0, 11, 0), "Container a exceeded its local ephemeral storage limit \"10Mi\".");
    }

    #[test]
    fn files_that_the_node_mounts_count_towards_the_pod() {
        let limited = pod("10Mi", "30Mi", "5Mi");
        let takes = |etc_files, message_files| StorageUsage { etc_files, message_files, ..StorageUsage::default() };
        assert_eq!(excess(&limited, &takes(20 << 20, 20 << 20)), None);
        assert!(excess(&limited, &takes(41 << 20, 0)).is_some());
        assert!(excess(&limited, &takes(0, 41 << 20)).is_some());
    }

    #[test]
    fn sidecar_limit_adds_to_later_init_containers() {
        let mut sidecar = container("logs", "30Mi");
        sidecar["restartPolicy"] = json!("Always");
        let init = json!([container("first", "50Mi"), sidecar, container("second", "40Mi")]);
        let pod = bound("web", json!({"initContainers": init, "containers": [container("web", "10Mi")]}));
        let takes =
            |mib: u64| StorageUsage { volumes: [("cache".to_owned(), mib << 20)].into(), ..StorageUsage::default() };
        assert_eq!(excess(&pod, &takes(70)), None);
        let why = excess(&pod, &takes(71)).unwrap();
        assert_eq!(why, "Pod ephemeral local storage usage exceeds the total limit of containers 70Mi.");
    }

    #[test]
    fn only_pods_with_limits_are_measured() {
        assert!(!is_limited(&pod("0", "0", "0")));
        assert!(is_limited(&pod("0", "0", "1Gi")));
        assert!(is_limited(&pod("1Gi", "0", "0")));
        let mut in_memory = pod("0", "0", "1Gi");
        let volume = &mut in_memory.spec.volumes.as_mut().unwrap()[0];
        volume.empty_dir.as_mut().unwrap().medium = Some("Memory".to_owned());
        assert!(!is_limited(&in_memory), "the kernel enforces the limit of a tmpfs");
    }
}
