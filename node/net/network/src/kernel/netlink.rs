//! Links, addresses and routes, through rtnetlink. Every change is idempotent.

mod changes;
mod state;

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

use futures_util::TryStreamExt as _;
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use rtnetlink::{
    AddressAddRequest, Handle, RouteMessageBuilder,
    packet_route::{
        address::{AddressAttribute, AddressHeaderFlags, AddressScope, CacheInfo},
        route::{RouteMessage, RouteProtocol, RouteType},
    },
};
use tokio::task::JoinSet;

pub(crate) use self::state::{LOCAL_TABLE, Link, MAIN_TABLE, Route, parse_route};
use super::addresses::{FLOATING_LABEL, HostAddresses};
use crate::topology::LOOPBACK;

/// Marks Quorate's routes. No routing daemon in `/etc/iproute2/rt_protos` uses this number.
const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(81);

/// The next hop of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NextHop {
    pub(crate) interface: u32,
    pub(crate) gateway: Option<IpAddr>,
}

/// An rtnetlink connection.
pub(crate) struct Netlink {
    pub(super) handle: Handle,
    _driver: JoinSet<()>,
}

impl Netlink {
    pub(crate) fn connect() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        Ok(Self { handle, _driver: JoinSet::from_iter([connection]) })
    }

    pub(crate) async fn mtu(&self, interface: u32) -> io::Result<Option<u32>> {
        let link = self.handle.link().get().match_index(interface).execute().try_next().await.map_err(to_io)?;
        Ok(link.map(|message| state::parse_link(message).mtu))
    }

    /// Returns the request that adds or updates an address. It is usable at once, without duplicate
    /// address detection.
    fn add_address(&self, interface: u32, address: IpAddr, prefix: u8) -> AddressAddRequest {
        let mut request = self.handle.address().add(interface, address, prefix).replace();
        request.message_mut().header.flags.set(AddressHeaderFlags::Nodad, address.is_ipv6());
        request
    }

    pub(crate) async fn remove_link(&self, name: &str) -> io::Result<()> {
        let Ok(index) = if_nametoindex(name) else { return Ok(()) };
        ignore_missing(self.handle.link().del(index).execute().await)
    }

    /// Adds a floating address, or renews it. The kernel removes it after `seconds`.
    pub(crate) async fn lease_address(&self, interface: u32, address: IpAddr, seconds: u32) -> io::Result<()> {
        let mut request = self.add_address(interface, address, IpNet::from(address).prefix_len());
        if address.is_ipv4() {
            // The kernel never selects an address of this scope as the source for another machine.
            request.message_mut().header.scope = AddressScope::Host;
        }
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

    /// Lists the addresses of all interfaces.
    pub(crate) async fn addresses(&self) -> io::Result<HostAddresses> {
        let messages: Vec<_> = self.handle.address().get().execute().try_collect().await.map_err(to_io)?;
        Ok(HostAddresses::from_messages(&messages))
    }

    /// Lists the gateways of the routes that are not Quorate's.
    pub(crate) async fn gateways(&self) -> io::Result<Vec<IpAddr>> {
        let routes = self.routes(|_| true).await?;
        let foreign = routes.into_iter().filter(|route| !route.is_marked);
        Ok(foreign.filter_map(|route| route.hop?.gateway).collect())
    }

    /// Removes all floating addresses.
    pub(crate) async fn remove_leases(&self) -> io::Result<()> {
        for lease in self.addresses().await?.leases {
            self.remove_address(lease.interface, lease.address).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_address(&self, interface: u32, address: IpAddr) -> io::Result<()> {
        self.unassign_address(interface, address.into()).await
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
