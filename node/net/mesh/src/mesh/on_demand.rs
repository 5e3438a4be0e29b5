//! On-demand connections, which are all those to or from a worker.
//!
//! They are dialled when a stream or a packet needs them, are not redialled after a failure, and are
//! closed when unused. An idle worker therefore talks to one member only.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quorate_proto::{ids::NodeId, rpc::cluster::NodeRole};
use tokio::time::sleep;

use super::{Inner, Mesh, Slot, connection::Link};
use crate::{
    alpn::Alpn, close_reason::CloseReason, listener::allow_list::Membership as _, quic::transport_config::LinkClass,
};

/// A connection is closed after one to two of these periods without use.
const IDLE_PERIOD: Duration = Duration::from_secs(300);

/// Maximum number of packets that wait for a connection.
const MAX_QUEUED: usize = 16;

impl Mesh {
    /// Holds a packet connection to `member` open for a few more minutes. Nodes that cannot dial
    /// this one, as behind NAT, reach it through that connection.
    pub fn stay_reachable_through(&self, member: NodeId) {
        if self.0.handlers.packets.is_none() {
            return;
        }
        self.0.ensure_connecting(member, Alpn::Packet);
        if let Some(link) = self.0.slot(member, Alpn::Packet, Slot::link).flatten() {
            link.mark_used();
        }
    }
}

impl Inner {
    pub(super) fn is_on_demand(&self, peer: NodeId) -> bool {
        self.role == NodeRole::Worker || self.members.is_worker(peer)
    }

    /// Returns the link class for dialling a peer, unless it is the listener's.
    pub(super) fn link_class(&self, peer: NodeId) -> Option<LinkClass> {
        self.is_on_demand(peer).then_some(LinkClass::OnDemand)
    }

    /// Dials a peer for a packet. The packet waits, so that TCP need not retransmit its first segment.
    pub(super) fn connect_for_packet(self: &Arc<Self>, to: NodeId, packet: &[u8]) {
        if !self.members.is_member(to) {
            return;
        }
        let mut table = self.table.lock();
        let queued = &mut table.slots.entry((to, Alpn::Packet)).or_default().queued;
        if queued.len() < MAX_QUEUED {
            queued.push(packet.to_vec());
        }
        drop(table);
        self.ensure_connecting(to, Alpn::Packet);
    }

    /// Removes and returns the packets that wait for a connection.
    pub(super) fn take_queued(&self, to: NodeId, alpn: Alpn) -> Vec<Vec<u8>> {
        self.table.lock().slots.get_mut(&(to, alpn)).map(|slot| std::mem::take(&mut slot.queued)).unwrap_or_default()
    }

    /// Starts to connect a worker to every member, one of which can relay to a worker behind NAT.
    /// Returns whether any such connection was missing.
    pub(super) fn connect_to_relays(self: &Arc<Self>) -> bool {
        let known: Vec<NodeId> = self.table.lock().addresses.keys().copied().collect();
        let mut relays = known.into_iter().filter(|node| !self.members.is_worker(*node)).collect::<Vec<_>>();
        relays.retain(|node| self.slot(*node, Alpn::Packet, Slot::link).flatten().is_none());
        relays.iter().for_each(|node| self.ensure_connecting(*node, Alpn::Packet));
        !relays.is_empty()
    }
}

/// Closes a connection once it has carried neither streams nor packets for a while.
pub(super) async fn close_when_idle(link: &Link) {
    let mut datagrams = 0;
    loop {
        sleep(IDLE_PERIOD).await;
        let stats = link.connection.stats();
        let earlier = std::mem::replace(&mut datagrams, stats.frame_rx.datagram + stats.frame_tx.datagram);
        if !link.used.swap(false, Ordering::Relaxed) && link.streams.is_empty() && earlier == datagrams {
            return CloseReason::Done.close(&link.connection);
        }
    }
}
