//! Links, addresses and routes, through rtnetlink. Every change is idempotent.

mod changes;
mod state;

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use futures_util::{Stream, TryStreamExt as _};
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use rtnetlink::{
    AddressMessageBuilder, Handle, RouteMessageBuilder,
    packet_route::{
        address::{AddressHeaderFlags, AddressScope},
        route::{RouteMessage, RouteProtocol, RouteType},
    },
};
use tokio::{task::JoinSet, time::sleep};

pub(crate) use self::state::{LOCAL_TABLE, Link, MAIN_TABLE, Route, parse_route};
use super::addresses::{FLOATING_LABEL, HostAddresses};
use crate::topology::LOOPBACK;

/// Marks Quorate's routes. No routing daemon in `/etc/iproute2/rt_protos` uses this number.
const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(81);

/// The number of attempts to get a list that no change interrupts, and the pause between them.
const DUMP_ATTEMPTS: u32 = 50;
const DUMP_RETRY_DELAY: Duration = Duration::from_millis(10);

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
        let driver = async {
            if let Err(error) = connection.await {
                tracing::warn!(%error, "a netlink connection has failed");
            }
        };
        Ok(Self { handle, _driver: JoinSet::from_iter([driver]) })
    }

    pub(crate) async fn mtu(&self, interface: u32) -> io::Result<Option<u32>> {
        let link = self.handle.link().dump().match_ifindex(interface).execute().try_next().await.map_err(to_io)?;
        Ok(link.map(|message| state::parse_link(message).mtu))
    }

    pub(crate) async fn remove_link(&self, name: &str) -> io::Result<()> {
        let Ok(index) = if_nametoindex(name) else { return Ok(()) };
        ignore_missing(self.handle.link().del_ifindex(index).execute().await)
    }

    /// Adds a floating address, or renews it. The kernel removes it after `seconds`.
    pub(crate) async fn lease_address(&self, interface: u32, address: IpAddr, seconds: u32) -> io::Result<()> {
        let lease = build_address(interface, address.into());
        let lease = match address {
            // The kernel never selects an address of this scope as the source for another machine.
            IpAddr::V4(_) => lease.scope(AddressScope::Host).label(FLOATING_LABEL).lifetimes(seconds, seconds),
            // It stays deprecated, so that it is neither a source address nor discovered.
            IpAddr::V6(_) => lease.lifetimes(0, seconds),
        };
        self.handle.address().replace(lease.build()).execute().await.map_err(to_io)
    }

    /// Lists the addresses of all interfaces.
    pub(crate) async fn addresses(&self) -> io::Result<HostAddresses> {
        let messages = dump(|| self.handle.address().dump().execute()).await?;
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

/// Describes an address that is usable at once, without duplicate address detection.
fn build_address(interface: u32, address: IpNet) -> AddressMessageBuilder<IpAddr> {
    let mut builder =
        AddressMessageBuilder::<IpAddr>::new().ifindex(interface).address(address.addr(), address.prefix_len());
    builder.get_mut().header.flags.set(AddressHeaderFlags::NoDad, address.addr().is_ipv6());
    builder
}

fn build_route(network: IpNet, hop: NextHop, source: Ipv4Addr) -> RouteMessage {
    let mut route = RouteMessageBuilder::<IpAddr>::new_static()
        .destination_prefix(network.network(), network.prefix_len())
        .output_interface(hop.interface)
        .kind(if hop.interface == LOOPBACK { RouteType::Local } else { RouteType::Unicast })
        .protocol(ROUTE_PROTOCOL);
    if network.addr().is_ipv4() {
        route = route.pref_source(source.into());
    }
    hop.gateway.into_iter().fold(route, RouteMessageBuilder::<IpAddr>::gateway).build()
}

/// Collects a list of the kernel. It starts again if the list changes meanwhile, as it does whenever a pod starts.
async fn dump<T, Entries: Stream<Item = Result<T, rtnetlink::Error>>>(
    request: impl Fn() -> Entries,
) -> io::Result<Vec<T>> {
    for _ in 1..DUMP_ATTEMPTS {
        match request().try_collect().await {
            Err(rtnetlink::Error::IncompleteDump) => {}
            // The kernel is still sending the rest of the interrupted list.
            Err(rtnetlink::Error::NetlinkError(message)) if message.code == -nix::libc::EBUSY => {}
            collected => return collected.map_err(to_io),
        }
        sleep(DUMP_RETRY_DELAY).await;
    }
    request().try_collect().await.map_err(to_io)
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
