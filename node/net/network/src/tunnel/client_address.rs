//! Preservation of an outside client's address on its way to a pod of another node.
//!
//! The entry node translates the client's address to the first one of its pod CIDR, so that responses
//! return to it. It appends the original address to each TCP SYN and UDP packet. The pod's node then
//! adds a conntrack entry that translates the source back. Both nodes keep their state in the kernel,
//! so a connection survives a restart of either daemon. A node that does not know the trailer passes
//! it to the kernel, which discards what follows an IP packet.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use tun_rs::VIRTIO_NET_HDR_LEN;

use crate::kernel::conntrack::{Conntrack, Flow, Protocol};

const IPV4_HEADER: usize = 20;
const FRAGMENT_OFFSET_MASK: u16 = 0x1fff;
const TCP_FLAGS: usize = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// An IPv4 packet that may be the first one of a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opening {
    flow: Flow,
    /// The address in the trailer.
    pub(super) client: Option<Ipv4Addr>,
}

impl Opening {
    /// Parses a packet with its virtio header. Returns `None` unless it is a TCP SYN, or a UDP packet
    /// that has its header: any of those can follow the expiry of a conntrack entry.
    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        let ip = packet.get(VIRTIO_NET_HDR_LEN..)?;
        let header: &[u8; IPV4_HEADER] = ip.first_chunk()?;
        let is_later_fragment = u16::from_be_bytes([header[6], header[7]]) & FRAGMENT_OFFSET_MASK != 0;
        if header[0] >> 4 != 4 || is_later_fragment {
            return None;
        }
        let total_length = u16::from_be_bytes([header[2], header[3]]);
        let (ip, trailer) = ip.split_at_checked(total_length.into())?;
        let header_length = usize::from(header[0] & 0x0f) * 4;
        let transport = ip.get(header_length..)?;
        let protocol = match Protocol::from(header[9]) {
            Protocol::Tcp if transport.get(TCP_FLAGS)? & (SYN | ACK) == SYN => Protocol::Tcp,
            Protocol::Udp => Protocol::Udp,
            _ => return None,
        };
        let endpoint = |address_offset: usize, port_offset: usize| {
            let address: [u8; 4] = *header.get(address_offset..)?.first_chunk()?;
            let port = u16::from_be_bytes(*transport.get(port_offset..)?.first_chunk()?);
            Some(SocketAddr::from((address, port)))
        };
        let flow = Flow { protocol, source: endpoint(12, 0)?, destination: endpoint(16, 2)? };
        Some(Self { flow, client: <[u8; 4]>::try_from(trailer).ok().map(Ipv4Addr::from) })
    }

    /// Returns the address that this node has replaced with the packet's source.
    pub(super) fn original_client(&self, table: &Conntrack) -> io::Result<Ipv4Addr> {
        match table.find(self.flow.reversed())?.map(|entry| entry.original.source.ip()) {
            Some(IpAddr::V4(client)) => Ok(client),
            _ => Err(io::Error::new(io::ErrorKind::NotFound, "the connection is no longer tracked")),
        }
    }

    /// Makes the kernel deliver the packet's connection with the source `client`.
    pub(super) fn restore(&self, client: Ipv4Addr, table: &Conntrack) -> io::Result<()> {
        if let Some(entry) = table.find(self.flow)? {
            // A SYN would make the kernel replace a closed connection with one that is not translated.
            if self.flow.protocol == Protocol::Udp && entry.reply.destination.ip() == client {
                return Ok(());
            }
            table.remove(self.flow)?;
        }
        table.add_translated(self.flow, client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::netns::run_in_netns;

    const CLIENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 7);

    /// Returns a packet from 10.214.1.0:4000 to 10.214.2.5:25.
    fn packet(protocol: u8, fragment: u16, tcp_flags: u8) -> Vec<u8> {
        let ip = [&[0x45, 0, 0, 40, 0, 0][..], &fragment.to_be_bytes(), &[64, protocol, 0, 0]].concat();
        let addresses = [10, 214, 1, 0, 10, 214, 2, 5];
        let transport = [15, 160, 0, 25, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, tcp_flags, 0, 0, 0, 0, 0, 0];
        [&[0; VIRTIO_NET_HDR_LEN][..], &ip, &addresses, &transport].concat()
    }

    #[test]
    fn only_a_syn_or_the_start_of_a_datagram_opens_a_connection() {
        const MORE_FRAGMENTS: u16 = 0x2000;
        for (protocol, fragment, flags, opens) in [
            (6, 0, SYN, true),
            (6, 0, SYN | ACK, false),
            (6, 0, ACK, false),
            (17, 0, 0, true),
            (17, MORE_FRAGMENTS, 0, true),
            (17, 185, 0, false),
            (1, 0, SYN, false),
        ] {
            assert_eq!(Opening::parse(&packet(protocol, fragment, flags)).is_some(), opens, "{protocol} {flags}");
        }
    }

    #[test]
    fn client_is_the_address_after_the_packet() {
        let bare = packet(6, 0, SYN);
        let Opening { flow, client } = Opening::parse(&bare).unwrap();
        assert_eq!(format!("{} {} {client:?}", flow.source, flow.destination), "10.214.1.0:4000 10.214.2.5:25 None");
        let extended = [&bare[..], &CLIENT.octets()].concat();
        assert_eq!(Opening::parse(&extended), Some(Opening { flow, client: Some(CLIENT) }));
        assert!((0..bare.len()).all(|length| Opening::parse(&bare[..length]).is_none()));
    }

    #[test]
    fn kernel_translates_a_flow_to_its_latest_client() {
        run_in_netns("tunnel::client_address::tests::restore_in_netns");
    }

    #[test]
    #[ignore = "runs in a network namespace of its own"]
    fn restore_in_netns() {
        let table = Conntrack::open().unwrap();
        for protocol in [6, 17] {
            let opening = Opening::parse(&packet(protocol, 0, SYN)).unwrap();
            assert_eq!(opening.original_client(&table).unwrap_err().kind(), io::ErrorKind::NotFound);
            for client in [CLIENT, CLIENT, Ipv4Addr::new(203, 0, 113, 8)] {
                opening.restore(client, &table).unwrap();
                let translated = table.find(opening.flow).unwrap().unwrap().reply.reversed();
                assert_eq!(translated.source, SocketAddr::from((client, 4000)));
                let forwarded = Opening { flow: translated, client: None };
                assert_eq!(forwarded.original_client(&table).unwrap(), opening.flow.source.ip());
            }
        }
    }
}
