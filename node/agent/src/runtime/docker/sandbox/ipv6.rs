//! Gives a sandbox its IPv6 address. The agent does so from outside, because the engine's network has
//! only IPv4.

use std::{
    fs, io,
    net::{Ipv4Addr, Ipv6Addr},
};

use nix::net::if_::if_nametoindex;
use rtnetlink::RouteMessageBuilder;
use tokio::runtime::Handle;

use super::setup;
use crate::runtime::{RuntimeError, docker::Docker};

/// The pod's interface.
const INTERFACE: &str = "eth0";

impl Docker {
    /// Adds the IPv6 address of the sandbox with an IPv4 `address`, and its default route. Removes the
    /// sandbox if that fails. Does nothing unless the cluster is dual-stack.
    pub(super) async fn add_ipv6_address(&self, sandbox: &str, address: Ipv4Addr) -> Result<(), RuntimeError> {
        let dual_stack = &self.config.dual_stack;
        let (Some(address), Some(range), Some(gateway)) = (
            dual_stack.to_ipv6(address),
            dual_stack.to_ipv6_network(self.config.pod_range),
            setup::gateway(&self.config).and_then(|gateway| dual_stack.to_ipv6(gateway)),
        ) else {
            return Ok(());
        };
        let configure = move || Handle::current().block_on(configure(address, range.prefix_len(), gateway));
        let configured =
            self.run_in_netns(sandbox, format!("adding the address {address} to the pod"), configure).await;
        if configured.is_err() {
            self.remove_container(sandbox).await?;
        }
        configured
    }
}

/// Configures the interface in the current thread's network namespace.
async fn configure(address: Ipv6Addr, prefix: u8, gateway: Ipv6Addr) -> io::Result<()> {
    // The address is known to be free, and no pod may advertise itself as a router.
    for setting in ["accept_dad", "accept_ra", "disable_ipv6"] {
        fs::write(format!("/proc/sys/net/ipv6/conf/{INTERFACE}/{setting}"), "0")?;
    }
    let ((connection, handle, _), interface) = (rtnetlink::new_connection()?, if_nametoindex(INTERFACE)?);
    let requests = async {
        handle.address().add(interface, address.into(), prefix).execute().await?;
        let route = RouteMessageBuilder::<Ipv6Addr>::new().output_interface(interface).gateway(gateway);
        handle.route().add(route.build()).execute().await
    };
    tokio::select! {
        result = requests => result.map_err(io::Error::other),
        () = connection => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}
