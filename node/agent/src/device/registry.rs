//! The device manager, which shares the state of the node's devices between the sync loop, the starts
//! of containers, and the connections to device plugins.
//!
//! Invariant: the state is never locked during I/O.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::clock::Clock;
use quorate_runtime::{Container, KeyedLocks, RuntimeInfo, simulated};
use quorate_task::Pass;
use tokio::sync::{Notify, watch};

use super::{
    allocation::DeviceAllocations,
    checkpoint::{Checkpoint, CheckpointError},
    dra::drivers::Driver,
    ledger::{DeviceReport, Ledger, Records},
    session::Session,
};
use crate::pod::BoundPod;

/// The directory of the registration socket and of the plugins' sockets, in the kubelet directory.
pub(super) const PLUGIN_DIRECTORY: &str = "device-plugins";

/// Delay before a failed write of the checkpoint is repeated.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The dependencies of the device manager.
pub(crate) struct DeviceInputs {
    pub(crate) node: String,
    /// `None` if the node serves no plugins.
    pub(crate) kubelet_dir: Option<PathBuf>,
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Wakes the sync loop.
    pub(crate) changed: Arc<Notify>,
}

/// Allocates the node's devices, and serves the device plugin and pod resources APIs.
pub(crate) struct DeviceManager {
    pub(super) inputs: DeviceInputs,
    state: Mutex<State>,
    checkpoint: Option<Checkpoint>,
    /// The reason why the checkpoint was ignored at startup.
    load_error: Option<CheckpointError>,
    report: watch::Sender<Option<DeviceReport>>,
    /// Notified when the checkpoint is out of date.
    pub(super) unsaved: Notify,
    /// Notified when a session waits to be run.
    pub(super) registered: Notify,
    /// Changes whenever a plugin connects.
    pub(super) connected: watch::Sender<()>,
    /// Changes whenever a DRA driver registers or a claim is released.
    pub(super) dra_changed: watch::Sender<()>,
    /// The locks that order the calls for each claim, by its UID.
    pub(super) claim_locks: KeyedLocks,
}

/// The mutable state of the device manager.
#[derive(Default)]
pub(super) struct State {
    pub(super) ledger: Ledger,
    /// The latest registration of each resource, until it ends.
    pub(super) sessions: BTreeMap<String, Arc<Session>>,
    /// The sessions that wait to be run, by resource.
    pub(super) new_sessions: BTreeMap<String, Arc<Session>>,
    /// The registered DRA drivers, by name.
    pub(super) dra_drivers: BTreeMap<String, Driver>,
    /// Whether the runtime only simulates containers.
    pub(super) is_simulated: bool,
    /// Whether the claims of running pods were lost with the checkpoint, and are yet to be recovered.
    has_lost_claims: bool,
}

impl DeviceManager {
    /// Creates the manager from its checkpoint, which must be known before the first allocation.
    pub(crate) fn new(inputs: DeviceInputs) -> Arc<Self> {
        let opened = inputs.kubelet_dir.as_ref().map(|directory| Checkpoint::open(&directory.join(PLUGIN_DIRECTORY)));
        let (checkpoint, loaded) = opened.unzip();
        let (records, load_error) = match loaded {
            Some(Ok(records)) => (records, None),
            Some(Err(error)) => (Records::default(), Some(error)),
            None => (Records::default(), None),
        };
        let ledger = Ledger::restore(records, inputs.clock.now());
        Arc::new(Self {
            inputs,
            state: Mutex::new(State { ledger, has_lost_claims: load_error.is_some(), ..State::default() }),
            checkpoint,
            load_error,
            report: watch::Sender::new(None),
            unsaved: Notify::new(),
            registered: Notify::new(),
            connected: watch::Sender::new(()),
            dra_changed: watch::Sender::new(()),
            claim_locks: KeyedLocks::default(),
        })
    }

    /// Serves the plugins until the future is dropped. Returns at once without a kubelet directory.
    pub(crate) async fn run(self: Arc<Self>, pass: Pass) {
        let Some(kubelet_dir) = &self.inputs.kubelet_dir else { return };
        if let Some(error) = &self.load_error {
            pass.failed(format!("{error}; device allocations are recovered from the running containers"));
        }
        let sockets = Box::pin(Arc::clone(&self).serve_sockets(kubelet_dir, &pass));
        tokio::join!(sockets, self.run_sessions(), self.save_changes(&pass));
    }

    /// Allocates devices to the containers of `pods`, and publishes the node's devices.
    pub(crate) fn allocate<'a>(
        &self,
        info: &RuntimeInfo,
        pods: impl Iterator<Item = &'a BoundPod>,
        observed: &[&Container],
    ) -> DeviceAllocations {
        let has_lost_claims = std::mem::take(&mut self.state().has_lost_claims);
        if has_lost_claims {
            self.recover_claims(observed);
        }
        let now = self.inputs.clock.now();
        let mut state = self.state();
        state.is_simulated = info.version.starts_with(simulated::SCHEME);
        let State { ledger, sessions, .. } = &mut *state;
        let has_expired = ledger.expire(observed, |resource| sessions.contains_key(resource), now);
        let has_released = ledger.allocate(&info.devices, pods, observed);
        if has_expired || has_released {
            self.unsaved.notify_one();
        }
        let report = Some(ledger.report(info, now));
        self.report.send_if_modified(|published| {
            let previous = std::mem::replace(published, report);
            previous != *published
        });
        ledger.allocations.clone()
    }

    /// Watches the node's devices. The value is `None` until the first allocation.
    pub(crate) fn report(&self) -> watch::Receiver<Option<DeviceReport>> {
        self.report.subscribe()
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.inputs.snapshots.borrow())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Makes the current records durable.
    pub(super) async fn save(&self) -> Result<(), CheckpointError> {
        let Some(checkpoint) = &self.checkpoint else { return Ok(()) };
        checkpoint.save(|| self.state().ledger.records.clone()).await
    }

    async fn save_changes(&self, pass: &Pass) {
        loop {
            self.unsaved.notified().await;
            while let Err(error) = self.save().await {
                pass.failed(error);
                tokio::time::sleep(SAVE_RETRY_DELAY).await;
            }
            pass.succeeded();
        }
    }
}
