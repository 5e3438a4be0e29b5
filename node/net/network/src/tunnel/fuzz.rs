//! Fuzz target for the tunnel's parsers of packets.

use tun_rs::{VIRTIO_NET_HDR_GSO_TCPV4, VIRTIO_NET_HDR_GSO_TCPV6};

use super::{client_address::Opening, salvage};

/// Salvages the whole input and its second half, as parts of a packet with a virtio header.
///
/// # Panics
/// If a part is longer than the packet, or a client's address is not taken from its end.
pub fn salvage_packet(packet: &[u8]) {
    let client = Opening::parse(packet).and_then(|opening| opening.client);
    assert!(client.is_none_or(|client| packet.ends_with(&client.octets())));
    for offset in [0, packet.len() / 2] {
        let part = salvage::tcp_packet(packet, offset, &packet[offset..]);
        assert!(part.is_none_or(|part| part.len() <= packet.len()));
    }
}

/// Returns an IPv4 and an IPv6 packet with FIN and three segments of 100 bytes, whose sequence number wraps.
#[must_use]
pub fn packet_seeds() -> Vec<Vec<u8>> {
    let ipv4 = [&[0x45, 0, 1, 84, 0, 0, 64, 0, 64, 6, 0, 0][..], &[10; 8]].concat();
    let ipv6 = [&[0x60, 0, 0, 0, 1, 64, 6, 64][..], &[0xfd; 32]].concat();
    let tcp = [0, 1, 0, 2, 255, 255, 255, 200, 0, 0, 0, 9, 0x50, 0x19, 1, 0, 0, 0, 0, 0];
    let packet = |gso_type: u8, ip: Vec<u8>| {
        let tcp_start = ip.len() as u16;
        // The header length, the segment size, and the start and the offset of the checksum.
        let virtio = [tcp_start + 20, 100, tcp_start, 16].map(u16::to_ne_bytes).concat();
        [&[1, gso_type][..], &virtio, &ip, &tcp, &[1; 100], &[2; 100], &[3; 100]].concat()
    };
    vec![packet(VIRTIO_NET_HDR_GSO_TCPV4, ipv4), packet(VIRTIO_NET_HDR_GSO_TCPV6, ipv6)]
}
