//! Reports the agent's status updates and the node's own status to the API server.
//!
//! Invariant: a report passes through the same pipeline as any other request, authenticated as this
//! node.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_agent::{
    Agent, DeviceReport, NodePressure, NodeShutdown, ReportError, Reporter, RuntimeHealth, StoredImage,
};
use quorate_apiserver::{Api, Caller};
use quorate_network::Mode;
use quorate_objects::{kinds::NODES, node_fault::NodeFault, object::Object};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::chain,
    kv::txn::{Document, Revision},
    limits::backoff::Backoff,
    random::Random,
    rpc::{Request, Response, StatusUpdate},
};
use quorate_routing::{address_conflict, address_conflict::AddressUses};
use quorate_runtime::RuntimeInfo;
use quorate_state::{faults::FaultMessages, local_node::LocalNode, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Task, either_changed};
use serde_json::Value;
use tokio::sync::watch::{self};

use super::network::RelayReason;
use crate::local::{
    network::NetworkStatus,
    node_status::{self, LocalStatus},
    resend_backoff::ResendBackoff,
};

/// Delay before retrying a failed node status report.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Sends reports on behalf of one node.
pub(crate) struct ApiReporter {
    api: Api,
    caller: Caller,
    random: Arc<dyn Random>,
}

impl ApiReporter {
    /// Creates a reporter that calls the local API server as this node. The leader commits the
    /// writes.
    #[must_use]
    pub(crate) const fn new(api: Api, caller: Caller, random: Arc<dyn Random>) -> Self {
        Self { api, caller, random }
    }
}

#[async_trait]
impl Reporter for ApiReporter {
    async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError> {
        let request = Request::Report { request: self.random.request_id(), updates };
        match self.api.handle(self.caller.clone(), request).next().await {
            Some(Response::Error(error)) => Err(ReportError(error.into())),
            Some(_) | None => Ok(()),
        }
    }
}

/// Sends a node's status, for either kind of status task.
pub(crate) struct StatusSender {
    pub own: LocalNode,
    pub snapshots: Snapshots,
    pub faults: watch::Receiver<FaultMessages>,
    pub kubelet_port: watch::Receiver<Option<u16>>,
    pub reporter: Arc<dyn Reporter>,
    pub clock: Arc<dyn Clock>,
    pub resends: ResendBackoff,
}

/// Reports the node's status whenever it differs from the Node object.
pub(crate) struct AgentStatus {
    sender: StatusSender,
    hostname: String,
    health: watch::Receiver<Option<RuntimeHealth>>,
    info: watch::Receiver<Option<RuntimeInfo>>,
    inventory: watch::Receiver<Option<Vec<StoredImage>>>,
    pressure: watch::Receiver<Option<NodePressure>>,
    devices: watch::Receiver<Option<DeviceReport>>,
    node_shutdown: watch::Receiver<NodeShutdown>,
    mode: Option<Result<Mode, RelayReason>>,
    capture_error: watch::Receiver<Option<String>>,
    address_uses: watch::Receiver<AddressUses>,
    /// The revision at which the Node object was last found current. Any local change resets it.
    synced: Option<Revision>,
}

impl AgentStatus {
    pub(crate) fn new(sender: StatusSender, agent: &Agent, network: Option<NetworkStatus>) -> Self {
        let address_uses = network.as_ref().map(|network| network.address_uses.clone());
        let (mode, capture_error) = network.map(|network| (network.mode, network.failure)).unzip();
        Self {
            sender,
            hostname: nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default(),
            health: agent.health(),
            info: agent.info(),
            inventory: agent.inventory(),
            pressure: agent.pressure(),
            devices: agent.devices(),
            node_shutdown: agent.node_shutdown(),
            mode,
            capture_error: capture_error.unwrap_or_else(|| watch::channel(None).1),
            address_uses: address_uses.unwrap_or_else(|| watch::channel(AddressUses::new()).1),
            synced: None,
        }
    }
}

impl Task for AgentStatus {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            changed = self.sender.snapshots.changed() => return Ok(changed?),
            changed = either_changed(&mut self.health, &mut self.info) => changed?,
            changed = either_changed(&mut self.inventory, &mut self.pressure) => changed?,
            Ok(()) = self.devices.changed() => {}
            Ok(()) = self.capture_error.changed() => {}
            Ok(()) = self.address_uses.changed() => {}
            Ok(()) = self.sender.faults.changed() => {}
            Ok(()) = self.sender.kubelet_port.changed() => {}
            Ok(()) = self.node_shutdown.changed() => {}
        }
        self.synced = None;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.sender.snapshots.borrow_and_update());
        let node = snapshot.find(&NODES, None, &self.sender.own.name);
        let Some(node) = node.filter(|node| self.synced != Some(node.modified)) else { return Ok(Next::OnWork) };
        let (runtime_error, known) = (self.health.borrow_and_update().clone(), self.info.borrow_and_update().clone());
        let (images, short) = (self.inventory.borrow_and_update().clone(), self.pressure.borrow_and_update().clone());
        let capture_error = self.capture_error.borrow_and_update().clone();
        let mut current_faults = self.sender.faults.borrow_and_update().clone();
        if let Some(health) = runtime_error.as_ref().filter(|health| health.is_responding) {
            current_faults.insert(NodeFault::ContainersFailing, health.message.clone());
        }
        let containers_ended = runtime_error.as_ref().is_some_and(|runtime_error| runtime_error.containers_exited);
        let runtime_error = runtime_error.as_ref().map(|runtime_error| runtime_error.message.as_str());
        let runtime_error = runtime_error.or_else(|| known.is_none().then_some("the node is still starting"));
        let (info, images, pressure) = (known.as_ref(), images.as_deref(), short.as_ref());
        let (hostname, addresses, capture_error) =
            (&*self.hostname, &*self.sender.own.addresses, capture_error.as_deref());
        let addresses_in_use = address_conflict::encode(&self.address_uses.borrow_and_update());
        let version = self.sender.own.version;
        let current_devices = self.devices.borrow_and_update().clone();
        let state = LocalStatus {
            hostname,
            version,
            addresses,
            kubelet_port: *self.sender.kubelet_port.borrow_and_update(),
            info,
            devices: current_devices.as_ref(),
            images,
            pressure,
            network: self.mode.as_ref(),
            capture_error,
            addresses_in_use: addresses_in_use.as_deref(),
            runtime_error,
            containers_ended,
            faults: Some(&current_faults),
            shutting_down: *self.node_shutdown.borrow_and_update() != NodeShutdown::NotRequested,
        };
        let Some(status) = node_status::patch(&node.object, &state, self.sender.clock.wall()) else {
            self.synced = Some(node.modified);
            return Ok(Next::OnWork);
        };
        self.sender.send(status, node.modified).await
    }
}

impl StatusSender {
    /// Reports a status that differs from the Node at `revision`, unless it was just sent. Returns when to
    /// compare them again.
    async fn send(&mut self, status: Value, revision: Revision) -> PassResult {
        if let Some(remaining) = self.resends.remaining(revision, &status, self.clock.now()) {
            return Ok(Next::After(remaining));
        }
        let update = StatusUpdate::Node { status: Document(Bytes::from(status.to_string())) };
        self.reporter.report(vec![update]).await.map_err(|error| chain(&*error.0))?;
        Ok(Next::After(self.resends.record(revision, status, self.clock.now())))
    }
}

/// Returns the patch for a Node whose status comes from no agent, unless it is current.
type AgentlessPatch = fn(&Object, &LocalNode, &FaultMessages, Option<u16>, Timestamp) -> Option<Value>;

/// Like [`AgentStatus`], for a node without an agent.
pub(crate) struct AgentlessStatus {
    sender: StatusSender,
    patch: AgentlessPatch,
}

impl AgentlessStatus {
    pub(crate) fn new(sender: StatusSender, patch: AgentlessPatch) -> Self {
        Self { sender, patch }
    }
}

impl Task for AgentlessStatus {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            changed = either_changed(&mut self.sender.snapshots, &mut self.sender.faults) => changed,
            // The sender is dropped where nothing serves the port, as in the simulator.
            Ok(()) = self.sender.kubelet_port.changed() => Ok(()),
        }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let sender = &mut self.sender;
        let port = *sender.kubelet_port.borrow_and_update();
        let faults = sender.faults.borrow_and_update().clone();
        let node = sender.snapshots.borrow_and_update().node_by_id(sender.own.node).cloned();
        let Some(node) = node else { return Ok(Next::OnWork) };
        match (self.patch)(&node.object, &sender.own, &faults, port, sender.clock.wall()) {
            Some(status) => sender.send(status, node.modified).await,
            None => Ok(Next::OnWork),
        }
    }
}
