//! A three-node Quorate or etcd cluster on loopback, with process control.
//!
//! Invariant: no process outlives the cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    etcd,
    process::Process,
    quorate,
    session::{Session, key},
};
use crate::{error::BoxError, launch::LaunchOptions};

/// Time allowed for a cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster of either store.
#[derive(Debug)]
pub enum StoreCluster {
    /// Debian's etcd.
    Etcd(etcd::EtcdCluster),
    /// Quorate daemons.
    Quorate(quorate::QuorateCluster),
}

/// Connection parameters for one node.
#[derive(Debug, Clone)]
pub enum Connector {
    /// For an etcd member.
    Etcd(etcd::EtcdConnector),
    /// For a Quorate node.
    Quorate(quorate::QuorateConnector),
}

impl Connector {
    /// Opens a session.
    ///
    /// # Errors
    /// If the node is unreachable.
    pub async fn open(&self) -> Result<Session, BoxError> {
        match self {
            Self::Etcd(connector) => connector.open().await,
            Self::Quorate(connector) => connector.open().await,
        }
    }
}

impl StoreCluster {
    /// Returns the store's name in reports.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Etcd(_) => "etcd",
            Self::Quorate(_) => "ours",
        }
    }

    /// Opens a session to a node (0 to 2).
    ///
    /// # Errors
    /// If the node is unreachable.
    pub async fn session(&self, node: usize) -> Result<Session, BoxError> {
        self.connector(node).open().await
    }

    /// Returns the connection parameters for a node.
    #[must_use]
    pub fn connector(&self, node: usize) -> Connector {
        match self {
            Self::Etcd(cluster) => Connector::Etcd(cluster.connector(node)),
            Self::Quorate(cluster) => Connector::Quorate(cluster.connector(node)),
        }
    }

    /// Opens `count` sessions, distributed round-robin over `nodes`.
    ///
    /// # Errors
    /// If a node is unreachable.
    pub async fn sessions(&self, nodes: &[usize], count: usize) -> Result<Vec<Session>, BoxError> {
        let mut sessions = Vec::with_capacity(count);
        for node in nodes.iter().cycle().take(count) {
            sessions.push(self.session(*node).await?);
        }
        Ok(sessions)
    }

    const fn nodes(&self) -> &[Option<Process>; 3] {
        match self {
            Self::Etcd(cluster) => &cluster.nodes,
            Self::Quorate(cluster) => &cluster.nodes,
        }
    }

    const fn nodes_mut(&mut self) -> &mut [Option<Process>; 3] {
        match self {
            Self::Etcd(cluster) => &mut cluster.nodes,
            Self::Quorate(cluster) => &mut cluster.nodes,
        }
    }

    /// Returns the PIDs of the running nodes.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes().iter().flatten().map(Process::id).collect()
    }

    /// Returns a node's process, if it was started and the harness has not stopped it.
    pub const fn process(&mut self, node: usize) -> Option<&mut Process> {
        self.nodes_mut()[node].as_mut()
    }

    /// Returns the running node that reports itself as the leader, if any.
    pub async fn leader(&self) -> Option<usize> {
        for (node, process) in self.nodes().iter().enumerate() {
            if process.is_some()
                && let Ok(session) = self.session(node).await
                && matches!(session.is_leader().await, Ok(true))
            {
                return Some(node);
            }
        }
        None
    }

    /// Waits until every running node serves a linearizable read and there is a leader. Returns the
    /// leader.
    ///
    /// # Errors
    /// On timeout.
    pub async fn wait_until_ready(&self) -> Result<usize, BoxError> {
        let until = Instant::now() + READY_TIMEOUT;
        'again: while Instant::now() < until {
            sleep(Duration::from_millis(50)).await;
            for (node, process) in self.nodes().iter().enumerate() {
                if process.is_none() {
                    continue;
                }
                let Ok(session) = self.session(node).await else { continue 'again };
                if session.get(&key("ready", 0), false).await.is_err() {
                    continue 'again;
                }
            }
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
        }
        Err(format!("{} was not ready within {} s", self.name(), READY_TIMEOUT.as_secs()).into())
    }

    /// Restarts a node.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn restart(&mut self, node: usize) -> Result<(), BoxError> {
        self.restart_with(node, &LaunchOptions::default())
    }

    /// Restarts a node with launch options. etcd ignores the options.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn restart_with(&mut self, node: usize, launch: &LaunchOptions) -> Result<(), BoxError> {
        match self {
            Self::Etcd(cluster) => cluster.start_node(node),
            Self::Quorate(cluster) => cluster.start_node(node, None, launch),
        }
    }

    /// Kills a node.
    ///
    /// # Errors
    /// If it cannot be killed.
    pub fn kill(&mut self, node: usize) -> Result<(), BoxError> {
        self.nodes_mut()[node].take().map_or(Ok(()), Process::kill)
    }

    /// Kills all nodes in quick succession.
    ///
    /// # Errors
    /// If a node cannot be killed.
    pub fn kill_all(&mut self) -> Result<(), BoxError> {
        (0..3).try_for_each(|node| self.kill(node))
    }

    /// Sends `SIGTERM` to a node and returns its process. Dropping the process kills it if it has
    /// not exited.
    ///
    /// # Errors
    /// If the process no longer exists.
    pub fn terminate(&mut self, node: usize) -> Result<Option<Process>, BoxError> {
        let process = self.nodes_mut()[node].take();
        process.as_ref().map_or(Ok(()), Process::terminate)?;
        Ok(process)
    }

    /// Shuts all nodes down gracefully.
    ///
    /// # Errors
    /// If a node's process no longer exists.
    pub async fn stop(&mut self) -> Result<(), BoxError> {
        for node in 0..3 {
            if let Some(mut process) = self.terminate(node)? {
                process.wait().await?;
            }
        }
        Ok(())
    }
}
