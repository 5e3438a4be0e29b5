//! The kernel backend: remembers what the kernel has, and sends it the differences.

use std::{
    io,
    net::{IpAddr, SocketAddrV4},
    sync::Arc,
};

use quorate_proto::{error::chain, ids::NodeId};
use quorate_routing::address_conflict::AddressUses;
use quorate_task::Runner;
use tokio::{runtime::Handle, sync::watch, task::spawn_blocking, time::Instant};

use super::{
    Desired, floating_state,
    frontends::{DaemonListeners, UdpTargets, is_stale_flow},
    host_listeners::HostListeners,
    planner::{Planned, Planner},
    rule_coverage::{Outcome, RuleCoverage},
};
use crate::{
    error::NetworkError,
    floating::{Announcer, Faults, FloatingState, restart},
    host::HostReconciler,
    kernel::conntrack,
    pod_network::PodNetwork,
    ruleset::{self, Ruleset},
    service_table::{ListenAddr, ServiceConfig, ServiceTable},
    tunnel::Tunnel,
};

/// The settings and the tunnel of a node that uses the kernel data plane.
pub struct KernelBackend {
    planner: Planner,
    tunnel: Arc<Tunnel>,
    floating: watch::Sender<Option<Arc<FloatingState>>>,
    host_listeners: HostListeners,
    installed: Installed,
    coverage: RuleCoverage,
}

/// The state of the kernel. A part that is `None` is unknown, and the next plan rewrites it.
#[derive(Default)]
struct Installed {
    ruleset: Option<Vec<Ruleset>>,
    udp_targets: UdpTargets,
}

/// The kernel's part of a plan.
pub(crate) struct KernelPlan {
    ruleset: Vec<Ruleset>,
    script: String,
    udp_targets: UdpTargets,
}

impl KernelBackend {
    /// Creates the backend. `redirect` is the proxy's listener for connections to the pods of relaying
    /// nodes.
    #[must_use]
    pub fn new(
        node: NodeId,
        network: PodNetwork,
        tunnel: Arc<Tunnel>,
        redirect: SocketAddrV4,
        listeners: DaemonListeners,
    ) -> Self {
        Self {
            planner: Planner::new(node, network, redirect, listeners),
            tunnel,
            floating: watch::Sender::default(),
            host_listeners: HostListeners::default(),
            installed: Installed::default(),
            coverage: RuleCoverage::default(),
        }
    }

    /// Starts forwarding packets and announcing floating addresses, on a runtime that nothing else
    /// depends on. `address` is the node's own. Returns the floating addresses that the node finds in use.
    pub fn spawn(
        &self,
        address: Option<IpAddr>,
        faults: Faults,
        runtime: &Handle,
        runner: &Runner,
    ) -> watch::Receiver<AddressUses> {
        let tunnel = Arc::clone(&self.tunnel);
        let announcer = Announcer::new(self.planner.node, address, Arc::clone(&tunnel), faults);
        let uses = announcer.uses();
        runner.tracker.spawn(restart::finish(announcer.shutdown_plan()));
        let _runtime = runtime.enter();
        #[expect(clippy::disallowed_methods, reason = "it forwards packets")]
        // The task fails if the node's tunnel for pod traffic has stopped serving. The failure lasts until you restart
        // the daemon.
        // Manual: problems/tasks
        runner.spawn_server("pod_tunnel", |pass| async move {
            if let Err(error) = tunnel.forward().await {
                pass.failed_permanently(format!("the tunnel to other nodes has stopped: {error}; restart the daemon"));
            }
        });
        announcer.spawn(self.floating.subscribe(), runner);
        uses
    }

    /// Plans the changes to the kernel, and returns the ports that are left to the proxy.
    pub(crate) fn plan(&mut self, config: &ServiceConfig, desired: &Desired) -> (ServiceTable, KernelPlan) {
        let Planned { ruleset, udp_targets, relayed } = self.planner.plan(config, desired, |claimed, proxied| {
            self.host_listeners.taken(claimed, |listen| proxied.contains(listen))
        });
        let script = ruleset::script(&ruleset, self.installed.ruleset.as_deref());
        (relayed, KernelPlan { ruleset, script, udp_targets })
    }

    /// Applies a plan. A step that fails does not hold up the others.
    pub(crate) async fn apply(
        &mut self,
        desired: &Desired,
        plan: KernelPlan,
        host: &mut HostReconciler,
    ) -> Result<(), NetworkError> {
        self.tunnel.set_services(&desired.services);
        self.tunnel.set_nodes(&desired.nodes);
        let ruleset = self.sync_ruleset(plan.ruleset, &plan.script, host).await;
        let flows =
            self.remove_stale_flows(plan.udp_targets).await.map_err(NetworkError::kernel("remove stale UDP flows"));
        let firewall = host.sync_firewall().await;
        let outcome = if ruleset.is_ok() && host.is_synced() {
            Outcome::Applied
        } else if host.lacks_ruleset() {
            Outcome::RulesLost
        } else {
            Outcome::Outdated
        };
        let mut state = floating_state::derive(desired, self.planner.node, &self.planner.relayed);
        self.coverage.limit(&mut state, outcome, Instant::now());
        let state = Some(Arc::new(state));
        self.floating.send_if_modified(|current| std::mem::replace(current, state) != *current);
        ruleset.and(firewall).and(flows)
    }

    /// Returns the ports that stay with a host process.
    pub(crate) fn taken_ports(&self) -> Vec<ListenAddr> {
        self.host_listeners.last_taken()
    }

    /// Returns whether a host process has taken or released a port, so that a new plan is needed.
    pub(crate) fn detect_drift(&mut self) -> bool {
        self.host_listeners.refresh()
    }

    /// Makes the next plan replace the whole ruleset.
    pub(crate) fn forget_ruleset(&mut self) {
        self.installed.ruleset = None;
    }

    async fn sync_ruleset(
        &mut self,
        ruleset: Vec<Ruleset>,
        script: &str,
        host: &mut HostReconciler,
    ) -> Result<(), NetworkError> {
        let was_incremental = self.installed.ruleset.take().is_some();
        match if script.is_empty() { Ok(()) } else { host.apply_ruleset(script).await } {
            Err(error) if was_incremental => {
                tracing::info!(error = %chain(&error), "failed to update the nftables rules, reinstalling them");
                host.apply_ruleset(&ruleset::script(&ruleset, None)).await?;
            }
            applied => applied?,
        }
        self.installed.ruleset = Some(ruleset);
        Ok(())
    }

    /// Removes the UDP flows of changed ports that lead to no current endpoint.
    async fn remove_stale_flows(&mut self, targets: UdpTargets) -> io::Result<()> {
        let before = &self.installed.udp_targets;
        let ports = before.keys().chain(targets.keys()).filter(|port| before.get(port) != targets.get(port));
        // A port that was removed has no targets, so all its flows are stale.
        let changed: UdpTargets = ports.map(|port| (*port, targets.get(port).cloned().unwrap_or_default())).collect();
        if !changed.is_empty() {
            let is_stale = move |port, target| is_stale_flow(&changed, port, target);
            spawn_blocking(|| conntrack::remove_udp_flows(is_stale)).await??;
            self.installed.udp_targets = targets;
        }
        Ok(())
    }
}
