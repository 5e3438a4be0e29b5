//! The election of each address's holder, from the other nodes' advertisements (pure).
//!
//! Every node ranks the same offers, so nodes whose views of the store differ still agree. Ties are
//! broken by rendezvous hashing, which spreads the addresses and moves few of them.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use quorate_proto::ids::NodeId;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use super::{
    advertisement::{Advertisement, Fitness, Offer},
    conflict_detection::Answer,
};
use crate::{kernel::interfaces::Mac, topology::NodeInfo};

/// Silence after which a node's addresses move.
const LOST_AFTER: Duration = Duration::from_secs(2);

/// Time for which a node is outdated before it gives up its addresses. Without a quorum all nodes become
/// outdated, but not at the same moment, and no address must move to the last of them.
const YIELD_AFTER: Duration = Duration::from_secs(20);

/// What this node knows about the others.
pub(super) struct Peers {
    own: NodeId,
    is_worker: bool,
    peers: BTreeMap<NodeId, Peer>,
}

struct Peer {
    known_since: Instant,
    announces: bool,
    is_worker: bool,
    /// The last advertisement, which is kept while the node is silent.
    advertisement: Advertisement,
    advertised_at: Option<Instant>,
}

/// Compared in field order. The highest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_on_link: bool,
    fitness: Fitness,
    /// A worker may be at another site that uses the same private subnet.
    is_member: bool,
    /// A node that returns must not cut the connections of an equally good holder.
    is_sticky: bool,
    hash: Vec<u8>,
}

impl Rank {
    fn of(address: IpAddr, node: NodeId, is_worker: bool, offer: Offer) -> Option<Self> {
        let fitness = offer.fitness?;
        Some(Self {
            is_on_link: offer.is_on_link,
            fitness,
            is_member: !is_worker,
            is_sticky: offer.is_sticky,
            hash: hash(address, node),
        })
    }
}

/// The result must not change between releases, because all nodes have to agree.
fn hash(address: IpAddr, node: NodeId) -> Vec<u8> {
    digest(&SHA256, format!("{address} {node}").as_bytes()).as_ref().to_vec()
}

fn is_recent(time: Option<Instant>, now: Instant) -> bool {
    time.is_some_and(|time| now < time + LOST_AFTER)
}

impl Peer {
    fn offer(&self, address: IpAddr) -> Offer {
        self.advertisement.offers.get(&address).copied().unwrap_or_default()
    }

    fn is_advertising(&self, now: Instant) -> bool {
        is_recent(self.advertised_at, now)
    }
}

impl Peers {
    pub(super) const fn new(own: NodeId) -> Self {
        Self { own, is_worker: false, peers: BTreeMap::new() }
    }

    pub(super) fn set_nodes(&mut self, nodes: &[NodeInfo], now: Instant) {
        let mut before = std::mem::take(&mut self.peers);
        for node in nodes {
            if node.id == self.own {
                self.is_worker = node.is_worker;
                continue;
            }
            let mut peer = before.remove(&node.id).unwrap_or_else(|| Peer {
                known_since: now,
                announces: false,
                is_worker: false,
                advertisement: Advertisement::default(),
                advertised_at: None,
            });
            peer.announces = node.announces;
            peer.is_worker = node.is_worker;
            self.peers.insert(node.id, peer);
        }
    }

    /// Records an advertisement, and returns whether its sender had been silent.
    pub(super) fn record_advertisement(&mut self, node: NodeId, advertisement: Advertisement, at: Instant) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        let was_silent = !peer.is_advertising(at);
        peer.advertisement = advertisement;
        peer.advertised_at = Some(at);
        was_silent
    }

    pub(super) fn is_advertising(&self, node: NodeId, now: Instant) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_advertising(now))
    }

    /// Returns whether every node that may hold addresses has advertised.
    pub(super) fn are_all_known(&self) -> bool {
        self.peers.values().all(|peer| !peer.announces || peer.advertised_at.is_some())
    }

    /// Returns whether every such node has advertised, or has had the time to.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        let is_awaited = |peer: &Peer| peer.advertised_at.is_none() && is_recent(Some(peer.known_since), now);
        !self.peers.values().any(|peer| peer.announces && is_awaited(peer))
    }

    /// Returns whether the address is in the subnet of another node, even of one that is down.
    pub(super) fn is_on_link(&self, address: IpAddr) -> bool {
        self.peers.values().any(|peer| peer.announces && peer.offer(address).is_on_link)
    }

    /// Returns whether the address is in the subnet of other nodes, none of which has offered to hold it.
    /// The last offer of a silent node counts, so that a restart is not reported.
    pub(super) fn is_unserved_on_link(&self, address: IpAddr) -> bool {
        let has_offered = |peer: &Peer| peer.announces && peer.offer(address).fitness.is_some();
        self.is_on_link(address) && !self.peers.values().any(has_offered)
    }

    /// Returns whether this node, which is outdated since the given time, must withdraw its offer for an
    /// address. It does so only for a node with a current state, because old routes are better than none.
    pub(super) fn must_yield(&self, address: IpAddr, outdated_since: Instant, now: Instant) -> bool {
        let can_take_over = |peer: &Peer| {
            let offer = peer.offer(address);
            peer.announces && peer.is_advertising(now) && offer.fitness.is_some() && !offer.is_outdated
        };
        now >= outdated_since + YIELD_AFTER && self.peers.values().any(can_take_over)
    }

    /// Returns another live node that holds an address.
    pub(super) fn holder(&self, address: IpAddr, now: Instant) -> Option<NodeId> {
        let holds = |peer: &Peer| peer.is_advertising(now) && peer.offer(address).is_holding;
        self.peers.iter().find(|(_, peer)| holds(peer)).map(|(node, _)| *node)
    }

    /// Identifies the machine that has answered for an address.
    pub(super) fn classify(&self, address: IpAddr, mac: Mac, now: Instant) -> Answer {
        // A node that is cut off from the mesh may have taken the address since its last advertisement.
        let may_hold = |peer: &Peer| peer.offer(address).is_holding || !peer.is_advertising(now);
        let is_sender = |peer: &&Peer| may_hold(peer) && peer.advertisement.macs.contains(&mac);
        match self.peers.values().find(is_sender) {
            Some(peer) if peer.is_advertising(now) => Answer::LiveHolder,
            Some(_) => Answer::SilentHolder,
            None => Answer::Foreign,
        }
    }

    /// Returns whether this node wins an address with its `offer`.
    pub(super) fn is_won(&self, address: IpAddr, offer: Offer, now: Instant) -> bool {
        let Some(own) = Rank::of(address, self.own, self.is_worker, offer) else { return false };
        let rivals = self.peers.iter().filter(|(_, peer)| peer.announces && peer.is_advertising(now));
        let mut ranks = rivals.filter_map(|(node, peer)| Rank::of(address, *node, peer.is_worker, peer.offer(address)));
        ranks.all(|rank| rank < own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Mode;

    const READY: Offer = Offer {
        fitness: Some(Fitness::Ready),
        is_on_link: true,
        is_holding: false,
        is_sticky: false,
        is_outdated: false,
    };

    fn addresses() -> impl Iterator<Item = IpAddr> {
        (0..=255).map(|last| IpAddr::from([192, 168, 1, last]))
    }

    /// Returns the view of node 1, to which node 2 has advertised `offer` for all addresses.
    fn peers(offer: Offer, is_worker: bool, now: Instant) -> Peers {
        let node = |number: u128, is_worker| NodeInfo {
            id: NodeId(number),
            name: format!("n{number}"),
            pod_range: "10.214.0.0/24".parse().unwrap(),
            addresses: Vec::new(),
            mode: Mode::Tunnel,
            zone: None,
            announces: true,
            is_worker,
            serves_ingress: true,
        };
        let mut peers = Peers::new(NodeId(1));
        peers.set_nodes(&[node(1, false), node(2, is_worker)], now);
        let offers = addresses().map(|address| (address, offer)).collect();
        peers.record_advertisement(NodeId(2), Advertisement { macs: vec![[2; 6]], offers }, now);
        peers
    }

    #[test]
    fn outdated_node_yields_only_to_a_live_and_current_one() {
        let (since, address) = (Instant::now(), IpAddr::from([192, 168, 1, 7]));
        let now = since + YIELD_AFTER;
        let current = peers(READY, false, now);
        assert!(current.must_yield(address, since, now));
        assert!(!current.must_yield(address, now, now), "the other node may be about to become outdated too");
        assert!(!current.must_yield(address, since, now + LOST_AFTER));
        for offer in [Offer { is_outdated: true, ..READY }, Offer { fitness: None, ..READY }] {
            assert!(!peers(offer, false, now).must_yield(address, since, now), "{offer:?}");
        }
    }

    #[test]
    fn best_offer_wins_and_equal_ones_share_the_addresses() {
        let now = Instant::now();
        let won = |peers: &Peers, own: Offer, at: Instant| {
            addresses().filter(|address| peers.is_won(*address, own, at)).count()
        };
        let share = won(&peers(READY, false, now), READY, now);
        assert!((96..160).contains(&share), "{share}");
        let draining = Offer { fitness: Some(Fitness::Draining), ..READY };
        for (name, own, other, is_worker, expected) in [
            ("draining", draining, READY, false, 0),
            ("other is draining", READY, draining, false, 256),
            ("other is off the subnet", draining, Offer { is_on_link: false, ..READY }, false, 256),
            ("other is unfit", READY, Offer { fitness: None, ..READY }, false, 256),
            ("other is sticky", READY, Offer { is_sticky: true, ..READY }, false, 0),
            ("sticky but draining", Offer { is_sticky: true, ..draining }, READY, false, 0),
            ("other is a worker", READY, READY, true, 256),
        ] {
            assert_eq!(won(&peers(other, is_worker, now), own, now), expected, "{name}");
        }
        assert_eq!(won(&peers(READY, false, now), draining, now + LOST_AFTER), 256);
    }

    #[test]
    fn only_the_mac_address_of_a_holder_is_not_foreign() {
        let (now, address) = (Instant::now(), IpAddr::from([192, 168, 1, 1]));
        let holding = peers(Offer { is_holding: true, ..READY }, false, now);
        assert_eq!(holding.classify(address, [2; 6], now), Answer::LiveHolder);
        assert_eq!(holding.classify(address, [2; 6], now + LOST_AFTER), Answer::SilentHolder);
        assert_eq!(holding.classify(address, [4; 6], now), Answer::Foreign);
        let other = peers(READY, false, now);
        assert_eq!(other.classify(address, [2; 6], now), Answer::Foreign);
        assert_eq!(other.classify(address, [2; 6], now + LOST_AFTER), Answer::SilentHolder);
    }
}
