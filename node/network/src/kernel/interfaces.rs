//! The host's interfaces on the LAN, and gratuitous ARP on them.

use std::{io, net::Ipv4Addr, os::fd::AsRawFd as _};

use ipnet::Ipv4Net;
use nix::{
    ifaddrs::getifaddrs,
    sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket},
};

/// The EtherType of ARP, and the header of a request for an IPv4 address on Ethernet (RFC 826).
const ARP_REQUEST: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1];

/// An IPv4 address of the host, with its interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// The address, with the prefix length of its subnet.
    pub(crate) network: Ipv4Net,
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
            let (address, mask) = (entry.address?.as_sockaddr_in()?.ip(), entry.netmask?.as_sockaddr_in()?.ip());
            let network = Ipv4Net::with_netmask(address, mask).ok()?;
            Some(Self { name: entry.interface_name.clone(), network, link: link(&entry.interface_name)? })
        });
        Ok(interfaces.collect())
    }

    pub(crate) fn index(&self) -> u32 {
        u32::try_from(self.link.ifindex()).unwrap_or_default()
    }

    /// Broadcasts that `address` is now on this interface, so that neighbours update their caches
    /// (RFC 5227).
    pub(crate) fn announce(&self, address: Ipv4Addr) -> io::Result<()> {
        let (mac, address) = (self.link.addr().ok_or(io::ErrorKind::Unsupported)?, address.octets());
        let frame = [&[0xff; 6][..], &mac, &ARP_REQUEST, &mac, &address, &[0; 6], &address].concat();
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        sendto(socket.as_raw_fd(), &frame, &self.link, MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }
}
