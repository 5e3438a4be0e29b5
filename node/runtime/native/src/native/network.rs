//! The pod bridge, and the veth pair that connects a sandbox to it.
//!
//! The kernel removes the pair with the sandbox's namespace, so it needs no cleanup.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsRawFd as _,
};

use futures_util::TryStreamExt as _;
use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;
use quorate_fs::if_exists;
use quorate_runtime::{
    RuntimeError,
    host::{
        ipv6,
        netns::{self, PodNetwork, with_netlink},
    },
};
use rtnetlink::{
    LinkBridge, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::{
        address::AddressAttribute,
        link::{InfoData, InfoKind, InfoVeth, LinkAttribute},
    },
};
use tokio::runtime::Handle;

use super::{config::Config, error::Context as _};

const INTERFACE: &str = "eth0";
/// The kernel numbers the bridge's ends, which avoids collisions with those that are being removed.
const HOST_VETH_NAME: &str = "quorate_%d";

/// The defaults of a pod's network below `/proc/sys/net`, in order. A kernel may lack some of them.
const DEFAULT_SYSCTLS: [(&str, &str); 4] = [
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
    ("ipv6/conf/all/disable_ipv6", "1"),
    ("ipv6/conf/lo/disable_ipv6", "0"),
];

/// Creates the bridge with the gateway's address, or adopts one that has it. Idempotent.
///
/// The node's host requirements maintain the bridge from then on, including its MTU.
pub(super) async fn prepare_bridge(config: &Config) -> Result<(), RuntimeError> {
    let (gateway, prefix) = (config.gateway(), config.pod_range.prefix_len());
    let prepared = with_netlink(|netlink| async move {
        if let Ok(index) = if_nametoindex(config.bridge.as_str()) {
            remove_stale_bridge(&netlink, config, index).await?;
        }
        // Without a fixed MAC address, the bridge takes that of a port, which changes with the pods.
        let bridge = LinkBridge::new(&config.bridge).address(mac_address(gateway)).mtu(config.mtu.into());
        match netlink.link().add(bridge.build()).execute().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.to_io().kind() == io::ErrorKind::AlreadyExists => {}
            added => added.map_err(io::Error::other)?,
        }
        let index = if_nametoindex(config.bridge.as_str())?;
        netlink.address().add(index, gateway.into(), prefix).replace().execute().await.map_err(io::Error::other)?;
        netlink.link().set(LinkUnspec::new_with_index(index).up().build()).execute().await.map_err(io::Error::other)
    });
    prepared.await.context(format_args!("set up the pod bridge {}", config.bridge))
}

/// Removes the bridge if it has only the subnet of an earlier node. Fails if anything is still attached to it.
async fn remove_stale_bridge(netlink: &rtnetlink::Handle, config: &Config, index: u32) -> io::Result<()> {
    let messages = netlink.address().get().set_link_index_filter(index).execute();
    let messages: Vec<_> = messages.try_collect().await.map_err(io::Error::other)?;
    let mut subnets = Vec::new();
    for message in &messages {
        for attribute in &message.attributes {
            if let AddressAttribute::Address(IpAddr::V4(address)) = attribute {
                subnets.push(Ipv4Net::new(*address, message.header.prefix_len).map_err(io::Error::other)?);
            }
        }
    }
    let is_own = |subnet: &Ipv4Net| subnet.addr() == config.gateway() && subnet.trunc() == config.pod_range.trunc();
    let Some(stale) = subnets.first().filter(|_| !subnets.iter().any(is_own)) else { return Ok(()) };
    let links: Vec<_> = netlink.link().get().execute().try_collect().await.map_err(io::Error::other)?;
    if links.iter().any(|link| link.attributes.contains(&LinkAttribute::Controller(index))) {
        return Err(io::Error::other(format!(
            "it has the address {stale}, but this node's pods need {}; stop the containers that are attached to it \
             (`ip link show master {}`)",
            config.pod_range, config.bridge
        )));
    }
    tracing::info!(subnet = %stale, "removing the pod bridge of a previous node");
    netlink.link().del(index).execute().await.map_err(io::Error::other)
}

/// Connects a sandbox's empty network to the bridge.
pub(super) async fn connect(
    config: &Config,
    sandbox: &str,
    network: &PodNetwork,
    address: Ipv4Addr,
) -> Result<(), RuntimeError> {
    add_veth_pair(config, network, address).await.context(format_args!("connect the pod to {}", config.bridge))?;
    let (range, gateway) = (config.pod_range, config.gateway());
    let configure = move || Handle::current().block_on(configure(address, range, gateway));
    netns::run(sandbox, network.clone(), "setting up the pod's network".to_owned(), configure).await?;
    let dual_stack = &config.dual_stack;
    if let (Some(address), Some(range), Some(gateway)) =
        (dual_stack.to_ipv6(address), dual_stack.to_ipv6_network(range), dual_stack.to_ipv6(gateway))
    {
        ipv6::add_address(sandbox, network.clone(), address, range.prefix_len(), gateway).await?;
    }
    Ok(())
}

async fn add_veth_pair(config: &Config, network: &PodNetwork, address: Ipv4Addr) -> io::Result<()> {
    let (namespace, mtu) = (File::open(&network.path)?, u32::from(config.mtu));
    let peer = LinkUnspec::new_with_name(INTERFACE).mtu(mtu).address(mac_address(address));
    let peer = peer.setns_by_fd(namespace.as_raw_fd()).build();
    let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(HOST_VETH_NAME)
        .mtu(mtu)
        .controller(if_nametoindex(config.bridge.as_str())?)
        .up()
        .set_info_data(InfoData::Veth(InfoVeth::Peer(peer)))
        .build();
    with_netlink(|netlink| async move { netlink.link().add(pair).execute().await.map_err(io::Error::other) }).await
}

/// Configures the current thread's network namespace.
async fn configure(address: Ipv4Addr, range: Ipv4Net, gateway: Ipv4Addr) -> io::Result<()> {
    for (name, value) in DEFAULT_SYSCTLS {
        if_exists(fs::write(format!("/proc/sys/net/{name}"), value))?;
    }
    let (loopback, interface) = (if_nametoindex("lo")?, if_nametoindex(INTERFACE)?);
    let requests = async |netlink: rtnetlink::Handle| {
        for index in [loopback, interface] {
            netlink.link().set(LinkUnspec::new_with_index(index).up().build()).execute().await?;
        }
        netlink.address().add(interface, address.into(), range.prefix_len()).execute().await?;
        let route = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(interface).gateway(gateway);
        netlink.route().add(route.build()).execute().await
    };
    with_netlink(|netlink| async { requests(netlink).await.map_err(io::Error::other) }).await
}

/// Derives a local MAC address, so that ARP entries for an earlier pod with this address stay valid.
fn mac_address(address: Ipv4Addr) -> Vec<u8> {
    [0x02, 0x42].into_iter().chain(address.octets()).collect()
}
