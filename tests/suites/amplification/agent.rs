//! Runs the real agent with the simulated runtime on one snapshot, in virtual time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use quorate_agent::{
    Agent, AgentDependencies, Config, EndpointDrain, ImageOffer, ImagePeers, Ipv6Config, IssuedToken, ReportError,
    Reporter, TokenSource,
};
use quorate_objects::{identity::token::Claims, snapshot::Snapshot};
use quorate_proto::{clock::Clock, error::ApiError, kv::txn::Revision, rpc::StatusUpdate, testing::SeededRandom};
use quorate_runtime::{
    ReplicatedMounts, RuntimeError,
    simulated::{self, Simulated},
    testing::TestClock,
};
use quorate_task::TaskRegistry;
use tokio::{runtime::Builder, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::cluster::{CLUSTER, DNS, NODE};

/// The virtual time in which the agent starts the containers and probes them.
const RUN_TIME: Duration = Duration::from_secs(5);

/// Returns the status that the agent has last reported for any pod, as JSON.
pub(crate) fn run(snapshot: &Snapshot) -> Option<String> {
    let executor = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    executor.block_on(async {
        let clock: Arc<dyn Clock> = Arc::new(TestClock::new());
        let pod_range = "10.214.1.0/24".parse().unwrap();
        let machine = simulated::Config { node: NODE.to_owned(), pod_range, cpus: 4, memory: 8 << 30 };
        let runtime = Arc::new(Simulated::new(machine, Arc::clone(&clock)));
        let rest = Arc::new(RestOfCluster::default());
        let snapshots = watch::Sender::new(Arc::new(snapshot.clone()));
        let replicated_mounts = watch::Sender::new(ReplicatedMounts::new());
        let dependencies = AgentDependencies {
            config: config(),
            runtime: Arc::new(runtime),
            snapshots: snapshots.subscribe(),
            replicated_mounts: replicated_mounts.subscribe(),
            reporter: Arc::clone(&rest) as _,
            withdrawal: Arc::clone(&rest) as _,
            network_gate: None,
            peers: Arc::clone(&rest) as _,
            tokens: Arc::clone(&rest) as _,
            presence: watch::Sender::new(Vec::new()),
            clock,
            random: Arc::new(SeededRandom::default()),
            verify_incremental: false,
            task_registry: TaskRegistry::default(),
        };
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let _agent = Agent::start(dependencies, &tasks, &shutdown);
        tokio::time::sleep(RUN_TIME).await;
        shutdown.cancel();
        tasks.close();
        tasks.wait().await;
        rest.last_status.lock().take()
    })
}

fn config() -> Config {
    Config {
        cluster: CLUSTER,
        node: NODE.to_owned(),
        host_address: [192, 0, 2, 1].into(),
        ipv6: Ipv6Config::default(),
        dns: DNS,
        zone: "cluster.local".to_owned(),
        allowed_unsafe_sysctls: Vec::new(),
        drain: Config::DRAIN_TIMEOUT,
        parallel_starts: 3,
        kubelet_dir: None,
    }
}

/// The other nodes and the API, which agree to everything.
#[derive(Default)]
struct RestOfCluster {
    last_status: Mutex<Option<String>>,
}

#[async_trait]
impl Reporter for RestOfCluster {
    async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError> {
        for update in updates {
            if let StatusUpdate::Pod { status, .. } = update {
                *self.last_status.lock() = Some(String::from_utf8_lossy(&status.0).into_owned());
            }
        }
        Ok(())
    }
}

#[async_trait]
impl EndpointDrain for RestOfCluster {
    async fn wait_until_drained(&self, _: Revision) {}
}

#[async_trait]
impl ImagePeers for RestOfCluster {
    async fn image(&self, _: &str, _: &BTreeSet<String>) -> Result<(String, ImageOffer), RuntimeError> {
        Err(RuntimeError::NotFound("no other node has an image".to_owned()))
    }

    async fn is_held_by_preceding_node(&self, _: &str) -> bool {
        false
    }
}

#[async_trait]
impl TokenSource for RestOfCluster {
    async fn issue(&self, _: Claims, _: u64) -> Result<IssuedToken, ApiError> {
        Ok(IssuedToken { text: "token".to_owned(), retry_at: None })
    }
}
