//! Simulated host for one store, with its own runtime, clock and disk.
//!
//! Powering a host off drops its runtime, which ends every task at its current await point. A
//! frozen host is not run. When it resumes, its clock jumps, as for a process that was suspended.
//!
//! Invariant: a host runs only when the simulator drives it, and sees only its own clock.

use std::{sync::Arc, time::Duration};

use quorate_proto::ids::{ClusterId, NodeId};
use quorate_raft::{Config, DiskFault, LogLimits, MemoryEngine, Retention, Storage, Store, Timing};
use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::network::{Body, Endpoint, Message, StoreNetwork};
use crate::{sim::clock::SimRandom, task_panics::block_on};

/// ID of the simulated cluster.
const CLUSTER: ClusterId = ClusterId(7);

/// A host, powered on or off.
pub(super) struct StoreHost {
    pub(super) id: NodeId,
    /// The node ID that its process uses. This differs from `id` if its disk is a copy of another
    /// node's.
    pub(super) node: NodeId,
    pub(super) disk: MemoryEngine,
    /// Clock drift, in milliseconds gained or lost per second.
    pub(super) drift: i64,
    pub(super) limits: LogLimits,
    pub(super) retention: Retention,
    /// Microseconds of drifted time that have not yet been applied to the clock.
    drift_remainder: i64,
    /// Time for which the host has been frozen, in milliseconds.
    frozen: Option<u64>,
    pub(super) running: Option<StoreProcess>,
    /// Whether a disk fault may legitimately have stopped its store.
    pub(super) may_fail: bool,
    /// Whether its disk has an active fault.
    disk_faulty: bool,
    /// Whether syncs keep failing across restarts until the fault is healed.
    pub(super) sync_fault_persists: bool,
    /// Whether its disk is low on space.
    low_on_space: bool,
    /// Whether its process is shutting down.
    pub(super) stopping: bool,
    /// Number of times that it has started.
    pub(super) incarnation: u64,
}

/// The store process on a host.
pub(super) struct StoreProcess {
    pub(super) store: Store,
    pub(super) tasks: TaskTracker,
    port: Arc<Endpoint>,
    network: Arc<StoreNetwork>,
    // Dropped last, because the other fields depend on it.
    pub(super) runtime: Runtime,
}

impl StoreHost {
    pub(super) fn new(id: NodeId, drift: i64, limits: LogLimits, retention: Retention) -> Self {
        let disk = MemoryEngine::new();
        Self {
            id,
            node: id,
            disk,
            drift,
            limits,
            retention,
            drift_remainder: 0,
            frozen: None,
            running: None,
            may_fail: false,
            disk_faulty: false,
            sync_fault_persists: false,
            low_on_space: false,
            stopping: false,
            incarnation: 0,
        }
    }

    /// Starts the process on the host's current disk.
    ///
    /// # Errors
    /// If the store fails to open.
    pub(super) fn start(&mut self, wire: &Arc<StoreNetwork>, seed: u64) -> Result<(), String> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
            .build()
            .map_err(|error| error.to_string())?;
        let (tasks, port) = (TaskTracker::new(), Arc::new(Endpoint::new(self.id, wire)));
        let mut config = Config::new(CLUSTER, self.node, Timing::SIMULATED);
        (config.log, config.retention) = (self.limits, self.retention);
        let opening = Store::open(
            config,
            Storage::Memory(self.disk.clone()),
            Arc::clone(&port) as _,
            Arc::new(SimRandom::new(seed)),
            tasks.clone(),
            CancellationToken::new(),
        );
        let store = block_on(&runtime, opening).map_err(|error| quorate_proto::error::chain(&error))?;
        store.enable_new_state();
        self.incarnation += 1;
        self.may_fail = false;
        self.frozen = None;
        self.running = Some(StoreProcess { store, tasks, port, network: Arc::clone(wire), runtime });
        Ok(())
    }

    /// Cuts the power. `log` and `state` are the numbers of unsynced batches that survive in the
    /// log and in the state.
    pub(super) fn kill(&mut self, log: usize, state: usize) {
        let recovered = self.disk.crash_keeping(log, state);
        if let Some(running) = self.running.take() {
            running.network.drop_messages(self.id);
            drop(running);
        }
        self.disk = recovered;
        self.frozen = None;
        self.disk_faulty = self.sync_fault_persists;
        self.disk.set_fault(DiskFault { sync_fails: self.sync_fault_persists, ..DiskFault::default() });
        self.stopping = false;
    }

    /// Sets the disk's faults.
    pub(super) fn set_disk_fault(&mut self, fault: DiskFault) {
        self.may_fail |= fault.sync_fails || fault.full || fault.unreadable;
        self.disk_faulty = fault != DiskFault::default();
        self.sync_fault_persists = false;
        self.disk.set_fault(fault);
    }

    /// Sets the disk's free space, in bytes. `None` is unlimited.
    pub(super) fn set_free_space(&mut self, bytes: Option<u64>) {
        self.low_on_space = bytes.is_some();
        self.disk.set_free(bytes.unwrap_or(u64::MAX));
    }

    pub(super) const fn freeze(&mut self) {
        self.frozen = Some(0);
    }

    pub(super) const fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Resumes a frozen host and advances its clock by the frozen time.
    pub(super) fn thaw(&mut self) {
        if let (Some(frozen), Some(running)) = (self.frozen.take(), &self.running) {
            block_on(&running.runtime, async { tokio::time::advance(Duration::from_millis(frozen)).await });
        }
    }

    /// Runs the host for `millis` milliseconds.
    pub(super) fn run(&mut self, millis: u64) {
        if let Some(frozen) = &mut self.frozen {
            *frozen += millis;
            return;
        }
        let Some(running) = &self.running else { return };
        let micros = millis.cast_signed() * 1000 + self.drift_remainder + millis.cast_signed() * self.drift;
        let step = (micros / 1000).max(0);
        self.drift_remainder = micros - step * 1000;
        let step = Duration::from_millis(step.cast_unsigned());
        block_on(&running.runtime, async { tokio::time::sleep(step).await });
    }

    /// Returns a number that changes whenever the process starts or stops.
    pub(super) fn lifecycle_id(&self) -> u64 {
        self.incarnation * 2 + u64::from(self.running.is_none())
    }

    /// Returns whether the host is powered on and not frozen.
    pub(super) const fn is_active(&self) -> bool {
        self.running.is_some() && !self.is_frozen()
    }

    /// Returns whether the host is active and has no fault.
    pub(super) const fn is_healthy(&self) -> bool {
        self.is_active() && !self.stopping && !self.disk_faulty && !self.low_on_space
    }
}

impl StoreProcess {
    /// Delivers a message to the process.
    pub(super) fn deliver(&self, message: Message) {
        let Message { from, to, body } = message;
        let (store, caller) = (self.store.clone(), self.network.node(from));
        match body {
            Body::Request { call, bytes, .. } => {
                let wire = Arc::clone(&self.network);
                let respond = async move {
                    let bytes = store.handle_rpc(caller, bytes).await;
                    wire.send(&Message { from: to, to: from, body: Body::Response { call, bytes } });
                };
                self.tasks.spawn_on(respond, self.runtime.handle());
            }
            Body::Open { pipe } => {
                let pipe = self.port.pipe(pipe, from);
                self.tasks.spawn_on(async move { store.accept(caller, pipe).await }, self.runtime.handle());
            }
            body => self.port.receive(from, body),
        }
    }
}
