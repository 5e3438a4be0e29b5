//! The tunnel: carries IP packets between the TUN device and other nodes.
//!
//! The kernel hands over up to 64 KiB of one flow in a single read, which the tunnel splits into
//! packets. It coalesces received packets in the same way before it writes them.
//!
//! Invariant: a packet from another node enters the kernel only if its source is in that node's pod
//! CIDR, and its destination is in this node's.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    os::fd::AsRawFd as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use ipnet::Ipv4Net;
use quorate_objects::dual_stack::DualStack;
use quorate_proto::ids::NodeId;
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::watch,
    task::yield_now,
    time::{Instant, sleep},
};
use tun_rs::{GROTable, VIRTIO_NET_HDR_LEN};

use crate::{
    kernel::tun::TunDevice,
    topology::{Mode, NodeInfo},
};

/// Maximum size of an IP packet, including one that the kernel has not segmented yet.
const MAX_PACKET: usize = 65_535;
/// Maximum number and size of the segments of one such packet.
const MAX_SEGMENTS: usize = 128;
const MAX_SEGMENT: usize = 1500;
/// Number of packets after which the reader lets the transport send them.
const BATCH: usize = 64;

/// Delay after a failed read, so that a removed device does not cause a busy loop.
const ERROR_DELAY: Duration = Duration::from_millis(1);

/// The packet by which a node shows that it is alive. No IP packet is this short.
const HEARTBEAT: &[u8] = &[0];

/// Sends packets to other nodes, encrypted and without retransmission.
pub trait PacketTransport: Send + Sync + 'static {
    /// Queues packets for a node. They are dropped if it is not connected.
    fn send(&self, to: NodeId, packets: &[&[u8]]);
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
    writer: Mutex<Writer>,
    /// The time of each node's last heartbeat.
    heartbeats: Mutex<BTreeMap<NodeId, Instant>>,
}

/// The buffers for coalescing, which are allocated at first use.
#[derive(Default)]
struct Writer {
    table: Option<GROTable>,
    buffers: Vec<Vec<u8>>,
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
        let (routes, writer, heartbeats) = Default::default();
        Arc::new(Self { device, own_range, dual_stack, transport, routes, writer, heartbeats })
    }

    pub(crate) fn set_nodes(&self, nodes: &[NodeInfo]) {
        let peers = nodes.iter().filter(|node| node.mode != Mode::Relay && node.pod_range != self.own_range);
        self.routes.send_replace(peers.map(|node| (node.pod_range.network(), (node.pod_range, node.id))).collect());
    }

    /// Passes packets from an authenticated node to the kernel.
    pub fn deliver(&self, from: NodeId, packets: &[Bytes]) {
        let mut writer = lock(&self.writer);
        let Writer { table, buffers } = &mut *writer;
        let mut count = 0;
        let routes = self.routes.borrow();
        for packet in packets {
            if packet == HEARTBEAT {
                lock(&self.heartbeats).insert(from, Instant::now());
            } else if is_authorized(&routes, self.own_range, from, addresses(packet, &self.dual_stack)) {
                if count == buffers.len() {
                    buffers.push(Vec::with_capacity(2 * VIRTIO_NET_HDR_LEN + MAX_PACKET));
                }
                buffers[count].clear();
                buffers[count].resize(VIRTIO_NET_HDR_LEN, 0);
                buffers[count].extend_from_slice(packet);
                count += 1;
            }
        }
        drop(routes);
        let written =
            self.device.0.send_multiple(table.get_or_insert_default(), &mut buffers[..count], VIRTIO_NET_HDR_LEN);
        if let Err(error) = written {
            tracing::debug!(%from, %error, "failed to write packets to the TUN device");
        }
    }

    /// Sends the kernel's packets to the nodes of their destinations, until the future is dropped.
    #[expect(deprecated, reason = "the replacement is unsafe, and the device outlives its descriptor here")]
    pub(crate) async fn forward(&self) -> io::Result<()> {
        let descriptor = AsyncFd::with_interest(self.device.0.as_raw_fd(), Interest::READABLE)?;
        let mut unsegmented = vec![0; VIRTIO_NET_HDR_LEN + MAX_PACKET];
        let (mut segments, mut sizes) = (vec![[0; MAX_SEGMENT]; MAX_SEGMENTS], [0; MAX_SEGMENTS]);
        loop {
            let (mut readable, mut queued) = (descriptor.readable().await?, 0);
            while queued < BATCH {
                match self.device.0.recv_multiple(&mut unsegmented, &mut segments, &mut sizes, 0) {
                    Ok(count) => {
                        queued += count.max(1);
                        let destination =
                            addresses(&segments[0][..sizes[0]], &self.dual_stack).map(|[_, destination]| destination);
                        let node = destination.and_then(|address| node_of(&self.routes.borrow(), address));
                        let packets = segments.iter().zip(&sizes).take(count).map(|(segment, size)| &segment[..*size]);
                        if let Some(node) = node {
                            self.transport.send(node, &packets.collect::<Vec<_>>());
                        }
                    }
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

    pub(crate) fn send_heartbeat(&self, to: NodeId) {
        self.transport.send(to, &[HEARTBEAT]);
    }

    pub(crate) fn last_heartbeat(&self, from: NodeId) -> Option<Instant> {
        lock(&self.heartbeats).get(&from).copied()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The contents stay valid even if another thread panicked while holding the lock.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the source and the destination of a packet. IPv6 addresses are converted to IPv4, so that
/// one table routes both.
fn addresses(packet: &[u8], dual_stack: &DualStack) -> Option<[Ipv4Addr; 2]> {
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
    fn node_may_send_only_from_its_own_range_to_local_pods() {
        let range = |number: u8| Ipv4Net::new([10, 214, number, 0].into(), 24).unwrap();
        let routes = [2, 3].map(|number| (range(number).network(), (range(number), NodeId(number.into())))).into();
        let accepts = |version: u8, source: [u8; 4], destination: [u8; 4]| {
            let packet = [&[version][..], &[0; 11], &source, &destination].concat();
            assert!(!is_authorized(&routes, range(1), NodeId(2), addresses(&packet[..19], &DualStack::default())));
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
