//! A simulated host that runs a store: a runtime, a clock and a disk of its own.
//!
//! Switching it off drops its runtime, so that every task ends where it stands. Freezing it means not running it; when it goes on, its
//! clock jumps, as it does for a process that was stopped.
//!
//! Invariant: a host acts only while the world lets it, and sees only its own clock.

use std::{sync::Arc, time::Duration};

use quorate_proto::ids::{ClusterId, NodeId};
use quorate_raft::{Config, LogLimits, Memory, Retention, Storage, Store, Timing, Trouble};
use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::network::{Body, Message, Port, Wire};
use crate::sim::clock::SimRandom;

/// The cluster that is simulated.
const CLUSTER: ClusterId = ClusterId(7);

/// A host, on or off.
pub(super) struct Host {
    pub(super) id: NodeId,
    /// Which node its process says that it is: another one's if its disk is a copy of that one's.
    pub(super) node: NodeId,
    pub(super) disk: Memory,
    /// Milliseconds its clock gains or loses in a thousand.
    pub(super) drift: i64,
    pub(super) limits: LogLimits,
    pub(super) retention: Retention,
    /// Thousandths of milliseconds that its clock is behind what drift makes of it.
    owed: i64,
    /// For how long it has been frozen, in milliseconds.
    frozen: Option<u64>,
    pub(super) running: Option<Running>,
    /// Its disk may have made its store fail.
    pub(super) excused: bool,
    /// Something is wrong with its disk now.
    troubled: bool,
    /// It fails to sync until it is mended, whoever is started on it.
    pub(super) worn: bool,
    /// Its disk has little room now.
    short: bool,
    /// Its process was asked to end.
    pub(super) stopping: bool,
    /// Counts its starts.
    pub(super) incarnation: u64,
}

/// The process on a host.
pub(super) struct Running {
    pub(super) store: Store,
    pub(super) tasks: TaskTracker,
    port: Arc<Port>,
    wire: Arc<Wire>,
    // Dropped last: the others are of it.
    pub(super) runtime: Runtime,
}

impl Host {
    pub(super) fn new(id: NodeId, drift: i64, limits: LogLimits, retention: Retention) -> Self {
        let disk = Memory::new();
        Self {
            id,
            node: id,
            disk,
            drift,
            limits,
            retention,
            owed: 0,
            frozen: None,
            running: None,
            excused: false,
            troubled: false,
            worn: false,
            short: false,
            stopping: false,
            incarnation: 0,
        }
    }

    /// Starts its process on what its disk has.
    ///
    /// # Errors
    /// If the store does not open.
    pub(super) fn start(&mut self, wire: &Arc<Wire>, seed: u64) -> Result<(), String> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
            .build()
            .map_err(|error| error.to_string())?;
        let (tasks, port) = (TaskTracker::new(), Arc::new(Port::new(self.id, wire)));
        let mut config = Config::new(CLUSTER, self.node, Timing::SIMULATED);
        (config.log, config.retention) = (self.limits, self.retention);
        let store = runtime.block_on(Store::open(
            config,
            Storage::Memory(self.disk.clone()),
            Arc::clone(&port) as _,
            Arc::new(SimRandom::new(seed)),
            tasks.clone(),
            CancellationToken::new(),
        ));
        let store = store.map_err(|error| quorate_proto::error::chain(&error))?;
        self.incarnation += 1;
        self.excused = false;
        self.frozen = None;
        self.running = Some(Running { store, tasks, port, wire: Arc::clone(wire), runtime });
        Ok(())
    }

    /// Cuts its power. Of the batches its disk had not synced, so many are there afterwards: in the log, and in the state.
    pub(super) fn kill(&mut self, log: usize, state: usize) {
        let survives = self.disk.crash_keeping(log, state);
        if let Some(running) = self.running.take() {
            running.wire.forget(self.id);
            drop(running);
        }
        self.disk = survives;
        self.frozen = None;
        self.troubled = self.worn;
        self.disk.set_trouble(Trouble { sync_fails: self.worn, ..Trouble::default() });
        self.stopping = false;
    }

    /// From now on its disk is like this.
    pub(super) fn set_trouble(&mut self, trouble: Trouble) {
        self.excused |= trouble.sync_fails || trouble.full || trouble.unreadable;
        self.troubled = trouble != Trouble::default();
        self.worn = false;
        self.disk.set_trouble(trouble);
    }

    /// From now on its disk has so much room, in bytes; `None`: enough.
    pub(super) fn set_room(&mut self, bytes: Option<u64>) {
        self.short = bytes.is_some();
        self.disk.set_free(bytes.unwrap_or(u64::MAX));
    }

    pub(super) const fn freeze(&mut self) {
        self.frozen = Some(0);
    }

    pub(super) const fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// It goes on, and finds that time has passed.
    pub(super) fn thaw(&mut self) {
        if let (Some(frozen), Some(running)) = (self.frozen.take(), &self.running) {
            running.runtime.block_on(async { tokio::time::advance(Duration::from_millis(frozen)).await });
        }
    }

    /// Lets it run for so many milliseconds.
    pub(super) fn run(&mut self, millis: u64) {
        if let Some(frozen) = &mut self.frozen {
            *frozen += millis;
            return;
        }
        let Some(running) = &self.running else { return };
        let whole = millis.cast_signed() * 1000 + self.owed + millis.cast_signed() * self.drift;
        let step = (whole / 1000).max(0);
        self.owed = whole - step * 1000;
        let step = Duration::from_millis(step.cast_unsigned());
        running.runtime.block_on(async { tokio::time::sleep(step).await });
    }

    /// Differs between the lives of its process, and while there is none.
    pub(super) fn life(&self) -> u64 {
        self.incarnation * 2 + u64::from(self.running.is_none())
    }

    /// Whether it is on and not frozen.
    pub(super) const fn acts(&self) -> bool {
        self.running.is_some() && !self.is_frozen()
    }

    /// Whether nothing is wrong with it.
    pub(super) const fn is_well(&self) -> bool {
        self.acts() && !self.stopping && !self.troubled && !self.short
    }
}

impl Running {
    /// Something arrives.
    pub(super) fn deliver(&self, message: Message) {
        let Message { from, to, body } = message;
        let (store, caller) = (self.store.clone(), self.wire.node(from));
        match body {
            Body::Request { call, bytes, .. } => {
                let wire = Arc::clone(&self.wire);
                let answered = async move {
                    let bytes = store.answer(caller, bytes).await;
                    wire.send(&Message { from: to, to: from, body: Body::Answer { call, bytes } });
                };
                self.tasks.spawn_on(answered, self.runtime.handle());
            }
            Body::Open { pipe } => {
                let pipe = self.port.pipe(pipe, from);
                self.tasks.spawn_on(async move { store.accept(caller, pipe).await }, self.runtime.handle());
            }
            body => self.port.take(from, body),
        }
    }
}
