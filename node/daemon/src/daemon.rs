//! The daemon: one process, one data directory and one port. It starts its components in order and
//! stops them in reverse.
//!
//! [`up`] bootstraps a cluster in an empty data directory, or resumes an existing node. [`join`]
//! first makes this machine a member of an existing cluster. [`setup`] offers the same steps
//! separately, for a node that runs as a service.
//!
//! Invariant: all preflight checks (the runtime, the port, the address ranges) run before anything
//! is written, so a failed start leaves only an empty directory.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use futures_util::future::LocalBoxFuture;
use ipnet::Ipv4Net;
use quorate_apiserver::rest::Frontend;
use quorate_cluster_time::{ClusterClock, last_known};
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_membership::{
    bootstrap::{self, BootstrapCredentials, OnBootstrap},
    registration,
};
use quorate_mesh::{ClusterKey, Identity, UserIdentity};
use quorate_objects::{
    dual_stack::{DualStack, Ipv6Ranges},
    pod::sysctl::SysctlPattern,
};
use quorate_operations::replicated::{HostMachine, release_all};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    ids::ClusterId,
    join_token::Token,
    random::Random,
    rpc::cluster::{NodeRole, Passphrase},
};
pub use quorate_raft::OPENRAFT_LOG_FILTER;
use quorate_raft::is_disk_full;
use quorate_state::{
    cluster_config::ClusterSettings,
    data_dir::{self, DataDir, NodeRecord, Seal},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use quorate_network::Mode as PodNetworkMode;

pub mod autolock;
mod credentials;
mod degraded;
mod erasure;
mod initial_state;
mod join;
pub mod kubelet_dir;
pub mod maintenance;
mod named_certificates;
mod network;
mod node_marker;
mod node_shutdown;
pub mod oom_score;
pub mod rlimit;
mod run;
pub mod runtime;
mod sealed_files;
mod serving_certificate;
pub mod setup;
mod shutdown;
mod start;
pub mod tokio_runtime;
pub mod trial;

/// The summary line of startup errors.
const NOT_STARTED: &str = "failed to start the daemon";

/// The summary line of bootstrap errors.
const NOT_BOOTSTRAPPED: &str = "failed to bootstrap the cluster";

/// The name of the pod bridge.
const BRIDGE: &str = "quorate0";

/// The container runtime of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Engine {
    /// The Docker Engine or the native runtime, on this machine.
    Host(Box<runtime::RuntimeSettings>),
    /// No runtime. Pods are simulated, and every table marks them as such.
    Simulated,
}

/// Maximum number of addresses tried per configured peer name.
const MAX_RESOLVED: usize = 4;

/// The daemon's configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The data directory. Default `/var/lib/quorate`.
    pub data: PathBuf,
    /// The directory of plugins and CSI volumes. Default `/var/lib/kubelet`. A simulated node and a
    /// witness do not use it.
    pub kubelet_dir: PathBuf,
    /// Whether `quorate upgrade` may replace this node's program. Default `true`.
    pub allow_upgrades: bool,
    /// The unsafe sysctls that pods on this node may set. Default none.
    pub allowed_unsafe_sysctls: Vec<SysctlPattern>,
    /// The listen address, for UDP and for `kubectl` over TCP. Default `[::]:7443`.
    pub listen: SocketAddr,
    /// The addresses to advertise to other nodes. If empty, this machine's addresses are used.
    pub advertise: Vec<SocketAddr>,
    /// Additional DNS names and IP addresses for the HTTPS serving certificate.
    pub tls_names: Vec<String>,
    /// Additional `host:port` addresses to try when peers are not at their last known addresses.
    pub peers: Vec<String>,
    /// The node name. Defaults to the host name.
    pub name: Option<String>,
    /// The container runtime.
    pub engine: Engine,
    /// The way in which the node exchanges pod traffic, if its kernel supports it.
    pub pod_network: PodNetworkMode,
    /// The service CIDR, used at bootstrap. Default `10.213.0.0/16`.
    pub service_range: Ipv4Net,
    /// The pod CIDR, used at bootstrap. Default `10.214.0.0/16`.
    pub pod_range: Ipv4Net,
    /// The IPv6 ranges, if a new cluster is to be dual-stack.
    pub ipv6: Option<Ipv6Ranges>,
    /// The cluster's DNS domain, used at bootstrap. Default `cluster.local`.
    pub zone: String,
    /// The maximum number of voters, used at bootstrap: 1, 3, 5 or 7. Default 5.
    pub max_voters: usize,
    /// Whether to join as a witness, which needs no container runtime. Used only when joining.
    pub witness: bool,
    /// Whether to seal the node's keys on disk. Keys that are sealed stay sealed without it.
    pub autolock: bool,
    /// The passphrase that seals and unseals the node's keys.
    pub passphrase: Option<Passphrase>,
    /// The Unix socket for root's commands on this machine.
    pub socket: PathBuf,
    /// The web application to serve on the HTTPS port.
    pub frontend: Option<Arc<dyn Frontend>>,
    /// Limits a worker's view, which is then not stored. No flag sets it.
    pub view_filter: Option<crate::worker::ViewFilter>,
    /// The arguments with which this program runs the Ingress proxy, to which the daemon adds a
    /// directory. A simulated node runs no proxy.
    pub ingress_arguments: Vec<String>,
    /// Whether the daemon has its process to itself. It then counts the crashes of that process.
    pub owns_process: bool,
}

impl Settings {
    /// Resolves the configured peer addresses. Names that do not resolve are skipped, and the caller retries later.
    async fn resolve_peers(&self) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        for peer in &self.peers {
            match tokio::net::lookup_host(peer).await {
                Ok(addresses) => found.extend(addresses.take(MAX_RESOLVED)),
                Err(error) => tracing::debug!(peer, %error, "failed to resolve peer address"),
            }
        }
        found
    }
}

/// Returns whether a data directory contains a node or part of one. No cluster is bootstrapped over
/// it.
#[must_use]
pub fn contains_node(data: &Path) -> bool {
    !data_dir::existing_files(data).is_empty()
}

/// Returns whether the node in an unused data directory has left its cluster. Such a node does not
/// start again.
#[must_use]
pub fn has_left(data: &Path) -> bool {
    let record = DataDir::open(data).and_then(|data_dir| data_dir.record());
    record.is_ok_and(|record| record.is_some_and(|record| record.left))
}

/// Runs this machine's node until `shutdown` is cancelled, bootstrapping a cluster first if it is
/// not in one.
///
/// `on_bootstrap` is called once, before the node serves requests. If it fails, the bootstrap is
/// undone. If the process dies first, the next start calls it.
///
/// # Errors
/// Returns one error with a summary, a cause and a hint.
pub fn up(
    settings: Settings,
    on_bootstrap: OnBootstrap<'_>,
    shutdown: CancellationToken,
) -> LocalBoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let mut daemon = Daemon::prepare(settings)?;
        let record = daemon.load_or_bootstrap(on_bootstrap).await?;
        if !daemon.adopt_runtime(&record, &shutdown).await? {
            return Ok(());
        }
        run::run(daemon, record, shutdown).await
    })
}

/// Runs this machine's node until `shutdown` is cancelled, joining the token's cluster first if it
/// is not in one.
///
/// With `fresh`, the machine joins regardless of its previous state, which is discarded once the
/// join is approved. An interrupted or repeated join resumes with the same token.
///
/// # Errors
/// Returns one error with a summary, a cause and a hint. Nothing has been changed unless the error
/// states otherwise.
pub fn join(
    settings: Settings,
    token: &str,
    fresh: bool,
    shutdown: CancellationToken,
) -> LocalBoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let token = parse_token(token)?;
        let mut daemon = Daemon::prepare(settings)?;
        let record = daemon.load_or_join(&token, fresh, &shutdown).await?;
        // A new node knows its peers only now.
        daemon.addresses = maintenance::advertised_addresses(&daemon.settings);
        if !daemon.adopt_runtime(&record, &shutdown).await? {
            return Ok(());
        }
        run::run(daemon, record, shutdown).await
    })
}

/// The daemon's state before its node identity is known.
struct Daemon {
    settings: Settings,
    data_dir: Arc<DataDir>,
    /// Set once the node has claimed it, and then held across the node's restarts in this process.
    kubelet_dir: OnceLock<kubelet_dir::KubeletDir>,
    /// Set before the node starts, if it runs real pods.
    runtime_kind: Option<runtime::RuntimeKind>,
    name: String,
    addresses: Vec<SocketAddr>,
    clock: Arc<dyn Clock>,
    /// The same clock, for the task that adjusts it.
    cluster_clock: Arc<ClusterClock>,
    random: Arc<dyn Random>,
    /// The running node, if any, for a graceful node shutdown.
    shutdown_target: watch::Sender<Option<node_shutdown::ShutdownTarget>>,
}

impl Daemon {
    fn prepare(settings: Settings) -> Result<Self, ApiError> {
        let data_dir = DataDir::open(&settings.data).map_err(|error| error.to_api_error(NOT_STARTED))?;
        let addresses = maintenance::advertised_addresses(&settings);
        let name = maintenance::new_node_name(&settings);
        let cluster_clock =
            Arc::new(ClusterClock::new(Arc::new(SystemClock::start()), last_known::load(data_dir.path())));
        let daemon = Self {
            data_dir: Arc::new(data_dir),
            kubelet_dir: OnceLock::new(),
            runtime_kind: None,
            name,
            addresses,
            clock: Arc::clone(&cluster_clock) as _,
            cluster_clock,
            random: Arc::new(SystemRandom),
            shutdown_target: watch::Sender::new(None),
            settings,
        };
        daemon.check_port()?;
        Ok(daemon)
    }

    /// Loads the node's record, or bootstraps a cluster if there is none.
    async fn load_or_bootstrap(&self, on_bootstrap: OnBootstrap<'_>) -> Result<NodeRecord, ApiError> {
        if let Some(record) = self.load_record()? {
            let record = self.ensure_not_left(record)?;
            if let Err(error) = self.hand_out_remaining_credentials(&record, on_bootstrap) {
                // The node must still start. Root can use its socket, and the next start tries again.
                tracing::warn!(because = error.because, "failed to save the administrator's context");
            }
            return Ok(record);
        }
        self.check_runtime().await?;
        let dual_stack = DualStack::new(self.settings.service_range, self.settings.pod_range, self.settings.ipv6);
        self.check_service_range(self.settings.service_range, dual_stack).await?;
        let (record, administrator) = self.bootstrap().await?;
        let (cluster, endpoints) = (record.cluster.cluster_id, self.addresses.clone());
        if let Err(api_error) = on_bootstrap(BootstrapCredentials { cluster, endpoints, administrator }) {
            // Otherwise the next start would resume a cluster for which no administrator has
            // credentials.
            self.data_dir.remove_unstarted_node().map_err(|error| error.to_api_error(NOT_STARTED))?;
            return Err(api_error);
        }
        self.data_dir.remove_administrator().map_err(|error| error.to_api_error(NOT_STARTED))?;
        Ok(record)
    }

    /// Completes a bootstrap or restore that was interrupted before it had saved a context.
    fn hand_out_remaining_credentials(
        &self,
        record: &NodeRecord,
        on_bootstrap: OnBootstrap<'_>,
    ) -> Result<(), ApiError> {
        let failed = |error: data_dir::DataDirError| error.to_api_error(NOT_STARTED);
        let Some(administrator) = self.data_dir.administrator().map_err(failed)? else { return Ok(()) };
        let cluster = record.cluster.cluster_id;
        // The machine may have joined another cluster instead of repeating the bootstrap.
        if administrator.cluster == cluster {
            on_bootstrap(BootstrapCredentials { cluster, endpoints: self.addresses.clone(), administrator })?;
        }
        self.data_dir.remove_administrator().map_err(failed)
    }

    /// Loads the node's record, or joins the token's cluster if there is none or `fresh` is set.
    async fn load_or_join(
        &self,
        token: &Token,
        fresh: bool,
        shutdown: &CancellationToken,
    ) -> Result<NodeRecord, ApiError> {
        if !fresh && let Some(record) = self.load_joined_record()? {
            // Check this first, because a node that has left has no identity to compare.
            let record = self.ensure_not_left(record)?;
            check_same_cluster(self.data_dir.path(), token)?;
            return Ok(record);
        }
        if fresh && let Some(record) = self.find_repeated_join(token, shutdown).await {
            return Ok(record);
        }
        if !self.settings.witness {
            self.check_runtime().await?;
            // Only the node that is replaced can find its pods in the old runtime. The join discards an
            // unreadable record.
            if let Ok(Some(replaced)) = self.data_dir.record() {
                Box::pin(self.settle_runtime(&replaced)).await?;
            }
        }
        let record = self.join(token, fresh, shutdown).await?;
        if setup::stored_role(self.data_dir.path()) == NodeRole::Witness {
            return Ok(record);
        }
        // The service range is known only after the join. From its next start on, the node uses the
        // stored range.
        self.check_service_range(record.cluster.service_range, record.cluster.dual_stack()).await?;
        Ok(record)
    }

    /// Checks that the port is free, before a token is consumed or anything is written.
    fn check_port(&self) -> Result<(), ApiError> {
        let listen = self.settings.listen;
        UdpSocket::bind(listen).map(drop).map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    "check whether another daemon is running, or choose another port with --listen"
                }
                io::ErrorKind::AddrNotAvailable => {
                    "choose an address of this machine with --listen, or 0.0.0.0 for all"
                }
                io::ErrorKind::PermissionDenied => "run it as root, or choose a port above 1023 with --listen",
                _ => "choose another address with --listen",
            };
            ApiError::new(Reason::Invalid, NOT_STARTED, format!("failed to bind UDP port {listen}: {error}")).hint(hint)
        })
    }

    fn load_record(&self) -> Result<Option<NodeRecord>, ApiError> {
        self.data_dir.load_for_start().map_err(|error| error.to_api_error(NOT_STARTED))
    }

    /// Fails if the node has left its cluster. It cannot return under its old identity, because its
    /// vote and name may have been reassigned.
    fn ensure_not_left(&self, record: NodeRecord) -> Result<NodeRecord, ApiError> {
        if !record.left {
            return Ok(record);
        }
        // Its final shutdown may have been interrupted before the secrets were removed.
        self.data_dir.remove_secrets().map_err(|error| error.to_api_error(NOT_STARTED))?;
        let because = format!("node {} has left cluster {}", record.name, record.cluster.cluster_id);
        let hint = format!(
            "to rejoin, run `quorate join TOKEN --fresh`; to bootstrap another cluster, remove {} first",
            self.settings.data.join("node.json").display()
        );
        Err(ApiError::new(Reason::Conflict, NOT_STARTED, because).hint(hint))
    }

    /// Checks that the service range can be routed locally on this machine, in each family of the
    /// cluster. A simulated node needs no route.
    async fn check_service_range(&self, range: Ipv4Net, dual_stack: DualStack) -> Result<(), ApiError> {
        if matches!(self.settings.engine, Engine::Simulated) {
            return Ok(());
        }
        quorate_network::local_route::check(range.into()).await.map_err(|error| error.to_api_error())?;
        if let Some(ipv6) = dual_stack.to_ipv6_network(range) {
            quorate_network::local_route::check(ipv6.into()).await.map_err(|error| error.to_api_error())?;
        }
        Ok(())
    }

    /// Releases the replicated volumes of a node that will not serve them again.
    async fn release_volumes(&self) {
        if let Err(error) = release_all(&HostMachine::new(self.data_dir.path())).await {
            tracing::error!(%error, "failed to release the replicated volumes");
        }
    }

    /// Bootstraps a cluster and saves this node's identity and record. The rest is written to the
    /// store once it is open.
    async fn bootstrap(&self) -> Result<(NodeRecord, UserIdentity), ApiError> {
        let settings = ClusterSettings {
            cluster_id: ClusterId(self.random.id()),
            service_range: self.settings.service_range,
            pod_range: self.settings.pod_range,
            ipv6: self.settings.ipv6,
            zone: self.settings.zone.clone(),
            max_voters: self.settings.max_voters,
        };
        registration::check_name(&self.name, NOT_BOOTSTRAPPED)?;
        let created = bootstrap::generate(settings, &self.name, &self.random, self.clock.wall());
        let bootstrap::NewCluster { identity, key, record, administrator } = created.map_err(|error| {
            ApiError::new(Reason::Invalid, NOT_BOOTSTRAPPED, chain(&error)).hint("see --service-range and --pod-range")
        })?;
        let seal = self.requested_seal(identity.role).await?;
        self.data_dir.save_administrator(&administrator).map_err(|error| error.to_api_error(NOT_STARTED))?;
        self.save_node_files(&identity, &key, seal, &record)?;
        Ok((record, administrator))
    }

    /// Saves the node's files. The record is written first, because it shows that a bootstrap was
    /// in progress if the rest is missing.
    fn save_node_files(
        &self,
        identity: &Identity,
        key: &ClusterKey,
        seal: Option<Seal>,
        record: &NodeRecord,
    ) -> Result<(), ApiError> {
        self.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))?;
        let saved = match seal {
            Some(seal) => self.data_dir.save_sealed_keys(std::slice::from_ref(key), seal),
            None => self.data_dir.save_cluster_key(key),
        };
        saved.map_err(|error| error.to_api_error(NOT_STARTED))?;
        identity.store(self.data_dir.path()).map_err(|error| startup_error(&error))
    }
}

fn parse_token(token: &str) -> Result<Token, ApiError> {
    token.parse().map_err(|error: quorate_proto::join_token::TokenError| {
        ApiError::new(Reason::BadRequest, registration::JOIN_FAILED, error.to_string())
            .hint("copy the entire token exactly as `quorate token create` printed it")
    })
}

/// Checks that the token belongs to the cluster of the node in `data`.
fn check_same_cluster(data: &Path, token: &Token) -> Result<(), ApiError> {
    let identity = Identity::load(data).map_err(|error| startup_error(&error))?;
    let pins = identity.pins().map_err(|error| startup_error(&error))?;
    if pins.contains(&token.pin) {
        return Ok(());
    }
    let because = format!("its data directory belongs to a node of cluster {}", identity.cluster);
    Err(ApiError::new(Reason::Conflict, registration::JOIN_FAILED, because)
        .hint("run `quorate up` to stay in that cluster, or add --fresh to join another as a new node"))
}

/// Returns a hint on renaming the node, if the requested name differs from its current one.
fn rename_hint(requested: Option<&str>, name: &str) -> Option<String> {
    let requested = requested.filter(|requested| *requested != name)?;
    Some(format!(
        "to rename the node, run `quorate leave {name}`, then `quorate join TOKEN --fresh --name {requested}`"
    ))
}

fn startup_error(error: &(dyn std::error::Error + 'static)) -> ApiError {
    let because = chain(error);
    let (reason, hint) = if is_disk_full(error) {
        (Reason::StorageFull, "free up space on the disk of --data-dir, then start the daemon again")
    } else {
        (Reason::Internal, "check --data-dir, or join as a new node: `quorate join TOKEN --fresh`")
    };
    ApiError::new(reason, NOT_STARTED, because).hint(hint)
}

fn fatal_error(because: &str) -> ApiError {
    ApiError::new(Reason::Internal, "the daemon stopped after a fatal error", because)
        .hint("containers continue to run; check the disk, then start the daemon again with `quorate up`")
}

#[cfg(test)]
mod tests;
