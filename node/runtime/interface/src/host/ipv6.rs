//! Gives a sandbox its IPv6 address. The agent does so from outside, because the sandbox starts with
//! only IPv4.

use std::{fs, io, net::Ipv6Addr};

use futures_util::future::BoxFuture;
use nix::net::if_::if_nametoindex;
use rtnetlink::RouteMessageBuilder;
use tokio::runtime::Handle;

use super::netns;
use crate::RuntimeError;

/// The pod's interface.
const INTERFACE: &str = "eth0";

/// Adds an address and the default route to a sandbox's network.
pub fn add_address(
    sandbox: &str,
    network: netns::PodNetwork,
    address: Ipv6Addr,
    prefix: u8,
    gateway: Ipv6Addr,
) -> BoxFuture<'_, Result<(), RuntimeError>> {
    Box::pin(async move {
        let configure = move || Handle::current().block_on(configure(address, prefix, gateway));
        netns::run(sandbox, network, format!("adding the address {address} to the pod"), configure).await
    })
}

/// Configures the interface in the current thread's network namespace.
async fn configure(address: Ipv6Addr, prefix: u8, gateway: Ipv6Addr) -> io::Result<()> {
    // The address is known to be free, and no pod may advertise itself as a router.
    for setting in ["accept_dad", "accept_ra", "disable_ipv6"] {
        fs::write(format!("/proc/sys/net/ipv6/conf/{INTERFACE}/{setting}"), "0")?;
    }
    let interface = if_nametoindex(INTERFACE)?;
    let requests = async |handle: rtnetlink::Handle| {
        handle.address().add_ip(interface, address.into(), prefix).execute().await?;
        let route = RouteMessageBuilder::<Ipv6Addr>::new_static().output_interface(interface).gateway(gateway);
        handle.route().add(route.build()).execute().await
    };
    netns::with_netlink(|handle| async { requests(handle).await.map_err(io::Error::other) }).await
}
