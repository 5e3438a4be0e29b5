//! Quorate cluster on loopback, with simulated pods.
//!
//! Invariant: a cluster is ready for a comparison only once all three nodes are voters.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_mesh::UserIdentity;
use tokio::time::{Instant, sleep};

use super::{process::Process, quic, session::Session};
use crate::{
    error::BoxError,
    launch::{LaunchOptions, command, daemon, free_ports},
};

/// Time allowed for all three nodes to become voters. The membership planner promotes a node only
/// after it has been healthy for a while.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(180);

/// Three Quorate nodes.
#[derive(Debug)]
pub struct QuorateCluster {
    directory: PathBuf,
    ports: [u16; 3],
    user: UserIdentity,
    /// Environment variables for every start of a daemon.
    environment: Vec<(String, String)>,
    /// The running processes.
    pub nodes: [Option<Process>; 3],
}

/// Loads the identity of the user who bootstrapped the cluster, from the context `default` or `dev`
/// in `directory`.
///
/// # Errors
/// If the context does not exist.
pub fn user(directory: &Path, context: &str) -> Result<UserIdentity, BoxError> {
    let text = fs::read_to_string(directory.join("quorate/config.toml"))?;
    let config: toml::Table = text.parse()?;
    let identity = config.get("contexts").and_then(|contexts| contexts.get(context)?.get("identity")?.as_str());
    Ok(UserIdentity::from_pem(identity.ok_or("no context was written")?)?)
}

impl QuorateCluster {
    /// Bootstraps a cluster, joins two more nodes, and waits until all three are voters.
    ///
    /// # Errors
    /// If the cluster does not come up.
    pub async fn start(directory: &Path) -> Result<Self, BoxError> {
        Self::start_with_environment(directory, Vec::new()).await
    }

    /// Like [`Self::start`], and sets `environment` for every daemon, also after a restart.
    ///
    /// # Errors
    /// If the cluster does not come up.
    pub async fn start_with_environment(
        directory: &Path,
        environment: Vec<(String, String)>,
    ) -> Result<Self, BoxError> {
        fs::create_dir_all(directory)?;
        let (ports, plain) = (free_ports()?, LaunchOptions::default());
        let first_node = Process::start(daemon(directory, "n0", ports[0], &["up"], &plain)?.envs(environment.clone()))?;
        let until = Instant::now() + PROMOTION_TIMEOUT;
        let token = loop {
            let socket = format!("unix://{}", directory.join("n0/api.sock").display());
            let created =
                command(directory, &plain)?.args(["--endpoint", &socket, "token", "create", "--uses", "2"]).output()?;
            if created.status.success() {
                break String::from_utf8(created.stdout)?.trim().to_owned();
            }
            if Instant::now() > until {
                return Err(
                    format!("failed to create a join token: {}", String::from_utf8_lossy(&created.stderr)).into()
                );
            }
            sleep(Duration::from_millis(100)).await;
        };
        let nodes = [Some(first_node), None, None];
        let mut cluster =
            Self { directory: directory.to_owned(), ports, user: user(directory, "default")?, environment, nodes };
        cluster.start_node(1, Some(&token), &plain)?;
        cluster.start_node(2, Some(&token), &plain)?;
        while !cluster.all_are_voters().await {
            if Instant::now() > until {
                return Err(
                    format!("the cluster did not reach three voters within {} s", PROMOTION_TIMEOUT.as_secs()).into()
                );
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(cluster)
    }

    /// Returns whether there are three members and all are voters.
    pub async fn all_are_voters(&self) -> bool {
        let Ok(connection) = quic::Connection::open(&self.endpoint(0), &self.user).await else { return false };
        let Ok(status) = connection.status().await else { return false };
        status.members.len() == 3 && status.members.iter().all(|member| member.voter)
    }

    fn endpoint(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[node])
    }

    /// Returns the nodes' UDP ports. Each node both sends and receives on its port.
    #[must_use]
    pub const fn ports(&self) -> [u16; 3] {
        self.ports
    }

    /// Returns the directory that holds the data, logs and configuration.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Starts a node. Every node but the first needs a token for its initial start.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_node(&mut self, node: usize, token: Option<&str>, launch: &LaunchOptions) -> Result<(), BoxError> {
        let verb = token.map_or_else(|| vec!["up"], |token| vec!["join", token]);
        let mut command = daemon(&self.directory, &format!("n{node}"), self.ports[node], &verb, launch)?;
        self.nodes[node] = Some(Process::start(command.envs(self.environment.clone()))?);
        Ok(())
    }

    /// Opens a session to a node.
    ///
    /// # Errors
    /// If the node is unreachable.
    pub async fn session(&self, node: usize) -> Result<Session, BoxError> {
        self.connector(node).open().await
    }

    /// Returns the connection parameters for a node.
    #[must_use]
    pub fn connector(&self, node: usize) -> QuorateConnector {
        QuorateConnector { endpoint: self.endpoint(node), user: self.user.clone() }
    }
}

/// Connection parameters for one Quorate node.
#[derive(Debug, Clone)]
pub struct QuorateConnector {
    endpoint: String,
    user: UserIdentity,
}

impl QuorateConnector {
    /// Opens a session.
    ///
    /// # Errors
    /// If the node is unreachable.
    pub async fn open(&self) -> Result<Session, BoxError> {
        Ok(Session::Quorate(quic::Connection::open(&self.endpoint, &self.user).await?.into()))
    }
}
