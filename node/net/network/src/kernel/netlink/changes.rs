//! Single changes to the links, addresses and routes of the pod network.

use std::{io, net::Ipv4Addr};

use ipnet::IpNet;
use rtnetlink::{LinkBridge, LinkBridgePort, LinkUnspec, packet_route::link::LinkMessage};

use super::{
    Netlink, NextHop, build_address, build_route, dump, ignore_missing,
    state::{Route, parse_route},
    to_io,
};

impl Netlink {
    pub(crate) async fn set_up(&self, link: u32) -> io::Result<()> {
        self.set_link(LinkUnspec::new_with_ifindex(link).up().build()).await
    }

    pub(crate) async fn set_mtu(&self, link: u32, mtu: u32) -> io::Result<()> {
        self.set_link(LinkUnspec::new_with_ifindex(link).mtu(mtu).build()).await
    }

    pub(crate) async fn attach(&self, port: u32, bridge: u32) -> io::Result<()> {
        self.set_link(LinkUnspec::new_with_ifindex(port).controller(bridge).build()).await
    }

    async fn set_link(&self, message: LinkMessage) -> io::Result<()> {
        ignore_missing(self.handle.link().set(message).execute().await)
    }

    /// Creates a bridge that is up.
    pub(crate) async fn create_bridge(&self, name: &str, mac: Vec<u8>) -> io::Result<()> {
        self.handle.link().add(LinkBridge::new(name).address(mac).up().build()).execute().await.map_err(to_io)
    }

    /// Passes a bridge's traffic through netfilter whatever `bridge-nf-call-iptables` says.
    pub(crate) async fn enable_bridge_netfilter(&self, name: &str) -> io::Result<()> {
        let bridge = LinkBridge::new(name).nf_call_iptables(true).nf_call_ip6tables(true).build();
        self.handle.link().change(bridge).execute().await.map_err(to_io)
    }

    pub(crate) async fn enable_hairpin(&self, port: u32) -> io::Result<()> {
        ignore_missing(self.handle.link().set_port(LinkBridgePort::new(port).hairpin(true).build()).execute().await)
    }

    pub(crate) async fn assign_address(&self, link: u32, address: IpNet) -> io::Result<()> {
        self.handle.address().replace(build_address(link, address).build()).execute().await.map_err(to_io)
    }

    pub(crate) async fn unassign_address(&self, link: u32, address: IpNet) -> io::Result<()> {
        ignore_missing(self.handle.address().del(build_address(link, address).build()).execute().await)
    }

    /// Adds or replaces a route. Local processes use an IPv4 one with the address `source`.
    pub(crate) async fn add_route(&self, network: IpNet, hop: NextHop, source: Ipv4Addr) -> io::Result<()> {
        self.handle.route().replace(build_route(network, hop, source)).execute().await.map_err(to_io)
    }

    /// Removes those of Quorate's routes that `is_selected` selects.
    pub(crate) async fn remove_routes(&self, is_selected: impl Fn(&Route) -> bool) -> io::Result<()> {
        for message in dump(|| self.handle.route().dump().execute()).await? {
            if parse_route(&message).is_some_and(|route| route.is_marked && is_selected(&route)) {
                ignore_missing(self.handle.route().del(message).execute().await)?;
            }
        }
        Ok(())
    }
}
