//! The host's interfaces on the LAN, and announcements by ARP and NDP on them.

use std::{
    io,
    net::{IpAddr, Ipv6Addr},
    os::fd::AsRawFd as _,
};

use ipnet::IpNet;
use nix::{
    ifaddrs::getifaddrs,
    sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrStorage, sendto, socket},
};

/// The EtherType of ARP, and the header of a request for an IPv4 address on Ethernet (RFC 826).
const ARP_REQUEST: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1];

/// An address of the host, with its interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// The address, with the prefix length of its subnet.
    pub(crate) network: IpNet,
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
            Some(Self { name: entry.interface_name.clone(), network, link: link(&entry.interface_name)? })
        });
        Ok(interfaces.collect())
    }

    pub(crate) fn index(&self) -> u32 {
        u32::try_from(self.link.ifindex()).unwrap_or_default()
    }

    /// Broadcasts that `address` is now on this interface, so that neighbours update their caches.
    pub(crate) fn announce(&self, address: IpAddr) -> io::Result<()> {
        let mac = self.link.addr().ok_or(io::ErrorKind::Unsupported)?;
        let frame = match address {
            // A gratuitous ARP request (RFC 5227).
            IpAddr::V4(ip) => [&[0xff; 6][..], &mac, &ARP_REQUEST, &mac, &ip.octets(), &[0; 6], &ip.octets()].concat(),
            IpAddr::V6(ip) => neighbor_advertisement(mac, ip),
        };
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        sendto(socket.as_raw_fd(), &frame, &self.link, MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }
}

fn ip(address: SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| address.ip().into());
    ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

/// Builds the Ethernet frame of an unsolicited neighbour advertisement to all nodes, with the flag
/// that overrides cached entries (RFC 4861, section 7.2.6).
fn neighbor_advertisement(mac: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    const ICMPV6: u8 = 58;
    const LENGTH: u8 = 32;
    let addresses = [address.octets(), Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets()].concat();
    let mut message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &address.octets(), &[2, 1], &mac].concat();
    let summed = [&addresses[..], &[0, LENGTH, 0, ICMPV6], &message].concat();
    let sum = summed.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    [&[0x33, 0x33, 0, 0, 0, 1][..], &mac, &[0x86, 0xdd, 0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255], &addresses, &message]
        .concat()
}
