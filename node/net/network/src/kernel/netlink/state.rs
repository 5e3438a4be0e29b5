//! A snapshot of the kernel's links, addresses and routes.

use std::{
    collections::BTreeMap,
    future::ready,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use futures_util::TryStreamExt as _;
use ipnet::IpNet;
use rtnetlink::{
    RouteMessageBuilder,
    packet_route::{
        AddressFamily,
        address::{AddressAttribute, AddressMessage},
        link::{InfoBridge, InfoBridgePort, InfoData, InfoPortData, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteType},
    },
};

use super::{Netlink, NextHop, ROUTE_PROTOCOL, dump};

/// The routing tables `main` and `local`. The kernel consults `local` first.
pub(crate) const MAIN_TABLE: u32 = 254;
pub(crate) const LOCAL_TABLE: u32 = 255;

/// A network interface.
#[derive(Debug, Clone, Default)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) is_up: bool,
    pub(crate) mtu: u32,
    pub(crate) mac: Vec<u8>,
    /// The bridge of which this link is a port.
    pub(crate) controller: Option<u32>,
    /// Whether this is a bridge that passes both families through netfilter.
    pub(crate) calls_netfilter: bool,
    /// Whether this is a bridge port that may get its own packets back.
    pub(crate) has_hairpin: bool,
    /// The addresses, each with the prefix length of its subnet.
    pub(crate) addresses: Vec<IpNet>,
}

impl Link {
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|own| own.addr() == address)
    }
}

/// A route in any table.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) network: IpNet,
    pub(crate) table: u32,
    /// `None` for a route that has several next hops, or discards its packets.
    pub(crate) hop: Option<NextHop>,
    /// Whether the route has Quorate's protocol number.
    pub(crate) is_marked: bool,
}

impl Netlink {
    pub(crate) async fn links(&self) -> io::Result<Vec<Link>> {
        let links = dump(|| self.handle.link().dump().execute().map_ok(parse_link)).await?;
        let mut links: BTreeMap<u32, Link> = links.into_iter().map(|link| (link.index, link)).collect();
        for message in &dump(|| self.handle.address().dump().execute()).await? {
            if let Some(link) = links.get_mut(&message.header.index) {
                link.addresses.extend(parse_address(message));
            }
        }
        Ok(links.into_values().collect())
    }

    /// Lists the routes whose network `is_relevant` selects. A router may have a million others.
    pub(crate) async fn routes(&self, is_relevant: impl Fn(IpNet) -> bool) -> io::Result<Vec<Route>> {
        let select = |message: RouteMessage| {
            ready(Ok(parse_route(&message).filter(|route| route.is_marked || is_relevant(route.network))))
        };
        dump(|| self.handle.route().dump().execute().try_filter_map(&select)).await
    }

    /// Returns the interface that the policy rules and routes select for an address, if any.
    pub(crate) async fn look_up(&self, address: IpAddr) -> Option<u32> {
        let request = match address {
            IpAddr::V4(address) => RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address, 32).build(),
            IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(address, 128).build(),
        };
        let mut responses = self.handle.route().lookup(request).ok()?.execute();
        // The kernel responds with an error if the address is unreachable.
        let message = responses.try_next().await.ok()??;
        Some(parse_route(&message)?.hop?.interface)
    }
}

pub(super) fn parse_link(message: LinkMessage) -> Link {
    let is_up = message.header.flags.contains(LinkFlags::Up);
    let mut link = Link { index: message.header.index, is_up, ..Link::default() };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::Address(mac) => link.mac = mac,
            LinkAttribute::Controller(index) => link.controller = Some(index),
            LinkAttribute::LinkInfo(infos) => {
                link.calls_netfilter = infos.iter().any(calls_netfilter);
                link.has_hairpin = infos.iter().any(has_hairpin);
            }
            _ => {}
        }
    }
    link
}

fn calls_netfilter(info: &LinkInfo) -> bool {
    let LinkInfo::Data(InfoData::Bridge(options)) = info else { return false };
    options.contains(&InfoBridge::NfCallIpTables(true)) && options.contains(&InfoBridge::NfCallIp6Tables(true))
}

fn has_hairpin(info: &LinkInfo) -> bool {
    let LinkInfo::PortData(InfoPortData::BridgePort(options)) = info else { return false };
    options.contains(&InfoBridgePort::HairpinMode(true))
}

fn parse_address(message: &AddressMessage) -> Option<IpNet> {
    let mut address = None;
    for attribute in &message.attributes {
        match attribute {
            // On a point-to-point link, the other attribute holds the peer's address.
            AddressAttribute::Local(local) => address = Some(*local),
            AddressAttribute::Address(other) => address = address.or(Some(*other)),
            _ => {}
        }
    }
    IpNet::new(address?, message.header.prefix_len).ok()
}

pub(crate) fn parse_route(message: &RouteMessage) -> Option<Route> {
    // Such an entry takes no traffic. It is how a VPN excludes a network from its table.
    if message.header.kind == RouteType::Throw {
        return None;
    }
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    };
    // A default route has no destination.
    let mut destination = match message.header.address_family {
        AddressFamily::Inet => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        AddressFamily::Inet6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ => return None,
    };
    let mut table = u32::from(message.header.table);
    let (mut interface, mut gateway) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address)?,
            RouteAttribute::Gateway(address) => gateway = ip(address),
            RouteAttribute::Oif(index) => interface = Some(*index),
            RouteAttribute::Table(number) => table = *number,
            _ => {}
        }
    }
    // IPv6 lists such a route with the loopback interface.
    let discards = matches!(message.header.kind, RouteType::Unreachable | RouteType::BlackHole | RouteType::Prohibit);
    Some(Route {
        network: IpNet::new(destination, message.header.destination_prefix_length).ok()?,
        table,
        hop: interface.filter(|_| !discards).map(|interface| NextHop { interface, gateway }),
        is_marked: message.header.protocol == ROUTE_PROTOCOL,
    })
}
