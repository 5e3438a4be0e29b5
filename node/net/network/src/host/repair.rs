//! Observes the machine, and carries out the repairs that the checks name.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
};

use ipnet::IpNet;
use quorate_objects::dual_stack::Family;
use quorate_proto::{error::chain, ids::NodeId};
use tokio::task::spawn_blocking;

use super::{
    check::{
        BRIDGE_NETFILTER, Check, ForwardingRules, ForwardingState, HostConfig, HostState, KnownBridge, Repair,
        Topology, Violation, cluster_ranges, contested_address, forwarding_setting, sample_addresses,
    },
    originals,
    requirement::Requirement,
};
use crate::{
    error::{CommandError, NetworkError},
    kernel::{command, local_route, netlink::Netlink, nft, sysctl, tun::TunDevice},
    pod_network::PodNetwork,
    ruleset::FORWARDING_TABLE,
    topology::{Mode, gateway},
    tunnel::Tunnel,
};

/// Maximum number of checks in one pass. The longest chain of repairs that enable each other has four.
const MAX_ROUNDS: usize = 8;

/// Maximum number of other programs' routes that are looked up. Any further one counts as taking effect.
const MAX_LOOKUPS: usize = 64;

/// The result of one pass.
#[derive(Debug, Default)]
pub(super) struct Pass {
    pub(super) repaired: Vec<Violation>,
    pub(super) remaining: Vec<Violation>,
}

impl Pass {
    /// Fails if a requirement remains unmet without which the node cannot run pods.
    pub(super) fn check_essential(&self) -> Result<(), NetworkError> {
        match self.remaining.iter().find(|violation| violation.requirement.row().is_essential) {
            Some(violation) => {
                Err(NetworkError::kernel("set up the host")(io::Error::other(violation.message.clone())))
            }
            None => Ok(()),
        }
    }
}

/// Repairs the settings, links, addresses and routes of one node.
pub(super) struct Repairer {
    pub(super) config: HostConfig,
    /// `None` if the node relays.
    tunnel: Option<Arc<Tunnel>>,
    /// The file with the original values of settings. `None` in a namespace that is about to vanish.
    originals: Option<PathBuf>,
    bridge: Option<KnownBridge>,
    forwarding: ForwardingState,
    /// Whether the container runtime has had enough time to create the bridge.
    pub(super) is_bridge_overdue: bool,
}

impl Repairer {
    pub(super) fn new(config: HostConfig, tunnel: Option<Arc<Tunnel>>, originals: Option<PathBuf>) -> Self {
        let mut forwarding = ForwardingState::default();
        match originals.as_deref().map(originals::forwarding_enabled_by_node) {
            Some(Ok(families)) => forwarding.enabled_by_node = families,
            Some(Err(error)) => tracing::warn!(%error, "failed to read the record of the original kernel settings"),
            None => {}
        }
        let mut repairer = Self { config, tunnel, originals, bridge: None, forwarding, is_bridge_overdue: false };
        repairer.read_forwarding_facts();
        repairer
    }

    /// Reads the files that determine the rules for forwarded traffic. That is too slow for every pass.
    pub(super) fn read_forwarding_facts(&mut self) {
        self.forwarding.configured = originals::configured_forwarding();
        self.forwarding.has_iptables = quorate_process::is_installed("iptables");
    }

    /// Notices if another program has added or removed rules for forwarded traffic.
    fn observe_forwarding_rules(&mut self) {
        let count = nft::count_inet_rules(FORWARDING_TABLE);
        let written = self.forwarding.installed.take();
        self.forwarding.installed = match count {
            0 => Some(ForwardingRules::default()),
            _ => written.filter(|rules| rules.count(&self.config.network) == count),
        };
    }

    /// Checks and repairs until nothing is left to try. Each repair is tried once.
    pub(super) async fn converge(&mut self, topology: &Topology) -> io::Result<Pass> {
        let netlink = Netlink::connect()?;
        let mut tried = BTreeSet::new();
        let mut errors: BTreeMap<Repair, String> = BTreeMap::new();
        let mut pass = Pass::default();
        for _ in 0..MAX_ROUNDS {
            let state = observe(&netlink, &self.config.network).await?;
            // Docker does not notice that the bridge of its network was deleted. It adopts one that exists.
            let is_missing = !state.links.iter().any(|link| link.name == self.config.network.bridge);
            if self.bridge.is_none() && is_missing && self.is_bridge_overdue {
                self.bridge = Some(KnownBridge::unseen(&self.config.network));
            }
            self.bridge = KnownBridge::update(self.bridge.take(), &self.config.network, &state);
            self.observe_forwarding_rules();
            let violations = Check {
                config: &self.config,
                topology: Some(topology),
                forwarding: Some(&self.forwarding),
                bridge: self.bridge.as_ref(),
                state: &state,
                read_setting: &sysctl::read,
            }
            .violations();
            let tried_before = tried.len();
            pass.remaining.clear();
            for mut violation in violations {
                if let Some(repair) = violation.repair.clone() {
                    if tried.insert(repair.clone()) {
                        match self.apply(&netlink, violation.requirement, &repair).await {
                            Ok(()) => pass.repaired.push(violation),
                            Err(error) => _ = errors.insert(repair, chain(&error)),
                        }
                        continue;
                    }
                    let because = errors.get(&repair).map_or("it did not last", String::as_str);
                    violation.message = format!("{}, and the repair failed: {because}", violation.message);
                }
                pass.remaining.push(violation);
            }
            if tried.len() == tried_before {
                break;
            }
        }
        Ok(pass)
    }

    async fn apply(&mut self, netlink: &Netlink, requirement: Requirement, repair: &Repair) -> io::Result<()> {
        let network = &self.config.network;
        match repair {
            Repair::Set { setting, value } => self.set(requirement, setting, value).await,
            Repair::SetForwardingRules(rules) => {
                nft::apply(&rules.script(network)).await.map_err(io::Error::other)?;
                self.forwarding.installed = Some(rules.clone());
                Ok(())
            }
            Repair::LoadBridgeNetfilter => load_bridge_netfilter().await.map_err(io::Error::other),
            Repair::EnableBridgeNetfilter => netlink.enable_bridge_netfilter(&network.bridge).await,
            Repair::CreateBridge { mac } => netlink.create_bridge(&network.bridge, mac.clone()).await,
            Repair::CreateTunnel => {
                let Some(tunnel) = &self.tunnel else { return Err(io::ErrorKind::Unsupported.into()) };
                tunnel.replace_device(TunDevice::open().await.map_err(io::Error::other)?);
                Ok(())
            }
            Repair::SetUp { link } => netlink.set_up(*link).await,
            Repair::SetMtu { link, mtu } => netlink.set_mtu(*link, *mtu).await,
            Repair::Attach { port, bridge } => netlink.attach(*port, *bridge).await,
            Repair::EnableHairpin { port } => netlink.enable_hairpin(*port).await,
            Repair::AddAddress { link, address } => netlink.assign_address(*link, *address).await,
            Repair::RemoveAddress { link, address } => netlink.unassign_address(*link, *address).await,
            Repair::AddServiceRoute => local_route::add(network.services).await.map_err(io::Error::other),
            Repair::AddRoute { network: destination, hop } => {
                netlink.add_route(*destination, *hop, gateway(network.node_range)).await
            }
            Repair::RemoveRoute { network: destination, hop } => {
                netlink.remove_routes(|route| route.network == *destination && route.hop == *hop).await
            }
        }
    }

    async fn set(&mut self, requirement: Requirement, setting: &str, value: &'static str) -> io::Result<()> {
        let family = Family::ALL.into_iter().find(|family| forwarding_setting(*family) == setting);
        self.forwarding.enabled_by_node.extend(family);
        let is_essential = requirement.row().is_essential;
        // The other essential settings belong to single interfaces, and are not restored.
        if is_essential && family.is_none() {
            return sysctl::write(setting, value);
        }
        let Some(file) = self.originals.clone() else { return sysctl::write(setting, value) };
        let name = setting.to_owned();
        match spawn_blocking(move || originals::change(&file, &name, value)).await? {
            // A full disk must not cut off the pods.
            Err(error) if is_essential => {
                sysctl::write(setting, value)?;
                tracing::warn!(%error, setting, "failed to record the original value of a kernel setting");
                Ok(())
            }
            changed => changed,
        }
    }
}

/// Makes an empty network namespace meet the requirements, once.
pub(crate) async fn set_up(config: HostConfig) -> Result<(), NetworkError> {
    let mut repairer = Repairer::new(config, None, None);
    repairer.is_bridge_overdue = true;
    let topology = Topology { node: NodeId(0), nodes: Vec::new(), addresses: Vec::new(), local_pods: BTreeSet::new() };
    repairer.converge(&topology).await.map_err(NetworkError::kernel("list the links and routes"))?.check_essential()
}

/// Loads the module `br_netfilter`, unless the kernel has it.
pub(crate) async fn load_bridge_netfilter() -> Result<(), CommandError> {
    if sysctl::read(BRIDGE_NETFILTER).is_none() {
        command::run("modprobe", &["br_netfilter"], "").await?;
    }
    Ok(())
}

/// Returns whether a table that the node needs is missing or empty.
pub(super) fn is_ruleset_missing(config: &HostConfig) -> bool {
    let is_needed = |family: Family| family == Family::Ipv4 || config.network.dual_stack.is_enabled();
    config.mode != Mode::Relay && Family::ALL.into_iter().any(|family| is_needed(family) && !nft::is_installed(family))
}

/// Reads the links and routes that concern the pod network.
pub(super) async fn observe(netlink: &Netlink, network: &PodNetwork) -> io::Result<HostState> {
    let ranges = cluster_ranges(network);
    let is_relevant =
        move |route: IpNet| route.prefix_len() == 0 || ranges.iter().any(|range: &IpNet| range.contains(&route));
    let links = netlink.links().await?;
    let routes = netlink.routes(is_relevant).await?;
    let mut lookups = BTreeMap::new();
    let contested = routes.iter().filter_map(|route| contested_address(route, network)).take(MAX_LOOKUPS);
    let addresses: BTreeSet<IpAddr> = sample_addresses(network).into_iter().chain(contested).collect();
    for address in addresses {
        lookups.insert(address, netlink.look_up(address).await);
    }
    Ok(HostState { links, routes, lookups })
}
