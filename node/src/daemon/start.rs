//! Starts a member's node: the port first, then the store, then everything else.
//!
//! Invariant: streams of others are answered only by parts that are whole; until then they wait.

use std::{collections::BTreeSet, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use quorate_dns::{Names, Settings as NameSettings};
use quorate_mesh::{Handlers, Identity, LaterStart, LinkClass, Mesh, WeakMesh};
use quorate_network::proxy::kernel::redirect::PodNetwork;
use quorate_objects::kinds::NODES;
use quorate_proto::{
    error::{Reason, Refusal, chain},
    ids::NodeId,
    rpc::cluster_status::Standing,
};
use quorate_raft::{BALLAST, Config as StoreConfig, Fault, OpenError, Storage, Store, Timing};
use tokio::{
    net::UnixListener,
    sync::{SetOnce, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    BRIDGE, Daemon, Engine, NOT_STARTED,
    cert_renewal::Renewal,
    degraded::stale_epoch::Survivors,
    gave_up,
    initial_state::{adopt, found},
    not_started,
    shutdown::Ending,
};
use crate::{
    daemon::data_dir::Record,
    local::resolv_conf,
    membership::{
        cluster_secrets::Vault,
        join_approval::{Gate, LateGate},
        registration,
    },
    node::{Node, Own, Parts},
    peer::{
        mdns::Lan,
        mesh::{self, MeshLinks, NamesOverQuic, Reception},
        raft_transport::RaftNetwork,
    },
    reconcile_loop::Snapshots,
    server::{
        https::{self, Gateway},
        unix_socket,
    },
    version,
};

/// A store is usually open by then: whoever asks has waited, and gets an answer.
const QUICK: Duration = Duration::from_secs(1);

/// What is needed before it is there: the port accepts streams for parts that still have to be built over it.
#[derive(Default, Clone)]
struct Later {
    mesh: Arc<SetOnce<WeakMesh>>,
    services: Arc<SetOnce<crate::server::Services>>,
    gate: Arc<SetOnce<Gate>>,
    snapshots: Arc<SetOnce<Snapshots>>,
}

/// What runs.
pub(super) struct Started {
    pub(super) store: Store,
    pub(super) snapshots: Snapshots,
    pub(super) standing: watch::Receiver<Standing>,
    pub(super) later: watch::Receiver<Option<LaterStart>>,
    pub(super) survivors: Survivors,
}

/// Why a node does not run.
pub(super) enum NotStarted {
    /// Its store is damaged.
    Damaged(String),
    /// It was told to stop, and its store was not open yet.
    Stopped,
    /// Anything else.
    Refused(Refusal),
}

impl From<Refusal> for NotStarted {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<OpenError> for NotStarted {
    fn from(error: OpenError) -> Self {
        match error {
            error if error.is_damage() => Self::Damaged(chain(&error)),
            OpenError::Newer { .. } => Self::Refused(not_started(&error).hint(
                "its data is whole: start the newer version again; for the way back, see docs/operating/running.md",
            )),
            error => Self::Refused(not_started(&error)),
        }
    }
}

/// Opens the local socket.
pub(super) fn bind(daemon: &Daemon) -> Result<UnixListener, Refusal> {
    unix_socket::bind(&daemon.settings.socket).map_err(|error| {
        let path = daemon.settings.socket.display();
        let hint = match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                "a machine is one node: stop the other daemon, or start this one with --simulated"
            }
            _ => "run it as root, or, with --simulated, choose another --data-dir",
        };
        Refusal::new(Reason::Invalid, NOT_STARTED, format!("the local socket {path} cannot be made: {error}"))
            .hint(hint)
    })
}

/// Tells whoever asks on this machine why this node does nothing.
pub(super) async fn refuse(daemon: &Daemon, refusal: Refusal) {
    match bind(daemon) {
        Ok(listener) => drop(unix_socket::refuse(&listener, refusal).await),
        Err(refusal) => tracing::warn!(because = refusal.because, "nobody can ask this node why"),
    }
}

/// Tells whoever asks on this machine why there is no answer yet, if the store takes long to open. Goes on until it is dropped.
async fn refuse_meanwhile(listener: &UnixListener) -> Refusal {
    tokio::time::sleep(QUICK).await;
    let because = "its node starts, and still reads what it has kept: all of it, if it was not stopped in good order";
    let refusal = Refusal::new(Reason::Unavailable, "the request was not done", because);
    unix_socket::refuse(listener, refusal.hint("the log of the daemon says how far it has come")).await
}

/// Waits until the store is open. Nobody who stops the daemon waits for one that takes long: the next start reads it again.
async fn opened<T>(
    opening: impl Future<Output = Result<T, OpenError>>,
    listener: &UnixListener,
    shutdown: &CancellationToken,
) -> Result<T, NotStarted> {
    let stopped = async {
        shutdown.cancelled().await;
        // One that is open in a moment is closed in good order.
        tokio::time::sleep(QUICK).await;
    };
    tokio::select! {
        biased;
        opened = opening => Ok(opened?),
        refusal = Box::pin(refuse_meanwhile(listener)) => Err(refusal.into()),
        () = stopped => Err(NotStarted::Stopped),
    }
}

/// Starts everything, in order. It goes on to the end also if `shutdown` is cancelled, unless the store takes long to open.
pub(super) async fn start(
    daemon: &Daemon,
    record: &mut Record,
    identity: Identity,
    vault: Vault,
    ending: &Ending,
    shutdown: &CancellationToken,
) -> Result<Started, NotStarted> {
    let Ending { tasks, stop, .. } = ending;
    let simulated = daemon.settings.engine == Engine::Simulated;
    let (node, later) = (identity.node, Later::default());
    let listener = bind(daemon)?;
    let (names, name_settings) = names(daemon, record, simulated, tasks, stop).await?;
    let mesh = mesh(daemon, record, identity.clone(), &later, names.clone(), ending)?;
    // Before the services of the cluster, one of which may ask for the same port. Whoever connects already waits, as over QUIC.
    let tcp = https::bind(mesh.local_address());

    let links = Arc::new(MeshLinks::new(Arc::clone(&later.mesh)));
    let config = StoreConfig { ballast: BALLAST, ..StoreConfig::new(record.cluster.cluster_id, node, Timing::QUICK) };
    let opening = Box::pin(Store::open(
        config,
        Storage::Disk(daemon.home.store()),
        Arc::new(RaftNetwork::new(Arc::clone(&links) as _)),
        Arc::clone(&daemon.random),
        tasks.clone(),
        stop.clone(),
    ));
    let store = opened(opening, &listener, shutdown).await?;
    if ending.store.set(store.clone()).is_err() {
        return Err(gave_up("the store was opened twice").into());
    }
    if !record.has_store {
        record.has_store = true;
        daemon.home.remember(record).map_err(|error| error.refusal(NOT_STARTED))?;
    }
    found(daemon, record, node, &store).await?;
    adopt(daemon, record, node, &store).await?;

    let own = Own {
        node,
        name: record.name.clone(),
        incarnation: record.incarnation,
        addresses: daemon.addresses.clone(),
        version: version(),
    };
    let parts = Parts {
        own,
        settings: record.cluster.clone(),
        vault: vault.clone(),
        store: store.clone(),
        links: Arc::clone(&links) as _,
        runtime: daemon.runtime(record.cluster.cluster_id, &record.name, record.pod_range),
        simulated,
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        names: Some((names, name_settings)),
        carries: (!simulated).then(|| pod_network(record)),
        clock: Arc::clone(&daemon.clock),
        random: Arc::clone(&daemon.random),
    };
    let running = Node::start(parts, tasks, stop).map_err(|error| {
        // What was read may be what is damaged.
        let damage = store.fault().filter(Fault::is_damage);
        damage.map_or_else(|| NotStarted::Refused(not_started(&error)), |fault| NotStarted::Damaged(fault.to_string()))
    })?;
    let renewal = Renewal {
        identity: identity.clone(),
        home: Arc::clone(&daemon.home),
        vault: vault.clone(),
        snapshots: running.snapshots.clone(),
        mesh: mesh.clone(),
        clock: Arc::clone(&daemon.clock),
        random: Arc::clone(&daemon.random),
    };
    tasks.spawn(renewal.keep(stop.clone()));
    tasks.spawn(mesh::keep_refused(mesh.clone(), running.refused.clone(), stop.clone()));
    tasks.spawn(mesh::greet(mesh.clone(), links, store.clone(), running.snapshots.clone(), stop.clone()));
    let places = daemon.settings.peers.clone();
    tasks.spawn(mesh::seek(mesh.clone(), places, store.status(), stop.clone()));
    let (cluster, addresses) = (record.cluster.cluster_id, daemon.addresses.clone());
    let lan = Lan { cluster, addresses, mesh: mesh.clone(), status: store.status() };
    tasks.spawn(lan.keep(stop.clone()));
    let later_start = mesh.later_start();
    let survivors = Survivors::new(&mesh, running.agreed.clone(), Arc::clone(&daemon.random));
    if let Some(tcp) = tcp {
        let (clock, random) = (Arc::clone(&daemon.clock), Arc::clone(&daemon.random));
        let services = record.cluster.service_range;
        let gateway = Gateway::new(mesh.https(), running.services.pods.clone(), services, clock, random);
        tasks.spawn(gateway.serve(tcp, tasks.clone(), stop.clone()));
    }
    tasks.spawn(mesh::keep_addresses(mesh, running.snapshots.clone(), stop.clone()));
    tasks.spawn(unix_socket::serve(listener, running.services.clone(), tasks.clone(), stop.clone()));
    let gate = Gate::new(running.agreed, vault, record.epoch, Arc::clone(&daemon.clock), Arc::clone(&daemon.random));
    let (snapshots, standing) = (running.snapshots.clone(), running.standing);
    let set = [
        later.snapshots.set(running.snapshots).is_ok(),
        later.services.set(running.services).is_ok(),
        later.gate.set(gate).is_ok(),
    ];
    debug_assert!(set.iter().all(|set| *set), "each is set here only, once");
    Ok(Started { store, snapshots, standing, later: later_start, survivors })
}

/// The network of this node's pods. Connections from here to those of other nodes are taken at the address where names are answered, too.
fn pod_network(record: &Record) -> PodNetwork {
    let cluster = &record.cluster;
    let (range, own, through) = (cluster.pod_range, record.pod_range, cluster.dns_address());
    PodNetwork { range, own, services: cluster.service_range, bridge: BRIDGE.to_owned(), through }
}

/// Makes service addresses local to this machine, and answers names on one of them; a simulated node answers over QUIC only.
async fn names(
    daemon: &Daemon,
    record: &Record,
    simulated: bool,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<(Names, Arc<NameSettings>), Refusal> {
    let cluster = &record.cluster;
    let (service, pods) = (cluster.service_range, cluster.pod_range);
    let server = cluster.dns_address();
    let settings =
        NameSettings::new(&cluster.zone, service, pods, server, &record.name).map_err(|error| not_started(&error))?;
    let settings = Arc::new(settings);
    let listen = if simulated {
        Vec::new()
    } else {
        quorate_network::proxy::kernel::local_route::add(service).await.map_err(|error| error.refusal())?;
        vec![SocketAddr::new(server.into(), 53)]
    };
    let file = Path::new(resolv_conf::FILE);
    let upstreams = resolv_conf::named(file);
    let config = quorate_dns::Config {
        settings: Arc::clone(&settings),
        listen,
        upstreams: upstreams.clone(),
        clients: Vec::new(),
        limits: quorate_dns::Limits::default(),
    };
    let names = Names::start(config, &*daemon.random, tasks, stop).map_err(|error| {
        Refusal::new(Reason::Invalid, NOT_STARTED, chain(&error))
            .hint("another DNS server on port 53 of every address (dnsmasq, bind) must be told to leave this one alone")
    })?;
    tasks.spawn(resolv_conf::keep(file, upstreams, names.clone(), stop.clone()));
    Ok((names, settings))
}

/// Takes back what was changed of this machine's network for its node, which has left.
pub(super) async fn give_back(daemon: &Daemon, record: &Record) {
    if daemon.settings.engine == Engine::Simulated {
        return;
    }
    if let Err(error) = quorate_network::proxy::kernel::redirect::release(record.cluster.pod_range).await {
        tracing::warn!(error = %chain(&error), "connections to pods of other nodes are still captured");
    }
    if let Err(error) = quorate_network::proxy::kernel::local_route::remove(record.cluster.service_range).await {
        tracing::warn!(error = %chain(&error), "service addresses are still local to this machine");
    }
}

fn mesh(
    daemon: &Daemon,
    record: &Record,
    identity: Identity,
    later: &Later,
    names: Names,
    ending: &Ending,
) -> Result<Mesh, Refusal> {
    let Ending { tasks, stop, port, .. } = ending;
    let reception = Arc::new(Reception::new(Arc::clone(&later.services)));
    let handlers = Handlers {
        peer: Arc::clone(&reception) as _,
        data: Arc::clone(&reception) as _,
        client: reception,
        doq: Some(Arc::new(NamesOverQuic(names))),
        admission: Some(Arc::new(LateGate(Arc::clone(&later.gate)))),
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
    let members = members(&record.name, record.peers.iter().map(|peer| peer.node).collect(), &later.snapshots);
    let mesh = Mesh::start(config, handlers, Arc::new(members), clock, random, tasks.clone(), stop.clone()).map_err(
        |error| {
            Refusal::new(Reason::Invalid, NOT_STARTED, chain(&error))
                .hint("is another daemon running? else choose another port with --listen")
        },
    )?;
    for peer in &record.peers {
        mesh.introduce(peer.node, peer.addresses.clone());
    }
    if port.set(mesh.port()).is_err() || later.mesh.set(mesh.downgrade()).is_err() {
        return Err(gave_up("the mesh was started twice"));
    }
    Ok(mesh)
}

/// Who is a member: whoever has a node object; until this node has its own, whoever was there when it joined.
fn members(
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
        rpc::{Answer, Request},
    };
    use tokio::net::UnixStream;

    use super::*;
    use crate::peer;

    #[tokio::test(start_paused = true)]
    async fn whoever_asks_while_the_store_takes_long_to_open_is_told_so() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        let listener = unix_socket::bind(&path).unwrap();
        let asked = async {
            let mut stream = UnixStream::connect(&path).await.unwrap();
            peer::send(&mut stream, &Request::Endpoints, cap::API).await.unwrap();
            peer::receive::<Answer>(&mut stream, cap::API).await.unwrap()
        };
        let answer = tokio::select! {
            answer = asked => answer,
            refusal = refuse_meanwhile(&listener) => panic!("it ended: {refusal}"),
        };
        let told = |refusal: &Refusal| refusal.because.contains("still reads what it has kept");
        assert!(matches!(&answer, Answer::Refused(refusal) if told(refusal)), "{answer:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_stops_the_daemon_does_not_wait_for_a_store_that_takes_long_to_open() {
        let directory = tempfile::tempdir().unwrap();
        let listener = unix_socket::bind(&directory.path().join("api.sock")).unwrap();
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        let quick = async {
            tokio::time::sleep(QUICK / 2).await;
            Ok("open")
        };
        assert!(matches!(opened(quick, &listener, &shutdown).await, Ok("open")), "it is to be closed");
        let slow = std::future::pending::<Result<(), OpenError>>();
        assert!(matches!(opened(slow, &listener, &shutdown).await, Err(NotStarted::Stopped)));
    }

    #[test]
    fn nobody_is_told_to_set_a_store_aside_that_only_a_newer_version_can_read() {
        let source = std::io::Error::new(std::io::ErrorKind::Unsupported, "its format is 9");
        let newer = OpenError::Newer { path: "/data/store".into(), source };
        let NotStarted::Refused(refusal) = NotStarted::from(newer) else { panic!("it is not damaged") };
        assert!(refusal.because.ends_with("run that version: its format is 9"), "{refusal}");
        assert!(refusal.hint.is_some_and(|hint| hint.starts_with("its data is whole")));
    }
}
