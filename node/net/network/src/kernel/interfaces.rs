//! The host's interfaces on the LAN, and announcements and probes by ARP and NDP on them.

use std::{
    io,
    net::{IpAddr, Ipv6Addr},
    os::fd::AsRawFd as _,
};

use ipnet::IpNet;
use nix::{
    ifaddrs::getifaddrs,
    net::if_::InterfaceFlags,
    sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrStorage, bind, sendto, socket},
};

use crate::link_role::LinkRole;

/// The EtherType of ARP, and the header of a request for an IPv4 address on Ethernet (RFC 826).
const ARP_REQUEST: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1];

/// An Ethernet address.
pub(crate) type Mac = [u8; 6];

/// An address of the host, with its interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// The address, with the prefix length of its subnet.
    pub(crate) network: IpNet,
    /// Whether the interface has a carrier, and leads to neighbours that use ARP or NDP.
    pub(crate) can_announce: bool,
    link: LinkAddr,
}

impl Interface {
    /// Lists the addresses of all interfaces that have a link-layer address.
    pub(crate) fn list() -> io::Result<Vec<Self>> {
        let entries: Vec<_> = getifaddrs()?.collect();
        let link = |name: &str| {
            let mut own = entries.iter().filter(|entry| entry.interface_name == name);
            own.find_map(|entry| entry.address?.as_link_addr().copied())
        };
        let interfaces = entries.iter().filter_map(|entry| {
            let network = IpNet::with_netmask(ip(entry.address?)?, ip(entry.netmask?)?).ok()?;
            let name = &entry.interface_name;
            let can_announce = entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
                && !entry.flags.intersects(InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_NOARP)
                && !leads_to_containers(name);
            // An IPv4 address with a label such as `eth0:1` is listed under that label.
            let device = name.split(':').next()?;
            Some(Self { name: name.clone(), network, can_announce, link: link(device)? })
        });
        Ok(interfaces.collect())
    }

    pub(crate) fn index(&self) -> u32 {
        u32::try_from(self.link.ifindex()).unwrap_or_default()
    }

    /// Broadcasts that `address` is now on this interface, so that neighbours update their caches.
    pub(crate) fn announce(&self, address: IpAddr) -> io::Result<()> {
        self.send(&announcement(self.mac()?, address))
    }

    /// Asks whether another machine has `address`, without changing any neighbour's cache.
    pub(crate) fn probe(&self, address: IpAddr) -> io::Result<()> {
        self.send(&probe(self.mac()?, address))
    }

    /// Limits a packet socket to this interface. It keeps its protocol.
    pub(super) fn bind(&self, socket: &socket2::Socket) -> io::Result<()> {
        Ok(bind(socket.as_raw_fd(), &self.link)?)
    }

    fn mac(&self) -> io::Result<Mac> {
        self.link.addr().ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    fn send(&self, frame: &[u8]) -> io::Result<()> {
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        sendto(socket.as_raw_fd(), frame, &self.link, MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }
}

/// Lists the MAC addresses with which this machine may answer on a LAN. Linux answers ARP for any of its
/// addresses on every interface, even on one that has none.
pub(crate) fn hardware_addresses() -> io::Result<Vec<Mac>> {
    let external = getifaddrs()?.filter(|entry| !leads_to_containers(&entry.interface_name));
    Ok(external.filter_map(|entry| entry.address?.as_link_addr()?.addr()).filter(|mac| *mac != [0; 6]).collect())
}

fn leads_to_containers(name: &str) -> bool {
    LinkRole::of(name) == LinkRole::Containers
}

fn ip(address: SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| address.ip().into());
    ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

/// Builds a gratuitous ARP request (RFC 5227), or an unsolicited neighbour advertisement to all nodes with
/// the flag that overrides cached entries (RFC 4861, section 7.2.6).
pub(super) fn announcement(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(ip) => arp_request(mac, ip.octets(), ip.octets()),
        IpAddr::V6(ip) => {
            let message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &ip.octets(), &[2, 1], &mac].concat();
            icmpv6_frame(mac, ip, Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), message)
        }
    }
}

/// Builds an ARP probe (RFC 5227), or the neighbour solicitation of duplicate address detection (RFC 4862).
pub(super) fn probe(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(ip) => arp_request(mac, [0; 4], ip.octets()),
        IpAddr::V6(ip) => {
            let [.., high, low] = ip.segments();
            let solicited_node = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
            let message = [&[135, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()].concat();
            icmpv6_frame(mac, Ipv6Addr::UNSPECIFIED, solicited_node, message)
        }
    }
}

fn arp_request(mac: Mac, sender: [u8; 4], target: [u8; 4]) -> Vec<u8> {
    [&[0xff; 6][..], &mac, &ARP_REQUEST, &mac, &sender, &[0; 6], &target].concat()
}

/// Builds the Ethernet frame of a short ICMPv6 message to a multicast group, and fills in its checksum.
fn icmpv6_frame(mac: Mac, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    const ICMPV6: u8 = 58;
    let length = u8::try_from(message.len()).unwrap_or(u8::MAX);
    let group = group.octets();
    let addresses = [source.octets(), group].concat();
    let summed = [&addresses[..], &[0, length, 0, ICMPV6], &message].concat();
    let sum = summed.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    let header = [0x86, 0xdd, 0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    [&[0x33, 0x33][..], &group[12..], &mac, &header, &addresses, &message].concat()
}
