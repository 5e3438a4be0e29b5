//! The data plane's reconciler: plans from the cluster's state, then programs the kernel and the
//! userspace proxy.
//!
//! The proxy serves a Service port only if this node, or a node of one of the port's endpoints,
//! uses [`Mode::Relay`](crate::Mode::Relay), or if IPv6 clients need endpoints that have only IPv4.
//!
//! Invariant: once [`DataPlane::apply`] succeeds, no new connection goes to an endpoint that its
//! plan lacks, and the plan's policies are enforced.

mod backend;
mod frontends;
mod host_firewall;
mod host_listeners;
mod routes;
mod service_cache;
mod setup;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use quorate_objects::{
    endpoints::{HostPort, ServiceEndpoints},
    network_policy::PolicyTable,
};
use quorate_proto::error::chain;
use tokio::sync::watch;

pub use self::{
    backend::KernelBackend,
    frontends::DaemonListeners,
    setup::{pod_mtu, probe, release},
};
use crate::{
    health_check::HealthChecks,
    proxy::{PodAddresses, Proxy, ServiceTable, Sources},
    topology::NodeInfo,
};

/// The state of the cluster that the data plane implements.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// All nodes, including this one.
    pub nodes: Vec<NodeInfo>,
    /// All Services with their endpoints.
    pub services: Arc<[Arc<ServiceEndpoints>]>,
    /// The host ports of this node's pods.
    pub host_ports: Vec<HostPort>,
    /// The addresses of this node's pods.
    pub local_pods: BTreeSet<Ipv4Addr>,
    /// The policies that select this node's pods.
    pub policies: Arc<PolicyTable>,
    /// This machine's addresses, on which node ports are open.
    pub addresses: Vec<IpAddr>,
    /// The floating address of the API and the Ingress controller.
    pub cluster_address: Option<IpAddr>,
}

/// The changes that implement one [`Desired`] state.
pub struct Plan {
    relayed: ServiceTable,
    kernel: Option<backend::KernelPlan>,
}

/// The data plane of one node.
pub struct DataPlane {
    proxy: Proxy,
    /// `None` if this node relays.
    kernel: Option<KernelBackend>,
    health_checks: HealthChecks,
    failure: watch::Sender<Option<String>>,
}

impl DataPlane {
    /// Creates the data plane. Without `kernel`, the proxy serves all traffic.
    #[must_use]
    pub fn new(proxy: Proxy, kernel: Option<KernelBackend>) -> Self {
        Self { proxy, kernel, health_checks: HealthChecks::default(), failure: watch::Sender::default() }
    }

    /// Watches the reason, if any, why the kernel's state is out of date.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Computes the changes for a state. Its time still grows with the number of Services.
    #[must_use]
    pub fn plan(&mut self, desired: &Desired) -> Plan {
        let zones: BTreeMap<_, _> =
            desired.nodes.iter().filter_map(|node| Some((&*node.name, node.zone.as_deref()?))).collect();
        let build = |services: &[Arc<ServiceEndpoints>], host_ports: &[HostPort]| {
            let sources = Sources { addresses: &desired.addresses, services, host_ports, zones: &zones };
            ServiceTable::build(self.proxy.config(), &sources)
        };
        let Some(kernel) = &mut self.kernel else {
            return Plan { relayed: build(&desired.services, &desired.host_ports), kernel: None };
        };
        let (relayed, changes) = kernel.plan(desired, build);
        Plan { relayed, kernel: Some(changes) }
    }

    /// Applies the plan for `desired`. Returns `false` if the kernel rejected a part of it, which
    /// [`Self::failure`] then reports. The next plan repeats that part.
    pub async fn apply(&mut self, desired: &Desired, plan: Plan) -> bool {
        self.proxy.publish_pods(PodAddresses {
            nodes: desired.nodes.iter().map(|node| (node.name.clone(), node.pod_range)).collect(),
            local: desired.local_pods.clone(),
            policies: Arc::clone(&desired.policies),
        });
        self.health_checks.sync(&desired.services, &self.proxy.config().node);
        // A port that moves to the kernel stays open in the proxy until the kernel has it.
        let failure = match self.kernel.as_mut().zip(plan.kernel) {
            Some((kernel, changes)) => kernel.apply(desired, changes).await.err().map(|error| chain(&error)),
            None => None,
        };
        self.proxy.publish(plan.relayed);
        self.failure.send_if_modified(|before| {
            let has_changed = *before != failure;
            match &failure {
                Some(because) if has_changed => tracing::warn!(because, "failed to update the pod network; will retry"),
                None if has_changed => tracing::info!("the pod network is up to date again"),
                _ => {}
            }
            before.clone_from(&failure);
            has_changed
        });
        failure.is_none()
    }

    /// Looks for changes that others have made: removed rules and routes, and new listeners on the
    /// host. Returns whether a new plan is needed. Call it every few seconds.
    pub fn detect_drift(&mut self) -> bool {
        match &mut self.kernel {
            Some(kernel) => kernel.detect_drift() | self.failure.borrow().is_some(),
            None => false,
        }
    }
}
