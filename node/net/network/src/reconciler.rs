//! The reconciler, which divides a node's traffic between the kernel data plane and the userspace proxy.
//!
//! Invariant: once [`DataPlane::apply`] succeeds, no new connection goes to an endpoint that its
//! plan lacks, and the plan's policies are enforced.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_proto::{error::chain, ids::NodeId};
use tokio::sync::watch;

use crate::{
    data_plane::{Desired, KernelBackend, KernelPlan},
    health_check::HealthChecks,
    host::{HostFaults, HostReconciler, Topology},
    proxy::{PodAddresses, Proxy},
    service_table::{ListenAddr, ServiceTable},
};

/// The changes that implement one [`Desired`] state.
pub struct Plan {
    relayed: ServiceTable,
    kernel: Option<KernelPlan>,
}

/// The data plane of one node.
pub struct DataPlane {
    node: NodeId,
    host: HostReconciler,
    proxy: Proxy,
    /// `None` if this node relays.
    kernel: Option<KernelBackend>,
    health_checks: HealthChecks,
    failure: watch::Sender<Option<String>>,
}

impl DataPlane {
    /// Creates the data plane. Without `kernel`, the proxy serves all traffic.
    #[must_use]
    pub fn new(node: NodeId, host: HostReconciler, proxy: Proxy, kernel: Option<KernelBackend>) -> Self {
        Self { node, host, proxy, kernel, health_checks: HealthChecks::default(), failure: watch::Sender::default() }
    }

    /// Watches the reason, if any, why the kernel's state is out of date.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Computes the changes for a state. Its time still grows with the number of Services.
    #[must_use]
    pub fn plan(&mut self, desired: &Desired) -> Plan {
        let config = &self.proxy.config().services;
        let Some(kernel) = &mut self.kernel else {
            return Plan { relayed: desired.service_table(config), kernel: None };
        };
        let (relayed, changes) = kernel.plan(config, desired);
        Plan { relayed, kernel: Some(changes) }
    }

    /// Applies the plan for `desired`. Returns `false` if the kernel rejected a part of it, which
    /// [`Self::failure`] then reports. The next plan repeats that part.
    pub fn apply<'a>(&'a mut self, desired: &'a Desired, plan: Plan) -> BoxFuture<'a, bool> {
        Box::pin(self.apply_plan(desired, plan))
    }

    async fn apply_plan(&mut self, desired: &Desired, plan: Plan) -> bool {
        self.proxy.publish_pods(PodAddresses {
            nodes: desired.nodes.iter().map(|node| (node.name.clone(), node.pod_range)).collect(),
            local: desired.local_pods.clone(),
            policies: Arc::clone(&desired.policies),
        });
        self.health_checks.sync(&desired.services, &self.proxy.config().services.node);
        let topology = Topology {
            node: self.node,
            nodes: desired.nodes.clone(),
            addresses: desired.addresses.clone(),
            local_pods: desired.local_pods.clone(),
        };
        let host = Box::pin(self.host.sync(topology)).await;
        // A port that moves to the kernel stays open in the proxy until the kernel has it.
        let rules = match self.kernel.as_mut().zip(plan.kernel) {
            Some((kernel, changes)) => kernel.apply(desired, changes, &mut self.host).await,
            None => Ok(()),
        };
        let failure = rules.and(host).err().map(|error| chain(&error));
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

    /// Looks for changes that others have made: to the host requirements, and new listeners on the host.
    /// Returns whether a new plan is needed. Call it every few seconds, and after [`Self::host_changed`].
    pub fn detect_drift(&mut self) -> bool {
        let drift = self.host.detect_drift();
        let mut needs_plan = drift.needs_plan || self.failure.borrow().is_some();
        if let Some(kernel) = &mut self.kernel {
            if drift.is_ruleset_lost {
                kernel.forget_ruleset();
            }
            needs_plan |= kernel.detect_drift();
        }
        needs_plan
    }

    /// Waits until the kernel reports a change that may affect a host requirement. Cancel safe.
    pub async fn host_changed(&mut self) {
        self.host.changed().await;
    }

    /// Returns the ports that Services or pods ask for, but that stay with a process of the machine.
    #[must_use]
    pub fn taken_ports(&self) -> Vec<ListenAddr> {
        self.kernel.as_ref().map(KernelBackend::taken_ports).unwrap_or_default()
    }

    /// Describes the host requirements that the node cannot repair.
    #[must_use]
    pub fn host_faults(&self) -> HostFaults {
        self.host.faults()
    }
}
