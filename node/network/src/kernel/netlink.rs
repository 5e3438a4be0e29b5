//! Links, addresses and routes, through rtnetlink. Every change is idempotent.

use std::{collections::BTreeMap, fs, io, net::Ipv4Addr};

use futures_util::TryStreamExt as _;
use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;
use rtnetlink::{
    AddressMessageBuilder, Handle, LinkBridge, LinkBridgePort, LinkUnspec, RouteMessageBuilder,
    packet_route::{
        address::{AddressAttribute, CacheInfo},
        link::{InfoBridgePort, InfoPortData, LinkAttribute, LinkInfo, LinkMessage},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol},
    },
};
use tokio::task::JoinSet;

/// Marks Quorate's routes. No routing daemon in `/etc/iproute2/rt_protos` uses this number.
const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(81);

/// The label of floating addresses. Address discovery skips labels that start with `quorate`.
const FLOATING_LABEL: &str = "quoratevip";

/// The next hop of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextHop {
    pub(crate) interface: u32,
    pub(crate) gateway: Option<Ipv4Addr>,
}

/// An rtnetlink connection.
pub(crate) struct Netlink {
    handle: Handle,
    _driver: JoinSet<()>,
}

impl Netlink {
    pub(crate) fn connect() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        Ok(Self { handle, _driver: JoinSet::from_iter([connection]) })
    }

    pub(crate) async fn mtu(&self, interface: u32) -> io::Result<Option<u32>> {
        let link = self.handle.link().get().match_index(interface).execute().try_next().await.map_err(to_io)?;
        Ok(link.into_iter().flat_map(|link| link.attributes).find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(mtu),
            _ => None,
        }))
    }

    /// Brings a point-to-point interface up with `address` as its only address, and returns its index.
    pub(crate) async fn configure_tun(&self, name: &str, address: Ipv4Addr, mtu: u16) -> io::Result<u32> {
        let index = if_nametoindex(name)?;
        let link = LinkUnspec::new_with_index(index).mtu(mtu.into()).up().build();
        self.handle.link().set(link).execute().await.map_err(to_io)?;
        let present = self.handle.address().get().set_link_index_filter(index).execute();
        let present: Vec<_> = present.try_collect().await.map_err(to_io)?;
        let wanted = AddressAttribute::Address(address.into());
        for stale in present.iter().filter(|other| !other.attributes.contains(&wanted)) {
            self.handle.address().del(stale.clone()).execute().await.map_err(to_io)?;
        }
        if !present.iter().any(|other| other.attributes.contains(&wanted)) {
            self.handle.address().add(index, address.into(), 32).execute().await.map_err(to_io)?;
        }
        allow_loopback_sources(name)?;
        Ok(index)
    }

    /// Passes a bridge's traffic through netfilter whatever `bridge-nf-call-iptables` says, and lets
    /// each pod reach itself through a Service. Does nothing if the bridge does not exist yet.
    pub(crate) async fn configure_bridge(&self, name: &str) -> io::Result<()> {
        let Ok(index) = if_nametoindex(name) else { return Ok(()) };
        let bridge = LinkBridge::new(name).nf_call_iptables(true).build();
        self.handle.link().change(bridge).execute().await.map_err(to_io)?;
        let mut request = self.handle.link().get();
        request.message_mut().attributes.push(LinkAttribute::Controller(index));
        let ports: Vec<_> = request.execute().try_collect().await.map_err(to_io)?;
        for port in ports.iter().filter(|port| port.attributes.contains(&LinkAttribute::Controller(index))) {
            if !has_hairpin(port) {
                let hairpin = LinkBridgePort::new(port.header.index).hairpin(true).build();
                ignore_missing(self.handle.link().set_port(hairpin).execute().await)?;
            }
        }
        allow_loopback_sources(name)
    }

    pub(crate) async fn remove_link(&self, name: &str) -> io::Result<()> {
        let Ok(index) = if_nametoindex(name) else { return Ok(()) };
        ignore_missing(self.handle.link().del(index).execute().await)
    }

    /// Makes `desired` the only routes of Quorate. Local processes use them with the address `source`.
    pub(crate) async fn sync_routes(
        &self,
        mut desired: BTreeMap<Ipv4Net, NextHop>,
        source: Ipv4Addr,
    ) -> io::Result<()> {
        let all = self.handle.route().get(RouteMessageBuilder::<Ipv4Addr>::new().build()).execute();
        let all: Vec<RouteMessage> = all.try_collect().await.map_err(to_io)?;
        for route in all.into_iter().filter(|route| route.header.protocol == ROUTE_PROTOCOL) {
            match parse_route(&route) {
                Some((network, hop)) if desired.get(&network) == Some(&hop) => drop(desired.remove(&network)),
                _ => ignore_missing(self.handle.route().del(route).execute().await)?,
            }
        }
        for (network, hop) in desired {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(network.network(), network.prefix_len())
                .output_interface(hop.interface)
                .pref_source(source)
                .protocol(ROUTE_PROTOCOL);
            let route = hop.gateway.into_iter().fold(route, RouteMessageBuilder::<Ipv4Addr>::gateway).build();
            self.handle.route().add(route).replace().execute().await.map_err(to_io)?;
        }
        Ok(())
    }

    /// Adds a floating address, or renews it. The kernel removes it after `seconds`.
    pub(crate) async fn lease_address(&self, interface: u32, address: Ipv4Addr, seconds: u32) -> io::Result<()> {
        let mut lifetime = CacheInfo::default();
        (lifetime.ifa_valid, lifetime.ifa_preferred) = (seconds, seconds);
        let mut request = self.handle.address().add(interface, address.into(), 32).replace();
        let attributes = &mut request.message_mut().attributes;
        attributes.extend([AddressAttribute::Label(FLOATING_LABEL.to_owned()), AddressAttribute::CacheInfo(lifetime)]);
        request.execute().await.map_err(to_io)
    }

    pub(crate) async fn remove_address(&self, interface: u32, address: Ipv4Addr) -> io::Result<()> {
        let message = AddressMessageBuilder::<Ipv4Addr>::new().index(interface).address(address, 32).build();
        ignore_missing(self.handle.address().del(message).execute().await)
    }
}

/// Lets connections to a node port on `127.0.0.1` leave by an interface. The ruleset drops packets
/// that arrive there for a loopback address.
pub(crate) fn allow_loopback_sources(interface: &str) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/route_localnet"), "1")
}

fn has_hairpin(port: &LinkMessage) -> bool {
    let is_set = |info: &LinkInfo| matches!(info, LinkInfo::PortData(InfoPortData::BridgePort(data)) if data.contains(&InfoBridgePort::HairpinMode(true)));
    port.attributes
        .iter()
        .any(|attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(is_set)))
}

fn parse_route(route: &RouteMessage) -> Option<(Ipv4Net, NextHop)> {
    let (mut destination, mut interface, mut gateway) = (None, None, None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => destination = Some(*address),
            RouteAttribute::Gateway(RouteAddress::Inet(address)) => gateway = Some(*address),
            RouteAttribute::Oif(index) => interface = Some(*index),
            _ => {}
        }
    }
    let network = Ipv4Net::new(destination?, route.header.destination_prefix_length).ok()?;
    Some((network, NextHop { interface: interface?, gateway }))
}

/// Treats the absence of a link, an address or a route as success, because it may vanish at any time.
fn ignore_missing(result: Result<(), rtnetlink::Error>) -> io::Result<()> {
    use nix::libc::{EADDRNOTAVAIL, ENODEV, ESRCH};
    match result.map_err(to_io) {
        Err(error) if matches!(error.raw_os_error(), Some(ENODEV | EADDRNOTAVAIL | ESRCH)) => Ok(()),
        result => result,
    }
}

fn to_io(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}
