//! The tunnel: carries IP packets between the TUN device and other nodes.
//!
//! The kernel hands over up to 64 KiB of one TCP connection as a single packet, behind a virtio header
//! that describes its segments and its pending checksum. The tunnel carries both unchanged, so neither
//! node segments or coalesces. Only after a loss does the receiver rewrite headers, in [`salvage`].
//!
//! Invariant: a packet from another node enters the kernel only if its source is in that node's pod
//! CIDR, and its destination is in this node's.

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod salvage;

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    os::fd::AsRawFd as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ipnet::Ipv4Net;
use quorate_objects::dual_stack::DualStack;
use quorate_proto::ids::NodeId;
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::watch,
    task::yield_now,
    time::{Instant, sleep},
};
use tun_rs::{VIRTIO_NET_HDR_GSO_UDP_L4, VIRTIO_NET_HDR_LEN, VirtioNetHdr, gso_split};

use crate::{
    kernel::tun::TunDevice,
    metrics::{RECEIVED, TRANSMITTED},
    topology::{Mode, NodeInfo},
};

/// Maximum size of an IP packet, including one that the kernel has not segmented yet.
const MAX_PACKET: usize = 65_535;
/// Number of bytes after which the reader lets the transport send them.
const BATCH: usize = 128 << 10;
const UDP_HEADER: u16 = 8;

/// Delay after a failed read, so that a removed device does not cause a busy loop.
const ERROR_DELAY: Duration = Duration::from_millis(1);

/// The packet by which a node shows that it is alive. No IP packet is this short.
const HEARTBEAT: &[u8] = &[0];

/// Sends packets to other nodes, encrypted and without retransmission.
pub trait PacketTransport: Send + Sync + 'static {
    /// Queues a packet for a node. It is dropped if the node is not connected.
    fn send(&self, to: NodeId, packet: &[u8]);
}

/// The pod CIDRs of the nodes that use the tunnel, by their first address.
type Routes = BTreeMap<Ipv4Addr, (Ipv4Net, NodeId)>;

/// One node's end of the tunnel.
pub struct Tunnel {
    device: TunDevice,
    own_range: Ipv4Net,
    dual_stack: DualStack,
    transport: Box<dyn PacketTransport>,
    routes: watch::Sender<Routes>,
    /// The time of each node's last heartbeat.
    heartbeats: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Tunnel {
    /// Creates the tunnel of the node with the pod CIDR `own_range`.
    #[must_use]
    pub fn new(
        device: TunDevice,
        own_range: Ipv4Net,
        dual_stack: DualStack,
        transport: Box<dyn PacketTransport>,
    ) -> Arc<Self> {
        let (routes, heartbeats) = Default::default();
        Arc::new(Self { device, own_range, dual_stack, transport, routes, heartbeats })
    }

    pub(crate) fn set_nodes(&self, nodes: &[NodeInfo]) {
        let peers = nodes.iter().filter(|node| node.mode != Mode::Relay && node.pod_range != self.own_range);
        self.routes.send_replace(peers.map(|node| (node.pod_range.network(), (node.pod_range, node.id))).collect());
    }

    /// Passes a packet from an authenticated node to the kernel.
    pub fn deliver(&self, from: NodeId, packet: &[u8]) {
        if packet == HEARTBEAT {
            lock(&self.heartbeats).insert(from, Instant::now());
        } else if !is_authorized(&self.routes.borrow(), self.own_range, from, addresses(packet, &self.dual_stack)) {
            RECEIVED.dropped.inc();
        } else if let Err(error) = self.device.0.send(packet) {
            RECEIVED.dropped.inc();
            tracing::debug!(%from, %error, "failed to write a packet to the TUN device");
        } else {
            RECEIVED.record(packet.len().saturating_sub(VIRTIO_NET_HDR_LEN));
        }
    }

    /// Like [`Self::deliver`], for the `bytes` at `offset` of an incomplete packet that starts with `head`.
    pub fn deliver_part(&self, from: NodeId, head: &[u8], offset: usize, bytes: &[u8]) {
        match salvage::tcp_packet(head, offset, bytes) {
            Some(packet) => self.deliver(from, &packet),
            None => _ = RECEIVED.dropped.inc(),
        }
    }

    /// Sends the kernel's packets to the nodes of their destinations, until the future is dropped.
    #[expect(deprecated, reason = "the replacement is unsafe, and the device outlives its descriptor here")]
    pub(crate) async fn forward(&self) -> io::Result<()> {
        let descriptor = AsyncFd::with_interest(self.device.0.as_raw_fd(), Interest::READABLE)?;
        let mut buffer = vec![0; VIRTIO_NET_HDR_LEN + MAX_PACKET];
        loop {
            let (mut readable, mut queued) = (descriptor.readable().await?, 0);
            while queued < BATCH {
                match self
                    .device
                    .0
                    .recv(&mut buffer)
                    .and_then(|length| self.send(&mut buffer[..length]).map(|()| length))
                {
                    Ok(length) => queued += length,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        readable.clear_ready();
                        break;
                    }
                    Err(error) => {
                        tracing::debug!(%error, "failed to read a packet from the TUN device");
                        sleep(ERROR_DELAY).await;
                        break;
                    }
                }
            }
            if queued >= BATCH {
                yield_now().await;
            }
        }
    }

    fn send(&self, packet: &mut [u8]) -> io::Result<()> {
        let destination = addresses(packet, &self.dual_stack).map(|[_, destination]| destination);
        let Some(node) = destination.and_then(|address| node_of(&self.routes.borrow(), address)) else {
            TRANSMITTED.dropped.inc();
            return Ok(());
        };
        TRANSMITTED.record(packet.len().saturating_sub(VIRTIO_NET_HDR_LEN));
        let header = VirtioNetHdr::decode(packet)?;
        // A kernel before 6.2 would reject an unsegmented UDP packet.
        if header.gso_type == VIRTIO_NET_HDR_GSO_UDP_L4 {
            segment_udp(header, &mut packet[VIRTIO_NET_HDR_LEN..])?
                .iter()
                .for_each(|segment| self.transport.send(node, segment));
        } else {
            self.transport.send(node, packet);
        }
        Ok(())
    }

    pub(crate) fn send_heartbeat(&self, to: NodeId) {
        self.transport.send(to, HEARTBEAT);
    }

    pub(crate) fn last_heartbeat(&self, from: NodeId) -> Option<Instant> {
        lock(&self.heartbeats).get(&from).copied()
    }
}

/// Splits a UDP packet into its datagrams, each behind an empty virtio header.
fn segment_udp(mut header: VirtioNetHdr, packet: &mut [u8]) -> io::Result<Vec<Vec<u8>>> {
    header.hdr_len = header.csum_start.saturating_add(UDP_HEADER);
    let (headers, payload) = (usize::from(header.hdr_len), usize::from(header.gso_size.max(1)));
    let count = packet.len().saturating_sub(headers).div_ceil(payload);
    let (mut segments, mut sizes) = (vec![vec![0; VIRTIO_NET_HDR_LEN + headers + payload]; count], vec![0; count]);
    let is_ipv6 = packet.first().is_some_and(|first| first >> 4 == 6);
    gso_split(packet, header, &mut segments, &mut sizes, VIRTIO_NET_HDR_LEN, is_ipv6)?;
    segments.iter_mut().zip(sizes).for_each(|(segment, size)| segment.truncate(VIRTIO_NET_HDR_LEN + size));
    Ok(segments)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The contents stay valid even if another thread panicked while holding the lock.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the source and the destination of a packet with its virtio header. IPv6 addresses are
/// converted to IPv4, so that one table routes both.
fn addresses(packet: &[u8], dual_stack: &DualStack) -> Option<[Ipv4Addr; 2]> {
    let packet = packet.get(VIRTIO_NET_HDR_LEN..)?;
    let ipv4 = |at: usize| Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?));
    let ipv6 = |at: usize| dual_stack.to_ipv4((*packet.get(at..)?.first_chunk::<16>()?).into());
    match packet.first()? >> 4 {
        4 => Some([ipv4(12)?, ipv4(16)?]),
        6 => Some([ipv6(8)?, ipv6(24)?]),
        _ => None,
    }
}

fn node_of(routes: &Routes, address: Ipv4Addr) -> Option<NodeId> {
    let (_, (range, node)) = routes.range(..=address).next_back()?;
    range.contains(&address).then_some(*node)
}

fn is_authorized(routes: &Routes, own_range: Ipv4Net, from: NodeId, addresses: Option<[Ipv4Addr; 2]>) -> bool {
    addresses
        .is_some_and(|[source, destination]| node_of(routes, source) == Some(from) && own_range.contains(&destination))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsegmented_udp_is_split_into_datagrams() {
        let header = VirtioNetHdr {
            flags: 1,
            gso_type: VIRTIO_NET_HDR_GSO_UDP_L4,
            hdr_len: 0,
            gso_size: 1000,
            csum_start: 20,
            csum_offset: 6,
        };
        let mut packet = [&[0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17][..], &[0; 18], &[7; 2500]].concat();
        let segments = segment_udp(header, &mut packet).unwrap();
        assert!(segments.iter().map(|segment| segment.len() - VIRTIO_NET_HDR_LEN).eq([1028, 1028, 528]));
        assert!(
            segments
                .iter()
                .all(|segment| segment.starts_with(&[0; VIRTIO_NET_HDR_LEN]) && segment.ends_with(&[7; 500]))
        );
    }

    #[test]
    fn node_may_send_only_from_its_own_range_to_local_pods() {
        let range = |number: u8| Ipv4Net::new([10, 214, number, 0].into(), 24).unwrap();
        let routes = [2, 3].map(|number| (range(number).network(), (range(number), NodeId(number.into())))).into();
        let accepts = |version: u8, source: [u8; 4], destination: [u8; 4]| {
            let packet = [&[0; VIRTIO_NET_HDR_LEN][..], &[version], &[0; 11], &source, &destination].concat();
            assert!(!is_authorized(
                &routes,
                range(1),
                NodeId(2),
                addresses(&packet[..packet.len() - 1], &DualStack::default())
            ));
            is_authorized(&routes, range(1), NodeId(2), addresses(&packet, &DualStack::default()))
        };
        assert!(accepts(0x45, [10, 214, 2, 9], [10, 214, 1, 5]));
        assert!(!accepts(0x60, [10, 214, 2, 9], [10, 214, 1, 5]));
        for source in [[10, 214, 3, 9], [10, 214, 1, 9], [10, 214, 4, 9], [192, 168, 1, 1]] {
            assert!(!accepts(0x45, source, [10, 214, 1, 5]), "{source:?}");
        }
        for destination in [[10, 214, 3, 5], [127, 0, 0, 1], [192, 168, 1, 1]] {
            assert!(!accepts(0x45, [10, 214, 2, 9], destination), "{destination:?}");
        }
    }
}
