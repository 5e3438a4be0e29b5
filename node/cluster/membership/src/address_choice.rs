//! The choice of the addresses that a node advertises, and their order (pure).
//!
//! The first of each family is the node's address: `status.hostIP`, and a load balancer's `EXTERNAL-IP`. Routes decide,
//! and the names and the order of interfaces only break ties.
//!
//! Invariant: the choice does not depend on the order of a peer's addresses, so two nodes cannot keep swapping theirs.

use std::{cmp::Reverse, net::IpAddr};

use ipnet::IpNet;
use quorate_network::LinkRole;

/// An address of this machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    /// The address, with the prefix length of its subnet.
    pub(super) network: IpNet,
    pub(super) role: LinkRole,
    pub(super) has_carrier: bool,
    /// The metric of its interface's default route in its family.
    pub(super) default_metric: Option<u32>,
}

/// An address of another node, and the source address that the kernel selects for it.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerRoute {
    pub(super) peer: IpAddr,
    pub(super) source: IpAddr,
}

/// The evidence that peers can reach an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Unknown,
    /// A route leads to a private address of a peer. A default route also covers those that it cannot reach.
    Routed,
    /// A peer is in the same subnet, or has a public address.
    Direct,
}

/// Compared in field order. The greatest comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_ipv4: bool,
    /// A machine gives itself a link-local address while DHCP fails.
    is_assigned: bool,
    reach: Reach,
    default_route: Option<Reverse<u32>>,
    has_carrier: bool,
}

impl Candidate {
    /// Returns whether other machines may connect to it.
    pub(super) fn is_external(&self) -> bool {
        self.role != LinkRole::Containers || self.default_metric.is_some()
    }

    fn reach(&self, routes: &[PeerRoute]) -> Reach {
        // An address that both machines have leads to this one.
        let own = routes.iter().filter(|route| route.source == self.network.addr() && route.source != route.peer);
        let reach = |route: &PeerRoute| {
            if self.network.contains(&route.peer) || is_public(route.peer) { Reach::Direct } else { Reach::Routed }
        };
        own.map(reach).max().unwrap_or(Reach::Unknown)
    }

    fn rank(&self, routes: &[PeerRoute]) -> Rank {
        let address = self.network.addr();
        Rank {
            is_ipv4: address.is_ipv4(),
            is_assigned: !matches!(address, IpAddr::V4(address) if address.is_link_local()),
            reach: self.reach(routes),
            default_route: self.default_metric.map(Reverse),
            has_carrier: self.has_carrier,
        }
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            // Carriers and Tailscale use 100.64.0.0/10.
            let is_shared = matches!(address.octets(), [100, 64..128, ..]);
            !address.is_private() && !address.is_link_local() && !is_shared
        }
        IpAddr::V6(address) => !address.is_unique_local(),
    }
}

/// Returns the IPv4 addresses to advertise, the best first, and then the best IPv6 address.
pub(super) fn choose(candidates: &[Candidate], routes: &[PeerRoute]) -> Vec<IpAddr> {
    let leads_outside = |candidate: &&Candidate| {
        candidate.role == LinkRole::Uplink
            || candidate.default_metric.is_some()
            || candidate.reach(routes) != Reach::Unknown
    };
    let external = || candidates.iter().filter(|candidate| candidate.is_external());
    let mut chosen: Vec<&Candidate> = external().filter(leads_outside).collect();
    if chosen.is_empty() {
        // A hypervisor without a network can still form a cluster with its guests.
        chosen.extend(external());
    }
    chosen.sort_by_cached_key(|candidate| Reverse(candidate.rank(routes)));
    let ipv4_count = chosen.iter().filter(|candidate| candidate.network.addr().is_ipv4()).count();
    chosen.iter().take(ipv4_count + 1).map(|candidate| candidate.network.addr()).collect()
}

#[cfg(test)]
mod tests {
    use quorate_proto::{random::Random as _, testing::SeededRandom};

    use super::*;

    fn link(name: &str, network: &str, default_metric: Option<u32>) -> Candidate {
        Candidate { network: network.parse().unwrap(), role: LinkRole::of(name), has_carrier: true, default_metric }
    }

    /// Chooses with the routes that a kernel would have: the subnets, and the default route with the lowest metric.
    fn chosen(candidates: &[Candidate], peers: &[&str]) -> Vec<String> {
        let route = |peer: &&str| {
            let peer: IpAddr = peer.parse().unwrap();
            let defaults = candidates.iter().filter(|it| it.default_metric.is_some());
            let on_link = candidates.iter().find(|it| it.network.contains(&peer));
            let source = on_link.or(defaults.min_by_key(|it| it.default_metric))?.network.addr();
            Some(PeerRoute { peer, source })
        };
        let routes: Vec<_> = peers.iter().filter_map(route).collect();
        choose(candidates, &routes).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn lan_address_wins_in_generated_sets_of_interfaces() {
        // Each interface comes with the address that a similar peer has on it.
        let others = [
            (link("virbr0", "192.168.122.1/24", None), "192.168.122.1"),
            (link("docker0", "172.17.0.1/16", None), "172.17.0.1"),
            (link("br-0123456789ab", "172.18.0.1/16", None), "172.18.0.1"),
            (link("lxdbr0", "10.31.4.1/24", None), "10.77.2.1"),
            (link("vmbr1", "10.10.10.1/24", None), "10.10.10.1"),
            (link("tailscale0", "100.70.1.2/32", None), "100.70.1.3"),
            (link("idrac", "169.254.1.2/24", None), "169.254.1.3"),
            (link("wwan0", "10.130.7.9/30", Some(700)), "10.140.2.5"),
            (link("enp0s3", "10.0.2.15/24", Some(200)), "10.0.2.15"),
        ];
        for seed in 0..2000 {
            let random = SeededRandom::new(seed);
            let below = |bound: usize| usize::try_from(random.number() % 5040).unwrap() % bound;
            let has_peers = below(2) == 0;
            let metric = if has_peers { [None, Some(100), Some(900)][below(3)] } else { Some(100) };
            let mut candidates = vec![link(["eth1", "br0", "br-lan", "bond0.7"][below(4)], "192.168.1.5/24", metric)];
            let mut peers = vec!["192.168.1.6"];
            for (other, peer) in others.iter().filter(|_| below(2) == 0) {
                candidates.insert(below(candidates.len() + 1), *other);
                peers.insert(below(peers.len() + 1), peer);
            }
            let found = chosen(&candidates, if has_peers { &peers } else { &[] });
            assert_eq!(found[0], "192.168.1.5", "{candidates:?} {peers:?}");
            assert!(!found.iter().any(|it| it.starts_with("172.") || it == "192.168.122.1"), "{found:?}");
        }
    }

    #[test]
    fn public_address_stays_first_beside_a_private_network() {
        let server = [link("eth1", "10.0.0.2/24", None), link("eth0", "203.0.113.7/32", Some(0))];
        assert_eq!(chosen(&server, &["10.0.0.3", "198.51.100.9"]), ["203.0.113.7", "10.0.0.2"]);
    }

    #[test]
    fn routes_overrule_the_name_of_an_interface() {
        let host = [link("eth0", "192.168.1.5/24", Some(0)), link("virbr0", "192.168.122.1/24", None)];
        assert_eq!(chosen(&host, &["192.168.122.9"]), ["192.168.122.1", "192.168.1.5"]);
        assert_eq!(chosen(&[link("veth0", "10.1.0.2/24", Some(0))], &[]), ["10.1.0.2"]);
    }

    #[test]
    fn one_ipv6_address_comes_last() {
        let host =
            [link("wg0", "fd01::1/64", None), link("eth0", "fd02::1/64", Some(1)), link("eth0", "10.0.0.2/8", None)];
        assert_eq!(chosen(&host, &[]), ["10.0.0.2", "fd02::1"]);
    }
}
