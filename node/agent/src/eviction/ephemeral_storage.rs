//! Whether a pod takes more of its node's disk than it may (pure).
//!
//! Rules and words are the kubelet's (`localStorageEviction` in `pkg/kubelet/eviction/eviction_manager.go`).
//!
//! Invariant: of a pod without a limit nothing is measured.

use std::time::Duration;

use quorate_objects::{
    k8s::api::core::v1::{Container, Volume},
    meta::quantity::Quantity,
    pod::resources::limit,
};

use crate::{pod::BoundPod, runtime::Usage};

/// How often it is looked how much a pod takes that has a limit.
pub(crate) const EVERY: Duration = Duration::from_secs(30);

const RESOURCE: &str = "ephemeral-storage";

/// Whether a pod may take only so much.
pub(crate) fn is_limited(bound: &BoundPod) -> bool {
    bound.spec.volumes.iter().flatten().any(|volume| limit_of_volume(volume).is_some()) || limit_of_pod(bound).is_some()
}

/// What a pod takes too much of, if it does.
pub(crate) fn excess(bound: &BoundPod, usage: &Usage) -> Option<String> {
    let over = |taken: u64, limit: Quantity| u64::try_from(limit.units()).is_ok_and(|limit| taken > limit);
    let of_volume = bound.spec.volumes.iter().flatten().find_map(|volume| {
        let limit = limit_of_volume(volume)?;
        let taken = usage.volumes.get(&volume.name).copied().unwrap_or_default();
        let why = || format!("Usage of EmptyDir volume {:?} exceeds the limit \"{limit}\".", volume.name);
        over(taken, limit).then(why)
    });
    let of_pod = || {
        let (limit, taken) = (limit_of_pod(bound)?, usage.volumes.values().chain(usage.containers.values()).sum());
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

/// The most that a volume may take of the disk.
fn limit_of_volume(volume: &Volume) -> Option<Quantity> {
    let empty = volume.empty_dir.as_ref().filter(|empty| empty.medium.as_deref().unwrap_or_default().is_empty())?;
    empty.size_limit.as_ref()?.0.parse().ok().filter(|limit| *limit > Quantity::ZERO)
}

/// The most that a container may write.
fn limit_of_container(container: &Container) -> Option<Quantity> {
    limit(container, RESOURCE).filter(|limit| *limit > Quantity::ZERO)
}

/// The most that a pod may take, as all are counted that ask for something.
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
    fn a_pod_that_takes_too_much_is_told_of_what() {
        let limited = pod("10Mi", "30Mi", "5Mi");
        let takes = |cache: u64, free: u64, a: u64, b: u64| {
            let of = |list: [(&str, u64); 2]| list.map(|(name, mib)| (name.to_owned(), mib << 20)).into();
            let usage = Usage { volumes: of([("cache", cache), ("free", free)]), containers: of([("a", a), ("b", b)]) };
            excess(&limited, &usage).unwrap_or_default()
        };
        assert_eq!(takes(5, 5, 10, 20), "", "as much as it may");
        assert_eq!(takes(6, 0, 0, 0), "Usage of EmptyDir volume \"cache\" exceeds the limit \"5Mi\".");
        assert_eq!(
            takes(0, 20, 10, 11),
            "Pod ephemeral local storage usage exceeds the total limit of containers 40Mi."
        );
        assert_eq!(takes(0, 0, 11, 0), "Container a exceeded its local ephemeral storage limit \"10Mi\".");
    }

    #[test]
    fn a_sidecar_counts_beside_the_init_containers_after_it() {
        let mut sidecar = container("logs", "30Mi");
        sidecar["restartPolicy"] = json!("Always");
        let init = json!([container("first", "50Mi"), sidecar, container("second", "40Mi")]);
        let pod = bound("web", json!({"initContainers": init, "containers": [container("web", "10Mi")]}));
        let takes = |mib: u64| Usage { volumes: [("cache".to_owned(), mib << 20)].into(), ..Usage::default() };
        assert_eq!(excess(&pod, &takes(70)), None);
        let why = excess(&pod, &takes(71)).unwrap();
        assert_eq!(why, "Pod ephemeral local storage usage exceeds the total limit of containers 70Mi.");
    }

    #[test]
    fn only_a_pod_with_a_limit_is_looked_at() {
        assert!(!is_limited(&pod("0", "0", "0")));
        assert!(is_limited(&pod("0", "0", "1Gi")));
        assert!(is_limited(&pod("1Gi", "0", "0")));
        let mut in_memory = pod("0", "0", "1Gi");
        let volume = &mut in_memory.spec.volumes.as_mut().unwrap()[0];
        volume.empty_dir.as_mut().unwrap().medium = Some("Memory".to_owned());
        assert!(!is_limited(&in_memory), "the kernel keeps it within its limit");
    }
}
