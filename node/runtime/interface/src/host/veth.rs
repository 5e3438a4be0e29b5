//! The veth pair that connects a network namespace to the pod bridge.
//!
//! The kernel removes the pair with the namespace, so it needs no cleanup.

use std::{
    fs::{self, File},
    io,
    net::Ipv4Addr,
    os::fd::AsRawFd as _,
};

use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;
use quorate_fs::if_exists;
use rtnetlink::{
    LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::link::{InfoData, InfoKind, InfoVeth},
};

use super::netns::with_netlink;

/// The name of the pod's end.
pub const INTERFACE: &str = "eth0";
/// The kernel numbers the bridge's ends, which avoids collisions with those that are being removed.
const HOST_VETH_NAME: &str = "quorate_%d";

/// The defaults of a pod's network below `/proc/sys/net`, in order. A kernel may lack some of them.
const DEFAULT_SYSCTLS: [(&str, &str); 3] =
    [("ipv4/ip_unprivileged_port_start", "0"), ("ipv6/conf/all/disable_ipv6", "1"), ("ipv6/conf/lo/disable_ipv6", "0")];

/// Connects an empty network namespace to the bridge. `address` is the one that it will get.
pub async fn add_pair(bridge: &str, mtu: u16, namespace: &File, address: Ipv4Addr) -> io::Result<()> {
    let mtu = u32::from(mtu);
    let peer = LinkUnspec::new_with_name(INTERFACE).mtu(mtu).address(mac_address(address));
    let peer = peer.setns_by_fd(namespace.as_raw_fd()).build();
    let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(HOST_VETH_NAME)
        .mtu(mtu)
        .controller(if_nametoindex(bridge)?)
        .up()
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
        .build();
    with_netlink(|netlink| async move { netlink.link().add(pair).execute().await.map_err(io::Error::other) }).await
}

/// Configures the current thread's network namespace.
pub async fn configure(address: Ipv4Addr, range: Ipv4Net, gateway: Ipv4Addr) -> io::Result<()> {
    for (name, value) in DEFAULT_SYSCTLS {
        if_exists(fs::write(format!("/proc/sys/net/{name}"), value))?;
    }
    allow_ping()?;
    let (loopback, interface) = (if_nametoindex("lo")?, if_nametoindex(INTERFACE)?);
    let requests = async |netlink: rtnetlink::Handle| {
        for index in [loopback, interface] {
            netlink.link().set(LinkUnspec::new_with_ifindex(index).up().build()).execute().await?;
        }
        netlink.address().add_ip(interface, address.into(), range.prefix_len()).execute().await?;
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static().output_interface(interface).gateway(gateway);
        netlink.route().add(route.build()).execute().await
    };
    with_netlink(|netlink| async { requests(netlink).await.map_err(io::Error::other) }).await
}

/// Lets every group ping without `CAP_NET_RAW`. The kernel refuses a range with an unmapped end, and a system
/// container usually has 65,536 groups. With fewer, only that convenience is lost.
fn allow_ping() -> io::Result<()> {
    for groups in ["0 2147483647", "0 65535"] {
        match if_exists(fs::write("/proc/sys/net/ipv4/ping_group_range", groups)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            written => return written.map(drop),
        }
    }
    Ok(())
}

/// Derives a local MAC address, so that ARP entries for an earlier pod with this address stay valid.
#[must_use]
pub fn mac_address(address: Ipv4Addr) -> Vec<u8> {
    [0x02, 0x42].into_iter().chain(address.octets()).collect()
}
