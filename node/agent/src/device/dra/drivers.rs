//! The registered DRA drivers, and the removal of the ResourceSlices of those that are gone.
//!
//! During a rolling update, two instances of a driver are registered, each with its own sockets. An
//! instance that has crashed stays registered, because nothing removes its sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use quorate_plugins::{
    dra::{CallError, Claim, Device, DraClient, Version},
    grpc::{Code, Status},
    registration::{Handler, Plugin, Refusal},
};
use quorate_proto::{limits::backoff::Backoff, rpc::StatusUpdate};
use quorate_storage::csi::is_driver_name;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use crate::{
    device::registry::DeviceManager,
    status::reporter::{ReportError, Reporter},
};

/// Maximum number of drivers on one node.
const MAX_DRIVERS: usize = 64;

/// Time for which a driver may be absent before its ResourceSlices are deleted, as with the kubelet.
const REMOVAL_DELAY: Duration = Duration::from_secs(30);

/// Interval at which the drivers' sockets are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout of the report that a driver is gone.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// A registered driver.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    pub(super) name: String,
    /// In the order of registration.
    instances: Vec<Instance>,
}

#[derive(Debug, Clone)]
struct Instance {
    /// The registration socket.
    socket: PathBuf,
    client: DraClient,
}

impl Driver {
    pub(super) async fn prepare(&self, claim: &Claim) -> Result<Vec<Device>, CallError> {
        self.require_client().await?.prepare(claim).await
    }

    pub(super) async fn unprepare(&self, claim: &Claim) -> Result<(), CallError> {
        self.require_client().await?.unprepare(claim).await
    }

    async fn require_client(&self) -> Result<&DraClient, CallError> {
        let message = "nothing listens on the driver's socket; check its pod on this node";
        self.client().await.ok_or_else(|| CallError::Status(Status::new(Code::Unavailable, message)))
    }

    /// Returns the newest instance that runs, because the older one of two is about to stop.
    async fn client(&self) -> Option<&DraClient> {
        for instance in self.instances.iter().rev() {
            if instance.client.is_listening().await {
                return Some(&instance.client);
            }
        }
        None
    }
}

/// The handler of the plugin type `DRAPlugin`.
pub(crate) struct DraRegistrar(pub(crate) Arc<DeviceManager>);

#[async_trait]
impl Handler for DraRegistrar {
    async fn register(&self, plugin: &Plugin) -> Result<(), Refusal> {
        let Plugin { name, endpoint, versions, socket } = plugin;
        if !is_driver_name(name) {
            return Err(Refusal(format!("the driver's name `{name:.100}` is not a DNS subdomain of at most 63 bytes")));
        }
        let Some(version) = Version::choose(versions) else {
            let needed = format!("{} or {}", Version::V1.service(), Version::V1Beta1.service());
            return Err(Refusal(format!("driver {name} supports the services {versions:?}; the node needs {needed}")));
        };
        let mut state = self.0.state();
        if state.dra_drivers.len() >= MAX_DRIVERS && !state.dra_drivers.contains_key(name) {
            return Err(Refusal(format!("the node already has {MAX_DRIVERS} DRA drivers, which is the limit")));
        }
        let driver = state
            .dra_drivers
            .entry(name.clone())
            .or_insert_with(|| Driver { name: name.clone(), instances: Vec::new() });
        driver.instances.push(Instance { socket: socket.clone(), client: DraClient::new(endpoint, version) });
        drop(state);
        self.0.set_slice_owner(name, true);
        self.0.dra_changed.send_replace(());
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        self.0.state().dra_drivers.retain(|_, driver| {
            driver.instances.retain(|instance| instance.socket != plugin.socket);
            !driver.instances.is_empty()
        });
    }
}

/// Has the ResourceSlices of absent drivers deleted, so that no more pods are scheduled to their devices.
/// A driver that returns publishes them again.
pub(crate) struct DriverMonitor {
    manager: Arc<DeviceManager>,
    reporter: Arc<dyn Reporter>,
    changes: watch::Receiver<()>,
    absent_since: BTreeMap<String, Instant>,
}

impl DriverMonitor {
    pub(crate) fn new(manager: Arc<DeviceManager>, reporter: Arc<dyn Reporter>) -> Self {
        Self { changes: manager.dra_changed.subscribe(), manager, reporter, absent_since: BTreeMap::new() }
    }
}

impl Task for DriverMonitor {
    const RETRY: Backoff = Backoff::fixed(CHECK_INTERVAL);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.changes.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { manager, reporter, absent_since, .. } = self;
        let registered = manager.state().dra_drivers.clone();
        for (name, driver) in &registered {
            if driver.client().await.is_some() {
                absent_since.remove(name);
                manager.set_slice_owner(name, true);
            } else {
                absent_since.entry(name.clone()).or_insert_with(Instant::now);
            }
        }
        let owners: BTreeSet<String> = manager.state().ledger.records.slice_owners.clone();
        absent_since.retain(|name, _| owners.contains(name));
        let mut outcome: Result<(), ReportError> = Ok(());
        for name in &owners {
            if !registered.contains_key(name) {
                absent_since.entry(name.clone()).or_insert_with(Instant::now);
            }
            if absent_since.get(name).is_some_and(|since| since.elapsed() >= REMOVAL_DELAY) {
                let removed = manager.remove_slices(name, &**reporter).await;
                outcome = outcome.and(removed);
            }
        }
        outcome.map_err(|ReportError(cause)| format!("failed to delete ResourceSlices: {cause}"))?;
        Ok(if registered.is_empty() && owners.is_empty() { Next::OnWork } else { Next::After(CHECK_INTERVAL) })
    }
}

impl DeviceManager {
    async fn remove_slices(&self, driver: &str, reporter: &dyn Reporter) -> Result<(), ReportError> {
        let update = StatusUpdate::DraDriverRemoved { driver: driver.to_owned() };
        let reported = timeout(REPORT_TIMEOUT, reporter.report(vec![update])).await;
        reported.map_err(|elapsed| ReportError(elapsed.into()))??;
        tracing::info!(driver, "removed the ResourceSlices of an absent DRA driver");
        self.set_slice_owner(driver, false);
        Ok(())
    }

    /// Records whether a driver may have ResourceSlices of this node.
    fn set_slice_owner(&self, driver: &str, is_owner: bool) {
        let mut state = self.state();
        let owners = &mut state.ledger.records.slice_owners;
        let has_changed = if is_owner { owners.insert(driver.to_owned()) } else { owners.remove(driver) };
        if has_changed {
            self.unsaved.notify_one();
        }
    }
}
