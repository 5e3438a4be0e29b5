//! The resource usage of this node's pods, for metrics and the usage history.

use std::collections::BTreeMap;

use quorate_proto::clock::Timestamp;

use crate::runtime::{ContainerStats, Limits, NetworkStats, PodRef, Role, RunState, Runtime, RuntimeError};

/// The usage of one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodStats {
    /// The pod.
    pub pod: PodRef,
    /// The start time of its sandbox, if that is running.
    pub started: Option<Timestamp>,
    /// Its traffic, unless it uses the host's network.
    pub network: Option<NetworkStats>,
    /// The restart count of each container, by name.
    pub restarts: BTreeMap<String, u32>,
    /// Its running containers, without the sandbox.
    pub containers: Vec<MeasuredContainer>,
}

/// A running container and its usage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeasuredContainer {
    /// The runtime's container ID.
    pub id: String,
    /// Its name in the pod.
    pub name: String,
    /// The image as specified in the pod.
    pub image: String,
    /// The start time.
    pub started: Timestamp,
    /// The cgroup settings.
    pub limits: Limits,
    /// The usage.
    pub stats: ContainerStats,
}

/// Measures the pods of `node`.
pub(crate) async fn measure(runtime: &dyn Runtime, node: &str) -> Result<Vec<PodStats>, RuntimeError> {
    let mut pods = BTreeMap::new();
    for container in runtime.list().await?.into_iter().filter(|container| container.node == node) {
        let pod = pods.entry(container.pod.clone()).or_insert_with(|| PodStats {
            pod: container.pod,
            started: None,
            network: None,
            restarts: BTreeMap::new(),
            containers: Vec::new(),
        });
        if let Role::Container { name, .. } = &container.role {
            let restarts = pod.restarts.entry(name.clone()).or_default();
            *restarts = container.attempt.max(*restarts);
        }
        let RunState::Running { started } = container.state else { continue };
        // A simulated runtime never waits, and may have thousands of containers.
        tokio::task::coop::consume_budget().await;
        let stats = match runtime.container_stats(&container.id).await {
            // The container has exited since the listing.
            Err(RuntimeError::NotFound(_)) => continue,
            stats => stats?,
        };
        match container.role {
            Role::Sandbox => (pod.started, pod.network) = (Some(started), container.address.and(stats.network)),
            Role::Container { name, .. } => {
                let (id, image, limits) = (container.id, container.image, container.limits);
                pod.containers.push(MeasuredContainer { id, name, image, started, limits, stats });
            }
        }
    }
    Ok(pods.into_values().collect())
}
