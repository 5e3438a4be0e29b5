//! Node startup: opens the port, then the store, then everything else.
//!
//! Invariant: incoming streams wait until the component that serves them is fully initialised.

use std::{collections::BTreeSet, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use quorate_dns::{Responder, Settings as DnsSettings};
use quorate_mesh::{Handlers, Identity, LinkClass, Mesh, NewerIncarnation, PacketSink, WeakMesh};
use quorate_objects::{identity::api_service_address, kinds::NODES};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    ids::NodeId,
    rpc::cluster_status::MemberState,
};
use quorate_raft::{BALLAST, Config as StoreConfig, Fault, OpenError, Storage, Store, Timing};
use tokio::{
    net::UnixListener,
    sync::{SetOnce, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    Daemon, Engine, NOT_STARTED,
    cert_renewal::CertRenewal,
    degraded::stale_epoch::EpochMonitor,
    fatal_error,
    initial_state::{bootstrap_store, clean_up_former_members},
    network::{self, HostNetwork},
    serving_certificate::ServingCertificate,
    shutdown::ShutdownHandles,
    startup_error,
};
use crate::{
    cache::Snapshots,
    data_dir::NodeRecord,
    local::{LocalNode, ingress, resolv_conf},
    membership::{
        cluster_secrets::SecretSealer,
        join_approval::{DeferredJoinApprover, JoinApprover},
        registration,
    },
    node::{Node, NodeDeps},
    peer::{
        mdns::MdnsDiscovery,
        mesh::{self, MeshTransport},
        raft_transport::RaftNetwork,
    },
    recovery::volume_adoption,
    server::{
        api_service,
        audit_log::AuditLog,
        https::{self, HttpsServer},
        quic::{DoqHandler, StreamAcceptor},
        unix_socket,
    },
    task, version,
};

/// Time within which a store usually opens. Local requests wait this long before they are rejected.
const OPEN_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A simulated container start only waits, so the number of cores does not limit the concurrency.
const SIMULATED_PARALLEL_STARTS: usize = 256;

/// Slots for components that are created later. The port accepts streams for components that are
/// themselves built on it.
#[derive(Default, Clone)]
struct DeferredComponents {
    mesh: Arc<SetOnce<WeakMesh>>,
    services: Arc<SetOnce<crate::server::Services>>,
    approver: Arc<SetOnce<JoinApprover>>,
    snapshots: Arc<SetOnce<Snapshots>>,
}

/// Handles to a started node.
pub(super) struct StartedNode {
    pub(super) store: Store,
    pub(super) snapshots: Snapshots,
    pub(super) member_state: watch::Receiver<MemberState>,
    pub(super) later_start: watch::Receiver<Option<NewerIncarnation>>,
    pub(super) epoch_monitor: EpochMonitor,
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

impl From<OpenError> for LaunchError {
    fn from(error: OpenError) -> Self {
        match error {
            error if error.is_corruption() => Self::Corrupt(chain(&error)),
            OpenError::NewerFormat { .. } => Self::Failed(startup_error(&error).hint(
                "the data is intact: start the newer version again; to downgrade, see docs/operating/upgrades.md",
            )),
            error => Self::Failed(startup_error(&error)),
        }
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

/// Rejects local requests with an explanation while the store is slow to open. Runs until it is
/// dropped.
async fn reject_while_opening(listener: &UnixListener) -> ApiError {
    tokio::time::sleep(OPEN_GRACE_PERIOD).await;
    let because = "the node is starting and still opening its store; after an unclean shutdown it verifies all data \
        first";
    let error = ApiError::new(Reason::Unavailable, "failed to handle the request", because);
    unix_socket::reject_all(listener, error.hint("see the daemon log for progress")).await
}

/// Waits until the store is open. Shutdown does not wait for a slow open, because the next start
/// reads the store again.
async fn wait_for_store<T>(
    opening: impl Future<Output = Result<T, OpenError>>,
    listener: &UnixListener,
    shutdown: &CancellationToken,
) -> Result<T, LaunchError> {
    let stopped = async {
        shutdown.cancelled().await;
        // Wait briefly, so that a store that is almost open can be closed cleanly.
        tokio::time::sleep(OPEN_GRACE_PERIOD).await;
    };
    tokio::select! {
        biased;
        opened = opening => Ok(opened?),
        error = Box::pin(reject_while_opening(listener)) => Err(error.into()),
        () = stopped => Err(LaunchError::Stopped),
    }
}

/// Starts all components in order. Runs to completion even if `shutdown` is cancelled, unless the
/// store is slow to open.
pub(super) async fn start(
    daemon: &Daemon,
    record: &mut NodeRecord,
    identity: Identity,
    sealer: SecretSealer,
    handles: &ShutdownHandles,
    shutdown: &CancellationToken,
) -> Result<StartedNode, LaunchError> {
    let ShutdownHandles { tasks, stop, .. } = handles;
    let simulated = daemon.settings.engine == Engine::Simulated;
    if !simulated {
        super::oom_score::protect_daemon();
    }
    let (node, deferred) = (identity.node, DeferredComponents::default());
    let listener = bind(daemon)?;
    let host = match simulated {
        true => None,
        false => Some(Box::pin(HostNetwork::prepare(daemon, record, Arc::clone(&deferred.mesh))).await?),
    };
    let (responder, dns_settings) =
        start_dns(daemon, record, host.as_ref().map(HostNetwork::dns_listen_address), tasks, stop)?;
    let packets = host.as_ref().map(HostNetwork::packet_sink);
    let mesh = start_mesh(daemon, record, identity.clone(), &deferred, (responder.clone(), packets), handles)?;
    let dns_port = responder.addresses().first().map_or(0, SocketAddr::port);
    let (pod_network, api_listener) = host.map(|host| host.finish(&mesh, dns_port)).transpose()?.unzip();
    // Bind before the cluster's services, one of which may use the same port. Early clients wait,
    // as they do over QUIC.
    let tcp = https::bind(mesh.local_address());

    let links = Arc::new(MeshTransport::new(Arc::clone(&deferred.mesh)));
    let config = StoreConfig { ballast: BALLAST, ..StoreConfig::new(record.cluster.cluster_id, node, Timing::QUICK) };
    let opening = Box::pin(Store::open(
        config,
        Storage::Disk(daemon.data_dir.store()),
        Arc::new(RaftNetwork::new(Arc::clone(&links) as _)),
        Arc::clone(&daemon.random),
        tasks.clone(),
        stop.clone(),
    ));
    let store = wait_for_store(opening, &listener, shutdown).await?;
    if handles.store.set(store.clone()).is_err() {
        return Err(fatal_error("the store was opened twice").into());
    }
    if !record.has_store {
        record.has_store = true;
        daemon.data_dir.save_record(record).map_err(|error| error.to_api_error(NOT_STARTED))?;
    }
    bootstrap_store(daemon, record, node, &store).await?;
    clean_up_former_members(daemon, record, node, &store).await?;

    let local = LocalNode {
        node,
        name: record.name.clone(),
        incarnation: record.incarnation,
        addresses: daemon.addresses.clone(),
        version: version(),
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let deps = NodeDeps {
        local,
        settings: record.cluster.clone(),
        sealer: sealer.clone(),
        store: store.clone(),
        links: Arc::clone(&links) as _,
        runtime: daemon.runtime(record.cluster.cluster_id, &record.name, record.pod_range, pod_network.as_ref()),
        simulated,
        parallel_starts: if simulated {
            SIMULATED_PARALLEL_STARTS
        } else {
            quorate_agent::Config::parallel_starts(cores)
        },
        verify_incremental: false,
        dns: Some((responder, dns_settings)),
        pod_network,
        clock: Arc::clone(&daemon.clock),
        random: Arc::clone(&daemon.random),
    };
    let running = Node::start(deps, tasks, stop).map_err(|error| {
        // The failure may come from reading corrupt data.
        let corruption = store.fault().filter(Fault::is_data_loss);
        corruption
            .map_or_else(|| LaunchError::Failed(startup_error(&error)), |fault| LaunchError::Corrupt(fault.to_string()))
    })?;
    daemon.shutdown_target.send_replace(Some(super::node_shutdown::ShutdownTarget {
        name: record.name.clone(),
        agent: Arc::clone(&running.agent),
        snapshots: running.snapshots.clone(),
    }));
    let renewal = CertRenewal {
        identity: identity.clone(),
        data_dir: Arc::clone(&daemon.data_dir),
        sealer: sealer.clone(),
        snapshots: running.snapshots.clone(),
        mesh: mesh.clone(),
        clock: Arc::clone(&daemon.clock),
        random: Arc::clone(&daemon.random),
    };
    if !simulated {
        let (name, snapshots) = (record.name.clone(), running.snapshots.clone());
        let (clock, random) = (Arc::clone(&daemon.clock), Arc::clone(&daemon.random));
        task::spawn(tasks, "ingress", ingress::run(name, snapshots, clock, random, stop.clone()));
    }
    task::spawn(tasks, "usage_history", running.services.reports.clone().record_history(stop.clone()));
    task::spawn(tasks, "cert_renewal", renewal.run(stop.clone()));
    task::spawn(tasks, "peer_rejections", mesh::watch_rejections(mesh.clone(), running.rejected.clone(), stop.clone()));
    task::spawn(
        tasks,
        "peer_maintenance",
        mesh::maintain_peers(mesh.clone(), links, store.clone(), running.snapshots.clone(), stop.clone()),
    );
    let seed_peers = daemon.settings.peers.clone();
    task::spawn(tasks, "seed_probe", mesh::probe_seeds(mesh.clone(), seed_peers, store.status(), stop.clone()));
    let (cluster, addresses) = (record.cluster.cluster_id, daemon.addresses.clone());
    let mdns = MdnsDiscovery { cluster, addresses, mesh: mesh.clone(), status: store.status() };
    task::spawn(tasks, "mdns", mdns.run(stop.clone()));
    let (data_dir, random) = (daemon.data_dir.path().to_owned(), Arc::clone(&daemon.random));
    let adoption = volume_adoption::run(node, data_dir, running.objects.clone(), random, stop.clone());
    task::spawn(tasks, "volume_adoption", adoption);
    let later_start = mesh.newer_incarnation();
    let epoch_monitor = EpochMonitor::new(&mesh, running.objects.clone(), Arc::clone(&daemon.random));
    let (audit_log, audit_writer) = AuditLog::new(daemon.data_dir.path().join("audit"), stop.clone());
    running.services.api.access().enable_audit(Arc::new(audit_log));
    task::spawn(tasks, "audit_log", audit_writer);
    let (tls, services) = (mesh.https(), record.cluster.service_range);
    let certificate = ServingCertificate::new(daemon, record, tls.clone(), sealer.clone(), running.snapshots.clone());
    task::spawn(tasks, "serving_certificate", certificate.run(stop.clone()));
    // Each listener has its own limits, so that outside clients cannot use up the connections of pods.
    let https_server = || {
        let (clock, random) = (Arc::clone(&daemon.clock), Arc::clone(&daemon.random));
        HttpsServer::new(tls.clone(), running.services.pods.clone(), services, clock, random)
    };
    if let Some(listener) = api_listener.flatten() {
        task::spawn(tasks, "api_service", https_server().serve(listener, tasks.clone(), stop.clone()));
    } else if !simulated {
        let address = api_service_address(services.network());
        task::spawn(tasks, "api_service", api_service::run(address, https_server(), tasks.clone(), stop.clone()));
    }
    if let Some(tcp) = tcp {
        let server = https_server().with_frontend(daemon.settings.frontend.clone());
        task::spawn(tasks, "https_server", server.serve(tcp, tasks.clone(), stop.clone()));
    }
    task::spawn(tasks, "peer_addresses", mesh::sync_addresses(mesh, running.snapshots.clone(), stop.clone()));
    task::spawn(
        tasks,
        "unix_socket_server",
        unix_socket::serve(listener, running.services.clone(), tasks.clone(), stop.clone()),
    );
    let approver = JoinApprover::new(
        Arc::new(running.objects),
        sealer,
        record.epoch,
        Arc::clone(&daemon.clock),
        Arc::clone(&daemon.random),
    );
    let (snapshots, member_state) = (running.snapshots.clone(), running.member_state);
    let set = [
        deferred.snapshots.set(running.snapshots).is_ok(),
        deferred.services.set(running.services).is_ok(),
        deferred.approver.set(approver).is_ok(),
    ];
    debug_assert!(set.iter().all(|set| *set), "each slot is set exactly once");
    Ok(StartedNode { store, snapshots, member_state, later_start, epoch_monitor })
}

/// Starts the DNS server. Without an address to `listen` on, it serves only DNS over QUIC.
fn start_dns(
    daemon: &Daemon,
    record: &NodeRecord,
    listen: Option<SocketAddr>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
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
        upstreams: upstreams.clone(),
        clients: Vec::new(),
        limits: quorate_dns::Limits::default(),
    };
    let responder = quorate_dns::server::start(config, &*daemon.random, tasks, stop).map_err(|error| {
        ApiError::new(Reason::Invalid, NOT_STARTED, chain(&error)).hint(
            "configure any other DNS server that listens on port 53 of all addresses (dnsmasq, bind) to exclude \
             this address",
        )
    })?;
    task::spawn(tasks, "resolv_conf", resolv_conf::run(file, upstreams, responder.clone(), stop.clone()));
    Ok((responder, settings))
}

/// Reverts the network changes made on this machine, after its node has left.
pub(super) async fn clean_up_network(daemon: &Daemon, record: &NodeRecord) {
    if daemon.settings.engine == Engine::Simulated {
        return;
    }
    let cluster = &record.cluster;
    if let Err(error) = network::release(cluster.pod_range, cluster.service_range, cluster.dual_stack()).await {
        tracing::warn!(error = %chain(&*error), "failed to remove the rules and routes of the pod network");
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
    let ShutdownHandles { tasks, stop, port, .. } = handles;
    let acceptor = Arc::new(StreamAcceptor::new(Arc::clone(&deferred.services)));
    let handlers = Handlers {
        peer: Arc::clone(&acceptor) as _,
        data: Arc::clone(&acceptor) as _,
        client: acceptor,
        doq: Some(Arc::new(DoqHandler(responder))),
        packets,
        admission: Some(Arc::new(DeferredJoinApprover(Arc::clone(&deferred.approver)))),
    };
    let config = quorate_mesh::Config {
        listen: daemon.settings.listen,
        addresses: daemon.addresses.clone(),
        identity,
        incarnation: record.incarnation,
        epoch: record.epoch,
        build: env!("CARGO_PKG_VERSION").to_owned(),
        link: LinkClass::Lan,
        segmentation_offload: true,
    };
    let (clock, random) = (Arc::clone(&daemon.clock), Arc::clone(&daemon.random));
    let members =
        membership_check(&record.name, record.peers.iter().map(|peer| peer.node).collect(), &deferred.snapshots);
    let mesh = Mesh::start(config, handlers, Arc::new(members), clock, random, tasks.clone(), stop.clone()).map_err(
        |error| {
            ApiError::new(Reason::Invalid, NOT_STARTED, chain(&error))
                .hint("check whether another daemon is running, or choose another port with --listen")
        },
    )?;
    for peer in &record.peers {
        mesh.set_recorded_addresses(peer.node, peer.addresses.clone());
    }
    if port.set(mesh.port()).is_err() || deferred.mesh.set(mesh.downgrade()).is_err() {
        return Err(fatal_error("the mesh was started twice"));
    }
    Ok(mesh)
}

/// Returns the membership predicate: a node is a member if it has a Node object. Until this node
/// has its own, the peers from its join count instead.
fn membership_check(
    name: &str,
    peers: BTreeSet<NodeId>,
    snapshots: &Arc<SetOnce<Snapshots>>,
) -> impl Fn(NodeId) -> bool + Send + Sync + 'static {
    let (name, snapshots) = (name.to_owned(), Arc::clone(snapshots));
    move |node| {
        let snapshot = snapshots.get().map(|snapshots| Arc::clone(&snapshots.borrow()));
        match snapshot.filter(|snapshot| snapshot.find(&NODES, None, &name).is_some()) {
            Some(snapshot) => registration::name_of(&snapshot, node).is_some(),
            None => peers.contains(&node),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{
        codec::cap,
        rpc::{Request, Response},
    };
    use tokio::net::UnixStream;

    use super::*;
    use crate::peer;

    #[tokio::test(start_paused = true)]
    async fn requests_are_rejected_while_store_opens_slowly() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        let listener = unix_socket::bind(&path).unwrap();
        let request = async {
            let mut stream = UnixStream::connect(&path).await.unwrap();
            peer::send(&mut stream, &Request::Endpoints, cap::API).await.unwrap();
            peer::receive::<Response>(&mut stream, cap::API).await.unwrap()
        };
        let response = tokio::select! {
            response = request => response,
            error = reject_while_opening(&listener) => panic!("the rejection loop exited: {error}"),
        };
        let is_expected = |error: &ApiError| error.because.contains("still opening its store");
        assert!(matches!(&response, Response::Error(error) if is_expected(error)), "{response:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_does_not_wait_for_slow_store_open() {
        let directory = tempfile::tempdir().unwrap();
        let listener = unix_socket::bind(&directory.path().join("api.sock")).unwrap();
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        let quick = async {
            tokio::time::sleep(OPEN_GRACE_PERIOD / 2).await;
            Ok("open")
        };
        assert!(
            matches!(wait_for_store(quick, &listener, &shutdown).await, Ok("open")),
            "a store that opens quickly must be returned so that it is closed"
        );
        let slow = std::future::pending::<Result<(), OpenError>>();
        assert!(matches!(wait_for_store(slow, &listener, &shutdown).await, Err(LaunchError::Stopped)));
    }

    #[test]
    fn newer_store_format_is_not_reported_as_corruption() {
        let source = std::io::Error::new(std::io::ErrorKind::Unsupported, "data format 9 is not supported");
        let newer = OpenError::NewerFormat { path: "/data/store".into(), source };
        let LaunchError::Failed(error) = LaunchError::from(newer) else {
            panic!("a newer format must not be reported as corruption")
        };
        assert!(error.because.ends_with("run that version: data format 9 is not supported"), "{error}");
        assert!(error.hint.is_some_and(|hint| hint.starts_with("the data is intact")));
    }
}
