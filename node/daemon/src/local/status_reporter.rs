//! Reports the agent's status updates and the node's own status to the API server.
//!
//! Invariant: a report passes through the same pipeline as any other request, authenticated as this
//! node.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, future::OptionFuture};
use quorate_agent::{Agent, NodeShutdown, ReportError, Reporter};
use quorate_apiserver::{Api, Caller};
use quorate_objects::{kinds::NODES, node_fault::NodeFault, object::Object};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::chain,
    kv::txn::{Document, Revision},
    random::Random,
    rpc::{Request, Response, StatusUpdate},
    task_health::TaskHandle,
};
use quorate_routing::address_conflict;
use serde_json::Value;
use tokio::sync::watch::{self, error::RecvError};
use tokio_util::sync::CancellationToken;

use crate::{
    cache::Snapshots,
    local::{
        LocalNode,
        faults::{FaultMessages, NodeFaults},
        kubelet_port::KubeletPort,
        network::NetworkStatus,
        node_status::{self, LocalStatus},
        resend_backoff::ResendBackoff,
    },
    task::OnChange,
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

/// The sources of a node's status.
pub(crate) struct StatusSources<'a> {
    /// The node's identity.
    pub own: &'a LocalNode,
    /// The node's agent.
    pub agent: &'a Agent,
    /// `None` on a simulated node.
    pub network: Option<NetworkStatus>,
    /// The faults that other tasks have found.
    pub faults: &'a NodeFaults,
    /// The port of the kubelet API.
    pub kubelet_port: watch::Receiver<Option<KubeletPort>>,
}

/// Reports the node's status whenever it differs from the Node object, until `shutdown` is
/// cancelled.
pub(crate) async fn sync_node_status(
    StatusSources { own, agent, network, faults, mut kubelet_port }: StatusSources<'_>,
    mut snapshots: Snapshots,
    reporter: &dyn Reporter,
    clock: &dyn Clock,
    task: &TaskHandle,
    shutdown: &CancellationToken,
) {
    let hostname = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    let (mut health, mut info, mut inventory) = (agent.health(), agent.info(), agent.inventory());
    let address_uses = network.as_ref().map(|network| network.address_uses.clone());
    let mut address_uses = address_uses.unwrap_or_else(|| watch::channel(Default::default()).1);
    let (mode, capture_error) = network.map(|network| (network.mode, network.failure)).unzip();
    let (mut pressure, mut capture_error) = (agent.pressure(), capture_error.unwrap_or_else(|| watch::channel(None).1));
    let mut devices = agent.devices();
    let mut faults = faults.subscribe();
    let mut node_shutdown = agent.node_shutdown();
    let (mut retry, mut resends) = (None, ResendBackoff::default());
    // Revision at which the Node object was last found current. Reset on any local change.
    let mut synced = None;
    snapshots.mark_changed();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = snapshots.changed() => if changed.is_err() { return },
            changed = health.changed() => if changed.is_err() { return } else { synced = None },
            changed = info.changed() => if changed.is_err() { return } else { synced = None },
            changed = inventory.changed() => if changed.is_err() { return } else { synced = None },
            changed = pressure.changed() => if changed.is_err() { return } else { synced = None },
            Ok(()) = devices.changed() => synced = None,
            Ok(()) = capture_error.changed() => synced = None,
            Ok(()) = address_uses.changed() => synced = None,
            Ok(()) = faults.changed() => synced = None,
            Ok(()) = kubelet_port.changed() => synced = None,
            Ok(()) = node_shutdown.changed() => synced = None,
            Some(()) = OptionFuture::from(retry.map(tokio::time::sleep)) => {}
        }
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let Some(node) = snapshot.find(&NODES, None, &own.name).filter(|node| synced != Some(node.modified)) else {
            continue;
        };
        let (runtime_error, known) = (health.borrow_and_update().clone(), info.borrow_and_update().clone());
        let (images, short) = (inventory.borrow_and_update().clone(), pressure.borrow_and_update().clone());
        let capture_error = capture_error.borrow_and_update().clone();
        let mut current_faults = faults.borrow_and_update().clone();
        if let Some(health) = runtime_error.as_ref().filter(|health| health.is_responding) {
            current_faults.insert(NodeFault::ContainersFailing, health.message.clone());
        }
        let containers_ended = runtime_error.as_ref().is_some_and(|runtime_error| runtime_error.containers_exited);
        let runtime_error = runtime_error.as_ref().map(|runtime_error| runtime_error.message.as_str());
        let runtime_error = runtime_error.or_else(|| known.is_none().then_some("the node is still starting"));
        let (info, images, pressure) = (known.as_ref(), images.as_deref(), short.as_ref());
        let (hostname, addresses, capture_error) = (&*hostname, &*own.addresses, capture_error.as_deref());
        let addresses_in_use = address_conflict::encode(&address_uses.borrow_and_update());
        let version = own.version;
        let current_devices = devices.borrow_and_update().clone();
        let state = LocalStatus {
            hostname,
            version,
            addresses,
            kubelet_port: *kubelet_port.borrow_and_update(),
            info,
            devices: current_devices.as_ref(),
            images,
            pressure,
            network: mode.as_ref(),
            capture_error,
            addresses_in_use: addresses_in_use.as_deref(),
            runtime_error,
            containers_ended,
            faults: Some(&current_faults),
            shutting_down: *node_shutdown.borrow_and_update() != NodeShutdown::NotRequested,
        };
        retry = match node_status::patch(&node.object, &state, clock.wall()) {
            None => {
                synced = Some(node.modified);
                task.succeeded();
                None
            }
            Some(status) => Some(send_status(status, node.modified, &mut resends, reporter, clock, task).await),
        };
    }
}

/// Reports a status that differs from the Node at `revision`, unless it was just sent. Returns the time
/// after which to compare them again.
async fn send_status(
    status: Value,
    revision: Revision,
    resends: &mut ResendBackoff,
    reporter: &dyn Reporter,
    clock: &dyn Clock,
    task: &TaskHandle,
) -> Duration {
    if let Some(remaining) = resends.remaining(revision, &status, clock.now()) {
        return remaining;
    }
    let update = StatusUpdate::Node { status: Document(Bytes::from(status.to_string())) };
    match reporter.report(vec![update]).await {
        Ok(()) => {
            task.succeeded();
            resends.record(revision, status, clock.now())
        }
        Err(error) => {
            tracing::debug!(error = %chain(&error), "failed to report node status");
            task.failed(chain(&*error.0));
            RETRY_DELAY
        }
    }
}

/// Returns the patch for a Node whose status comes from no agent, unless it is current.
type AgentlessPatch = fn(&Object, &LocalNode, &FaultMessages, Option<KubeletPort>, Timestamp) -> Option<Value>;

/// What a witness has to report, or a node in safe mode.
pub(crate) struct AgentlessSources {
    pub own: LocalNode,
    pub faults: NodeFaults,
    pub kubelet_port: watch::Receiver<Option<KubeletPort>>,
    pub patch: AgentlessPatch,
}

/// Like [`sync_node_status`] for a node without an agent.
pub(crate) async fn sync_agentless_status(
    AgentlessSources { own, faults, mut kubelet_port, patch }: AgentlessSources,
    mut snapshots: Snapshots,
    reporter: Arc<dyn Reporter>,
    clock: Arc<dyn Clock>,
    task: TaskHandle,
    shutdown: CancellationToken,
) {
    let (mut retry, mut resends) = (None, ResendBackoff::default());
    let mut passes = OnChange::new(&shutdown);
    let mut faults_seen = faults.subscribe();
    while passes.next_pass(changed_or_due(&mut snapshots, &mut faults_seen, &mut kubelet_port, retry.take())).await {
        let port = *kubelet_port.borrow_and_update();
        let current = faults_seen.borrow_and_update().clone();
        let node = snapshots.borrow_and_update().node_by_id(own.node).cloned();
        let status = node.as_ref().and_then(|node| patch(&node.object, &own, &current, port, clock.wall()));
        let Some((node, status)) = node.zip(status) else {
            task.succeeded();
            continue;
        };
        retry = Some(send_status(status, node.modified, &mut resends, &*reporter, &*clock, &task).await);
    }
}

/// Waits for a new snapshot or a change of the faults or the port, or until `delay` has passed.
async fn changed_or_due(
    snapshots: &mut Snapshots,
    faults: &mut watch::Receiver<FaultMessages>,
    kubelet_port: &mut watch::Receiver<Option<KubeletPort>>,
    delay: Option<Duration>,
) -> Result<(), RecvError> {
    tokio::select! {
        changed = snapshots.changed() => changed,
        changed = faults.changed() => changed,
        // The sender is dropped where nothing serves the port, as in the simulator.
        Ok(()) = kubelet_port.changed() => Ok(()),
        Some(()) = OptionFuture::from(delay.map(tokio::time::sleep)) => Ok(()),
    }
}
