//! Stopping all containers on a node that its cluster has left behind.
//!
//! Such a node receives no committed state that would tell the sync loop to stop its pods.
//!
//! Invariant: nothing is removed. Writable layers and volumes are preserved.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use quorate_runtime::{Role, Runtime, RuntimeError};

/// Interval between checks for running containers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Stops all containers of `node` and returns once none is running.
///
/// Each container gets the grace period that it was created with. Pod sandboxes are left running
/// because they do no work.
pub fn stop_all_containers<'a>(runtime: &'a dyn Runtime, node: &'a str) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        loop {
            match stop(runtime, node).await {
                Ok(0) => return,
                Ok(stopped) => tracing::info!(stopped, "stopped containers"),
                Err(error) => tracing::warn!(%error, "failed to stop containers; some may still be running"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
}

/// Stops the running containers and returns their number.
async fn stop(runtime: &dyn Runtime, node: &str) -> Result<usize, RuntimeError> {
    let mut running = runtime.list().await?;
    running.retain(|seen| seen.node == node && seen.is_running_workload());
    for container in &running {
        if let Role::Container { name, .. } = &container.role
            && let Err(error) = runtime.mark_interrupted(&container.pod, name, &container.id).await
        {
            tracing::warn!(pod = %container.pod.name, %error, "an interrupted container may be reported as finished");
        }
    }
    let stopped = join_all(running.iter().map(|container| runtime.stop(&container.id, container.grace))).await;
    stopped.into_iter().collect::<Result<(), _>>()?;
    Ok(running.len())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_proto::clock::Clock;
    use quorate_runtime::{
        simulated::{Config, Simulated},
        testing::TestClock,
    };
    use serde_json::json;

    use super::*;
    use crate::testing::{FakeStore, RunningAgent};

    #[tokio::test(start_paused = true)]
    async fn stop_all_waits_for_engine_and_keeps_data() {
        let clock: Arc<dyn Clock> = Arc::new(TestClock::new());
        let pod_range = "10.214.1.0/24".parse().unwrap();
        let config = Config { node: "n1".to_owned(), pod_range, cpus: 4, memory: 8 << 30 };
        let runtime = Arc::new(Simulated::new(config, Arc::clone(&clock)));
        let store = FakeStore::new();
        let running = RunningAgent::start(Arc::new(Arc::clone(&runtime)), &store, clock);
        for name in ["db", "web"] {
            let mounts = json!([{"name": "data", "mountPath": "/data"}]);
            let container = json!({"name": name, "image": "web:1", "volumeMounts": mounts});
            store.pod(name, json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [container]}));
            store.until_ready(name).await;
        }
        running.stop().await;
        let mounted = runtime.pods_with_volumes().await.unwrap();
        let run = async || {
            let listed = runtime.list().await.unwrap();
            listed.iter().filter(|seen| seen.is_running_workload()).count()
        };

        stop_all_containers(&runtime, "n2").await;
        assert_eq!(run().await, 2, "containers of another node should keep running");
        runtime.set_unavailable(true);
        let back = async {
            tokio::time::sleep(Duration::from_secs(30)).await;
            runtime.set_unavailable(false);
        };
        tokio::join!(stop_all_containers(&runtime, "n1"), back);
        assert_eq!(run().await, 0);
        assert_eq!((runtime.list().await.unwrap().len(), runtime.pods_with_volumes().await.unwrap()), (4, mounted));
    }
}
