//! Stops what runs on a node whose cluster went on without it, when there is no agreed state any more that could say so.
//!
//! Invariant: nothing is removed: what containers wrote stays with them, and volumes stay where they are.

use std::time::Duration;

use futures_util::future::join_all;

use crate::runtime::{Runtime, RuntimeError};

/// How long until it is looked again whether something runs.
const AGAIN: Duration = Duration::from_secs(1);

/// Asks all containers of a node to stop, each within the grace period that it was made with, until none of them runs. A pod's holder is none of
/// them: it does nothing by itself.
pub async fn halt(runtime: &dyn Runtime, node: &str) {
    loop {
        match stop(runtime, node).await {
            Ok(0) => return,
            Ok(stopped) => tracing::info!(stopped, "containers were stopped"),
            Err(error) => tracing::warn!(%error, "containers that are to stop may still run"),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Stops what runs; how many containers that were.
async fn stop(runtime: &dyn Runtime, node: &str) -> Result<usize, RuntimeError> {
    let mut running = runtime.list().await?;
    running.retain(|seen| seen.node == node && seen.is_at_work());
    let stopped = join_all(running.iter().map(|container| runtime.stop(&container.id, container.grace))).await;
    stopped.into_iter().collect::<Result<(), _>>()?;
    Ok(running.len())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_proto::clock::Clock;
    use serde_json::json;

    use super::*;
    use crate::{
        runtime::simulated::{Config, Simulated},
        testing::{Running, Store, TestClock},
    };

    #[tokio::test(start_paused = true)]
    async fn all_containers_of_a_node_stop_once_its_engine_answers_and_keep_their_data() {
        let clock: Arc<dyn Clock> = Arc::new(TestClock::new());
        let pod_range = "10.214.1.0/24".parse().unwrap();
        let config = Config { node: "n1".to_owned(), pod_range, cpus: 4, memory: 8 << 30 };
        let runtime = Arc::new(Simulated::new(config, Arc::clone(&clock)));
        let store = Store::new();
        let running = Running::start(Arc::new(Arc::clone(&runtime)), &store, clock);
        for name in ["db", "web"] {
            store.pod(name, json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [{"name": name, "image": "web:1"}]}));
            store.until_ready(name).await;
        }
        running.stop().await;
        let mounted = runtime.mounted().await.unwrap();
        let run = async || {
            let listed = runtime.list().await.unwrap();
            listed.iter().filter(|seen| seen.is_at_work()).count()
        };

        halt(&runtime, "n2").await;
        assert_eq!(run().await, 2, "they are another node's");
        runtime.set_absent(true);
        let back = async {
            tokio::time::sleep(Duration::from_secs(30)).await;
            runtime.set_absent(false);
        };
        tokio::join!(halt(&runtime, "n1"), back);
        assert_eq!(run().await, 0);
        assert_eq!((runtime.list().await.unwrap().len(), runtime.mounted().await.unwrap()), (4, mounted));
    }
}
