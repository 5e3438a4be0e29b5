//! The trial of a machine that is not a node yet: `quorate doctor` does there what a node will do.
//!
//! Each part runs on a thread with a network namespace and a tokio runtime of its own. The threads and programs
//! that it starts inherit the namespace, and the links and rules vanish with it.

use std::{io, net::Ipv4Addr, path::Path, thread};

use futures_util::future::BoxFuture;
use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, unshare};
pub use quorate_network::NetworkError;
use quorate_network::{Mode, PodNetwork, trial::TrialNetwork};
use quorate_objects::dual_stack::DualStack;
use quorate_runtime::RuntimeError;
use quorate_self_test::trial::connect_through_service;
use tokio::{runtime::Builder, sync::oneshot};

use super::{
    BRIDGE, maintenance,
    runtime::{RuntimeKind, RuntimeSettings},
};

// The namespace is empty, so any ranges will do.
const SERVICES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16);
const PODS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 214, 0, 0), 16);
const OWN_PODS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 214, 0, 0), 24);
const DNS: Ipv4Addr = Ipv4Addr::new(10, 213, 0, 10);

/// What the trial of the pod network has found.
#[derive(Debug)]
pub struct NetworkReport {
    /// What the machine lacks for the kernel data plane. The node then relays.
    pub missing: Option<NetworkError>,
    /// Whether a pod got through, in the mode that the node will use.
    pub connection: Result<(), NetworkError>,
}

/// Starts a container with a mount from the data directory, runs a command in it, and reads its log.
///
/// # Errors
/// Fails with the reason for which a pod would fail.
pub fn try_container(
    settings: &RuntimeSettings,
    data: &Path,
    kind: RuntimeKind,
) -> BoxFuture<'static, Result<(), RuntimeError>> {
    let factory = maintenance::factory(settings, data);
    Box::pin(async move {
        match kind {
            RuntimeKind::Docker => factory.try_docker().await,
            RuntimeKind::Native => in_own_network(async move || factory.try_native(OWN_PODS).await)
                .await
                .map_err(|error| RuntimeError::host("failed to create a network namespace", error))?,
        }
    })
}

/// Sets up the pod network as a node in `mode` does, and connects two pods through a Service.
///
/// # Errors
/// Fails if the machine allows no network namespace.
pub fn try_network(mode: Mode) -> BoxFuture<'static, io::Result<NetworkReport>> {
    Box::pin(in_own_network(async move || {
        let network = PodNetwork {
            range: PODS,
            node_range: OWN_PODS,
            services: SERVICES,
            dual_stack: DualStack::default(),
            bridge: BRIDGE.to_owned(),
            redirect_address: DNS,
        };
        let missing = match mode {
            Mode::Relay => None,
            Mode::Tunnel | Mode::Direct => quorate_network::probe(&network).await.err(),
        };
        let mode = if missing.is_some() { Mode::Relay } else { mode };
        let connection = Box::pin(connect_through_service(&TrialNetwork { network, mode })).await;
        NetworkReport { missing, connection }
    }))
}

async fn in_own_network<T: Send + 'static>(work: impl AsyncFnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    let run = move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(Builder::new_current_thread().enable_all().build()?.block_on(work()))
    };
    // The send fails only if the caller has been cancelled.
    thread::Builder::new().name("trial".to_owned()).spawn(move || drop(done.send(run())))?;
    result.await.map_err(io::Error::other)?
}
