//! Packets between nodes, in the QUIC datagrams (RFC 9221) of `quorate-packet/1`.
//!
//! A datagram starts with a byte that marks it as a whole packet, a first half or a second half.
//! Halves follow that byte with a 16-bit ID. They are needed while QUIC discovers the path MTU, and on
//! paths that are narrower than the host's interface.
//!
//! Invariant: a packet is delivered whole or not at all.

use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use quorate_proto::ids::NodeId;
use tokio::runtime::Handle;

use super::{Mesh, Slot};
use crate::{alpn::Alpn, listener::PacketSink};

const WHOLE: u8 = 0;
const FIRST_HALF: u8 = 1;
const SECOND_HALF: u8 = 2;

/// The bytes that the headers of two halves add to a packet.
const MAX_OVERHEAD: usize = 6;

/// Maximum number of packets that the sink receives at once.
const BATCH: usize = 64;

impl Mesh {
    /// Queues packets for a member. They are dropped while there is no connection to it, or if the
    /// queue is full.
    pub fn send_packets(&self, to: NodeId, packets: &[&[u8]]) {
        let link = self.0.table().slots.get(&(to, Alpn::Packet)).and_then(Slot::link);
        let Some(link) = link else { return self.0.maintain_packet_link(to) };
        let limit = link.connection.max_datagram_size().unwrap_or_default();
        let next_id = || link.split_packets.fetch_add(1, Ordering::Relaxed);
        // The datagrams share one allocation.
        let mut buffer = BytesMut::with_capacity(packets.iter().map(|packet| packet.len() + MAX_OVERHEAD).sum());
        for datagram in packets.iter().flat_map(|packet| encode(packet, limit, next_id, &mut buffer)).flatten() {
            if let Err(error) = link.connection.send_datagram(datagram) {
                return tracing::debug!(%to, %error, "failed to send a packet");
            }
        }
    }

    /// Returns the runtime on which packets are encrypted and delivered, if the mesh has a
    /// [`PacketSink`]. A sender that also runs there needs no context switch.
    #[must_use]
    pub fn packet_runtime(&self) -> Option<Handle> {
        self.0.port.packet_runtime().cloned()
    }
}

/// Passes the packets of a connection to the sink, until the connection closes.
pub(super) async fn receive(connection: &quinn::Connection, from: NodeId, sink: &dyn PacketSink) {
    let (mut decoder, mut packets) = (Decoder::default(), Vec::new());
    while let Ok(first) = connection.read_datagram().await {
        let queued = std::iter::from_fn(|| connection.read_datagram().now_or_never()?.ok());
        packets.extend([first].into_iter().chain(queued).take(BATCH).filter_map(|datagram| decoder.decode(datagram)));
        sink.deliver(from, &packets);
        packets.clear();
        tokio::task::coop::consume_budget().await;
    }
}

/// Encodes a packet as one datagram of at most `limit` bytes, or else as two.
fn encode(packet: &[u8], limit: usize, next_id: impl Fn() -> u16, buffer: &mut BytesMut) -> [Option<Bytes>; 2] {
    let mut datagram = |header: &[u8], payload: &[u8]| {
        buffer.extend_from_slice(header);
        buffer.extend_from_slice(payload);
        Some(buffer.split().freeze())
    };
    if packet.len() < limit {
        return [datagram(&[WHOLE], packet), None];
    }
    let ((first, second), [high, low]) = (packet.split_at(packet.len() / 2), next_id().to_be_bytes());
    [datagram(&[FIRST_HALF, high, low], first), datagram(&[SECOND_HALF, high, low], second)]
}

/// Holds the latest first half, with its ID.
#[derive(Default)]
struct Decoder(Option<(u16, Bytes)>);

impl Decoder {
    /// Returns the packet that a datagram completes.
    fn decode(&mut self, mut datagram: Bytes) -> Option<Bytes> {
        match datagram.try_get_u8().ok()? {
            WHOLE => Some(datagram),
            FIRST_HALF => {
                self.0 = Some((datagram.try_get_u16().ok()?, datagram));
                None
            }
            SECOND_HALF => {
                let id = datagram.try_get_u16().ok()?;
                let (_, first) = self.0.take_if(|(pending, _)| *pending == id)?;
                Some([first, datagram].concat().into())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_loss_of_datagrams_delivers_only_whole_packets() {
        let packets = [vec![1; 1410], vec![2; 1161], vec![3; 1162], vec![4; 1500]];
        let encoded =
            packets.iter().zip(0..).flat_map(|(packet, id)| encode(packet, 1162, move || id, &mut BytesMut::new()));
        let datagrams: Vec<Bytes> = encoded.flatten().collect();
        assert!(datagrams.len() == 7 && datagrams.iter().all(|datagram| datagram.len() <= 1162));
        for lost in 0..1_u32 << datagrams.len() {
            let mut decoder = Decoder::default();
            let arrived = datagrams.iter().enumerate().filter(|(index, _)| lost >> index & 1 == 0);
            let delivered: Vec<_> = arrived.filter_map(|(_, datagram)| decoder.decode(datagram.clone())).collect();
            assert!(delivered.iter().all(|packet| packets.contains(&packet.to_vec())));
            assert_eq!(delivered.len() == packets.len(), lost == 0);
        }
    }
}
