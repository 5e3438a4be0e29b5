//! Where this machine can be reached, and whom it asks for names of others.
//!
//! Invariant: addresses of bridges and containers are never told to other nodes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    net::if_::InterfaceFlags,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interfaces that lead to containers, not to other machines.
const INNER: [&str; 5] = ["docker", "br-", "veth", "quorate", "cni"];

/// How often it is looked where this machine is.
const LOOK: Duration = Duration::from_secs(10);

/// How often it is looked which addresses it has: clients wait for one that moves here from a machine that failed.
const LOOK_LOCAL: Duration = Duration::from_secs(3);

/// Where a daemon tells others to dial it: where it is told to, or else where it can be dialled.
#[must_use]
pub(crate) fn told(listen: SocketAddr, advertise: &[SocketAddr]) -> Vec<SocketAddr> {
    if advertise.is_empty() { advertised(listen) } else { advertise.to_vec() }
}

/// Waits until this machine is somewhere else than others were `told`, and returns where. What counts is its first address, by which users and
/// pods reach it: another way to it may come and go. A machine without a network is nowhere else.
pub(crate) async fn moved(told: &[SocketAddr], mut look: impl FnMut() -> Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut before = Vec::new();
    loop {
        sleep(LOOK).await;
        let now = look();
        let is_elsewhere = now.first().is_some_and(|first| !first.ip().is_loopback() && !told.contains(first));
        // Once may be in the middle of a change.
        if is_elsewhere && now == before {
            return now;
        }
        before = now;
    }
}

/// Publishes this machine's own addresses, and again whenever they have changed, until the token stops it.
pub(crate) async fn keep_local(
    mut look: impl FnMut() -> BTreeSet<Ipv4Addr>,
    mut publish: impl FnMut(Vec<Ipv4Addr>),
    shutdown: CancellationToken,
) {
    let mut before = BTreeSet::new();
    loop {
        let now = look();
        // There is always loopback: none at all were found where the kernel could not be asked, as when too many files are open.
        if !now.is_empty() && now != before {
            publish(now.iter().copied().collect());
            before = now;
        }
        if shutdown.run_until_cancelled(sleep(LOOK_LOCAL)).await.is_none() {
            return;
        }
    }
}

/// Where ports of services and pods are open on this machine: loopback, and all its addresses on interfaces that lead outside, whether or not
/// other nodes dial them.
pub(crate) fn local() -> BTreeSet<Ipv4Addr> {
    let is_loopback = |interface: &InterfaceAddress| interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
    found(|interface| is_loopback(interface) || leads_outside(&interface.interface_name)).into_iter().collect()
}

/// This machine's name, as a node's; empty if it has none.
#[must_use]
pub(crate) fn host_name() -> String {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    name.map(|name| name.to_ascii_lowercase()).unwrap_or_default()
}

/// Where others can dial a daemon that listens there: the address itself, or this machine's addresses if it is the wildcard.
#[must_use]
fn advertised(listen: SocketAddr) -> Vec<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return vec![listen];
    }
    let mut found = own();
    if found.is_empty() {
        found.push(IpAddr::from([127, 0, 0, 1]));
    }
    found.into_iter().map(|address| SocketAddr::new(address, listen.port())).collect()
}

/// Whether an interface leads to other machines, by its name.
#[must_use]
pub(crate) fn leads_outside(interface: &str) -> bool {
    interface != "lo" && !INNER.iter().any(|inner| interface.starts_with(inner))
}

/// This machine's IPv4 addresses on interfaces that lead outside, as the kernel lists them.
fn own() -> Vec<IpAddr> {
    let is_loopback = |interface: &InterfaceAddress| interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
    let found = found(|interface| !is_loopback(interface) && leads_outside(&interface.interface_name));
    found.into_iter().map(IpAddr::V4).collect()
}

/// The IPv4 addresses of those interfaces that are up and wanted.
fn found(is_wanted: impl Fn(&InterfaceAddress) -> bool) -> Vec<Ipv4Addr> {
    let Ok(interfaces) = getifaddrs() else { return Vec::new() };
    interfaces
        .filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP) && is_wanted(interface))
        .filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()))
        .collect()
}

/// The resolvers a `resolv.conf` names, in order (resolv.conf(5)).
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
    fn resolvers_are_read_as_the_host_s_own_resolver_reads_them() {
        let text =
            "# comment\nsearch lan\nnameserver 192.168.1.1\n nameserver ::1\noptions ndots:1\nnameserver nonsense\n";
        let read: Vec<_> = resolvers(text).iter().map(ToString::to_string).collect();
        assert_eq!(read, ["192.168.1.1:53", "[::1]:53"]);
    }

    /// Where a machine is found to have moved that was told to be at `told`, and is at each of `then` for a minute.
    async fn found(told: &str, then: &[&str]) -> Option<String> {
        let at = |text: &str| -> Vec<SocketAddr> {
            text.split_whitespace().map(|host| SocketAddr::new(host.parse().unwrap(), 7443)).collect()
        };
        let mut looks = then.iter().flat_map(|text| std::iter::repeat_n(at(text), 6));
        let told = at(told);
        let moving = moved(&told, || looks.next().unwrap_or_default());
        let now = tokio::time::timeout(Duration::from_secs(3600), moving).await.ok()?;
        Some(now.iter().map(|address| address.ip().to_string()).collect::<Vec<_>>().join(" "))
    }

    #[tokio::test(start_paused = true)]
    async fn a_machine_has_moved_when_it_is_reached_at_another_address_and_not_when_there_is_one_way_more_or_less() {
        let [cable, tunnel, nowhere] = ["192.168.1.5", "10.8.0.2", "127.0.0.1"];
        assert_eq!(found(nowhere, &[nowhere, cable]).await.as_deref(), Some(cable), "it was up before its network");
        assert_eq!(found(cable, &[cable, "192.168.1.77"]).await.as_deref(), Some("192.168.1.77"));
        assert_eq!(found(cable, &["192.168.1.5 10.8.0.2", cable, nowhere, cable]).await, None);
        assert_eq!(found("192.168.1.5 10.8.0.2", &[tunnel, cable]).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_comes_to_this_machine_is_published_soon_and_nothing_while_none_changes() {
        let (own, floating) = (Ipv4Addr::new(192, 168, 1, 5), Ipv4Addr::new(192, 168, 1, 100));
        let both = vec![own, floating];
        let mut looks = [vec![own], vec![own], both, vec![], vec![floating, own], vec![own]].into_iter();
        let (shutdown, mut published) = (CancellationToken::new(), Vec::new());
        let stop = shutdown.clone();
        let look = || {
            let now = looks.next().unwrap();
            if looks.len() == 0 {
                stop.cancel();
            }
            now.into_iter().collect()
        };
        keep_local(look, |now| published.push(now), shutdown).await;
        assert_eq!(published, [vec![own], vec![own, floating], vec![own]]);
    }

    #[test]
    fn ports_are_open_on_loopback_which_no_other_node_is_told() {
        assert!(local().contains(&Ipv4Addr::LOCALHOST));
        assert!(!own().contains(&IpAddr::V4(Ipv4Addr::LOCALHOST)));
    }

    #[test]
    fn a_daemon_that_listens_on_one_address_is_dialled_there() {
        let listen: SocketAddr = "127.0.0.1:7443".parse().unwrap();
        assert_eq!(advertised(listen), [listen]);
    }
}
