//! Local address discovery: this machine's interface addresses, host name and upstream DNS servers.
//!
//! Invariant: neither a floating address nor one of the pod network is advertised to other nodes.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    net::if_::InterfaceFlags,
};
use quorate_network::LinkRole;
use quorate_objects::dual_stack::Family;
use tokio::time::sleep;

use crate::address_choice::{self, Candidate, PeerRoute};

/// Interval between checks for a change of the advertised address.
const ADVERTISED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of peer addresses whose routes are looked up.
const MAX_PEER_ROUTES: usize = 32;

/// Returns the addresses to advertise: `advertise` if it is set, `listen` unless it is a wildcard, and otherwise
/// this machine's. `peers` are the addresses of the other nodes, as far as they are known.
#[must_use]
pub fn to_advertise(listen: SocketAddr, advertise: &[SocketAddr], peers: &[SocketAddr]) -> Vec<SocketAddr> {
    if !advertise.is_empty() {
        return advertise.to_vec();
    }
    if !listen.ip().is_unspecified() {
        return vec![listen];
    }
    let mut candidates = ipv4_candidates();
    if listen.is_ipv6() {
        candidates.extend(ipv6_candidates());
    }
    let routes: Vec<_> = peers.iter().copied().take(MAX_PEER_ROUTES).filter_map(route_to).collect();
    let mut chosen = address_choice::choose(&candidates, &routes);
    if chosen.is_empty() {
        chosen.push(Ipv4Addr::LOCALHOST.into());
    }
    chosen.into_iter().map(|address| SocketAddr::new(address, listen.port())).collect()
}

/// Returns `None` if there is no route. Connecting a UDP socket sends nothing.
fn route_to(peer: SocketAddr) -> Option<PeerRoute> {
    let any: IpAddr = if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(PeerRoute { peer: peer.ip(), source: socket.local_addr().ok()?.ip() })
}

/// Returns the first address of each family in a list, IPv4 first.
pub fn first_of_each_family(addresses: &[SocketAddr]) -> Vec<IpAddr> {
    let first = |family| addresses.iter().map(SocketAddr::ip).find(|address| Family::of(*address) == family);
    Family::ALL.into_iter().filter_map(first).collect()
}

/// Waits until this machine's primary addresses differ from the `current` ones, and returns the new addresses.
///
/// Only the first address of each family counts, because users and pods reach the node through it. Others may
/// come and go. Losing the network altogether is not a change.
pub async fn wait_for_address_change(
    current: &[SocketAddr],
    mut poll: impl FnMut() -> Vec<SocketAddr>,
) -> Vec<SocketAddr> {
    let mut before = Vec::new();
    loop {
        sleep(ADVERTISED_POLL_INTERVAL).await;
        let now = poll();
        let is_online = now.first().is_some_and(|first| !first.ip().is_loopback());
        let has_changed = is_online && first_of_each_family(&now) != first_of_each_family(current);
        // Require two equal results, because one may fall in the middle of a reconfiguration.
        if has_changed && now == before {
            return now;
        }
        before = now;
    }
}

/// Returns the addresses on which service and pod ports listen: IPv4 loopback and all stable
/// addresses of external interfaces, whether or not they are advertised.
pub fn local() -> BTreeSet<IpAddr> {
    let loopback = ipv4_addresses().filter(|(interface, _)| interface.flags.contains(InterfaceFlags::IFF_LOOPBACK));
    let external = ipv4_candidates().into_iter().chain(ipv6_candidates()).filter(Candidate::is_external);
    let mut addresses: BTreeSet<_> = external.map(|candidate| candidate.network.addr()).collect();
    addresses.extend(loopback.map(|(_, network)| IpAddr::V4(network.addr())));
    addresses
}

/// Returns the host name in the form of a node name, or an empty string if there is none.
#[must_use]
pub fn host_name() -> String {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    name.as_deref().map(to_node_name).unwrap_or_default()
}

/// Replaces what a node's name cannot have, such as the underscore in `web_02`.
fn to_node_name(host_name: &str) -> String {
    const MAX_LENGTH: usize = 63;
    let replace =
        |letter: char| if letter.is_ascii_alphanumeric() || letter == '.' { letter.to_ascii_lowercase() } else { '-' };
    let name: String = host_name.chars().map(replace).take(MAX_LENGTH).collect();
    let parts = name.split('.').map(|part| part.trim_matches('-')).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(".")
}

/// Returns whether an interface leads to other machines, judging by its name.
#[must_use]
pub fn is_external(interface: &str) -> bool {
    interface != "lo" && LinkRole::of(interface) != LinkRole::Containers
}

/// Returns the IPv4 subnets of external interfaces.
pub fn external_subnets() -> Vec<Ipv4Net> {
    let external = ipv4_addresses().filter(|(interface, _)| is_external(&interface.interface_name));
    external.map(|(_, network)| network).collect()
}

/// Lists the IPv4 addresses of the interfaces that are up, in the kernel's order.
fn ipv4_addresses() -> impl Iterator<Item = (InterfaceAddress, Ipv4Net)> {
    let listed = getifaddrs().inspect_err(|error| tracing::warn!(%error, "failed to list this machine's addresses"));
    listed.into_iter().flatten().filter_map(|interface| {
        let address = interface.address?.as_sockaddr_in()?.ip();
        let network = Ipv4Net::with_netmask(address, interface.netmask?.as_sockaddr_in()?.ip()).ok()?;
        interface.flags.contains(InterfaceFlags::IFF_UP).then_some((interface, network))
    })
}

fn ipv4_candidates() -> Vec<Candidate> {
    // This is the table `main`, so a VPN that takes all traffic by a routing rule does not count.
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let mut candidates = Vec::new();
    for (InterfaceAddress { interface_name: name, flags, .. }, network) in ipv4_addresses() {
        if !flags.contains(InterfaceFlags::IFF_LOOPBACK) {
            candidates.push(Candidate {
                network: IpNet::V4(network),
                role: LinkRole::of(&name),
                has_carrier: flags.contains(InterfaceFlags::IFF_RUNNING),
                default_metric: default_metric(&routes, &name),
            });
        }
    }
    candidates
}

fn ipv6_candidates() -> Vec<Candidate> {
    // Both files are missing without IPv6.
    let routes = fs::read_to_string("/proc/net/ipv6_route").unwrap_or_default();
    let addresses = fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    let mut candidates: Vec<_> = addresses.lines().filter_map(|line| stable_ipv6(line, &routes)).collect();
    // The kernel's order is that of a hash table, which differs after each boot.
    candidates.sort_by_key(|candidate| candidate.network);
    candidates
}

/// Returns the lowest metric of an interface's default routes in `/proc/net/route` or `/proc/net/ipv6_route`.
fn default_metric(routes: &str, interface: &str) -> Option<u32> {
    let metric = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, _, _, _, _, _, metric, "00000000", _, _, _] if name == interface => metric.parse().ok(),
        [_, "00", _, _, _, metric, _, _, _, name] if name == interface => u32::from_str_radix(metric, 16).ok(),
        _ => None,
    };
    routes.lines().filter_map(metric).min()
}

/// Parses a line of `/proc/net/if_inet6`. Returns `None` unless the address is global, stable and external.
fn stable_ipv6(line: &str, routes: &str) -> Option<Candidate> {
    // Temporary, duplicate, deprecated or tentative: the `IFA_F_*` flags of linux/if_addr.h.
    const UNSTABLE: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let [address, _, prefix, "00", flags, name] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let address = Ipv6Addr::from_bits(u128::from_str_radix(address, 16).ok()?);
    let candidate = Candidate {
        network: Ipv6Net::new(address, u8::from_str_radix(prefix, 16).ok()?).ok()?.into(),
        role: LinkRole::of(name),
        // An address stays tentative until its interface has one.
        has_carrier: true,
        default_metric: default_metric(routes, name),
    };
    let is_stable = u32::from_str_radix(flags, 16).ok()? & UNSTABLE == 0;
    (is_stable && name != "lo" && candidate.is_external()).then_some(candidate)
}

/// Parses the nameservers of a `resolv.conf`, in order. See resolv.conf(5).
#[must_use]
pub fn resolvers(resolv_conf: &str) -> Vec<SocketAddr> {
    let addresses = resolv_conf.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        (words.next() == Some("nameserver")).then(|| words.next())??.parse().ok()
    });
    addresses.map(|address: IpAddr| SocketAddr::new(address, 53)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_host_name_becomes_a_node_name() {
        for (host, node) in
            [("web_02", "web-02"), ("Shop.Example.", "shop.example"), ("_a_..b-", "a.b"), ("(none)", "none")]
        {
            assert_eq!(to_node_name(host), node);
        }
        assert_eq!(to_node_name(&"a".repeat(64)).len(), 63);
    }

    #[test]
    fn resolv_conf_is_parsed_like_the_system_resolver() {
        let text =
            "# comment\nsearch lan\nnameserver 192.168.1.1\n nameserver ::1\noptions ndots:1\nnameserver nonsense\n";
        let read: Vec<_> = resolvers(text).iter().map(ToString::to_string).collect();
        assert_eq!(read, ["192.168.1.1:53", "[::1]:53"]);
    }

    /// Returns the detected address change for a machine that advertised `current` and then has
    /// each of `then` for a minute.
    async fn detected_change(current: &str, then: &[&str]) -> Option<String> {
        let at = |text: &str| -> Vec<SocketAddr> {
            text.split_whitespace().map(|host| SocketAddr::new(host.parse().unwrap(), 7443)).collect()
        };
        let mut polls = then.iter().flat_map(|text| std::iter::repeat_n(at(text), 6));
        let current = at(current);
        let moving = wait_for_address_change(&current, || polls.next().unwrap_or_default());
        let now = tokio::time::timeout(Duration::from_secs(3600), moving).await.ok()?;
        Some(now.iter().map(|address| address.ip().to_string()).collect::<Vec<_>>().join(" "))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_primary_address_counts_as_change() {
        let [ethernet, tunnel, loopback] = ["192.168.1.5", "10.8.0.2", "127.0.0.1"];
        assert_eq!(
            detected_change(loopback, &[loopback, ethernet]).await.as_deref(),
            Some(ethernet),
            "the daemon started before the network was up"
        );
        assert_eq!(detected_change(ethernet, &[ethernet, "192.168.1.77"]).await.as_deref(), Some("192.168.1.77"));
        assert_eq!(detected_change(ethernet, &["192.168.1.5 10.8.0.2", ethernet, loopback, ethernet]).await, None);
        assert_eq!(detected_change("192.168.1.5 10.8.0.2", &[tunnel]).await.as_deref(), Some(tunnel));
        let renumbered = "192.168.1.5 fd02::5";
        assert_eq!(detected_change("192.168.1.5 fd01::5", &[renumbered]).await.as_deref(), Some(renumbered));
    }

    #[test]
    fn loopback_is_local_but_not_advertised() {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        assert!(local().contains(&loopback) && ipv4_candidates().iter().all(|it| it.network.addr() != loopback));
    }

    #[test]
    fn only_stable_global_ipv6_addresses_are_used() {
        let parse = |rest: &str| {
            stable_ipv6(&format!("fd000000000000000000000000000002 04 40 {rest}"), "").map(|it| it.network.addr())
        };
        assert_eq!(parse("00 82     eth0"), "fd00::2".parse().ok());
        for rest in ["20 80 eth0", "00 01 eth0", "00 22 eth0", "00 c0 eth0", "00 82 quorate0", ""] {
            assert_eq!(parse(rest), None, "{rest}");
        }
    }

    #[test]
    fn specific_listen_address_is_advertised_as_is() {
        let listen: SocketAddr = "127.0.0.1:7443".parse().unwrap();
        assert_eq!(to_advertise(listen, &[], &[]), [listen]);
    }
}
