//! The main loop of the proxy's process, from its first routes to its last request.
//!
//! The calling thread updates the routing table and the listeners, and the runtime's workers serve
//! the traffic, so a table rebuild delays no request. The loop has one peer at a time, and the newest
//! connection wins.
//!
//! Invariant: the routes change only to a state that a daemon has committed whole.

mod host_ports;
mod listeners;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, future::pending, io, mem, os::unix::net, path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::BytesMut;
use quorate_objects::{
    backstop::{self, Component},
    snapshot::Snapshot,
    unserved::FailingHost,
};
use quorate_proto::{
    clock::{Clock as _, Instant},
    kv::txn::Change,
    random::Random,
};
use tokio::{
    net::UnixStream,
    runtime::Builder,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::task::TaskTracker;

use self::listeners::Listeners;
use crate::{
    listener::Server,
    metrics,
    outcomes::ProbeSlots,
    process::{
        DaemonClock, Directory, Greeting, ObjectChange, ProxyStatus,
        directory::ControlSocket,
        handover::{self, Predecessor},
        protocol::{Channel, FeedMessage, Report, Request, decode, encode, to_json},
    },
    proxy::Proxy,
    router::Router,
    spool::Spool,
    tls::Tls,
    upstream::Dialer,
};

/// Maximum time for which a connection may be idle, or a request header incomplete. Upgraded connections, such as
/// WebSockets, have no idle timeout.
/// Manual: limits/ingress; value: One to three periods of {IDLE_TIMEOUT}
///
/// Idle connections to backends are closed with the same period.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the proxy checks its control socket and retries blocked ports.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the proxy accepts connections without a daemon. Its routes age meanwhile, and a
/// load balancer in front should notice that the node is down.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for requests in progress to finish once the proxy no longer listens.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
/// The same, if the proxy was told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a predecessor to pass its sockets. The daemon waits longer for the first report.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of threads that resolve external names, hash passwords and spool uploads.
const MAX_BLOCKING_THREADS: usize = 16;

/// The settings and dependencies of the proxy.
pub struct Config {
    /// The path of the proxy's [`Directory`].
    pub directory: PathBuf,
    /// The number of threads that serve traffic, which must be positive.
    pub workers: usize,
    /// The maximum number of client connections, and also of requests in progress.
    pub max_connections: usize,
    /// The TLS implementation.
    pub tls: Arc<dyn Tls>,
    /// Time source.
    pub clock: Arc<DaemonClock>,
    /// Source of request IDs.
    pub random: Arc<dyn Random>,
}

/// Serves the built-in class, and blocks until the proxy has been stopped, replaced or abandoned.
/// `daemon` is the connection to the daemon that has started it.
///
/// # Errors
/// Fails if the threads or the control socket cannot be created.
pub fn serve(config: Config, daemon: net::UnixStream) -> io::Result<()> {
    let mut builder = Builder::new_multi_thread();
    builder.thread_name("ingress").worker_threads(config.workers).max_blocking_threads(MAX_BLOCKING_THREADS);
    // In FIFO order, a worker takes all ready requests through one step before the next. Peers then
    // receive bursts and wake less often, which saves an eighth of the time in the kernel.
    #[cfg(tokio_unstable)]
    builder.disable_lifo_slot();
    let runtime = builder.enable_all().build()?;
    let result = runtime.block_on(async move {
        daemon.set_nonblocking(true)?;
        let mut controller = Controller::new(config)?;
        match Box::pin(controller.run(UnixStream::from_std(daemon)?)).await {
            // The daemon hangs up if the last Ingress is deleted before the proxy has its first routes.
            Err(error) if is_disconnection(&error) => tracing::debug!(%error, "the Ingress proxy is no longer needed"),
            ended => ended?,
        }
        controller.drain().await;
        Ok::<_, io::Error>(())
    });
    runtime.shutdown_background();
    result
}

fn is_disconnection(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

struct Controller {
    directory: Directory,
    clock: Arc<DaemonClock>,
    server: Arc<Server>,
    router: Router,
    /// Whether safe mode has kept the router from its last update.
    is_paused: bool,
    /// Whether the router left out an object at the last commit.
    has_skipped: bool,
    /// The nodes that the daemon cannot reach.
    disconnected: BTreeSet<String>,
    failing_hosts: Vec<FailingHost>,
    listeners: Listeners,
    /// `None` until the proxy has its first routes.
    control: Option<ControlSocket>,
    greeting: Greeting,
    last_contact: Instant,
}

/// A connection from a daemon or a successor.
struct Peer {
    channel: Channel,
    /// The state that a daemon is sending. `None` until it has asked for a feed.
    pending: Option<Snapshot>,
    /// Whether `pending` differs from the state in use.
    has_changes: bool,
}

impl Controller {
    fn new(config: Config) -> io::Result<Self> {
        let Config { directory, max_connections, tls, clock, random, .. } = config;
        let dialer = Dialer {
            tls,
            clock: Arc::clone(&clock) as _,
            tasks: TaskTracker::new(),
            snapshot: ArcSwap::default(),
            keep_alive_seconds: quorate_routing::network_settings::MAX_KEEP_ALIVE_SECONDS.into(),
        };
        let opened = Directory::open(&directory)?;
        let proxy = Proxy::new(dialer, max_connections, Spool::new(directory.clone()), &*random);
        Ok(Self {
            directory: opened,
            last_contact: clock.now(),
            clock,
            server: Arc::new(Server::new(proxy, max_connections, IDLE_TIMEOUT)),
            router: Router::default(),
            is_paused: false,
            has_skipped: false,
            disconnected: BTreeSet::new(),
            failing_hosts: Vec::new(),
            listeners: Listeners::new(directory),
            control: None,
            greeting: Greeting::default(),
        })
    }

    /// Runs for as long as the proxy is to accept connections.
    async fn run(&mut self, daemon: UnixStream) -> io::Result<()> {
        let mut peer = Some(self.greet(daemon).await?);
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sweeps = interval(IDLE_TIMEOUT);
        sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                stream = accept(self.control.as_ref()) => match self.greet(stream).await {
                    Ok(greeted) => peer = Some(greeted),
                    Err(error) => tracing::debug!(%error, "failed to greet a peer of the Ingress proxy"),
                },
                frame = next_frame(peer.as_mut()) => {
                    let Some(current) = &mut peer else { continue };
                    let Err(error) = self.handle(current, frame).await else { continue };
                    if self.control.is_none() {
                        // No other daemon could ever reach this proxy.
                        return Err(error);
                    }
                    tracing::debug!(%error, "a peer of the Ingress proxy has gone");
                    peer = None;
                }
                _ = checks.tick() => {
                    self.judge_hosts();
                    self.listeners.reconcile(&self.router.ports, Vec::new(), &self.server).await;
                }
                _ = sweeps.tick() => self.close_idle(),
            }
            if self.control.as_ref().is_some_and(|control| !self.directory.has_own(control)) {
                return Ok(());
            }
            if self.clock.now().since(self.last_contact) >= DAEMON_TIMEOUT {
                tracing::warn!(timeout = ?DAEMON_TIMEOUT, "the Ingress proxy is stopping, because it has no daemon");
                return Ok(());
            }
        }
    }

    async fn greet(&mut self, stream: UnixStream) -> io::Result<Peer> {
        self.last_contact = self.clock.now();
        let mut channel = Channel::new(stream);
        channel.send(to_json(&self.greeting)?).await?;
        Ok(Peer { channel, pending: None, has_changes: true })
    }

    async fn handle(&mut self, peer: &mut Peer, frame: io::Result<BytesMut>) -> io::Result<()> {
        let frame = frame?;
        self.last_contact = self.clock.now();
        let Some(pending) = &mut peer.pending else {
            match serde_json::from_slice::<Request>(&frame)? {
                Request::Feed(instance) => {
                    self.greeting.instance = instance;
                    peer.pending = Some(Snapshot::default());
                }
                Request::Handover => handover::respond(peer.channel.stream(), &self.listeners.sockets()).await?,
            }
            return Ok(());
        };
        match decode::<FeedMessage>(&frame)? {
            FeedMessage::Change(ObjectChange { key, value }) => {
                peer.has_changes = true;
                let change = Change { revision: pending.revision(), key, now: value };
                // One unreadable object must not freeze all routes.
                if let Err(error) = pending.apply(&change) {
                    tracing::error!(%error, "the Ingress proxy ignores an object");
                    pending.replace(&change.key, None);
                }
                Ok(())
            }
            FeedMessage::Disconnected(nodes) => {
                peer.has_changes = true;
                self.disconnected = nodes;
                Ok(())
            }
            FeedMessage::Commit { revision, wall_millis } => {
                self.clock.set_wall(wall_millis);
                let skips = backstop::notices(pending).skipped.is_some();
                let is_retry = mem::replace(&mut self.has_skipped, skips) && !skips;
                if is_retry {
                    // It remembers its result for each object.
                    self.router = Router::default();
                }
                if mem::take(&mut peer.has_changes) || self.is_paused || is_retry {
                    pending.advance(revision);
                    self.apply(pending).await?;
                }
                let status = ProxyStatus {
                    blocked_ports: self.listeners.blocked_ports(),
                    notices: backstop::notices(pending),
                    failing_hosts: self.failing_hosts.clone(),
                };
                let report = Report { status, counts: metrics::take() };
                peer.channel.send(encode(&report)?).await
            }
        }
    }

    /// Puts a state to use. With the first one, this proxy takes the place of its predecessor.
    async fn apply(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        let proxy = &self.server.proxy;
        proxy.dialer.snapshot.store(Arc::new(snapshot.clone()));
        self.router.set_disconnected(&self.disconnected);
        let update = || self.router.update(snapshot, &self.greeting.instance.node, &*proxy.dialer.tls);
        self.is_paused = backstop::run_pass(Component::IngressTable, update).is_none();
        let keep_alive_seconds = self.router.table.settings.ingress_keep_alive_seconds;
        proxy.dialer.keep_alive_seconds.store(keep_alive_seconds, std::sync::atomic::Ordering::Relaxed);
        proxy.table.store(Arc::clone(&self.router.table));
        self.greeting.revision = snapshot.revision();

        let mut inherited = Vec::new();
        if self.control.is_none() {
            let predecessor = self.find_predecessor().await;
            self.control = Some(self.directory.bind()?);
            if let Some(Predecessor { listeners, connection }) = predecessor {
                inherited = listeners;
                drop(connection);
            }
        }
        self.listeners.reconcile(&self.router.ports, inherited, &self.server).await;
        Ok(())
    }

    async fn find_predecessor(&self) -> Option<Predecessor> {
        let requested = timeout(HANDOVER_TIMEOUT, handover::request(&self.directory)).await;
        requested.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to take over the previous Ingress proxy's sockets; binding new ones");
            None
        })
    }

    /// Finds the hosts whose requests fail, and probes the suspects.
    fn judge_hosts(&mut self) {
        self.failing_hosts.clear();
        let now = self.clock.now();
        let mut probes = ProbeSlots::new(&self.router.table.outcomes);
        for ((ingress, host), outcomes) in &self.router.table.outcomes {
            if let Some(probe) = probes.advance(ingress, outcomes, now) {
                let (outcomes, server) = (Arc::clone(outcomes), Arc::clone(&self.server));
                self.server.proxy.dialer.tasks.spawn(async move {
                    server.draining.run_until_cancelled(outcomes.probe(probe, &server.proxy.dialer)).await;
                });
            }
            if let Some(((namespace, name), since)) = ingress.split_once('/').zip(outcomes.failing_since()) {
                let (namespace, ingress) = (namespace.to_owned(), name.to_owned());
                self.failing_hosts.push(FailingHost {
                    namespace,
                    ingress,
                    host: host.clone(),
                    since: Some(since.as_second()),
                });
            }
        }
    }

    fn close_idle(&self) {
        self.router.table.backends.values().for_each(|backend| backend.close_idle());
    }

    /// Stops listening, and waits for the requests in progress. The routes stay, because a request may
    /// still arrive on an open connection.
    async fn drain(&mut self) {
        self.listeners.reconcile(&BTreeSet::new(), Vec::new(), &self.server).await;
        self.server.draining.cancel();
        // A daemon that starts meanwhile must find no proxy, rather than one that seems to hang.
        self.control = None;
        let tasks = &self.server.proxy.dialer.tasks;
        tasks.close();
        let until_stopped = async {
            while Directory::has_socket(self.directory.path()) {
                // Each idle backend connection is a task too.
                self.close_idle();
                sleep(CHECK_INTERVAL).await;
            }
            sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            () = tasks.wait() => {}
            _ = timeout(DRAIN_TIMEOUT, until_stopped) => {
                tracing::debug!("closing Ingress connections that are still in use");
            }
        }
    }
}

/// Waits for a connection to the control socket, if there is one. Cancel safe.
async fn accept(control: Option<&ControlSocket>) -> UnixStream {
    let Some(control) = control else { return pending().await };
    loop {
        match control.listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection to the Ingress proxy's socket");
                sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Waits for a frame from the peer, if there is one. Cancel safe.
async fn next_frame(peer: Option<&mut Peer>) -> io::Result<BytesMut> {
    match peer {
        Some(peer) => peer.channel.next_frame().await,
        None => pending().await,
    }
}
