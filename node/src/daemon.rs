//! The daemon: one process, one data directory, one port. Builds the parts in order and stops them in reverse.
//!
//! [`up`] founds a cluster on an empty data directory, or goes on where the last run stopped; [`join`] makes this machine a member first.
//!
//! Invariant: whatever can refuse (the engine, the port, the ranges) is asked before anything is written, so that a refused start
//! leaves nothing behind but an empty directory.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use ipnet::Ipv4Net;
use quorate_agent::{
    Runtime,
    runtime::{
        docker::{self, Docker},
        simulated::{self, Simulated},
    },
};
use quorate_mesh::{ClusterKey, Identity, UserIdentity};
use quorate_proto::{
    clock::Clock,
    error::{Reason, Refusal, chain},
    ids::ClusterId,
    join_token::Token,
    random::Random,
};
use quorate_raft::Fault;
pub use quorate_raft::GIVEN_UP;
use tokio_util::sync::CancellationToken;

use self::data_dir::{Home, Record};
use crate::{
    clock::{SystemClock, SystemRandom},
    cluster_config::ClusterSettings,
    local::probe_tls::ProbeTls,
    membership::{bootstrap, registration},
    peer::local_addresses,
};

mod cert_renewal;
pub(crate) mod data_dir;
mod degraded;
mod initial_state;
mod join;
pub mod rlimit;
mod run;
mod shutdown;
mod start;
pub mod tokio_runtime;

/// What is refused when the daemon does not start.
const NOT_STARTED: &str = "the daemon did not start";

/// What is refused when there is no cluster afterwards.
const NOT_FOUNDED: &str = "the cluster was not founded";

/// The pods' network on the Docker Engine, and its bridge.
const NETWORK: &str = "quorate";
const BRIDGE: &str = "quorate0";

/// How much memory a simulated node says it has, in bytes.
const SIMULATED_MEMORY: u64 = 16 << 30;

/// What runs this node's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Engine {
    /// A Docker Engine, by the path of its socket.
    Docker(PathBuf),
    /// Nothing: pods are simulated, and every table says so.
    Simulated,
}

/// Every setting of a daemon.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Where everything is kept. Default `/var/lib/quorate`.
    pub data: PathBuf,
    /// The one port: UDP, and TCP for `kubectl`. Default `0.0.0.0:7443`.
    pub listen: SocketAddr,
    /// Where others can dial it; empty: this machine's addresses.
    pub advertise: Vec<SocketAddr>,
    /// Where others may be, `host:port`, when they are not where they were.
    pub peers: Vec<String>,
    /// The node's name; default: the host's.
    pub name: Option<String>,
    /// What runs containers.
    pub engine: Engine,
    /// Where service addresses come from, when a cluster is founded. Default `10.213.0.0/16`.
    pub service_range: Ipv4Net,
    /// Where pod addresses come from, when a cluster is founded. Default `10.214.0.0/16`.
    pub pod_range: Ipv4Net,
    /// What cluster names end in, when a cluster is founded. Default `cluster.local`.
    pub zone: String,
    /// The most nodes that vote, when a cluster is founded: 1, 3, 5 or 7. Default 5.
    pub max_voters: usize,
    /// The local socket for root's commands on this machine.
    pub socket: PathBuf,
}

/// What the founder of a cluster gets, once: the way in as an administrator.
#[derive(Debug)]
pub struct Founded {
    /// The cluster.
    pub cluster: ClusterId,
    /// Where it can be reached.
    pub endpoints: Vec<SocketAddr>,
    /// Who the administrator is.
    pub administrator: UserIdentity,
}

/// Whether a data directory holds a node, or a part of one: nothing is founded over that.
#[must_use]
pub fn is_begun(data: &Path) -> bool {
    !data_dir::parts(data).is_empty()
}

/// Whether the node in a data directory, which no daemon uses, has left its cluster: it does not start again.
#[must_use]
pub fn has_left(data: &Path) -> bool {
    let record = Home::open(data).and_then(|home| home.record());
    record.is_ok_and(|record| record.is_some_and(|record| record.left))
}

/// Founds a cluster if this machine is in none, and runs its node until `shutdown` is cancelled. `founded` is called once, before the
/// node serves anybody; if it fails, nothing was founded.
///
/// # Errors
/// One clear refusal: what, because, hint.
pub async fn up(
    settings: Settings,
    founded: impl FnOnce(Founded) -> Result<(), Refusal>,
    shutdown: CancellationToken,
) -> Result<(), Refusal> {
    let daemon = Daemon::prepare(settings)?;
    let record = match daemon.remembered()? {
        Some(record) => daemon.not_left(record)?,
        None => {
            daemon.engine_answers().await?;
            daemon.range_is_free(daemon.settings.service_range).await?;
            let (record, administrator) = daemon.found()?;
            let (cluster, endpoints) = (record.cluster.cluster_id, daemon.addresses.clone());
            if let Err(refusal) = founded(Founded { cluster, endpoints, administrator }) {
                // The next start would go on with a cluster into which nobody was given a way.
                daemon.home.forget().map_err(|error| error.refusal(NOT_STARTED))?;
                return Err(refusal);
            }
            record
        }
    };
    run::run(daemon, record, shutdown).await
}

/// Joins the cluster of a token if this machine is in none, and runs its node until `shutdown` is cancelled. With `fresh` it joins
/// whatever it was before: what it was is forgotten once it is admitted. A join that was interrupted goes on with the same token.
///
/// # Errors
/// One clear refusal: what, because, hint. Nothing was changed then, unless it says so.
pub async fn join(settings: Settings, token: &str, fresh: bool, shutdown: CancellationToken) -> Result<(), Refusal> {
    let token: Token = token.parse().map_err(|error: quorate_proto::join_token::TokenError| {
        Refusal::new(Reason::BadRequest, registration::NOT_JOINED, error.to_string())
            .hint("copy the whole token as `quorate token create` printed it")
    })?;
    let daemon = Daemon::prepare(settings)?;
    let remembered = if fresh { None } else { daemon.joined()? };
    let record = match remembered {
        Some(record) => {
            // One that has left has no identity any more that could be compared.
            let record = daemon.not_left(record)?;
            daemon.check_same_cluster(&token)?;
            record
        }
        None => {
            daemon.engine_answers().await?;
            let record = daemon.join(&token, fresh, &shutdown).await?;
            // Only the cluster says which range that is. From its next start on, the node lives by it.
            daemon.range_is_free(record.cluster.service_range).await?;
            record
        }
    };
    run::run(daemon, record, shutdown).await
}

/// What is there before it is known whose node this is.
struct Daemon {
    settings: Settings,
    home: Arc<Home>,
    name: String,
    addresses: Vec<SocketAddr>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

impl Daemon {
    fn prepare(settings: Settings) -> Result<Self, Refusal> {
        let home = Home::open(&settings.data).map_err(|error| error.refusal(NOT_STARTED))?;
        let addresses = local_addresses::told(settings.listen, &settings.advertise);
        let name = settings.name.clone().unwrap_or_else(local_addresses::host_name);
        let daemon = Self {
            home: Arc::new(home),
            name,
            addresses,
            clock: Arc::new(SystemClock::start()),
            random: Arc::new(SystemRandom),
            settings,
        };
        daemon.port_is_free()?;
        Ok(daemon)
    }

    /// Asks for the port before anything is spent or written.
    fn port_is_free(&self) -> Result<(), Refusal> {
        let listen = self.settings.listen;
        UdpSocket::bind(listen).map(drop).map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::AddrInUse => "is another daemon running? else choose another port with --listen",
                io::ErrorKind::AddrNotAvailable => {
                    "choose an address of this machine with --listen, or 0.0.0.0 for all"
                }
                io::ErrorKind::PermissionDenied => "run it as root, or choose a port above 1023 with --listen",
                _ => "choose another address with --listen",
            };
            Refusal::new(Reason::Invalid, NOT_STARTED, format!("UDP port {listen} cannot be opened: {error}"))
                .hint(hint)
        })
    }

    fn remembered(&self) -> Result<Option<Record>, Refusal> {
        self.home.startable().map_err(|error| error.refusal(NOT_STARTED))
    }

    /// A node that has left its cluster does not come back as what it was: its vote and its name are others'.
    fn not_left(&self, record: Record) -> Result<Record, Refusal> {
        if !record.left {
            return Ok(record);
        }
        // Its end may have been cut short.
        self.home.forget_secrets().map_err(|error| error.refusal(NOT_STARTED))?;
        let because = format!("node {} has left cluster {}", record.name, record.cluster.cluster_id);
        let hint = format!(
            "to become a node again: `quorate join TOKEN --fresh`; to found another cluster, remove {} first",
            self.settings.data.join("node.json").display()
        );
        Err(Refusal::new(Reason::Conflict, NOT_STARTED, because).hint(hint))
    }

    /// A runtime for this node's pods; on a machine that is to become a member it must answer.
    async fn engine_answers(&self) -> Result<(), Refusal> {
        let probe = self.runtime(ClusterId(0), "", self.settings.pod_range);
        probe.info().await.map(drop).map_err(|error| {
            let Refusal { because, hint, .. } = error.refusal(NOT_STARTED);
            let hint = hint.map_or_else(String::new, |hint| format!("{hint}; "));
            Refusal::new(Reason::Invalid, NOT_STARTED, because).hint(format!("{hint}see also --docker and --simulated"))
        })
    }

    /// Service addresses may be made local to this machine; a simulated node needs none.
    async fn range_is_free(&self, range: Ipv4Net) -> Result<(), Refusal> {
        match self.settings.engine {
            Engine::Docker(_) => {
                quorate_network::proxy::kernel::local_route::check(range).await.map_err(|error| error.refusal())
            }
            Engine::Simulated => Ok(()),
        }
    }

    fn runtime(&self, cluster: ClusterId, name: &str, pod_range: Ipv4Net) -> Arc<dyn Runtime> {
        let node = name.to_owned();
        match &self.settings.engine {
            Engine::Docker(socket) => {
                let config = docker::Config {
                    socket: socket.clone(),
                    cluster,
                    node,
                    dir: self.home.pods(),
                    network: NETWORK.to_owned(),
                    bridge: BRIDGE.to_owned(),
                    pod_range,
                    devices: docker::Config::DEVICES.map(PathBuf::from).into(),
                    seccomp: self.home.seccomp(),
                };
                Arc::new(Docker::new(config, Arc::new(ProbeTls(Arc::clone(&self.clock)))))
            }
            Engine::Simulated => {
                let cpus = std::thread::available_parallelism().map_or(1, usize::from);
                let cpus = u32::try_from(cpus).unwrap_or(u32::MAX);
                let config = simulated::Config { node, pod_range, cpus, memory: SIMULATED_MEMORY };
                // The simulated runtime's own tasks share it.
                Arc::new(Arc::new(Simulated::new(config, Arc::clone(&self.clock))))
            }
        }
    }

    /// Makes a cluster and writes down what this node is in it; the store gets the rest when it is there.
    fn found(&self) -> Result<(Record, UserIdentity), Refusal> {
        let settings = ClusterSettings {
            cluster_id: ClusterId(self.random.id()),
            service_range: self.settings.service_range,
            pod_range: self.settings.pod_range,
            zone: self.settings.zone.clone(),
            max_voters: self.settings.max_voters,
        };
        registration::check_name(&self.name, NOT_FOUNDED)?;
        let made = bootstrap::make(settings, &self.name, &self.random, self.clock.wall());
        let bootstrap::Founding { identity, key, record, administrator } = made.map_err(|error| {
            Refusal::new(Reason::Invalid, NOT_FOUNDED, chain(&error)).hint("see --service-range and --pod-range")
        })?;
        self.write_down(&identity, &key, &record)?;
        Ok((record, administrator))
    }

    /// The record comes first: it says whether a cluster was being founded, if the rest does not follow.
    fn write_down(&self, identity: &Identity, key: &ClusterKey, record: &Record) -> Result<(), Refusal> {
        self.home.remember(record).map_err(|error| error.refusal(NOT_STARTED))?;
        self.home.keep_cluster_key(key).map_err(|error| error.refusal(NOT_STARTED))?;
        identity.store(self.home.path()).map_err(|error| not_started(&error))
    }

    /// A member that is told to join goes on if it is its own cluster's token, and is refused otherwise.
    fn check_same_cluster(&self, token: &Token) -> Result<(), Refusal> {
        let identity = Identity::load(self.home.path()).map_err(|error| not_started(&error))?;
        let pins = identity.pins().map_err(|error| not_started(&error))?;
        if pins.contains(&token.pin) {
            return Ok(());
        }
        let because = format!("its data directory belongs to a node of cluster {}", identity.cluster);
        Err(Refusal::new(Reason::Conflict, registration::NOT_JOINED, because)
            .hint("run `quorate up` to go on in that cluster, or add --fresh to join another as a new node"))
    }
}

/// What to do for another name than the one that a node keeps, if another was asked for.
fn other_name(asked: Option<&str>, name: &str) -> Option<String> {
    let asked = asked.filter(|asked| *asked != name)?;
    Some(format!("for another name: `quorate leave {name}`, then `quorate join TOKEN --fresh --name {asked}`"))
}

fn not_started(error: &dyn std::error::Error) -> Refusal {
    let because = chain(error);
    let (reason, hint) = if Fault::tells_of_no_room(&because) {
        (Reason::StorageFull, "make room on the disk of --data-dir, and start it again")
    } else {
        (Reason::Internal, "check --data-dir, or join as a new node: `quorate join TOKEN --fresh`")
    };
    Refusal::new(reason, NOT_STARTED, because).hint(hint)
}

fn gave_up(because: &str) -> Refusal {
    Refusal::new(Reason::Internal, "the daemon cannot go on", because)
        .hint("its containers go on; check the disk, then start it again with `quorate up`")
}

#[cfg(test)]
mod tests;
