//! The service proxy's handle, held by the daemon.
//!
//! Invariant: a connection accepted after `Proxy::publish` returns goes to one of the published
//! endpoints. A port without endpoints accepts no connections.

use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddrV4,
    sync::{Arc, Weak},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_proto::{limits::fair_share::FairShareLimiter, random::Random};
use quorate_task::Runner;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    pod_network::PodNetwork,
    proxy::{
        balancer::active_connections::ActiveConnections,
        config::Config,
        dial::Dialler,
        listeners::{self, Listeners},
        pod_table::PodAddresses,
        published_table::PublishedTable,
        redirect,
        tunnel::{
            Receiver, Sender, Tunnel,
            server::{TunnelServerError, serve_tunnel},
        },
    },
    service_table::{ListenAddr, ServiceTable},
};

/// The state of the proxy's listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyHealth {
    /// Number of bound ports, with or without endpoints.
    pub bound: usize,
    /// Addresses that cannot be listened on, with the reasons.
    pub unbound: BTreeMap<ListenAddr, String>,
}

/// Proxies connections to ready pods. Cheap to clone.
#[derive(Clone)]
pub struct Proxy {
    inner: Arc<Inner>,
}

struct Inner {
    config: Arc<Config>,
    dialler: Arc<Dialler>,
    table: watch::Sender<Arc<PublishedTable>>,
    pods: watch::Sender<Arc<PodAddresses>>,
    /// Owned by the listener task, and dropped when it exits.
    listeners: Weak<Listeners>,
    /// Trackers of in-flight dials that started under previous tables.
    stale_dials: Mutex<Vec<TaskTracker>>,
    health: watch::Receiver<ProxyHealth>,
    /// Limits on inbound tunnel streams, per node and shared among its clients.
    streams: Mutex<BTreeMap<String, FairShareLimiter>>,
    shutdown: CancellationToken,
}

impl Proxy {
    /// Starts the proxy with an empty table.
    #[must_use]
    pub fn start(config: Config, tunnel: Arc<dyn Tunnel>, random: Arc<dyn Random>, runner: &Runner) -> Self {
        let config = Arc::new(config);
        let (table, newest) = watch::channel(Arc::new(PublishedTable::default()));
        let (pods, known) = watch::channel(Arc::new(PodAddresses::default()));
        let (report, health) = watch::channel(ProxyHealth::default());
        let dialler = Arc::new(Dialler {
            config: Arc::clone(&config),
            tunnel,
            random,
            table: newest,
            pods: known,
            active: ActiveConnections::default(),
        });
        let owned_listeners = Arc::new(Listeners::new(Arc::clone(&dialler)));
        let listeners = Arc::downgrade(&owned_listeners);
        let binder = listeners::PortBinder {
            listeners: owned_listeners,
            table: table.subscribe(),
            health: report,
            runner: runner.clone(),
        };
        // The task fails if the node's Service proxy cannot listen on the port of a Service, for example for lack of
        // file descriptors. If another program on the machine uses the port, or the machine lacks a requested `hostIP`,
        // the task does not fail: the node logs the error and tries again.
        // Manual: problems/tasks
        runner.spawn("proxy_listeners", binder);
        let inner = Inner {
            config,
            dialler,
            table,
            pods,
            listeners,
            stale_dials: Mutex::default(),
            health,
            streams: Mutex::default(),
            shutdown: runner.shutdown.clone(),
        };
        Self { inner: Arc::new(inner) }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Opens the listener to which nftables redirects connections to the pods of relaying nodes.
    ///
    /// # Errors
    /// Fails if no socket can be opened.
    pub fn listen_for_redirects(&self, network: &PodNetwork, tasks: &TaskTracker) -> io::Result<SocketAddrV4> {
        redirect::listen(network, &self.inner.dialler, tasks, &self.inner.shutdown)
    }

    /// Replaces the pod IP table, which routes connections addressed directly to pods.
    pub(crate) fn publish_pods(&self, pods: PodAddresses) {
        self.inner.pods.send_replace(Arc::new(pods));
    }

    /// Starts redirecting connections from local pods and host processes to remote pod IPs, on any
    /// port. The returned channel holds the reason while redirection is failing. The rest of the
    /// proxy keeps working in that case.
    pub fn start_redirect(&self, network: PodNetwork, runner: &Runner) -> watch::Receiver<Option<String>> {
        let (report, failure) = watch::channel(None);
        let Inner { dialler, shutdown, .. } = &*self.inner;
        let task =
            redirect::Redirection::new(network, Arc::clone(dialler), report, runner.tracker.clone(), shutdown.clone());
        runner.spawn("pod_redirection", task);
        failure
    }

    /// Serves a tunnel stream from another node until it ends or the proxy shuts down. `caller` is
    /// the node's authenticated name.
    ///
    /// # Errors
    /// Fails if the stream was rejected or broke. The error only needs to be logged.
    pub fn accept<'a>(
        &'a self,
        caller: &'a str,
        send: Sender,
        receive: Receiver,
    ) -> BoxFuture<'a, Result<(), TunnelServerError>> {
        Box::pin(async move {
            let Inner { config, table, pods, shutdown, .. } = &*self.inner;
            let limiter = self.stream_limiter(caller);
            let delivered = serve_tunnel(config, table, pods, &limiter, caller, send, receive);
            shutdown.run_until_cancelled(delivered).await.unwrap_or(Ok(()))
        })
    }

    /// Waits for all dials that started before the latest publish. After that, this node opens no
    /// connection to a pod that is not in the latest table.
    pub async fn wait_for_stale_dials(&self) {
        let earlier = self.inner.stale_dials.lock().clone();
        for dials in &earlier {
            dials.wait().await;
        }
        self.inner.stale_dials.lock().retain(|dials| !dials.is_empty());
    }

    /// Returns the stream limiter for a node's clients. Nodes are few, so entries are never
    /// removed.
    fn stream_limiter(&self, node: &str) -> FairShareLimiter {
        let Inner { config, streams, .. } = &*self.inner;
        let mut streams = streams.lock();
        let limiter = || FairShareLimiter::new(config.limits.streams_per_peer);
        streams.entry(node.to_owned()).or_insert_with(limiter).clone()
    }

    /// Subscribes to the state of the listeners.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<ProxyHealth> {
        self.inner.health.clone()
    }

    /// Replaces the ports. New ports are bound asynchronously. Existing ports switch endpoints
    /// immediately, and are open from then on only if an endpoint is ready.
    pub(crate) fn publish(&self, next: ServiceTable) {
        let Inner { table, listeners, .. } = &*self.inner;
        let before = table.send_replace(Arc::new(PublishedTable::new(next)));
        if let Some(listeners) = listeners.upgrade() {
            // The listener task retries and reports any failures.
            listeners.sync_open_ports();
        }
        before.dials.close();
        let mut earlier = self.inner.stale_dials.lock();
        earlier.retain(|dials| !dials.is_empty());
        earlier.push(before.dials.clone());
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Proxy").field("node", &self.inner.config.services.node).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
