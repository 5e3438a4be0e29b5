//! Quorate cluster on loopback, with simulated pods.
//!
//! Invariant: a cluster is ready for a comparison only once all three nodes are voters.

use std::{
    fs::{self, File},
    net::UdpSocket,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_mesh::UserIdentity;
use tokio::time::{Instant, sleep};

use super::{BoxError, process::Process, quic, session::Session};

/// Time allowed for all three nodes to become voters. The membership planner promotes a node only
/// after it has been healthy for a while.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(180);

/// Options for starting a daemon, in addition to its arguments.
#[derive(Debug, Clone, Default)]
pub struct LaunchOptions {
    /// A wrapper command and its arguments. The wrapper must `exec` the daemon.
    pub wrapper: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// Three Quorate nodes.
#[derive(Debug)]
pub struct QuorateCluster {
    directory: PathBuf,
    ports: [u16; 3],
    user: UserIdentity,
    /// The running processes.
    pub nodes: [Option<Process>; 3],
}

/// Returns the `quorate` binary that was built with this program or test:
/// `target/debug/deps/chaos-… → target/debug/quorate`.
///
/// # Errors
/// If it has not been built.
pub fn binary() -> Result<PathBuf, BoxError> {
    let own = std::env::current_exe()?;
    let beside = own.ancestors().skip(1).take(2).map(|directory| directory.join("quorate"));
    let binary = beside.into_iter().find(|binary| binary.is_file());
    binary.ok_or_else(|| format!("no quorate binary found next to {}", own.display()).into())
}

/// Returns the version, such as `quorate 0.1.0`.
///
/// # Errors
/// If the binary cannot be run.
pub fn version() -> Result<String, BoxError> {
    let output = Command::new(binary()?).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Builds a `quorate` command that stores its configuration in `directory`.
///
/// # Errors
/// If the binary is missing.
pub fn command(directory: &Path, launch: &LaunchOptions) -> Result<Command, BoxError> {
    let binary = binary()?;
    let mut command = match launch.wrapper.split_first() {
        Some((first, rest)) => {
            let mut command = Command::new(first);
            command.args(rest).arg(binary);
            command
        }
        None => Command::new(binary),
    };
    command.env("XDG_CONFIG_HOME", directory).env("HOME", directory);
    command.env_remove("QUORATE_CONTEXT").env_remove("QUORATE_TOKEN").env_remove("QUORATE_LOG");
    command.envs(launch.environment.iter().map(|(name, value)| (name, value)));
    Ok(command)
}

/// Builds the command for a daemon: `up`, or `join` with a token.
///
/// # Errors
/// If its log file cannot be opened.
pub fn daemon(
    directory: &Path,
    name: &str,
    port: u16,
    token: Option<&str>,
    launch: &LaunchOptions,
) -> Result<Command, BoxError> {
    let mut command = command(directory, launch)?;
    match token {
        Some(token) => command.args(["join", token]),
        None => command.arg("up"),
    };
    command.arg("--simulated").arg("--data-dir").arg(directory.join(name));
    command.args(["--listen", &format!("127.0.0.1:{port}"), "--name", name]);
    let log = File::options().create(true).append(true).open(directory.join(format!("{name}.log")))?;
    command.stdout(std::process::Stdio::null()).stderr(log);
    Ok(command)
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

/// Returns UDP ports that are currently free.
///
/// # Errors
/// If no port can be bound.
pub fn free_ports<const COUNT: usize>() -> Result<[u16; COUNT], BoxError> {
    let mut sockets = Vec::new();
    let mut ports = [0; COUNT];
    for port in &mut ports {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        *port = socket.local_addr()?.port();
        sockets.push(socket);
    }
    Ok(ports)
}

impl QuorateCluster {
    /// Bootstraps a cluster, joins two more nodes, and waits until all three are voters.
    ///
    /// # Errors
    /// If the cluster does not come up.
    pub async fn start(directory: &Path) -> Result<Self, BoxError> {
        fs::create_dir_all(directory)?;
        let (ports, plain) = (free_ports()?, LaunchOptions::default());
        let first_node = Process::start(&mut daemon(directory, "n0", ports[0], None, &plain)?)?;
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
        let mut cluster = Self { directory: directory.to_owned(), ports, user: user(directory, "default")?, nodes };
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
        let mut command = daemon(&self.directory, &format!("n{node}"), self.ports[node], token, launch)?;
        self.nodes[node] = Some(Process::start(&mut command)?);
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
