//! Floating addresses: elects the node that holds each one, and announces it by ARP or NDP.
//!
//! The nodes exchange advertisements through the tunnel, so the election needs neither a leader nor a
//! quorum, as in VRRP. The winner takes an address only once nobody on the LAN answers for it. That one
//! rule protects other machines, and also the previous holder while its daemon restarts.
//!
//! Invariant: an address has a short lifetime in the kernel, so a node whose daemon is gone gives it up.

mod advertisement;
mod conflict_detection;
mod election;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod handover;
mod lan;
pub(crate) mod restart;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use quorate_objects::node_fault::NodeFault;
use quorate_proto::ids::NodeId;
use quorate_routing::address_conflict::{AddressUse, AddressUses};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use tokio::{sync::watch, time::Instant};

pub(crate) use self::advertisement::Fitness;
use self::{
    advertisement::{Advertisement, Offer},
    conflict_detection::{Answer, Observation, Phase},
    election::Peers,
    handover::Forwarding,
    lan::Lan,
    restart::ShutdownPlan,
};
use crate::{
    kernel::{
        addresses::Lease,
        neighbors::{ClaimListeners, Claims},
        netlink::Netlink,
    },
    topology::NodeInfo,
    tunnel::Tunnel,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// Interval between the probes for an address that this node is about to take.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between the probes for an address that this node holds, or that another machine has.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The lifetime of an address in the kernel while the daemon runs, in seconds.
const LEASE_SECONDS: u32 = 3;
/// Time for which a change is announced with every heartbeat, because a broadcast can be lost.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(2);

/// The message of each fault that this node has.
pub(crate) type Faults = watch::Receiver<BTreeMap<NodeFault, String>>;

/// What the cluster's state says about floating addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FloatingState {
    /// The addresses that some node should hold.
    pub(crate) addresses: BTreeMap<IpAddr, Assignment>,
    /// The configured addresses, whether or not they are assigned.
    pub(crate) ranges: Vec<RangeInclusive<IpAddr>>,
    /// The nodes with a tunnel, including this one. Empty while there is no address.
    pub(crate) nodes: Vec<NodeInfo>,
}

/// One floating address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Assignment {
    /// How well this node can serve the address. `None` if it cannot.
    pub(crate) fitness: Option<Fitness>,
    /// Whether the kernel forwards the connections, so that they can outlive the daemon and a move.
    pub(crate) is_forwarded: bool,
    /// Whether this node's Ingress proxy serves it, whose connections outlive the daemon but not a move.
    pub(crate) is_served_by_ingress: bool,
}

/// Holds the addresses that this node wins.
pub(crate) struct Announcer {
    node: NodeId,
    /// The node's own address. Its interface gets the floating addresses that are in no node's subnet.
    node_address: Option<IpAddr>,
    tunnel: Arc<Tunnel>,
    faults: Faults,
    uses: watch::Sender<AddressUses>,
    forwarding: watch::Sender<Forwarding>,
    shutdown_plan: watch::Sender<ShutdownPlan>,
    peers: Peers,
    lan: Lan,
    listeners: ClaimListeners,
    phases: BTreeMap<IpAddr, Phase>,
    /// The last other node that held each address.
    previous_holders: BTreeMap<IpAddr, NodeId>,
    /// A node that is excluded after it held an address still finishes connections, so it keeps advertising.
    has_held: bool,
    /// The time since which this node has had [`NodeFault::StateOutdated`].
    outdated_since: Option<Instant>,
    announce_until: Instant,
    next_recheck: Instant,
}

struct AnnounceTask {
    announcer: Announcer,
    states: watch::Receiver<Option<Arc<FloatingState>>>,
}

impl Task for AnnounceTask {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.states.changed().await?)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let Some(state) = self.states.borrow_and_update().clone() else { return Ok(Next::OnWork) };
        let result = self.announcer.reconcile(&state, Instant::now()).await;
        if let Err(error) = &result {
            pass.failed(format!("failed to update the floating addresses: {error}"));
        }
        Ok(if self.announcer.phases.values().any(Phase::is_probing) {
            Next::After(PROBE_INTERVAL)
        } else if !state.addresses.is_empty() || result.is_err() {
            Next::After(HEARTBEAT_INTERVAL)
        } else if !state.ranges.is_empty() {
            Next::After(RECHECK_INTERVAL)
        } else {
            Next::OnWork
        })
    }
}

impl Announcer {
    pub(crate) fn new(node: NodeId, node_address: Option<IpAddr>, tunnel: Arc<Tunnel>, faults: Faults) -> Self {
        Self {
            node,
            node_address,
            tunnel,
            faults,
            uses: watch::Sender::default(),
            forwarding: watch::Sender::default(),
            shutdown_plan: watch::Sender::default(),
            peers: Peers::new(node),
            lan: Lan::default(),
            listeners: ClaimListeners::default(),
            phases: BTreeMap::new(),
            previous_holders: BTreeMap::new(),
            has_held: false,
            outdated_since: None,
            announce_until: Instant::now(),
            next_recheck: Instant::now(),
        }
    }

    /// Watches the configured addresses that this node has found in use.
    pub(crate) fn uses(&self) -> watch::Receiver<AddressUses> {
        self.uses.subscribe()
    }

    /// Watches the input of [`restart::finish`].
    pub(crate) fn shutdown_plan(&self) -> watch::Receiver<ShutdownPlan> {
        self.shutdown_plan.subscribe()
    }

    /// Starts the announcer's tasks. They send nothing while there is no address. The state is `None` until
    /// the node's rules are installed, and the addresses of the previous run stay until then.
    pub(crate) fn spawn(self, states: watch::Receiver<Option<Arc<FloatingState>>>, runner: &Runner) {
        // `nft` can be slow, and must not delay a heartbeat.
        runner.spawn("floating_handover", handover::HandoverRules(self.forwarding.subscribe()));
        // The task fails if the node cannot hold, announce or release a floating address.
        // Manual: problems/tasks
        runner.spawn("floating_addresses", AnnounceTask { announcer: self, states });
    }

    /// Runs one round. A failure for one address does not keep the others from being renewed.
    async fn reconcile(&mut self, state: &FloatingState, now: Instant) -> io::Result<()> {
        let netlink = Netlink::connect()?;
        self.lan.refresh(&netlink, self.node_address, now).await?;
        self.receive_advertisements(state, now);
        let is_outdated = self.faults.borrow().contains_key(&NodeFault::StateOutdated);
        self.outdated_since = is_outdated.then(|| self.outdated_since.unwrap_or(now));
        let (claims, mut result) = self.listeners.drain();

        // An address that another machine has stays under watch, so that it is not assigned again.
        self.phases.retain(|address, _| state.ranges.iter().any(|range| range.contains(address)));
        self.previous_holders.retain(|address, _| state.addresses.contains_key(address));
        let addresses: BTreeSet<IpAddr> = state.addresses.keys().chain(self.phases.keys()).copied().collect();
        let mut offers = BTreeMap::new();
        for address in addresses {
            let offer = self.decide(address, state, &claims, now);
            offers.extend(state.addresses.contains_key(&address).then_some((address, offer)));
        }
        self.advertise(state, offers);
        self.publish(state, now);
        self.shutdown_plan.send_replace(self.plan_shutdown(state));

        for lease in self.lan.leases() {
            let interface = self.lan.placement(lease.address).map(|placement| placement.interface.index());
            if self.phases.get(&lease.address) != Some(&Phase::Held) || interface != Some(lease.interface) {
                tracing::info!(address = %lease.address, "releasing floating address");
                result = result.and(netlink.remove_address(lease.interface, lease.address).await);
            }
        }
        result.and(self.hold_and_probe(&netlink, now).await)
    }

    fn receive_advertisements(&mut self, state: &FloatingState, now: Instant) {
        self.peers.set_nodes(&state.nodes, now);
        for (node, received, bytes) in self.tunnel.take_advertisements() {
            match Advertisement::decode(&bytes) {
                // A node that returns may have announced the addresses while it was cut off.
                Some(advertisement) => {
                    if self.peers.record_advertisement(node, advertisement, received) {
                        self.announce_until = now + ANNOUNCE_PERIOD;
                    }
                }
                None => tracing::debug!(%node, "ignoring a malformed advertisement"),
            }
        }
    }

    /// Advances the phase of an address, and returns this node's offer for it.
    fn decide(&mut self, address: IpAddr, state: &FloatingState, claims: &Claims, now: Instant) -> Offer {
        let before = self.phases.remove(&address);
        let placement = self.lan.placement(address);
        let is_on_link = placement.is_some_and(|placement| placement.is_on_link);
        // An address in no node's subnet is one that a router sends to the nodes' LAN.
        let is_reachable = is_on_link || placement.is_some() && !self.peers.is_on_link(address);
        let is_free = self.lan.host_use(address).is_none() && !matches!(before, Some(Phase::Conflict { .. }));
        let has_fault = |fault: NodeFault| self.faults.borrow().contains_key(&fault);
        // A member with a failed disk no longer learns of new endpoints, but it is better than no holder.
        let must_yield = has_fault(NodeFault::DiskFailed) && state.nodes.len() > 1;
        let is_superseded = self.outdated_since.is_some_and(|since| self.peers.must_yield(address, since, now));
        let is_fit = !has_fault(NodeFault::HostUnfit) && !must_yield && !is_superseded;
        let assignment = state.addresses.get(&address);
        let fitness = assignment.and_then(|assignment| assignment.fitness);
        let ends_on_node = assignment.is_some_and(|assignment| !assignment.is_forwarded);
        let is_leased = self.lan.leases().iter().any(|lease| lease.address == address);
        // A lease without a phase is one that the daemon's previous run has kept.
        let was_held = before.map_or(is_leased, |phase| phase == Phase::Held);
        let mut offer = Offer {
            fitness: fitness.filter(|_| is_reachable && is_free && is_fit),
            is_on_link,
            is_holding: false,
            is_sticky: ends_on_node && was_held,
            is_outdated: self.outdated_since.is_some(),
        };

        let interface = placement.map(|placement| placement.interface.index());
        let claimants = interface.and_then(|interface| claims.get(&(interface, address))).into_iter().flatten();
        let others = claimants.filter(|mac| !self.lan.macs().contains(*mac));
        let answer = others.map(|mac| self.peers.classify(address, *mac, now)).max();
        let observation = Observation {
            is_elected: assignment.is_some() && self.peers.is_won(address, offer, now),
            is_leased,
            knows_all_peers: self.peers.are_all_known(),
            is_settled: self.peers.is_settled(now),
            answer,
        };
        let after = conflict_detection::advance(before, observation, now);
        if after == Some(Phase::Held) && (before != after || answer == Some(Answer::LiveHolder)) {
            self.announce_until = now + ANNOUNCE_PERIOD;
        }
        match (before, after) {
            (Some(Phase::Held), Some(Phase::Held)) | (Some(Phase::Conflict { .. }), _) => {}
            (_, Some(Phase::Held)) => tracing::info!(%address, "holding floating address"),
            (_, Some(Phase::Conflict { .. })) => tracing::warn!(%address, "another machine uses a floating address"),
            _ => {}
        }
        self.phases.extend(after.map(|phase| (address, phase)));
        self.previous_holders.extend(self.peers.holder(address, now).map(|holder| (address, holder)));
        offer.is_holding = after == Some(Phase::Held);
        offer.is_sticky = ends_on_node && offer.is_holding;
        self.has_held |= offer.is_holding;
        offer
    }

    fn advertise(&self, state: &FloatingState, offers: BTreeMap<IpAddr, Offer>) {
        let announces = state.nodes.iter().any(|node| node.id == self.node && node.announces);
        if !announces && !self.has_held {
            return;
        }
        let bytes = Advertisement { macs: self.lan.macs().to_vec(), offers }.encode();
        for node in state.nodes.iter().filter(|node| node.id != self.node && node.announces) {
            self.tunnel.send_advertisement(node.id, &bytes);
        }
    }

    /// Publishes the addresses that are in use, and the nodes that finish older connections.
    fn publish(&self, state: &FloatingState, now: Instant) {
        let mut uses = self.lan.host_uses(&state.ranges);
        let mut forwarding = Forwarding::new();
        for (address, phase) in &self.phases {
            if matches!(phase, Phase::Conflict { .. }) {
                uses.entry(*address).or_insert(AddressUse::OtherMachine);
            } else if let Some(next_hop) = self.previous_holder_address(*address, state, now) {
                forwarding.insert(*address, next_hop);
            }
        }
        for (address, assignment) in &state.addresses {
            let is_on_link = self.lan.placement(*address).is_some_and(|placement| placement.is_on_link);
            if assignment.fitness.is_some() && !is_on_link && self.peers.is_unserved_on_link(*address) {
                uses.entry(*address).or_insert(AddressUse::OffSubnet);
            }
        }
        self.uses.send_if_modified(|current| std::mem::replace(current, uses) != *current);
        self.forwarding.send_if_modified(|current| std::mem::replace(current, forwarding) != *current);
    }

    /// Returns the LAN address of the node that may still have connections through a floating address.
    fn previous_holder_address(&self, address: IpAddr, state: &FloatingState, now: Instant) -> Option<IpAddr> {
        let previous = *self.previous_holders.get(&address)?;
        if !state.addresses.get(&address)?.is_forwarded || !self.peers.is_advertising(previous, now) {
            return None;
        }
        let node = state.nodes.iter().find(|node| node.id == previous)?;
        let next_hop = node.addresses.iter().copied().find(|own| own.is_ipv4() == address.is_ipv4())?;
        self.lan.placement(next_hop)?.is_on_link.then_some(next_hop)
    }

    /// Renews and announces the held addresses, and sends the probes that are due.
    async fn hold_and_probe(&mut self, netlink: &Netlink, now: Instant) -> io::Result<()> {
        let is_recheck_due = now >= self.next_recheck;
        if is_recheck_due {
            self.next_recheck = now + RECHECK_INTERVAL;
        }
        let mut result = Ok(());
        let mut watched = BTreeSet::new();
        for (address, phase) in self.phases.clone() {
            let Some(placement) = self.lan.placement(address) else { continue };
            let interface = placement.interface;
            watched.insert((interface.index(), address.is_ipv6()));
            let mut step = self.listeners.listen(interface, address.is_ipv6());
            if phase == Phase::Held {
                step = step.and(netlink.lease_address(interface.index(), address, LEASE_SECONDS).await);
                if step.is_ok() && now < self.announce_until {
                    step = interface.announce(address);
                }
            }
            if step.is_ok() && (phase.is_probing() || is_recheck_due) {
                step = interface.probe(address);
            }
            if let Err(error) = step {
                if phase.is_probing() {
                    // Silence proves nothing if no probe went out.
                    self.phases.remove(&address);
                }
                result = Err(io::Error::new(error.kind(), format!("{address} on {}: {error}", interface.name)));
            }
        }
        self.listeners.retain(&watched);
        result
    }

    fn plan_shutdown(&self, state: &FloatingState) -> ShutdownPlan {
        let mut plan = ShutdownPlan::default();
        for (address, _) in self.phases.iter().filter(|(_, phase)| **phase == Phase::Held) {
            let Some(placement) = self.lan.placement(*address) else { continue };
            let lease = Lease { interface: placement.interface.index(), address: *address };
            // The connections that end in the daemon are lost anyway, so their address is better off elsewhere.
            let outlives_daemon = |assignment: &Assignment| assignment.is_forwarded || assignment.is_served_by_ingress;
            if state.addresses.get(address).is_some_and(outlives_daemon) {
                plan.keep.push(lease);
            } else {
                plan.release.push(lease);
            }
        }
        plan
    }
}
