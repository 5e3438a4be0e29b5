//! The cluster under test: node lifecycle operations and waits for recovery.
//!
//! Invariant: a node is marked down for the clients before its process is stopped.

use std::{sync::Arc, time::Duration};

use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::{
    availability::AvailabilityTracker,
    history::micros,
    nodes::{ConnectionPool, NodeConnection},
};
use crate::{
    error::BoxError,
    launch::LaunchOptions,
    stores::{cluster::StoreCluster, session::key},
};

/// Time allowed for a healed cluster to serve on every node, even on a heavily loaded machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A three-node cluster with its client connections and availability statistics.
pub(super) struct ChaosCluster {
    pub(super) cluster: StoreCluster,
    pub(super) nodes: Arc<ConnectionPool>,
    pub(super) availability: Arc<AvailabilityTracker>,
    pub(super) started: Instant,
    pub(super) kills: u64,
}

impl ChaosCluster {
    pub(super) fn new(cluster: StoreCluster) -> Self {
        let nodes = ConnectionPool::new(&cluster);
        Self { cluster, nodes, availability: Arc::new(AvailabilityTracker::new()), started: Instant::now(), kills: 0 }
    }

    pub(super) fn now(&self) -> u64 {
        micros(self.started)
    }

    /// Kills a node with `SIGKILL`.
    pub(super) fn kill(&mut self, node: usize) -> Result<(), BoxError> {
        self.nodes.mark_down(node);
        self.kills += 1;
        self.cluster.kill(node)
    }

    /// Shuts a node down gracefully.
    pub(super) async fn stop(&mut self, node: usize) -> Result<(), BoxError> {
        self.nodes.mark_down(node);
        if let Some(mut process) = self.cluster.terminate(node)? {
            process.wait().await?;
        }
        Ok(())
    }

    pub(super) fn start(&mut self, node: usize) -> Result<(), BoxError> {
        self.start_with(node, &LaunchOptions::default())
    }

    pub(super) fn start_with(&mut self, node: usize, launch: &LaunchOptions) -> Result<(), BoxError> {
        self.cluster.restart_with(node, launch)?;
        self.nodes.mark_up(node);
        Ok(())
    }

    pub(super) fn signal(&mut self, node: usize, signal: Signal) -> Result<(), BoxError> {
        self.cluster.process(node).map_or(Ok(()), |process| process.signal(signal))
    }

    /// Waits for a connection to a node.
    pub(super) async fn connect(&self, node: usize) -> Result<NodeConnection, BoxError> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            if let Some(link) = self.nodes.connection(node).await {
                return Ok(link);
            }
            if Instant::now() > until {
                return Err(format!("n{node} accepted no connection for {} s", RECOVERY_TIMEOUT.as_secs()).into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a leader and returns its index.
    pub(super) async fn leader(&self) -> Result<usize, BoxError> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        while Instant::now() < until {
            for node in 0..3 {
                if let Some(link) = self.nodes.connection(node).await {
                    match timeout(REQUEST_TIMEOUT, link.session.is_leader()).await {
                        Ok(Ok(true)) => return Ok(node),
                        Ok(Ok(false)) | Err(_) => {}
                        Ok(Err(_)) => self.nodes.discard(node, &link).await,
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("no leader was elected within {} s", RECOVERY_TIMEOUT.as_secs()).into())
    }

    /// Waits until a node serves a linearizable read.
    pub(super) async fn wait_until_serving(&mut self, node: usize) -> Result<(), BoxError> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        let mut last_error = String::new();
        while Instant::now() < until {
            if let Some(process) = self.cluster.process(node)
                && let Some(status) = process.try_wait()?
            {
                return Err(format!("n{node} exited unexpectedly: {status}").into());
            }
            if let Some(link) = self.nodes.connection(node).await {
                match timeout(REQUEST_TIMEOUT, link.session.get(&key("ready", 0), false)).await {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(failure)) => {
                        last_error = failure.to_string();
                        if !failure.is::<quorate_proto::error::ApiError>() {
                            self.nodes.discard(node, &link).await;
                        }
                    }
                    Err(_) => last_error = "no response".to_owned(),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("n{node} did not serve within {} s: {last_error}", RECOVERY_TIMEOUT.as_secs()).into())
    }

    /// Waits until every node serves.
    pub(super) async fn wait_until_all_serving(&mut self) -> Result<(), BoxError> {
        for node in 0..3 {
            self.wait_until_serving(node).await?;
        }
        Ok(())
    }

    /// Waits until every node is a voter. etcd members always are.
    pub(super) async fn wait_until_all_voters(&self) -> Result<(), BoxError> {
        let StoreCluster::Quorate(cluster) = &self.cluster else { return Ok(()) };
        let until = Instant::now() + RECOVERY_TIMEOUT * 2;
        while !cluster.all_are_voters().await {
            if Instant::now() > until {
                return Err(format!(
                    "the cluster did not reach three voters within {} s",
                    RECOVERY_TIMEOUT.as_secs() * 2
                )
                .into());
            }
            sleep(POLL_INTERVAL * 10).await;
        }
        Ok(())
    }

    /// Returns whether a node serves a linearizable read now. A refusal and a timeout count alike.
    pub(super) async fn serves(&self, node: usize) -> bool {
        let Some(link) = self.nodes.connection(node).await else { return false };
        let read = timeout(REQUEST_TIMEOUT, link.session.get(&key("ready", 0), false)).await;
        matches!(read, Ok(Ok(_)))
    }

    /// Returns what all processes of a node have logged. It is empty for etcd.
    pub(super) fn log(&self, node: usize) -> Result<String, BoxError> {
        let StoreCluster::Quorate(cluster) = &self.cluster else { return Ok(String::new()) };
        Ok(std::fs::read_to_string(cluster.directory().join(format!("n{node}.log")))?)
    }

    /// Returns the panic messages in the nodes' logs.
    pub(super) fn panics(&self) -> Result<Vec<String>, BoxError> {
        let mut found = Vec::new();
        for node in 0..3 {
            let log = self.log(node)?;
            let mut lines = log.lines();
            while let Some(line) = lines.find(|line| line.contains(" panicked at ")) {
                found.push(format!("n{node}: {line} {}", lines.next().unwrap_or_default()));
            }
        }
        Ok(found)
    }

    /// Marks the time of a fault. Recovery is the first acknowledged write issued after this call.
    pub(super) fn mark_fault(&self) {
        self.availability.mark_fault(self.now());
    }

    /// Waits for writes to resume and returns the time since the fault mark.
    pub(super) async fn wait_for_recovery(&self) -> Result<Duration, BoxError> {
        let recovery_time = self.availability.wait_for_recovery(RECOVERY_TIMEOUT).await;
        recovery_time.ok_or_else(|| format!("no write was acknowledged for {} s", RECOVERY_TIMEOUT.as_secs()).into())
    }
}
