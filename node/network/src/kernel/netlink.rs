//! Links, addresses and routes, through rtnetlink. Every change is idempotent.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use futures_util::TryStreamExt as _;
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use rtnetlink::{
    AddressAddRequest, Handle, LinkBridge, LinkBridgePort, LinkUnspec, RouteMessageBuilder,
    packet_route::{
        address::{AddressAttribute, AddressHeaderFlags, CacheInfo},
        link::{InfoBridgePort, InfoPortData, LinkAttribute, LinkInfo, LinkMessage},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType},
    },
};
use tokio::task::JoinSet;

use super::sysctl;
use crate::topology::LOOPBACK;

/// Marks Quorate's routes. No routing daemon in `/etc/iproute2/rt_protos` uses this number.
const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(81);

/// The label of floating IPv4 addresses. Address discovery skips labels that start with `quorate`.
const FLOATING_LABEL: &str = "quoratevip";

/// The next hop of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextHop {
    pub(crate) interface: u32,
    pub(crate) gateway: Option<IpAddr>,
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

    /// Brings a point-to-point interface up with only `addresses`, and returns its index.
    pub(crate) async fn configure_tun(&self, name: &str, addresses: &[IpAddr], mtu: u16) -> io::Result<u32> {
        let index = if_nametoindex(name)?;
        let link = LinkUnspec::new_with_index(index).mtu(mtu.into()).up().build();
        self.handle.link().set(link).execute().await.map_err(to_io)?;
        let present = self.handle.address().get().set_link_index_filter(index).execute();
        let present: Vec<_> = present.try_collect().await.map_err(to_io)?;
        for other in present {
            if !addresses.iter().any(|address| other.attributes.contains(&AddressAttribute::Address(*address))) {
                ignore_missing(self.handle.address().del(other).execute().await)?;
            }
        }
        for address in addresses {
            self.add_address(index, *address, IpNet::from(*address).prefix_len()).execute().await.map_err(to_io)?;
        }
        sysctl::allow_loopback_sources(name)?;
        Ok(index)
    }

    /// Returns the request that adds or updates an address. It is usable at once, without duplicate
    /// address detection.
    fn add_address(&self, interface: u32, address: IpAddr, prefix: u8) -> AddressAddRequest {
        let mut request = self.handle.address().add(interface, address, prefix).replace();
        request.message_mut().header.flags.set(AddressHeaderFlags::Nodad, address.is_ipv6());
        request
    }

    /// Passes a bridge's traffic through netfilter whatever `bridge-nf-call-iptables` says, and lets
    /// each pod reach itself through a Service. `ipv6` is the gateway with its prefix length. Does
    /// nothing if the bridge does not exist yet.
    pub(crate) async fn configure_bridge(&self, name: &str, ipv6: Option<(Ipv6Addr, u8)>) -> io::Result<()> {
        let Ok(index) = if_nametoindex(name) else { return Ok(()) };
        let bridge = LinkBridge::new(name).nf_call_iptables(true).nf_call_ip6tables(true).build();
        self.handle.link().change(bridge).execute().await.map_err(to_io)?;
        if let Some((gateway, prefix)) = ipv6 {
            sysctl::enable_ipv6(name)?;
            self.add_address(index, gateway.into(), prefix).execute().await.map_err(to_io)?;
        }
        let mut request = self.handle.link().get();
        request.message_mut().attributes.push(LinkAttribute::Controller(index));
        let ports: Vec<_> = request.execute().try_collect().await.map_err(to_io)?;
        for port in ports.iter().filter(|port| port.attributes.contains(&LinkAttribute::Controller(index))) {
            if !has_hairpin(port) {
                let hairpin = LinkBridgePort::new(port.header.index).hairpin(true).build();
                ignore_missing(self.handle.link().set_port(hairpin).execute().await)?;
            }
        }
        sysctl::allow_loopback_sources(name)
    }

    pub(crate) async fn remove_link(&self, name: &str) -> io::Result<()> {
        let Ok(index) = if_nametoindex(name) else { return Ok(()) };
        ignore_missing(self.handle.link().del(index).execute().await)
    }

    /// Makes `desired` the only routes of Quorate. Local processes use the IPv4 ones with the
    /// address `source`.
    pub(crate) async fn sync_routes(&self, mut desired: BTreeMap<IpNet, NextHop>, source: Ipv4Addr) -> io::Result<()> {
        let all = self.handle.route().get(RouteMessageBuilder::<IpAddr>::new().build()).execute();
        let all: Vec<RouteMessage> = all.try_collect().await.map_err(to_io)?;
        for route in all.into_iter().filter(|route| route.header.protocol == ROUTE_PROTOCOL) {
            match parse_route(&route) {
                Some((network, hop)) if desired.get(&network) == Some(&hop) => drop(desired.remove(&network)),
                _ => ignore_missing(self.handle.route().del(route).execute().await)?,
            }
        }
        for (network, hop) in desired {
            self.handle.route().add(build_route(network, hop, source)?).replace().execute().await.map_err(to_io)?;
        }
        Ok(())
    }

    /// Adds a floating address, or renews it. The kernel removes it after `seconds`.
    pub(crate) async fn lease_address(&self, interface: u32, address: IpAddr, seconds: u32) -> io::Result<()> {
        let mut request = self.add_address(interface, address, IpNet::from(address).prefix_len());
        let (attributes, mut lifetime) = (&mut request.message_mut().attributes, CacheInfo::default());
        lifetime.ifa_valid = seconds;
        // An IPv6 address stays deprecated, so that it is neither a source address nor discovered.
        if address.is_ipv4() {
            lifetime.ifa_preferred = seconds;
            attributes.push(AddressAttribute::Label(FLOATING_LABEL.to_owned()));
        }
        attributes.push(AddressAttribute::CacheInfo(lifetime));
        request.execute().await.map_err(to_io)
    }

    pub(crate) async fn remove_address(&self, interface: u32, address: IpAddr) -> io::Result<()> {
        let message = self.add_address(interface, address, IpNet::from(address).prefix_len()).message_mut().clone();
        ignore_missing(self.handle.address().del(message).execute().await)
    }
}

fn build_route(network: IpNet, hop: NextHop, source: Ipv4Addr) -> io::Result<RouteMessage> {
    let route = RouteMessageBuilder::<IpAddr>::new().destination_prefix(network.network(), network.prefix_len());
    let mut route = route
        .map_err(io::Error::other)?
        .output_interface(hop.interface)
        .kind(if hop.interface == LOOPBACK { RouteType::Local } else { RouteType::Unicast })
        .protocol(ROUTE_PROTOCOL);
    if network.addr().is_ipv4() {
        route = route.pref_source(source.into()).map_err(io::Error::other)?;
    }
    Ok(hop
        .gateway
        .into_iter()
        .try_fold(route, RouteMessageBuilder::<IpAddr>::gateway)
        .map_err(io::Error::other)?
        .build())
}

fn has_hairpin(port: &LinkMessage) -> bool {
    let is_set = |info: &LinkInfo| matches!(info, LinkInfo::PortData(InfoPortData::BridgePort(data)) if data.contains(&InfoBridgePort::HairpinMode(true)));
    port.attributes
        .iter()
        .any(|attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(is_set)))
}

fn parse_route(route: &RouteMessage) -> Option<(IpNet, NextHop)> {
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    };
    let (mut destination, mut interface, mut gateway) = (None, None, None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address),
            RouteAttribute::Gateway(address) => gateway = ip(address),
            RouteAttribute::Oif(index) => interface = Some(*index),
            _ => {}
        }
    }
    let network = IpNet::new(destination?, route.header.destination_prefix_length).ok()?;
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
