//! Recovery of the parts of an unsegmented TCP packet whose other parts were lost (pure).
//!
//! Such a packet can hold a connection's whole congestion window. Losing all of it would leave nothing
//! to trigger a fast retransmit, so each lost datagram would cost a retransmission timeout.

use tun_rs::{VIRTIO_NET_HDR_GSO_TCPV4, VIRTIO_NET_HDR_GSO_TCPV6, VIRTIO_NET_HDR_LEN, VirtioNetHdr};

const IPV4_HEADER: usize = 20;
const IPV6_HEADER: usize = 40;
const TCP_HEADER: usize = 20;
const TCP: u8 = 6;

/// The virtio flag for a checksum that covers only the pseudo-header so far.
const NEEDS_CHECKSUM: u8 = 1;

/// The TCP flags that belong to the last byte (FIN and PSH), and those that prevent a split (SYN, RST and URG).
const FINAL_FLAGS: u8 = 0x09;
const UNSPLITTABLE_FLAGS: u8 = 0x26;

/// Builds a packet from the `bytes` at `offset` of the packet that starts with `head`. Both packets have
/// a virtio header. Returns `None` unless those bytes include TCP payload.
pub(super) fn tcp_packet(head: &[u8], offset: usize, bytes: &[u8]) -> Option<Vec<u8>> {
    let mut virtio = VirtioNetHdr::decode(head).ok().filter(|header| header.flags & NEEDS_CHECKSUM != 0)?;
    let ip: &[u8; IPV6_HEADER] = head.get(VIRTIO_NET_HDR_LEN..)?.first_chunk()?;
    let field = |at: usize| usize::from(u16::from_be_bytes([ip[at], ip[at + 1]]));
    let (ip_header, original_length, addresses) = match virtio.gso_type {
        VIRTIO_NET_HDR_GSO_TCPV4 if ip[0] == 0x45 && ip[9] == TCP => (IPV4_HEADER, field(2), &ip[12..20]),
        VIRTIO_NET_HDR_GSO_TCPV6 if ip[6] == TCP => (IPV6_HEADER, IPV6_HEADER + field(4), &ip[8..]),
        _ => return None,
    };
    let tcp_start = VIRTIO_NET_HDR_LEN + ip_header;
    let headers = head.get(..tcp_start + usize::from(head.get(tcp_start + 12)? >> 4) * 4)?;
    let remaining = (VIRTIO_NET_HDR_LEN + original_length).checked_sub(offset + bytes.len())?;
    let payload = bytes.get(headers.len().saturating_sub(offset)..).filter(|payload| !payload.is_empty())?;
    if headers.len() < tcp_start + TCP_HEADER || headers[tcp_start + 13] & UNSPLITTABLE_FLAGS != 0 {
        return None;
    }

    let mut packet = [headers, payload].concat();
    if payload.len() <= virtio.gso_size.into() {
        (virtio.gso_type, virtio.gso_size) = (0, 0);
    }
    virtio.hdr_len = u16::try_from(headers.len() - VIRTIO_NET_HDR_LEN).ok()?;
    virtio.encode(&mut packet).ok()?;
    let (ip, tcp) = packet[VIRTIO_NET_HDR_LEN..].split_at_mut(ip_header);
    let tcp_length = u16::try_from(tcp.len()).ok()?.to_be_bytes();
    if ip_header == IPV6_HEADER {
        ip[4..6].copy_from_slice(&tcp_length);
    } else {
        ip[2..4].copy_from_slice(&u16::try_from(IPV4_HEADER + tcp.len()).ok()?.to_be_bytes());
        let checksum = !ones_complement_sum(&[&ip[..10], &ip[12..]]);
        ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    }
    let skipped = u32::try_from(offset.saturating_sub(headers.len())).ok()?;
    let sequence = u32::from_be_bytes(*tcp[4..].first_chunk()?).wrapping_add(skipped);
    tcp[4..8].copy_from_slice(&sequence.to_be_bytes());
    if remaining > 0 {
        tcp[13] &= !FINAL_FLAGS;
    }
    tcp[16..18].copy_from_slice(&ones_complement_sum(&[addresses, &[0, TCP], &tcp_length]).to_be_bytes());
    Some(packet)
}

/// Sums the 16-bit words of parts of even length (RFC 1071).
fn ones_complement_sum(parts: &[&[u8]]) -> u16 {
    parts.iter().flat_map(|part| part.as_chunks().0).fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::run_mutations;

    use super::*;
    use crate::fuzz::{packet_seeds, salvage_packet};

    #[test]
    fn parts_equal_the_segments_of_the_whole_packet() {
        for (packet, is_ipv6) in packet_seeds().into_iter().zip([false, true]) {
            let (header, mut segments, mut sizes) =
                (VirtioNetHdr::decode(&packet).unwrap(), vec![vec![0; 200]; 3], [0; 3]);
            let mut whole = packet[VIRTIO_NET_HDR_LEN..].to_vec();
            tun_rs::gso_split(&mut whole, header, &mut segments, &mut sizes, 0, is_ipv6).unwrap();
            let (end, tcp) = (packet.len(), usize::from(header.csum_start));
            for (range, expected) in [0..end - 200, end - 200..end - 100, end - 100..end].into_iter().zip(segments) {
                let part = &mut tcp_packet(&packet[..90], range.start, &packet[range]).unwrap()[VIRTIO_NET_HDR_LEN..];
                let checksum = !ones_complement_sum(&[&part[tcp..]]);
                part[tcp + 16..tcp + 18].copy_from_slice(&checksum.to_be_bytes());
                // Segmentation also increments the IPv4 identification, which a packet with DF does not use.
                let from = if is_ipv6 { 0 } else { 12 };
                assert_eq!((&part[..4], &part[from..]), (&expected[..4], &expected[from..sizes[0]]));
                assert!(is_ipv6 || ones_complement_sum(&[&part[..tcp]]) == u16::MAX);
            }
            assert_eq!(tcp_packet(&packet, end - 1, &[7; 2]), None, "the bytes lie outside the packet");
        }
    }

    #[test]
    fn mutated_headers_never_yield_a_longer_packet() {
        run_mutations(salvage_packet, packet_seeds());
    }
}
