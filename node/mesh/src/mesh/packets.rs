//! Packets between nodes, in the QUIC datagrams (RFC 9221) of `quorate-packet/1`.
//!
//! A datagram starts with a byte that marks it as a whole packet, or as the first, a middle or the last
//! fragment of one. A fragment follows that byte with a 32-bit sequence number.
//!
//! Invariant: a packet is delivered whole or not at all.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quorate_proto::ids::NodeId;
use tokio::runtime::Handle;

use super::{Mesh, Slot, connection::Link};
use crate::{alpn::Alpn, listener::PacketSink};

const WHOLE: u8 = 0;
const FIRST: u8 = 1;
const MIDDLE: u8 = 2;
const LAST: u8 = 3;

/// The length of a fragment's header.
const HEADER: usize = 5;

/// Maximum length of a packet: the largest IP packet, and room for its sender's own header.
const MAX_PACKET: usize = 65_536 + 64;

impl Mesh {
    /// Queues a packet for a member. It may be dropped while there is no connection to it, or if
    /// the queue is full.
    pub fn send_packet(&self, to: NodeId, packet: &[u8]) {
        let link = self.0.table().slots.get(&(to, Alpn::Packet)).and_then(Slot::link);
        match link {
            Some(link) => send(&link, packet),
            None if self.0.is_on_demand(to) => self.0.connect_for_packet(to, packet),
            None => self.0.maintain_packet_link(to),
        }
    }

    /// Returns the runtime on which packets are encrypted and delivered, if the mesh has a
    /// [`PacketSink`]. A sender that also runs there needs no context switch.
    #[must_use]
    pub fn packet_runtime(&self) -> Option<Handle> {
        self.0.port.packet_runtime().cloned()
    }
}

/// Queues a packet on a connection.
pub(super) fn send(link: &Link, packet: &[u8]) {
    let limit = link.connection.max_datagram_size().unwrap_or_default();
    let mut datagrams = encode(packet, limit, &link.next_fragment);
    if let Err(error) = datagrams.try_for_each(|datagram| link.connection.send_datagram(datagram)) {
        tracing::debug!(to = %link.peer, %error, "failed to send a packet");
    }
}

/// Passes the packets of a connection to the sink, until the connection closes.
pub(super) async fn receive(connection: &quinn::Connection, from: NodeId, sink: &dyn PacketSink) {
    let mut decoder = Decoder::default();
    while let Ok(datagram) = connection.read_datagram().await {
        if let Some(packet) = decoder.decode(&datagram) {
            sink.deliver(from, packet);
            tokio::task::coop::consume_budget().await;
        }
    }
}

/// Encodes a packet as datagrams of at most `limit` bytes. They share one allocation.
fn encode(packet: &[u8], limit: usize, next_fragment: &AtomicU32) -> impl Iterator<Item = Bytes> {
    let chunks = packet.chunks(if packet.len() < limit { limit } else { limit.saturating_sub(HEADER).max(1) });
    let count = chunks.len();
    let mut buffer = BytesMut::with_capacity(packet.len() + count * HEADER);
    chunks.zip(1..).map(move |(chunk, number)| {
        let kind = match (number == 1, number == count) {
            (true, true) => WHOLE,
            (true, false) => FIRST,
            (false, false) => MIDDLE,
            (false, true) => LAST,
        };
        buffer.put_u8(kind);
        if kind != WHOLE {
            buffer.put_u32(next_fragment.fetch_add(1, Ordering::Relaxed));
        }
        buffer.put_slice(chunk);
        buffer.split().freeze()
    })
}

/// Reassembles one packet at a time, from fragments that arrive in order.
#[derive(Default)]
struct Decoder {
    packet: Vec<u8>,
    /// The sequence number that continues `packet`.
    expected: Option<u32>,
}

impl Decoder {
    /// Returns the packet that a datagram completes.
    fn decode<'a>(&'a mut self, mut datagram: &'a [u8]) -> Option<&'a [u8]> {
        let kind = datagram.try_get_u8().ok()?;
        if kind == WHOLE {
            return Some(datagram);
        }
        let (sequence, expected) = (datagram.try_get_u32().ok()?, self.expected.take());
        match kind {
            FIRST => self.packet.clear(),
            MIDDLE | LAST if expected == Some(sequence) && self.packet.len() + datagram.len() <= MAX_PACKET => {}
            _ => return None,
        }
        self.packet.extend_from_slice(datagram);
        self.expected = (kind != LAST).then(|| sequence.wrapping_add(1));
        (kind == LAST).then_some(&self.packet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_loss_of_datagrams_delivers_only_whole_packets() {
        let packets = [vec![1; 1410], vec![2; 1161], vec![3; 1162], vec![4; 4000]];
        let next_fragment = AtomicU32::new(u32::MAX - 4);
        let datagrams: Vec<Bytes> = packets.iter().flat_map(|packet| encode(packet, 1162, &next_fragment)).collect();
        assert!(datagrams.len() == 9 && datagrams.iter().all(|datagram| datagram.len() <= 1162));
        for lost in 0..1_u32 << datagrams.len() {
            let mut decoder = Decoder::default();
            let arrived = datagrams.iter().enumerate().filter(|(index, _)| lost >> index & 1 == 0);
            let delivered: Vec<_> =
                arrived.filter_map(|(_, datagram)| Some(decoder.decode(datagram)?.to_vec())).collect();
            assert!(delivered.iter().all(|packet| packets.contains(packet)));
            assert_eq!(delivered.len() == packets.len(), lost == 0);
        }
    }

    #[test]
    fn arbitrary_datagrams_stay_within_the_limit() {
        let random = quorate_proto::testing::SeededRandom::new(1);
        let mut decoder = Decoder::default();
        for _ in 0..100_000 {
            let [kind, step, short, length, ..] = quorate_proto::random::Random::number(&random).to_le_bytes();
            let sequence = decoder.expected.unwrap_or_default().wrapping_add((step == 0).into());
            let mut datagram = [&[if kind < 250 { MIDDLE } else { kind - 250 }][..], &sequence.to_be_bytes()].concat();
            datagram.resize(if short < 5 { short.into() } else { HEADER + usize::from(length) * 5 }, 7);
            assert!(decoder.decode(&datagram).is_none_or(|packet| packet.len() <= MAX_PACKET));
            assert!(decoder.packet.len() <= MAX_PACKET);
        }
    }

    #[test]
    fn oversized_packet_is_dropped() {
        for (length, count) in [(MAX_PACKET, 1), (MAX_PACKET + 1, 0)] {
            let (mut decoder, packet, next_fragment) = (Decoder::default(), vec![0; length], AtomicU32::new(0));
            let datagrams = encode(&packet, 1200, &next_fragment);
            assert_eq!(datagrams.filter(|datagram| decoder.decode(datagram).is_some()).count(), count);
        }
    }
}
