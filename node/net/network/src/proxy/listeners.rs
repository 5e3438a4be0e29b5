//! Listener management: binds exactly the ports in the service table, and opens those that have
//! endpoints.
//!
//! Invariant: a port that cannot be bound or opened is reported with the reason, and retried
//! periodically and on every table change.

pub(crate) mod port;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_objects::ports::Protocol;
use quorate_proto::clock::Instant;
use quorate_routing::port_hold::PortHold;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use self::port::BoundPort;
use crate::{
    proxy::{
        dial::Dialler,
        published_table::PublishedTable,
        service_proxy::ProxyHealth,
        tcp::{self, ProxyTarget},
        udp,
    },
    service_table::ListenAddr,
};

/// Interval for retrying failed listeners while the table is unchanged. The address or port may
/// have become free.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The set of bound ports.
pub(crate) struct Listeners {
    dialler: Arc<Dialler>,
    bound: Mutex<BTreeMap<ListenAddr, Listener>>,
    /// The desired ports that another program has, or had a moment ago.
    holds: Mutex<BTreeMap<ListenAddr, PortHold>>,
    created: tokio::time::Instant,
}

/// A port and its accept task. Dropping the guard stops the task, and the port is released once the
/// task has exited.
struct Listener {
    port: Arc<BoundPort>,
    guard: DropGuard,
    task: JoinHandle<()>,
}

impl Listeners {
    /// Creates an empty set.
    pub(crate) fn new(dialler: Arc<Dialler>) -> Self {
        Self { dialler, bound: Mutex::default(), holds: Mutex::default(), created: tokio::time::Instant::now() }
    }

    /// Opens and closes the bound ports to match the latest table. Returns the ports that failed,
    /// with the reasons.
    pub(crate) fn sync_open_ports(&self) -> BTreeMap<ListenAddr, io::Error> {
        let bound = self.bound.lock();
        // Read the table while holding the lock, so that an older table is never applied last.
        let table = Arc::clone(&self.dialler.table.borrow());
        let failed = bound.iter().filter_map(|(listen, Listener { port, .. })| {
            let result = if table.is_open(listen) { port.open() } else { port.close() };
            Some((*listen, result.err()?))
        });
        failed.collect()
    }

    /// Binds the desired ports that are not bound yet. Returns the ports that failed, with the
    /// reasons.
    fn bind(
        &self,
        desired: &PublishedTable,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> BTreeMap<ListenAddr, io::Error> {
        let (mut bound, mut failed) = (self.bound.lock(), BTreeMap::new());
        let now = Instant(self.created.elapsed());
        let mut holds = self.holds.lock();
        holds.retain(|listen, _| desired.ports.contains_key(listen) && !bound.contains_key(listen));
        for listen in desired.ports.keys().copied() {
            let Entry::Vacant(free) = bound.entry(listen) else { continue };
            let share_port = shares_port(&self.dialler, listen);
            let is_in_use =
                || BoundPort::bind(listen, share_port).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
            let available = holds.get_mut(&listen).map_or(Ok(()), |hold| hold.check(is_in_use(), now));
            match available.and_then(|()| start(&self.dialler, listen, tasks, shutdown)) {
                Ok(listener) => {
                    free.insert(listener);
                }
                Err(error) => {
                    if error.kind() == io::ErrorKind::AddrInUse {
                        holds.entry(listen).or_insert(PortHold::new(false, now));
                    }
                    failed.insert(listen, error);
                }
            }
        }
        failed
    }

    /// Removes and returns the listeners that are no longer in the table.
    fn take_obsolete(&self, desired: &PublishedTable) -> Vec<Listener> {
        let mut bound = self.bound.lock();
        let obsolete: Vec<ListenAddr> =
            bound.keys().filter(|listen| !desired.ports.contains_key(listen)).copied().collect();
        obsolete.iter().filter_map(|listen| bound.remove(listen)).collect()
    }
}

/// Reconciles the bound ports with the service table.
pub(crate) struct PortBinder {
    pub(crate) listeners: Arc<Listeners>,
    pub(crate) table: watch::Receiver<Arc<PublishedTable>>,
    pub(crate) health: watch::Sender<ProxyHealth>,
    pub(crate) runner: Runner,
}

impl Task for PortBinder {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.table.changed().await?)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let Self { listeners, table, health, runner } = self;
        let desired = Arc::clone(&table.borrow_and_update());
        for Listener { port, guard, task } in listeners.take_obsolete(&desired) {
            drop((port, guard));
            // Wait for the task, so that the port is free if the address is added again. A task
            // that panicked has released it too.
            let _ended = task.await;
        }
        let mut failed = listeners.bind(&desired, &runner.tracker, &runner.shutdown);
        failed.extend(listeners.sync_open_ports());
        // A port that the table rejects is invalid input, not a failure of this task.
        let services = &listeners.dialler.config.services;
        let fault = failed
            .iter()
            .find(|(listen, error)| is_node_fault(error.kind(), services.is_service_address(listen.address.ip())));
        if let Some((listen, because)) = fault {
            pass.failed(format!("failed to listen on {listen}: {because}"));
        }
        let next = if failed.is_empty() { Next::OnWork } else { Next::After(RETRY_INTERVAL) };
        let mut unbound: BTreeMap<_, _> =
            desired.rejected.iter().map(|(listen, rejection)| (*listen, rejection.to_string())).collect();
        unbound.extend(failed.into_iter().map(|(listen, error)| (listen, error.to_string())));
        let newest = ProxyHealth { bound: listeners.bound.lock().len(), unbound };
        health.send_if_modified(|health| {
            let changed = *health != newest;
            if changed && !newest.unbound.is_empty() {
                tracing::warn!(unbound = ?newest.unbound, "failed to listen on some service ports");
            }
            *health = newest;
            changed
        });
        Ok(next)
    }
}

/// Returns whether a failure to listen shows a fault of the node. Otherwise it concerns only the
/// Service or pod that names the port, which any tenant can create.
const fn is_node_fault(error: io::ErrorKind, is_service_address: bool) -> bool {
    match error {
        // The port stays with the host process, as in the kernel data plane.
        io::ErrorKind::AddrInUse => false,
        // A pod's `hostIP` can be any address, but the service range must be local on every node.
        io::ErrorKind::AddrNotAvailable => is_service_address,
        _ => true,
    }
}

/// Returns whether the node may listen on the same port on its own addresses.
fn shares_port(dialler: &Dialler, listen: ListenAddr) -> bool {
    dialler.config.services.is_service_address(listen.address.ip())
}

fn start(
    dialler: &Arc<Dialler>,
    listen: ListenAddr,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> io::Result<Listener> {
    let port = Arc::new(BoundPort::bind(listen, shares_port(dialler, listen))?);
    let stop = shutdown.child_token();
    let (dialler, guard) = (Arc::clone(dialler), stop.clone().drop_guard());
    let task = match listen.protocol {
        Protocol::Tcp => {
            let (port, target) = (Arc::clone(&port), ProxyTarget::Endpoints);
            tasks.spawn(tcp::serve(dialler, listen, target, port, tasks.clone(), stop, shutdown.clone()))
        }
        Protocol::Udp => tasks.spawn(udp::serve(dialler, listen, port.udp_socket()?, tasks.clone(), stop)),
        Protocol::Sctp => return Err(io::ErrorKind::Unsupported.into()),
    };
    Ok(Listener { port, guard, task })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_or_foreign_address_is_not_a_node_fault() {
        for is_service_address in [false, true] {
            assert!(!is_node_fault(io::ErrorKind::AddrInUse, is_service_address));
            assert!(is_node_fault(io::ErrorKind::PermissionDenied, is_service_address));
        }
        assert!(!is_node_fault(io::ErrorKind::AddrNotAvailable, false));
        assert!(is_node_fault(io::ErrorKind::AddrNotAvailable, true), "the local route is missing");
    }
}
