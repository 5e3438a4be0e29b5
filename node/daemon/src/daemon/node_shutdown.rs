//! Graceful node shutdown on `SIGUSR1`: the daemon hands its standbys over, stops the node's pods and exits.
//!
//! `cli/packaging/quorate-shutdown.service` sends the signal when the machine shuts down. `SIGTERM`
//! stops only the daemon, so that a restart or an upgrade restarts no container.

use std::{sync::Arc, time::Duration};

use quorate_agent::Agent;
use quorate_objects::{kinds::NODES, snapshot::Snapshot};
use quorate_operations::{replicated::MachineShutdown, standby::Leases};
use quorate_state::snapshots::Snapshots;
use tokio::{
    signal::unix::Signal,
    sync::{OnceCell, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// Time to wait for the final status to be committed. There may be no quorum, because the other
/// nodes may be shutting down too.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time to wait for the replicated volumes to be unmounted and taken down.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// The parts of a running node that a graceful shutdown needs.
#[derive(Clone)]
pub(super) struct ShutdownTarget {
    pub(super) name: String,
    pub(super) agent: Arc<OnceCell<Agent>>,
    pub(super) snapshots: Snapshots,
    pub(super) volumes: MachineShutdown,
    pub(super) leases: Arc<OnceCell<Leases>>,
}

/// Waits for the signal, cancels `signalled`, stops the pods of the node in `target` and cancels
/// `shutdown`.
///
/// If no agent is running, the Docker Engine or the pods' unit stops the containers later.
pub(super) async fn on_signal(
    mut signal: Signal,
    target: watch::Receiver<Option<ShutdownTarget>>,
    signalled: &CancellationToken,
    shutdown: &CancellationToken,
) -> ! {
    if signal.recv().await.is_some() {
        signalled.cancel();
        let target = target.borrow().clone();
        if let Some(target) = target {
            target.stop_pods().await;
        }
        shutdown.cancel();
    }
    std::future::pending().await
}

impl ShutdownTarget {
    async fn stop_pods(mut self) {
        let Some(agent) = self.agent.get() else { return };
        if let Some(leases) = self.leases.get() {
            leases.hand_over().await;
        }
        tracing::info!("the machine is shutting down; stopping all pods");
        agent.stop_pods().await;
        if timeout(RELEASE_TIMEOUT, self.volumes.release_volumes()).await.is_err() {
            tracing::warn!("a replicated volume was not released in time, and may delay the shutdown");
        }
        let reported = self.snapshots.wait_for(|snapshot| is_reported(snapshot, &self.name));
        if timeout(REPORT_TIMEOUT, reported).await.is_err() {
            tracing::info!("exiting without a committed final status; the node reports it after its next start");
        }
    }
}

/// Returns whether the store shows the node as not ready and none of its containers as running.
fn is_reported(snapshot: &Snapshot, name: &str) -> bool {
    let is_ready = snapshot.find(&NODES, None, name).is_some_and(|node| node.object.as_node().is_ready());
    let pods = snapshot.pods_on_node(name).map(|pod| pod.object.as_pod());
    let mut containers = pods.flat_map(|pod| pod.status().all_container_statuses());
    !is_ready && containers.all(|container| container.state().running().is_none())
}
