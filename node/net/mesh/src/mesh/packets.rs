//! Packets between nodes, on the connections of `quorate-packet/1`.
//!
//! A packet is split into datagrams. They travel as QUIC datagrams (RFC 9221), or as sealed UDP datagrams
//! on the same port while a direct connection is busy. The latter bypass QUIC's acknowledgements and
//! congestion control, which the pods' own protocols already provide.

mod cipher;
mod datagram;
mod fast_path;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod tests;
mod validation;

use std::{io, sync::Arc};

use quorate_proto::ids::NodeId;
use tokio::runtime::Handle;

use self::datagram::{CONFIRMATION, Decoder, encode};
pub(super) use self::fast_path::{FastPath, Outbound};
use super::{Inner, Mesh, Slot, connection::Link};
use crate::{alpn::Alpn, listener::PacketSink};

impl Mesh {
    /// Queues a packet for a member. It may be dropped while there is no connection to it, or if
    /// the queue is full.
    pub fn send_packet(&self, to: NodeId, packet: &[u8]) {
        let link = self.0.table.lock().slots.get(&(to, Alpn::Packet)).and_then(Slot::link);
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

impl Inner {
    /// Starts receiving the packets of an authorised connection, and enables its fast path.
    pub(super) fn serve_packets(&self, link: &Arc<Link>, sink: Arc<dyn PacketSink>) {
        // A relayed connection runs inside a stream, so it has no UDP path of its own.
        if let Some(path) = &self.fast_path
            && !link.is_relayed()
        {
            self.enable_fast_path(path, link);
        }
        self.spawn_on_packet_runtime(receive(Arc::clone(link), sink));
    }

    fn enable_fast_path(&self, path: &Arc<FastPath>, link: &Link) {
        let Some(outbound) = path.outbound(&link.connection) else { return };
        // A second sealer for the same connection would reuse nonces, so only the first is kept.
        let outbound = Arc::clone(link.fast_path.get_or_init(|| Arc::new(outbound)));
        let connection = link.connection.clone();
        self.spawn_on_packet_runtime(async move {
            tokio::select! {
                biased;
                () = outbound.send_bundles() => {}
                _ = connection.closed() => {}
            }
        });
        self.spawn_on_packet_runtime(Arc::clone(path).accept_from(link.peer, link.connection.clone()));
    }
}

/// Sends or queues a packet on a connection.
pub(super) fn send(link: &Link, packet: &[u8]) {
    let Some(limit) = link.connection.max_datagram_size() else { return };
    let sent = match link.fast_path.get() {
        Some(outbound) if outbound.validate(limit) => outbound.send(packet, limit, &link.next_fragment),
        _ => send_over_quic(link, packet, limit),
    };
    if let Err(error) = sent {
        tracing::debug!(to = %link.peer, %error, "failed to send a packet");
    }
}

fn send_over_quic(link: &Link, packet: &[u8], limit: usize) -> io::Result<()> {
    for datagram in encode(packet, limit, &link.next_fragment) {
        link.connection.send_datagram(datagram.to_bytes()).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Handles the QUIC datagrams of a connection, until it closes.
async fn receive(link: Arc<Link>, sink: Arc<dyn PacketSink>) {
    let mut decoder = Decoder::default();
    while let Ok(datagram) = link.connection.read_datagram().await {
        if *datagram == [CONFIRMATION]
            && let Some(outbound) = link.fast_path.get()
        {
            outbound.record_confirmation();
            continue;
        }
        decoder.decode(&datagram, |decoded| decoded.deliver(link.peer, &*sink));
        // Reading a queued datagram never yields, so a busy peer would starve the thread's other tasks.
        tokio::task::coop::consume_budget().await;
    }
}
