//! Node startup: opens the port, then the store, then everything else.
//!
//! Invariant: incoming streams wait until the component that serves them is fully initialised.

mod kubelet;
mod replica;
mod worker;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use quorate_agent::Agent;
use quorate_apiserver::rest::Frontend;
use quorate_cluster_time::{ClockSources, ClockSync};
use quorate_dns::{Responder, Settings as DnsSettings};
use quorate_host::version::version;
use quorate_ingress::process::Instance;
use quorate_launcher::Installation;
use quorate_membership::{
    join_approval::{DeferredJoinApprover, JoinApprover},
    mdns::MdnsDiscovery,
    roster::{OwnRegistration, Roster},
};
use quorate_mesh::{Handlers, Identity, LinkClass, Mesh, NewerIncarnation, PacketSink, WeakMesh, join::JoinGrant};
use quorate_metrics::reports::{HistorySampler, NodeReports};
use quorate_network::host::{Extent, release};
use quorate_objects::{identity::api_service_address, node_role::NodeRole};
use quorate_operations::replicated::{HostMachine, MachineShutdown};
use quorate_peer::Upstream;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::{cluster_status::MemberState, nodes::NodeMarker},
};
use quorate_raft::Store;
use quorate_state::{data_dir::NodeRecord, faults::NodeFaults, local_node::LocalNode, snapshots::Snapshots};
use quorate_task::Runner;
use quorate_upgrade::UpgradeSettings;
use tokio::{
    net::{TcpListener, UnixListener},
    sync::{OnceCell, SetOnce, watch},
};
use tokio_util::sync::CancellationToken;

use super::{
    Daemon, Engine, NOT_STARTED,
    credentials::{CredentialManager, Keys},
    degraded::stale_epoch::EpochMonitor,
    fatal_error,
    kubelet_dir::KubeletDir,
    network::{self, HostNetwork},
    node_marker,
    node_shutdown::ShutdownTarget,
    shutdown::ShutdownHandles,
    startup_error,
};
use crate::{
    local::{
        backstop_faults, ingress, kubelet_port::KubeletPortManager, resolv_conf, set_aside_stores::SetAsideStores,
    },
    node::NodeDeps,
    peer::mesh::{self, MeshTransport},
    projects::ChildProcess,
    server::{
        api_service,
        gateway::{Gateway, GatewayHandler},
        https::{self, HttpsServer},
        limited_api::LimitedApi,
        quic::{DoqHandler, NodeServices, StreamAcceptor},
        unix_socket,
    },
};

/// A simulated container start only waits, so the number of cores does not limit the concurrency.
const SIMULATED_PARALLEL_STARTS: usize = 256;

/// Slots for components that are created later. The port accepts streams for components that are
/// themselves built on it.
#[derive(Default, Clone)]
struct DeferredComponents {
    mesh: Arc<SetOnce<WeakMesh>>,
    services: Arc<SetOnce<NodeServices>>,
    gateway: Arc<SetOnce<Gateway>>,
    approver: Arc<SetOnce<JoinApprover>>,
    snapshots: Arc<SetOnce<Snapshots>>,
}

/// Handles to a started node.
pub(super) struct StartedNode {
    /// `None` on a worker.
    pub(super) replica: Option<(Store, EpochMonitor)>,
    pub(super) snapshots: Snapshots,
    pub(super) member_state: watch::Receiver<MemberState>,
    pub(super) later_start: watch::Receiver<Option<NewerIncarnation>>,
    pub(super) upstream: Upstream,
    pub(super) faults: NodeFaults,
    /// Maintains the credentials while it is polled, and completes with those that need a restart.
    pub(super) credentials: BoxFuture<'static, JoinGrant>,
}

/// The bound ports and the other things that a node of any role starts from.
struct Launch {
    mesh: Mesh,
    deferred: DeferredComponents,
    listeners: Listeners,
    deps: NodeDeps,
}

struct Listeners {
    socket: UnixListener,
    https: Option<TcpListener>,
    /// The listener to which nftables leads the API's Service.
    api_service: Option<TcpListener>,
}

/// The parts of a started node that all roles have.
struct Running {
    snapshots: Snapshots,
    upstream: Upstream,
    member_state: watch::Receiver<MemberState>,
    rejected: watch::Sender<bool>,
    agent: Arc<OnceCell<Agent>>,
    reports: NodeReports,
    services: NodeServices,
    keys: Keys,
    replica: Option<(Store, EpochMonitor)>,
    clients: Clients,
}

/// Starts to serve clients on a TCP listener, optionally behind the Ingress frontend.
type ServeTcp = dyn Fn(TcpListener, Option<Arc<dyn Frontend>>) + Send + Sync;

/// The way in which a node serves its clients.
enum Clients {
    /// A member has the API. The function creates a server with limits of its own.
    Api(Box<crate::server::Services>, Box<dyn Fn() -> HttpsServer + Send + Sync>),
    /// Any other node passes them through.
    Gateway(Box<LimitedApi>),
}

/// An error from starting a node.
pub(super) enum LaunchError {
    /// The store is corrupt.
    Corrupt(String),
    /// Shutdown was requested before the store was open.
    Stopped,
    /// Any other error.
    Failed(ApiError),
}

impl From<ApiError> for LaunchError {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

/// Opens the local socket.
pub(super) fn bind(daemon: &Daemon) -> Result<UnixListener, ApiError> {
    unix_socket::bind(&daemon.settings.socket).map_err(|error| {
        let path = daemon.settings.socket.display();
        let hint = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                "a machine can run only one node: stop the other daemon, or start this one with --simulated"
            }
            _ => "run it as root, or, with --simulated, choose another --data-dir",
        };
        ApiError::new(Reason::Invalid, NOT_STARTED, format!("failed to create the local socket {path}: {error}"))
            .hint(hint)
    })
}

/// Rejects all requests on the local socket with the given error.
pub(super) async fn reject_local_requests(daemon: &Daemon, error: ApiError) {
    match bind(daemon) {
        Ok(listener) => drop(unix_socket::reject_all(&listener, error).await),
        Err(error) => {
            tracing::warn!(because = error.because, "failed to open the local socket to report the node's state");
        }
    }
}

/// Starts all components in order. Runs to completion even if `shutdown` is cancelled, unless the
/// store is slow to open.
pub(super) async fn start(
    daemon: &Daemon,
    record: &mut NodeRecord,
    identity: Identity,
    handles: &ShutdownHandles,
    shutdown: &CancellationToken,
) -> Result<StartedNode, LaunchError> {
    let role = identity.role;
    let Launch { mesh, deferred, listeners, deps } = Box::pin(prepare(daemon, record, identity, handles)).await?;
    let (links, runs_pods) = (Arc::clone(&deps.links), deps.pod_network.is_some());
    let faults = deps.faults.clone();
    let (machine_shutdown, leases) = (deps.machine_shutdown.clone(), Arc::clone(&deps.leases));
    let kubelet_port = deps.kubelet_port.clone();
    let blocked_ports = deps.pod_network.as_ref().map(|setup| setup.blocked_ingress_ports.clone()).unwrap_or_default();
    let disconnected = deps.pod_network.as_ref().map(|setup| setup.disconnected.clone()).unwrap_or_default();
    let running = match role {
        NodeRole::Worker => worker::start(daemon, record, deps, handles)?,
        NodeRole::Member | NodeRole::Witness => {
            Box::pin(replica::start(daemon, record, deps, (&mesh, &deferred, &listeners.socket), handles, shutdown))
                .await?
        }
    };
    let Running { snapshots, upstream, member_state, rejected, agent, reports, services, keys, replica, clients } =
        running;
    let Daemon { clock, random, .. } = daemon;
    let runner = &handles.runner;
    let sources = match &replica {
        Some((store, _)) => {
            ClockSources::Group { status: store.status(), known: record.peers.iter().map(|peer| peer.node).collect() }
        }
        None => ClockSources::Upstream(upstream.clone()),
    };
    let clock_sync = ClockSync {
        clock: Arc::clone(&daemon.cluster_clock),
        own: mesh.node(),
        sources,
        peers: mesh.peers(),
        links: Arc::clone(&links),
        faults: faults.clone(),
        directory: daemon.data_dir.path().to_owned(),
    };
    clock_sync.spawn(runner);
    if role != NodeRole::Witness {
        daemon.shutdown_target.send_replace(Some(ShutdownTarget {
            name: record.name.clone(),
            agent,
            snapshots: snapshots.clone(),
            volumes: machine_shutdown,
            leases,
        }));
    }
    runner.spawn("set_aside_stores", SetAsideStores { data_dir: Arc::clone(&daemon.data_dir), faults: faults.clone() });
    if quorate_backstop::has_notices() {
        runner.spawn(
            "backstop",
            backstop_faults::NoticePublisher { faults: faults.clone(), snapshots: snapshots.clone() },
        );
    }
    runner.spawn("usage_history", HistorySampler(reports));
    let manager = KubeletPortManager {
        address: mesh.local_address().ip(),
        listen: kubelet::listen(&clients, record, handles),
        snapshots: snapshots.clone(),
        faults: faults.clone(),
        served: kubelet_port,
        open: None,
        seen_setting: None,
    };
    runner.spawn("kubelet_port", manager);
    if runs_pods {
        let arguments = daemon.settings.ingress_arguments.clone();
        let instance = Instance {
            program: format!("{} {}", version(), arguments.join(" ")),
            node: record.name.clone(),
            history: format!("{} {}", record.cluster.cluster_id, record.epoch.number),
        };
        let supervisor = ingress::Supervisor {
            data_dir: daemon.data_dir.path().to_owned(),
            arguments,
            instance,
            snapshots: snapshots.clone(),
            clock: Arc::clone(clock),
            blocked_ports,
            disconnected: disconnected.subscribe(),
            faults: faults.clone(),
            last_failure: None,
            is_idle: false,
        };
        runner.spawn("ingress", supervisor);
    }
    runner.spawn("peer_rejections", mesh::RejectionWatch::new(&mesh, snapshots.clone(), rejected));
    if let Some((store, _)) = &replica {
        mesh::allow_list::spawn(mesh.clone(), Arc::clone(&links), store.clone(), snapshots.clone(), runner);
    }
    let lookup =
        mesh::PeerLookup { mesh: mesh.clone(), links, upstream: upstream.clone(), snapshots: snapshots.clone() };
    runner.spawn("peer_maintenance", lookup);
    let seeds = daemon.settings.peers.clone();
    runner.spawn("seed_probe", mesh::SeedProbe { mesh: mesh.clone(), seeds, upstream: upstream.clone() });
    let discovery = MdnsDiscovery {
        cluster: record.cluster.cluster_id,
        addresses: daemon.addresses.clone(),
        mesh: mesh.clone(),
        upstream: upstream.clone(),
        daemon: None,
    };
    runner.spawn("mdns", discovery);
    // The state must decide whom the mesh admits before that task checks the open connections.
    let is_first = deferred.snapshots.set(snapshots.clone()).is_ok();
    debug_assert!(is_first, "each slot is set exactly once");
    mesh::spawn_address_sync(mesh.clone(), snapshots.clone(), runner);
    let marker = NodeMarker { cluster: record.cluster.cluster_id, name: record.name.clone() };
    let has_engine = role != NodeRole::Witness && daemon.settings.engine != Engine::Simulated;
    if let Err(error) = node_marker::update(&daemon.settings.socket, has_engine.then_some(&marker)) {
        tracing::warn!(%error, "failed to write the node's marker, so only root's commands recognise this machine");
    }
    serve_clients(daemon, record, (clients, listeners), runs_pods, &deferred, handles);
    let is_first = deferred.services.set(services).is_ok();
    debug_assert!(is_first, "each slot is set exactly once");
    let later_start = mesh.newer_incarnation();
    let manager = CredentialManager {
        data_dir: Arc::clone(&daemon.data_dir),
        keys,
        epoch: record.epoch,
        snapshots: snapshots.clone(),
        upstream: upstream.clone(),
        mesh,
        clock: Arc::clone(clock),
        random: Arc::clone(random),
    };
    let credentials = manager.run(runner);
    Ok(StartedNode { replica, snapshots, member_state, later_start, upstream, faults, credentials })
}

/// Binds the ports, and prepares the machine's network and the container runtime.
async fn prepare(
    daemon: &Daemon,
    record: &NodeRecord,
    identity: Identity,
    handles: &ShutdownHandles,
) -> Result<Launch, ApiError> {
    let simulated = daemon.settings.engine == Engine::Simulated;
    if !simulated {
        super::oom_score::protect_daemon();
    }
    let (node, deferred) = (identity.node, DeferredComponents::default());
    let socket = bind(daemon)?;
    let host = match simulated || identity.role == NodeRole::Witness {
        true => None,
        false => Some(Box::pin(HostNetwork::prepare(daemon, record, Arc::clone(&deferred.mesh))).await?),
    };
    let kubelet_dir = if host.is_some() { claim_kubelet_dir(daemon) } else { None };
    let faults = NodeFaults::default();
    let (responder, dns_settings) =
        start_dns(daemon, record, host.as_ref().map(HostNetwork::dns_listen_address), faults.clone(), &handles.runner)?;
    // A witness carries no packets, but it relays for two members that cannot reach each other.
    let packets = (!simulated).then(|| host.as_ref().map_or_else(network::relay_only_sink, HostNetwork::packet_sink));
    let mesh = start_mesh(daemon, record, identity, &deferred, (responder.clone(), packets), handles)?;
    let dns_port = responder.addresses().first().map_or(0, SocketAddr::port);
    let (pod_network, api_service) = host.map(|host| host.finish(&mesh, dns_port)).transpose()?.unzip();
    // Bind before the cluster's services, one of which may use the same port. Early clients wait,
    // as they do over QUIC.
    let listeners = Listeners { socket, https: https::bind(mesh.local_address()), api_service: api_service.flatten() };
    let local = LocalNode {
        node,
        name: record.name.clone(),
        incarnation: record.incarnation,
        addresses: daemon.addresses.clone(),
        version: version(),
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let data_dir = std::path::absolute(daemon.data_dir.path()).map_err(|error| startup_error(&error))?;
    let deps = NodeDeps {
        local,
        settings: record.cluster.clone(),
        links: Arc::new(MeshTransport::new(Arc::clone(&deferred.mesh))),
        runtime: daemon.runtime(record, pod_network.as_ref()),
        docker_writers: daemon.docker_writers(record),
        simulated,
        parallel_starts: if simulated {
            SIMULATED_PARALLEL_STARTS
        } else {
            quorate_agent::Config::parallel_starts(cores)
        },
        kubelet_dir,
        replica_machine: (!simulated).then(|| Arc::new(HostMachine::new(&data_dir)) as _),
        #[cfg(feature = "simulation")]
        volume_model: None,
        operation_host: Arc::new(ChildProcess),
        machine_shutdown: MachineShutdown::default(),
        leases: Arc::default(),
        data_dir: (!simulated).then_some(data_dir),
        verify_incremental: false,
        allowed_unsafe_sysctls: daemon.settings.allowed_unsafe_sysctls.clone(),
        dns: Some((responder, dns_settings)),
        pod_network,
        upgrades: Some(UpgradeSettings {
            installation: Installation::new(daemon.data_dir.path()),
            is_allowed: daemon.settings.allow_upgrades,
            store_format: quorate_raft::STORE_FORMAT,
        }),
        task_registry: handles.runner.registry.clone(),
        faults,
        kubelet_port: watch::Sender::new(None),
        clock: Arc::clone(&daemon.clock),
        random: Arc::clone(&daemon.random),
    };
    Ok(Launch { mesh, deferred, listeners, deps })
}

/// Returns the kubelet directory, unless the node cannot have it. That keeps only pods that need a
/// plugin from running. They and `quorate doctor` report it.
fn claim_kubelet_dir(daemon: &Daemon) -> Option<PathBuf> {
    let directory = &daemon.settings.kubelet_dir;
    let claimed = match daemon.kubelet_dir.get() {
        Some(claimed) => claimed,
        None => match KubeletDir::claim(directory, daemon.data_dir.path()) {
            Ok(claimed) => daemon.kubelet_dir.get_or_init(|| claimed),
            Err(error) => {
                tracing::warn!(%error, ?directory, "failed to claim the kubelet directory, so plugins cannot register");
                return None;
            }
        },
    };
    if let Err(error) = claimed.make_shared() {
        tracing::warn!(%error, ?directory, "failed to make the kubelet directory a shared mount for CSI drivers");
    }
    Some(claimed.path.clone())
}

/// Starts to serve the Unix socket and the HTTPS listeners.
fn serve_clients(
    daemon: &Daemon,
    record: &NodeRecord,
    (clients, listeners): (Clients, Listeners),
    runs_pods: bool,
    deferred: &DeferredComponents,
    handles: &ShutdownHandles,
) {
    let (runner, services) = (handles.runner.clone(), record.cluster.service_range);
    let serve: Box<ServeTcp> = match clients {
        Clients::Api(api, https_server) => {
            unix_socket::spawn(listeners.socket, *api, &runner);
            // Each listener has its own connection pool, so that outside clients cannot evict the connections of pods.
            Box::new(move |listener, frontend| {
                https_server().with_frontend(frontend).spawn("https_server", listener, &runner);
            })
        }
        Clients::Gateway(api) => {
            let LimitedApi { local, links, snapshots, upstream, .. } = LimitedApi::clone(&api);
            let gateway = Gateway::new(local.node, links, snapshots, upstream);
            let is_first = deferred.gateway.set(gateway.clone()).is_ok();
            debug_assert!(is_first, "each slot is set exactly once");
            unix_socket::spawn(listeners.socket, *api, &runner);
            Box::new(move |listener, _| gateway.clone().spawn("https_gateway", listener, services, &runner))
        }
    };
    if let Some(listener) = listeners.https {
        serve(listener, daemon.settings.frontend.clone());
    }
    if let Some(listener) = listeners.api_service {
        serve(listener, None);
    } else if runs_pods {
        let address = api_service_address(services.network());
        let serve = move |listener| serve(listener, None);
        handles.runner.spawn("api_service", api_service::ApiService::new(address, serve));
    }
}

/// Starts the DNS server. Without an address to `listen` on, it serves only DNS over QUIC.
fn start_dns(
    daemon: &Daemon,
    record: &NodeRecord,
    listen: Option<SocketAddr>,
    faults: NodeFaults,
    runner: &Runner,
) -> Result<(Responder, Arc<DnsSettings>), ApiError> {
    let cluster = &record.cluster;
    let (service, pods) = (cluster.service_range, cluster.pod_range);
    let server = cluster.dns_address();
    let settings =
        DnsSettings::new(&cluster.zone, service, pods, server, &record.name).map_err(|error| startup_error(&error))?;
    let settings = Arc::new(settings.with_dual_stack(cluster.dual_stack()));
    let file = Path::new(resolv_conf::RESOLV_CONF);
    let upstreams = resolv_conf::read_nameservers(file);
    let config = quorate_dns::Config {
        settings: Arc::clone(&settings),
        listen: listen.into_iter().collect(),
        published: listen.map(|address| SocketAddr::new(address.ip(), 0)),
        upstreams: upstreams.clone(),
        clients: Vec::new(),
        limits: quorate_dns::Limits::default(),
        task_registry: runner.registry.clone(),
    };
    let responder =
        quorate_dns::server::start(config, &*daemon.random, &runner.tracker, &runner.shutdown).map_err(|error| {
            ApiError::new(Reason::Invalid, NOT_STARTED, chain(&error)).hint(
                "configure any other DNS server that listens on port 53 of all addresses (dnsmasq, bind) to exclude \
             this address",
            )
        })?;
    runner.spawn("resolv_conf", resolv_conf::ResolverFiles::new(file, upstreams, responder.clone(), faults));
    Ok((responder, settings))
}

/// Reverts the network changes made on this machine, after its node has left.
pub(super) async fn clean_up_network(daemon: &Daemon, record: &NodeRecord) {
    if daemon.settings.engine == Engine::Simulated {
        return;
    }
    let originals = daemon.data_dir.path().join(quorate_state::data_dir::ORIGINAL_SYSCTLS);
    let pod_network = network::pod_network(record);
    if let Err(error) = release(&pod_network, &originals, Extent::Node).await {
        tracing::warn!(error = %chain(&error), "failed to remove the rules and routes of the pod network");
    }
}

fn start_mesh(
    daemon: &Daemon,
    record: &NodeRecord,
    identity: Identity,
    deferred: &DeferredComponents,
    (responder, packets): (Responder, Option<Arc<dyn PacketSink>>),
    handles: &ShutdownHandles,
) -> Result<Mesh, ApiError> {
    let Runner { tracker: tasks, shutdown: stop, .. } = &handles.runner;
    let acceptor = Arc::new(StreamAcceptor::new(Arc::clone(&deferred.services)));
    let is_member = identity.role == NodeRole::Member;
    let handlers = Handlers {
        peer: Arc::clone(&acceptor) as _,
        data: Arc::clone(&acceptor) as _,
        client: if is_member { acceptor } else { Arc::new(GatewayHandler(Arc::clone(&deferred.gateway))) },
        doq: (identity.role != NodeRole::Witness).then(|| Arc::new(DoqHandler(responder)) as _),
        packets,
        admission: is_member.then(|| Arc::new(DeferredJoinApprover(Arc::clone(&deferred.approver))) as _),
    };
    let own = OwnRegistration::from_identity(&identity);
    let config = quorate_mesh::Config {
        listen: daemon.settings.listen,
        addresses: daemon.addresses.clone(),
        identity,
        incarnation: record.incarnation,
        epoch: record.epoch,
        build: env!("CARGO_PKG_VERSION").to_owned(),
        link: LinkClass::Lan,
        segmentation_offload: true,
        task_registry: handles.runner.registry.clone(),
    };
    let (clock, random) = (Arc::clone(&daemon.clock), Arc::clone(&daemon.random));
    let peers = record.peers.iter().map(|peer| peer.node).collect();
    let members = Roster { own, peers, snapshots: Arc::clone(&deferred.snapshots) };
    let mesh = Mesh::start(config, handlers, Arc::new(members), clock, random, tasks.clone(), stop.clone()).map_err(
        |error| {
            ApiError::new(Reason::Invalid, NOT_STARTED, chain(&error))
                .hint("check whether another daemon is running, or choose another port with --listen")
        },
    )?;
    for peer in &record.peers {
        mesh.set_recorded_addresses(peer.node, peer.addresses.clone());
    }
    if deferred.mesh.set(mesh.downgrade()).is_err() {
        return Err(fatal_error("the mesh was started twice"));
    }
    Ok(mesh)
}
