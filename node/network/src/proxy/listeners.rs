//! Keeps exactly those ports bound that the table asks for, and those of them open that have anybody behind them.
//!
//! Invariant: a port that cannot be bound or opened is reported with its reason, and tried again when the table changes, and now and then.

pub(crate) mod port;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_objects::endpoints::Protocol;
use tokio::{sync::watch, task::JoinHandle, time::sleep};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use self::port::Port;
use crate::proxy::{
    dial::Dialler,
    service_proxy::Health,
    service_table::{Listen, Table},
    tcp::{self, Towards},
    udp,
};

/// When to try again what could not be listened on though nothing changed here: the address or port may have become free.
const RETRY: Duration = Duration::from_secs(1);

/// The ports that are bound.
pub(crate) struct Listeners {
    dialler: Arc<Dialler>,
    bound: Mutex<BTreeMap<Listen, Listener>>,
}

/// A port, and what takes clients there: stopped when its guard is dropped, gone when its task has ended.
struct Listener {
    port: Arc<Port>,
    guard: DropGuard,
    task: JoinHandle<()>,
}

impl Listeners {
    /// None yet.
    pub(crate) fn new(dialler: Arc<Dialler>) -> Self {
        Self { dialler, bound: Mutex::default() }
    }

    /// Opens and closes the ports that are bound as the newest table says. Returns those that cannot be, and why.
    pub(crate) fn follow(&self) -> BTreeMap<Listen, String> {
        let bound = self.bound();
        // Looked up while nobody else is here, so that an older table never has the last word.
        let table = Arc::clone(&self.dialler.table.borrow());
        let failed = bound.iter().filter_map(|(listen, Listener { port, .. })| {
            let turned = if table.is_open(listen) { port.open() } else { port.close() };
            Some((*listen, turned.err()?.to_string()))
        });
        failed.collect()
    }

    /// Binds those that are wanted and not yet bound. Returns those that cannot be, and why.
    fn bind(&self, wanted: &Table, tasks: &TaskTracker, shutdown: &CancellationToken) -> BTreeMap<Listen, String> {
        let (mut bound, mut failed) = (self.bound(), BTreeMap::new());
        for listen in wanted.ports.keys().copied() {
            let Entry::Vacant(free) = bound.entry(listen) else { continue };
            match start(&self.dialler, listen, tasks, shutdown) {
                Ok(listener) => {
                    free.insert(listener);
                }
                Err(error) => {
                    failed.insert(listen, error.to_string());
                }
            }
        }
        failed
    }

    /// Takes out those that are not wanted any more.
    fn unwanted(&self, wanted: &Table) -> Vec<Listener> {
        let mut bound = self.bound();
        let gone: Vec<Listen> = bound.keys().filter(|listen| !wanted.ports.contains_key(listen)).copied().collect();
        gone.iter().filter_map(|listen| bound.remove(listen)).collect()
    }

    fn bound(&self) -> MutexGuard<'_, BTreeMap<Listen, Listener>> {
        // Each port is whole whoever panicked beside it.
        self.bound.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps ports bound until the token stops it.
pub(crate) async fn keep(
    listeners: Arc<Listeners>,
    health: watch::Sender<Health>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    let mut table = listeners.dialler.table.clone();
    loop {
        let wanted = Arc::clone(&table.borrow_and_update());
        for Listener { port, guard, task } in listeners.unwanted(&wanted) {
            drop((port, guard));
            // Waited for, so that an address that comes back finds its port free. A task that panicked is gone as well.
            let _ended = task.await;
        }
        let mut failed = listeners.bind(&wanted, &tasks, &shutdown);
        failed.extend(listeners.follow());
        let retry = !failed.is_empty();
        let mut unbound = wanted.refused.clone();
        unbound.extend(failed);
        let newest = Health { bound: listeners.bound().len(), unbound };
        health.send_if_modified(|health| {
            let changed = *health != newest;
            if changed && !newest.unbound.is_empty() {
                tracing::warn!(unbound = ?newest.unbound, "some service ports cannot be listened on");
            }
            *health = newest;
            changed
        });
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = table.changed() => if changed.is_err() { return },
            () = sleep(RETRY), if retry => {}
        }
    }
}

fn start(
    dialler: &Arc<Dialler>,
    listen: Listen,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> io::Result<Listener> {
    // The node itself may have the port of a service at its own addresses.
    let beside = dialler.config.service_range.contains(listen.address.ip());
    let port = Arc::new(Port::bind(listen, beside)?);
    let stop = shutdown.child_token();
    let (dialler, guard) = (Arc::clone(dialler), stop.clone().drop_guard());
    let task = match listen.protocol {
        Protocol::Tcp => {
            let (port, towards) = (Arc::clone(&port), Towards::Endpoints);
            tasks.spawn(tcp::serve(dialler, listen, towards, port, tasks.clone(), stop, shutdown.clone()))
        }
        Protocol::Udp => tasks.spawn(udp::serve(dialler, listen, port.datagrams()?, tasks.clone(), stop)),
    };
    Ok(Listener { port, guard, task })
}
