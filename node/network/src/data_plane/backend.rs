//! The kernel backend: remembers what the kernel has, and sends it the differences.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use quorate_objects::{
    dual_stack::Family,
    endpoints::{Endpoint, PodPort, Protocol},
};
use quorate_proto::{error::chain, ids::NodeId};
use tokio::{runtime::Handle, sync::watch, task::spawn_blocking, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    Desired,
    host_listeners::HostListeners,
    routes::{self, RouteInputs},
};
use crate::{
    error::NetworkError,
    floating::{Announcer, Candidates},
    kernel::{conntrack, firewalld, netlink::Netlink, nft},
    proxy::{
        ListenAddr, ServicePort, ServiceTable,
        kernel::{
            IptablesRules,
            redirect::{self, PodNetwork},
        },
    },
    ruleset::{self, Frontend, Inputs, Ruleset},
    topology::{Mode, NodeInfo, gateway},
    tunnel::Tunnel,
};

/// Interval for checking that the rules and routes still exist.
const REPAIR_INTERVAL: Duration = Duration::from_secs(15);

/// The addresses to which each UDP port may deliver.
type UdpTargets = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

/// The daemon's own listeners, to which the kernel translates well-known addresses.
#[derive(Debug, Clone)]
pub struct DaemonListeners {
    /// The Service addresses of DNS and the API server, each with its listener.
    pub builtin: BTreeMap<ListenAddr, SocketAddr>,
    /// The daemon's listen address, unless it is a wildcard, which covers a floating address anyway.
    pub api: Option<SocketAddr>,
}

/// The settings and the tunnel of a node that uses the kernel data plane.
pub struct KernelBackend {
    node: NodeId,
    network: PodNetwork,
    mtu: u16,
    tunnel: Arc<Tunnel>,
    /// The proxy's listener for connections to the pods of relaying nodes.
    redirect: SocketAddrV4,
    listeners: DaemonListeners,
    floating: watch::Sender<Candidates>,
    host_listeners: HostListeners,
    installed: Installed,
    next_repair: Instant,
}

/// The state of the kernel. A part that is `None` is unknown, and the next plan rewrites it.
#[derive(Default)]
struct Installed {
    ruleset: Option<Vec<Ruleset>>,
    routes: Option<RouteInputs>,
    /// The pods whose bridge ports are configured.
    pods: Option<BTreeSet<Ipv4Addr>>,
    iptables: Option<IptablesRules>,
    iptables_is_due: bool,
    udp_targets: UdpTargets,
    relayed: BTreeSet<ListenAddr>,
}

/// The kernel's part of a plan.
pub(super) struct KernelPlan {
    ruleset: Vec<Ruleset>,
    script: String,
    udp_targets: UdpTargets,
}

impl KernelBackend {
    /// Creates the backend. `redirect` is the result of
    /// [`Proxy::listen_for_redirects`](crate::proxy::Proxy::listen_for_redirects).
    #[must_use]
    pub fn new(
        node: NodeId,
        network: PodNetwork,
        mtu: u16,
        tunnel: Arc<Tunnel>,
        redirect: SocketAddrV4,
        listeners: DaemonListeners,
    ) -> Self {
        let (floating, host_listeners, installed) = Default::default();
        let next_repair = Instant::now() + REPAIR_INTERVAL;
        Self { node, network, mtu, tunnel, redirect, listeners, floating, host_listeners, installed, next_repair }
    }

    /// Starts forwarding packets and announcing floating addresses, on a runtime that nothing else
    /// depends on. `address` is the node's own.
    pub fn spawn(&self, address: Option<IpAddr>, runtime: &Handle, tasks: &TaskTracker, shutdown: &CancellationToken) {
        let tunnel = Arc::clone(&self.tunnel);
        let announcer = Announcer { node: self.node, node_address: address, tunnel: Arc::clone(&tunnel) };
        let forward = async move {
            if let Err(error) = tunnel.forward().await {
                tracing::error!(%error, "the tunnel has stopped, so pods cannot reach other nodes; restart the daemon");
            }
        };
        tasks.spawn_on(shutdown.clone().run_until_cancelled_owned(forward), runtime);
        tasks.spawn_on(shutdown.clone().run_until_cancelled_owned(announcer.run(self.floating.subscribe())), runtime);
    }

    /// Takes the ports that the kernel can serve out of `table`, and plans the ruleset.
    pub(super) fn plan(&mut self, desired: &Desired, table: &mut ServiceTable) -> KernelPlan {
        let others = desired.nodes.iter().filter(|node| node.id != self.node);
        let relaying: BTreeSet<&str> = others.filter(|node| node.mode == Mode::Relay).map(|node| &*node.name).collect();
        let target = |listen: &ListenAddr, PodPort { endpoint, port }: &PodPort| {
            // A pod in the host network is reached at its node's address, whatever the node's mode.
            let is_routable = !relaying.contains(&*endpoint.node) || !self.network.range.contains(&endpoint.address);
            let address = match listen.address.ip() {
                IpAddr::V4(_) => Some(endpoint.address.into()),
                // The kernel does not route from `::1`.
                IpAddr::V6(own) => endpoint.ipv6.filter(|_| !own.is_loopback()).map(IpAddr::V6),
            };
            address.filter(|_| is_routable).map(|address| SocketAddr::new(address, *port))
        };
        let is_kernel_port = |listen: &ListenAddr, port: &mut Arc<ServicePort>| {
            port.endpoints.iter().all(|end| !end.endpoint.ready || target(listen, end).is_some())
        };
        // Another node serves its own address. Translating it here could divert the daemons' traffic.
        let node_addresses: BTreeSet<_> = desired.nodes.iter().flat_map(|node| &node.addresses).collect();
        table.virtual_ports.retain(|listen, _| !node_addresses.contains(&listen.address.ip()));
        let mut ports: BTreeMap<_, _> =
            table.virtual_ports.extract_if(.., |listen, _| listen.family() == Family::Ipv4).collect();
        table.ports.append(&mut table.virtual_ports);
        ports.extend(table.ports.extract_if(.., is_kernel_port));
        let on_host = ports.keys().filter(|listen| desired.addresses.contains(&listen.address.ip())).copied().collect();
        for taken in self.host_listeners.taken(on_host, |listen| self.installed.relayed.contains(listen)) {
            ports.remove(&taken);
        }
        self.installed.relayed = table.ports.keys().copied().collect();

        let (mut frontends, mut udp_targets) = (BTreeMap::new(), UdpTargets::new());
        for (listen, port) in &ports {
            let targets = |is_wanted: fn(&Endpoint) -> bool| -> BTreeSet<_> {
                port.endpoints
                    .iter()
                    .filter(|end| is_wanted(&end.endpoint))
                    .filter_map(|end| target(listen, end))
                    .collect()
            };
            if listen.protocol == Protocol::Udp {
                udp_targets.insert(listen.address, targets(|endpoint| endpoint.ready || endpoint.terminating));
            }
            let endpoints = targets(|endpoint| endpoint.ready).into_iter().collect();
            frontends.insert(
                *listen,
                Frontend { endpoints, affinity: port.affinity, source_ranges: port.source_ranges.clone() },
            );
        }
        let api = desired.cluster_address.zip(self.listeners.api);
        let api = api.filter(|(floating, listener)| floating.is_ipv4() == listener.is_ipv4());
        let floating_api = api.into_iter().flat_map(|(floating, listener)| {
            let address = SocketAddr::new(floating, listener.port());
            [Protocol::Tcp, Protocol::Udp].map(|protocol| (ListenAddr { protocol, address }, listener))
        });
        for (listen, listener) in self.listeners.builtin.clone().into_iter().chain(floating_api) {
            frontends.insert(listen, Frontend { endpoints: vec![listener], ..Frontend::default() });
            udp_targets.extend((listen.protocol == Protocol::Udp).then(|| (listen.address, [listener].into())));
        }
        let ruleset = ruleset::build(&Inputs {
            network: &self.network,
            nodes: &desired.nodes,
            local_pods: &desired.local_pods,
            frontends: &frontends,
            relayed: &self.installed.relayed,
            redirect: self.redirect,
            builtin: &self.listeners.builtin.keys().copied().collect::<Vec<_>>(),
            policies: &desired.policies,
        });
        KernelPlan { script: ruleset::script(&ruleset, self.installed.ruleset.as_deref()), ruleset, udp_targets }
    }

    /// Applies a plan. A step that fails does not hold up the others.
    pub(super) async fn apply(&mut self, desired: &Desired, plan: KernelPlan) -> Result<(), NetworkError> {
        self.tunnel.set_nodes(&desired.nodes);
        let routes = self.sync_routes(desired).await.map_err(NetworkError::kernel("update the routes to other nodes"));
        let bridge = self.sync_bridge(desired).await.map_err(NetworkError::kernel("configure the pod bridge"));
        let ruleset = self.sync_ruleset(plan.ruleset, &plan.script).await;
        let flows =
            self.remove_stale_flows(plan.udp_targets).await.map_err(NetworkError::kernel("remove stale UDP flows"));
        let iptables = self.sync_iptables().await;
        let candidates = floating_candidates(desired);
        self.floating.send_if_modified(|current| std::mem::replace(current, candidates) != *current);
        ruleset.and(routes).and(bridge).and(iptables).and(flows)
    }

    /// Returns whether a new plan is needed.
    pub(super) async fn detect_drift(&mut self) -> bool {
        let has_new_listeners = self.host_listeners.refresh();
        if Instant::now() < self.next_repair {
            return has_new_listeners;
        }
        self.next_repair = Instant::now() + REPAIR_INTERVAL;
        let installed = &mut self.installed;
        for family in Vec::from_iter(installed.ruleset.iter().flatten().map(|table| table.family)) {
            if !nft::is_installed(family).await {
                tracing::info!(family = family.name(), "the nftables rules were removed, reinstalling them");
                installed.ruleset = None;
            }
        }
        (installed.routes, installed.pods, installed.iptables_is_due) = (None, None, true);
        true
    }

    async fn sync_ruleset(&mut self, ruleset: Vec<Ruleset>, script: &str) -> Result<(), NetworkError> {
        let was_incremental = self.installed.ruleset.take().is_some();
        match if script.is_empty() { Ok(()) } else { nft::apply(script).await } {
            Err(error) if was_incremental => {
                tracing::info!(error = %chain(&error), "failed to update the nftables rules, reinstalling them");
                nft::apply(&ruleset::script(&ruleset, None)).await?;
            }
            applied => applied?,
        }
        self.installed.ruleset = Some(ruleset);
        Ok(())
    }

    async fn sync_routes(&mut self, desired: &Desired) -> io::Result<()> {
        let inputs = RouteInputs { nodes: desired.nodes.clone(), addresses: desired.addresses.clone() };
        if self.installed.routes.as_ref() != Some(&inputs) {
            routes::sync(self.node, &self.network, self.mtu, &inputs).await?;
            self.installed.routes = Some(inputs);
        }
        Ok(())
    }

    async fn sync_bridge(&mut self, desired: &Desired) -> io::Result<()> {
        if self.installed.pods.as_ref() != Some(&desired.local_pods) {
            let PodNetwork { bridge, node_range, dual_stack, .. } = &self.network;
            let ipv6 = dual_stack.to_ipv6(gateway(*node_range)).zip(dual_stack.to_ipv6_network(*node_range));
            Netlink::connect()?
                .configure_bridge(bridge, ipv6.map(|(address, range)| (address, range.prefix_len())))
                .await?;
            self.installed.pods = Some(desired.local_pods.clone());
        }
        Ok(())
    }

    /// Removes the UDP flows of changed ports that lead to no current endpoint.
    async fn remove_stale_flows(&mut self, targets: UdpTargets) -> io::Result<()> {
        let before = &self.installed.udp_targets;
        let ports = before.keys().chain(targets.keys()).filter(|port| before.get(port) != targets.get(port));
        let changed: UdpTargets = ports.map(|port| (*port, targets.get(port).cloned().unwrap_or_default())).collect();
        if !changed.is_empty() {
            let is_stale = move |port, target| changed.get(&port).is_some_and(|current| !current.contains(&target));
            spawn_blocking(|| conntrack::remove_udp_flows(is_stale)).await??;
            self.installed.udp_targets = targets;
        }
        Ok(())
    }

    /// Lets pod traffic pass Docker's rules and the host's firewall, and removes the rules of the relay.
    async fn sync_iptables(&mut self) -> Result<(), NetworkError> {
        if self.installed.iptables.is_some() && !self.installed.iptables_is_due {
            return Ok(());
        }
        let sync = async {
            if self.installed.iptables.is_none() {
                redirect::stop_redirecting(self.network.range).await?;
            }
            self.installed.iptables.get_or_insert_default().sync_forwarding(&self.network).await
        };
        match sync.await {
            // Without iptables, no such rule drops pod traffic.
            Err(error) if error.is_program_missing() => self.installed.iptables = Some(IptablesRules::default()),
            synced => synced?,
        }
        firewalld::trust(self.network.pod_ranges()).await?;
        self.installed.iptables_is_due = false;
        Ok(())
    }
}

/// Returns the floating addresses, each with the nodes that may hold it.
fn floating_candidates(desired: &Desired) -> Candidates {
    let eligible = || desired.nodes.iter().filter(|node| node.announces && node.mode != Mode::Relay);
    let of_services = desired.services.iter().flat_map(|service| {
        let has_pod = move |node: &&NodeInfo| service.pods.iter().any(|pod| pod.ready && pod.node == node.name);
        let nodes = move || eligible().filter(move |node| !service.routing.external_local || has_pod(node));
        let addresses = service.load_balancer.floating_addresses.iter();
        addresses.map(move |address| (*address, nodes().map(|node| node.id).collect()))
    });
    of_services
        .chain(desired.cluster_address.map(|address| (address, eligible().map(|node| node.id).collect())))
        .collect()
}
