//! The pod bridge, and the connection of a sandbox to it.

use std::{fs::File, io, net::Ipv4Addr};

use futures_util::TryStreamExt as _;
use ipnet::Ipv4Net;
use nix::{ifaddrs::getifaddrs, net::if_::if_nametoindex};
use quorate_runtime::{
    RuntimeError,
    host::{
        ipv6,
        netns::{self, PodNetwork, with_netlink},
        veth::{self, mac_address},
    },
};
use rtnetlink::{LinkBridge, LinkUnspec, packet_route::link::LinkAttribute};
use tokio::runtime::Handle;

use super::{config::Config, error::Context as _};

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
        netlink.address().replace_ip(index, gateway.into(), prefix).execute().await.map_err(io::Error::other)?;
        netlink.link().set(LinkUnspec::new_with_ifindex(index).up().build()).execute().await.map_err(io::Error::other)
    });
    prepared.await.context(format_args!("set up the pod bridge {}", config.bridge))
}

/// Removes the bridge if it has only the subnet of an earlier node. Fails if anything is still attached to it.
async fn remove_stale_bridge(netlink: &rtnetlink::Handle, config: &Config, index: u32) -> io::Result<()> {
    // Unlike a netlink dump, this is repeated if another program changes an address meanwhile.
    let mut subnets = Vec::new();
    for entry in getifaddrs()?.filter(|entry| entry.interface_name == config.bridge) {
        let [address, mask] = [entry.address, entry.netmask].map(|address| Some(address?.as_sockaddr_in()?.ip()));
        subnets.extend(address.zip(mask).and_then(|(address, mask)| Ipv4Net::with_netmask(address, mask).ok()));
    }
    let is_own = |subnet: &Ipv4Net| subnet.addr() == config.gateway() && subnet.trunc() == config.pod_range.trunc();
    let Some(stale) = subnets.first().filter(|_| !subnets.iter().any(is_own)) else { return Ok(()) };
    let links: Vec<_> = netlink.link().dump().execute().try_collect().await.map_err(io::Error::other)?;
    if links.iter().any(|link| link.attributes.contains(&LinkAttribute::Controller(index))) {
        return Err(io::Error::other(format!(
            "it has the address {stale}, but this node's pods need {}; stop the containers that are attached to it \
             (`ip link show master {}`)",
            config.pod_range, config.bridge
        )));
    }
    tracing::info!(subnet = %stale, "removing the pod bridge of a previous node");
    netlink.link().del_ifindex(index).execute().await.map_err(io::Error::other)
}

/// Connects a sandbox's empty network to the bridge.
pub(super) async fn connect(
    config: &Config,
    sandbox: &str,
    network: &PodNetwork,
    address: Ipv4Addr,
) -> Result<(), RuntimeError> {
    let namespace = File::open(&network.path).context("open the pod's network")?;
    veth::add_pair(&config.bridge, config.mtu, &namespace, address)
        .await
        .context(format_args!("connect the pod to {}", config.bridge))?;
    let (range, gateway) = (config.pod_range, config.gateway());
    let configure = move || Handle::current().block_on(veth::configure(address, range, gateway));
    netns::run(sandbox, network.clone(), "setting up the pod's network".to_owned(), configure).await?;
    let dual_stack = &config.dual_stack;
    if let (Some(address), Some(range), Some(gateway)) =
        (dual_stack.to_ipv6(address), dual_stack.to_ipv6_network(range), dual_stack.to_ipv6(gateway))
    {
        ipv6::add_address(sandbox, network.clone(), address, range.prefix_len(), gateway).await?;
    }
    Ok(())
}
