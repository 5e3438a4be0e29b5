//! The part that carries connections: what the daemon holds.
//!
//! Invariant: a connection that is accepted after [`Traffic::publish`] returns goes to an endpoint of what was published; and where there is none,
//! none is accepted.

use std::{
    collections::BTreeMap,
    fmt,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use quorate_objects::endpoints::{HostPort, ServiceEndpoints};
use quorate_proto::{limits::fair_share::Places, random::Random};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::proxy::{
    balancer::active_connections::Loads,
    config::Config,
    dial::Dialler,
    kernel::redirect::{self, PodNetwork},
    listeners::{self, Listeners},
    pod_table::PodAddresses,
    service_table::{Listen, Table},
    tunnel::{
        Carrier, Receiver, Sender,
        server::{DeliverError, deliver},
    },
};

/// What is listened on, and what cannot be.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// How many ports are bound, whether or not anybody is behind them.
    pub bound: usize,
    /// What cannot be listened on, and why.
    pub unbound: BTreeMap<Listen, String>,
}

/// Carries connections to ready pods. Cheap to clone.
#[derive(Clone)]
pub struct Traffic {
    inner: Arc<Inner>,
}

struct Inner {
    config: Arc<Config>,
    dialler: Arc<Dialler>,
    sources: Mutex<Sources>,
    table: watch::Sender<Arc<Table>>,
    pods: watch::Sender<Arc<PodAddresses>>,
    /// They last as long as they are kept.
    listeners: Weak<Listeners>,
    /// Dials that began by tables before the present one, while there are any.
    earlier: Mutex<Vec<TaskTracker>>,
    health: watch::Receiver<Health>,
    /// Streams that other nodes have open here, by node and its clients.
    streams: Mutex<BTreeMap<String, Places>>,
    shutdown: CancellationToken,
}

/// What the table is made from.
#[derive(Default)]
struct Sources {
    services: Arc<[ServiceEndpoints]>,
    host_ports: Vec<HostPort>,
    addresses: Vec<Ipv4Addr>,
}

impl Traffic {
    /// Begins, with nothing to listen on.
    #[must_use]
    pub fn start(
        config: Config,
        carrier: Arc<dyn Carrier>,
        random: Arc<dyn Random>,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Self {
        let config = Arc::new(config);
        let (table, newest) = watch::channel(Arc::new(Table::default()));
        let (pods, known) = watch::channel(Arc::new(PodAddresses::default()));
        let (report, health) = watch::channel(Health::default());
        let dialler = Arc::new(Dialler {
            config: Arc::clone(&config),
            carrier,
            random,
            table: newest,
            pods: known,
            open: Loads::default(),
        });
        let kept = Arc::new(Listeners::new(Arc::clone(&dialler)));
        let listeners = Arc::downgrade(&kept);
        tasks.spawn(listeners::keep(kept, report, tasks.clone(), shutdown.clone()));
        let inner = Inner {
            config,
            dialler,
            sources: Mutex::default(),
            table,
            pods,
            listeners,
            earlier: Mutex::default(),
            health,
            streams: Mutex::default(),
            shutdown: shutdown.clone(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Replaces the services, and the ports of this node that lead to its pods. New ports are bound soon after. The endpoints of the others
    /// change at once, and they are open from then on if one of these is ready, and closed if none is.
    pub fn publish(&self, services: Arc<[ServiceEndpoints]>, host_ports: Vec<HostPort>) {
        self.update(|sources| (sources.services, sources.host_ports) = (services, host_ports));
    }

    /// Replaces this node's own addresses, on which node ports are listened on.
    pub fn publish_addresses(&self, addresses: Vec<Ipv4Addr>) {
        self.update(|sources| sources.addresses = addresses);
    }

    /// Replaces which node has which pods: for connections to pods by their own addresses.
    pub fn publish_pods(&self, pods: PodAddresses) {
        self.inner.pods.send_replace(Arc::new(pods));
    }

    /// From now on, has the kernel hand over what pods of this node and processes of this machine connect to pods of other nodes, whatever port
    /// they ask for. Returns what tells why it does not, if it does not; everything else goes on then.
    pub fn capture(&self, network: PodNetwork, tasks: &TaskTracker) -> watch::Receiver<Option<String>> {
        let (report, trouble) = watch::channel(None);
        let Inner { dialler, shutdown, .. } = &*self.inner;
        tasks.spawn(redirect::keep(network, Arc::clone(dialler), report, tasks.clone(), shutdown.clone()));
        trouble
    }

    /// Carries a stream that another node opened, to its end or to shutdown. `caller` is the node's authenticated name.
    ///
    /// # Errors
    /// If it was refused or broke; nothing is left to do about it but to log it.
    pub async fn accept(&self, caller: &str, send: Sender, receive: Receiver) -> Result<(), DeliverError> {
        let Inner { config, table, pods, shutdown, .. } = &*self.inner;
        let places = self.places(caller);
        let delivered = deliver(config, table, pods, &places, caller, send, receive);
        shutdown.run_until_cancelled(delivered).await.unwrap_or(Ok(()))
    }

    /// Waits until every dial that began before what was published last has come to its end: from then on, no pod that is not in it
    /// gets a connection from this node.
    pub async fn settled(&self) {
        let earlier = self.earlier().clone();
        for dials in &earlier {
            dials.wait().await;
        }
        self.earlier().retain(|dials| !dials.is_empty());
    }

    /// Those of a node's clients. Nodes are few, and need not be forgotten.
    fn places(&self, node: &str) -> Places {
        let Inner { config, streams, .. } = &*self.inner;
        let mut streams = streams.lock().unwrap_or_else(PoisonError::into_inner);
        let places = || Places::new(config.limits.streams_per_peer);
        streams.entry(node.to_owned()).or_insert_with(places).clone()
    }

    fn earlier(&self) -> MutexGuard<'_, Vec<TaskTracker>> {
        // A list of trackers is whole whoever panicked beside it.
        self.inner.earlier.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is listened on, and what cannot be: changes as it does.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.inner.health.clone()
    }

    fn update(&self, change: impl FnOnce(&mut Sources)) {
        let Inner { config, sources, table, listeners, .. } = &*self.inner;
        // Held until the table is replaced, so that an older one never follows a newer.
        let mut sources = sources.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut sources);
        let Sources { services, host_ports, addresses } = &*sources;
        let next = Table::build(config, addresses, services, host_ports);
        let before = table.send_replace(Arc::new(next));
        if let Some(listeners) = listeners.upgrade() {
            // What fails is tried again by who keeps them, and told.
            listeners.follow();
        }
        before.dials.close();
        let mut earlier = self.earlier();
        earlier.retain(|dials| !dials.is_empty());
        earlier.push(before.dials.clone());
    }
}

impl fmt::Debug for Traffic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Traffic").field("node", &self.inner.config.node).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
