//! Local address discovery: this machine's interface addresses, host name and upstream DNS servers.
//!
//! Invariant: addresses of bridges and containers are never advertised to other nodes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use ipnet::Ipv4Net;
use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    net::if_::InterfaceFlags,
};
use tokio::time::sleep;

/// Name prefixes of interfaces that lead to containers instead of other machines.
const CONTAINER_INTERFACES: [&str; 5] = ["docker", "br-", "veth", "quorate", "cni"];

/// Interval between checks for a change of the advertised address.
const ADVERTISED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the addresses to advertise: `advertise` if it is set, otherwise those derived from
/// `listen`.
#[must_use]
pub(crate) fn to_advertise(listen: SocketAddr, advertise: &[SocketAddr]) -> Vec<SocketAddr> {
    if advertise.is_empty() { dialable(listen) } else { advertise.to_vec() }
}

/// Waits until this machine's primary address is no longer among the `current` advertised ones, and
/// returns the new addresses.
///
/// Only the first address counts, because users and pods reach the node through it. Others may come
/// and go. Losing the network altogether is not a change.
pub(crate) async fn wait_for_address_change(
    current: &[SocketAddr],
    mut poll: impl FnMut() -> Vec<SocketAddr>,
) -> Vec<SocketAddr> {
    let mut before = Vec::new();
    loop {
        sleep(ADVERTISED_POLL_INTERVAL).await;
        let now = poll();
        let has_changed = now.first().is_some_and(|first| !first.ip().is_loopback() && !current.contains(first));
        // Require two equal results, because one may fall in the middle of a reconfiguration.
        if has_changed && now == before {
            return now;
        }
        before = now;
    }
}

/// Returns the addresses on which service and pod ports listen: IPv4 loopback and all stable
/// addresses of external interfaces, whether or not they are advertised.
pub(crate) fn local() -> BTreeSet<IpAddr> {
    let is_loopback = |interface: &InterfaceAddress| interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
    interface_addresses(|interface| is_loopback(interface) || is_external(&interface.interface_name))
        .into_iter()
        .chain(ipv6_addresses())
        .collect()
}

/// Returns the lowercase host name for use as a node name, or an empty string if there is none.
#[must_use]
pub(crate) fn host_name() -> String {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    name.map(|name| name.trim_end_matches('.').to_ascii_lowercase()).unwrap_or_default()
}

/// Returns the dialable addresses for a listen address: the address itself, or this machine's
/// addresses for a wildcard.
#[must_use]
fn dialable(listen: SocketAddr) -> Vec<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return vec![listen];
    }
    let mut found = external_addresses();
    found.extend(ipv6_addresses().first().filter(|_| listen.is_ipv6()));
    if found.is_empty() {
        found.push(IpAddr::from([127, 0, 0, 1]));
    }
    found.into_iter().map(|address| SocketAddr::new(address, listen.port())).collect()
}

/// Returns whether an interface leads to other machines, judging by its name.
#[must_use]
pub(crate) fn is_external(interface: &str) -> bool {
    interface != "lo" && !CONTAINER_INTERFACES.iter().any(|inner| interface.starts_with(inner))
}

/// Returns the IPv4 addresses of external interfaces, in the kernel's order.
fn external_addresses() -> Vec<IpAddr> {
    let is_loopback = |interface: &InterfaceAddress| interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
    interface_addresses(|interface| !is_loopback(interface) && is_external(&interface.interface_name))
}

/// Returns the IPv4 subnets of external interfaces.
pub(crate) fn external_subnets() -> Vec<Ipv4Net> {
    let subnet = |interface: InterfaceAddress| {
        let (address, mask) = (interface.address?.as_sockaddr_in()?.ip(), interface.netmask?.as_sockaddr_in()?.ip());
        Ipv4Net::with_netmask(address, mask).ok().filter(|_| is_external(&interface.interface_name))
    };
    getifaddrs().into_iter().flatten().filter_map(subnet).collect()
}

/// Returns the stable IPv6 addresses of external interfaces. The file is missing without IPv6.
fn ipv6_addresses() -> Vec<IpAddr> {
    std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default().lines().filter_map(stable_ipv6).collect()
}

/// Parses a line of `/proc/net/if_inet6`. Returns `None` unless the address is global and stable, and
/// its interface is external.
fn stable_ipv6(line: &str) -> Option<IpAddr> {
    // Temporary, duplicate, deprecated or tentative: the `IFA_F_*` flags of linux/if_addr.h.
    const UNSTABLE: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let [address, _, _, "00", flags, name] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let is_usable = u32::from_str_radix(flags, 16).ok()? & UNSTABLE == 0 && is_external(name);
    is_usable.then_some(Ipv6Addr::from_bits(u128::from_str_radix(address, 16).ok()?).into())
}

/// Returns the IPv4 addresses of the interfaces that are up and match the filter.
fn interface_addresses(filter: impl Fn(&InterfaceAddress) -> bool) -> Vec<IpAddr> {
    let Ok(interfaces) = getifaddrs() else { return Vec::new() };
    interfaces
        .filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP) && filter(interface))
        .filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip().into()))
        .collect()
}

/// Parses the nameservers of a `resolv.conf`, in order. See resolv.conf(5).
#[must_use]
pub(crate) fn resolvers(resolv_conf: &str) -> Vec<SocketAddr> {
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
        assert_eq!(detected_change("192.168.1.5 10.8.0.2", &[tunnel, ethernet]).await, None);
    }

    #[test]
    fn loopback_is_local_but_not_advertised() {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        assert!(local().contains(&loopback) && !external_addresses().contains(&loopback));
    }

    #[test]
    fn only_stable_global_ipv6_addresses_are_used() {
        let parse = |rest: &str| stable_ipv6(&format!("fd000000000000000000000000000002 04 40 {rest}"));
        assert_eq!(parse("00 82     eth0"), "fd00::2".parse().ok());
        for rest in ["20 80 eth0", "00 01 eth0", "00 22 eth0", "00 c0 eth0", "00 82 quorate0", ""] {
            assert_eq!(parse(rest), None, "{rest}");
        }
    }

    #[test]
    fn specific_listen_address_is_advertised_as_is() {
        let listen: SocketAddr = "127.0.0.1:7443".parse().unwrap();
        assert_eq!(dialable(listen), [listen]);
    }
}
