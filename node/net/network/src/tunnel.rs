//! The tunnel: carries IP packets between the TUN device and other nodes.
//!
//! The kernel hands over up to 64 KiB of one TCP connection as a single packet, behind a virtio header
//! that describes its segments and its pending checksum. The tunnel carries both unchanged, so neither
//! node segments or coalesces. Only after a loss does the receiver rewrite headers, in [`salvage`].
//!
//! Invariant: a packet from another node enters the kernel only if its source is in that node's pod
//! CIDR, and its destination is in this node's.

mod client_address;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod salvage;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    io,
    net::Ipv4Addr,
    os::fd::AsRawFd as _,
    sync::Arc,
    time::Duration,
};

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use quorate_objects::dual_stack::DualStack;
use quorate_proto::ids::NodeId;
use quorate_routing::endpoints::ServiceEndpoints;
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::watch,
    task::yield_now,
    time::{Instant, sleep},
};
use tun_rs::{VIRTIO_NET_HDR_GSO_UDP_L4, VIRTIO_NET_HDR_LEN, VirtioNetHdr, gso_split};

use self::client_address::Opening;
use crate::{
    kernel::{conntrack::Conntrack, tun::TunDevice},
    metrics::{RECEIVED, TRANSMITTED},
    topology::{Mode, NodeInfo},
};

/// Maximum size of an IP packet, including one that the kernel has not segmented yet.
const MAX_PACKET: usize = 65_535;
/// Number of bytes after which the reader lets the transport send them.
const BATCH: usize = 128 << 10;
const UDP_HEADER: u16 = 8;

/// The offsets of the addresses in the IP headers.
const IPV4_SOURCE: usize = 12;
const IPV4_DESTINATION: usize = 16;
const IPV6_SOURCE: usize = 8;
const IPV6_DESTINATION: usize = 24;

/// Delay after a failed read, so that a lasting error does not cause a busy loop.
const ERROR_DELAY: Duration = Duration::from_millis(1);

/// A packet that release 0.5 sends beside its advertisements, and that is ignored. No IP packet is this short.
const HEARTBEAT: &[u8] = &[0];

/// The start of a packet that carries an advertisement of floating addresses. No virtio header has these
/// flags.
const ADVERTISEMENT: &[u8] = &[0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Sends packets to other nodes, encrypted and without retransmission.
pub trait PacketTransport: Send + Sync + 'static {
    /// Queues a packet for a node. It is dropped if the node is not connected.
    fn send(&self, to: NodeId, packet: &[u8]);
}

/// The routes to the nodes that use the tunnel, by the first address of their pod CIDRs.
type Routes = BTreeMap<Ipv4Addr, Route>;

struct Route {
    pod_range: Ipv4Net,
    node: NodeId,
}

/// The addresses of a packet. IPv6 addresses are converted to IPv4, so that one table routes both.
#[derive(Clone, Copy)]
struct Addresses {
    source: Ipv4Addr,
    destination: Ipv4Addr,
}

/// One node's end of the tunnel.
pub struct Tunnel {
    /// Replaced if another program deletes the device.
    device: watch::Sender<Arc<TunDevice>>,
    own_range: Ipv4Net,
    dual_stack: DualStack,
    transport: Box<dyn PacketTransport>,
    routes: watch::Sender<Routes>,
    /// The pods of all nodes that must see the addresses of outside clients.
    keeps_clients: Mutex<BTreeSet<Ipv4Addr>>,
    /// Opened on first use, and again after a failure.
    conntrack: Mutex<Option<Conntrack>>,
    /// Each node's last advertisement that has not been taken, with its time.
    advertisements: Mutex<BTreeMap<NodeId, (Instant, Vec<u8>)>>,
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
        Arc::new(Self {
            device: watch::Sender::new(Arc::new(device)),
            own_range,
            dual_stack,
            transport,
            routes: watch::Sender::default(),
            keeps_clients: Mutex::default(),
            conntrack: Mutex::default(),
            advertisements: Mutex::default(),
        })
    }

    pub(crate) fn replace_device(&self, device: TunDevice) {
        self.device.send_replace(Arc::new(device));
    }

    pub(crate) fn set_nodes(&self, nodes: &[NodeInfo]) {
        let peers = nodes.iter().filter(|node| node.mode != Mode::Relay && node.pod_range != self.own_range);
        let routes = peers.map(|peer| (peer.pod_range.network(), Route { pod_range: peer.pod_range, node: peer.id }));
        self.routes.send_replace(routes.collect());
    }

    pub(crate) fn set_services(&self, services: &[Arc<ServiceEndpoints>]) {
        let keeping = services.iter().filter(|service| service.routing.keeps_client_address);
        let pods = keeping.flat_map(|service| &service.pods).map(|pod| pod.address).collect();
        *self.keeps_clients.lock() = pods;
    }

    /// Passes a packet from an authenticated node to the kernel.
    pub fn deliver(&self, from: NodeId, packet: &[u8]) {
        if packet == HEARTBEAT {
            return;
        }
        if let Some(bytes) = packet.strip_prefix(ADVERTISEMENT) {
            let mut pending = self.advertisements.lock();
            pending.insert(from, (Instant::now(), bytes.to_vec()));
            return;
        }
        let addresses = addresses(packet, &self.dual_stack);
        if !is_authorized(&self.routes.borrow(), self.own_range, from, addresses) {
            RECEIVED.dropped.inc();
            return;
        }
        let sent = self.restore_client(packet).and_then(|()| self.device.borrow().0.send(packet));
        match sent {
            Ok(_) => RECEIVED.record(ip_length(packet)),
            Err(error) => {
                RECEIVED.dropped.inc();
                tracing::debug!(%from, %error, "failed to write a packet to the TUN device");
            }
        }
    }

    /// Restores the source of a connection whose packet names a client.
    fn restore_client(&self, packet: &[u8]) -> io::Result<()> {
        let Some(opening) = Opening::parse(packet) else { return Ok(()) };
        let Some(client) = opening.client else { return Ok(()) };
        // A node must not pose as a pod of another node, or as a process of this one.
        let is_pod = self.own_range.contains(&client) || node_of(&self.routes.borrow(), client).is_some();
        if is_pod || client.is_loopback() || !self.is_for_keeping_pod(packet) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("it may not name the client {client}"),
            ));
        }
        self.with_conntrack(|table| opening.restore(client, table))
    }

    fn is_for_keeping_pod(&self, packet: &[u8]) -> bool {
        let addresses = addresses(packet, &self.dual_stack);
        addresses.is_some_and(|addresses| self.keeps_clients.lock().contains(&addresses.destination))
    }

    fn with_conntrack<T>(&self, operation: impl FnOnce(&Conntrack) -> io::Result<T>) -> io::Result<T> {
        let mut opened = self.conntrack.lock();
        let table = opened.take().map_or_else(Conntrack::open, Ok)?;
        let result = operation(&table)?;
        *opened = Some(table);
        Ok(result)
    }

    /// Like [`Self::deliver`], for the `bytes` at `offset` of an incomplete packet that starts with `head`.
    pub fn deliver_part(&self, from: NodeId, head: &[u8], offset: usize, bytes: &[u8]) {
        match salvage::tcp_packet(head, offset, bytes) {
            Some(packet) => self.deliver(from, &packet),
            None => _ = RECEIVED.dropped.inc(),
        }
    }

    /// Sends the kernel's packets to the nodes of their destinations, until the future is dropped.
    pub(crate) async fn forward(&self) -> io::Result<()> {
        let mut devices = self.device.subscribe();
        loop {
            let device = Arc::clone(&devices.borrow_and_update());
            tokio::select! {
                result = self.forward_from(&device) => return result,
                _ = devices.changed() => {}
            }
        }
    }

    #[expect(deprecated, reason = "the replacement is unsafe, and the device outlives its descriptor here")]
    async fn forward_from(&self, device: &TunDevice) -> io::Result<()> {
        let descriptor = AsyncFd::with_interest(device.0.as_raw_fd(), Interest::READABLE)?;
        let mut buffer = vec![0; VIRTIO_NET_HDR_LEN + MAX_PACKET];
        loop {
            let mut readable = descriptor.readable().await?;
            let mut queued = 0;
            while queued < BATCH {
                match self.forward_one(device, &mut buffer) {
                    Ok(length) => queued += length,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        readable.clear_ready();
                        break;
                    }
                    // The device was deleted, and will be replaced.
                    Err(error) if error.raw_os_error() == Some(nix::libc::EBADFD) => return pending().await,
                    Err(error) => {
                        tracing::debug!(%error, "failed to read a packet from the TUN device");
                        sleep(ERROR_DELAY).await;
                        break;
                    }
                }
            }
            if queued >= BATCH {
                // The device is still readable, and the transport sends on this same thread.
                yield_now().await;
            }
        }
    }

    /// Reads one packet into `buffer`, and queues it for its node. Returns its length.
    fn forward_one(&self, device: &TunDevice, buffer: &mut [u8]) -> io::Result<usize> {
        let length = device.0.recv(buffer)?;
        let packet = &mut buffer[..length];
        let Some(node) = self.destination_node(packet) else {
            TRANSMITTED.dropped.inc();
            return Ok(length);
        };
        TRANSMITTED.record(ip_length(packet));
        let header = VirtioNetHdr::decode(packet)?;
        // A kernel before 6.2 would reject an unsegmented UDP packet.
        if header.gso_type == VIRTIO_NET_HDR_GSO_UDP_L4 {
            for segment in segment_udp(header, &mut packet[VIRTIO_NET_HDR_LEN..])? {
                self.send(node, &segment);
            }
        } else {
            self.send(node, packet);
        }
        Ok(length)
    }

    /// Queues a packet for a node, followed by its client's address if the pod must see that.
    fn send(&self, node: NodeId, packet: &[u8]) {
        let forwarder = self.own_range.network();
        let is_forwarded = addresses(packet, &self.dual_stack).is_some_and(|addresses| addresses.source == forwarder);
        let needs_client = is_forwarded && self.is_for_keeping_pod(packet);
        let Some(opening) = needs_client.then(|| Opening::parse(packet)).flatten() else {
            return self.transport.send(node, packet);
        };
        match self.with_conntrack(|table| opening.original_client(table)) {
            Ok(client) => self.transport.send(node, &[packet, &client.octets()].concat()),
            // The pod would take the client for a member of the cluster.
            Err(error) => {
                TRANSMITTED.dropped.inc();
                tracing::debug!(%node, %error, "dropped a packet whose client is unknown");
            }
        }
    }

    fn destination_node(&self, packet: &[u8]) -> Option<NodeId> {
        let destination = addresses(packet, &self.dual_stack)?.destination;
        node_of(&self.routes.borrow(), destination)
    }

    pub(crate) fn send_advertisement(&self, to: NodeId, bytes: &[u8]) {
        self.transport.send(to, &[ADVERTISEMENT, bytes].concat());
    }

    /// Returns the advertisements since the last call, each with its sender and its time.
    pub(crate) fn take_advertisements(&self) -> Vec<(NodeId, Instant, Vec<u8>)> {
        let pending = std::mem::take(&mut *self.advertisements.lock());
        pending.into_iter().map(|(node, (time, bytes))| (node, time, bytes)).collect()
    }
}

/// Splits a UDP packet into its datagrams, each behind an empty virtio header.
fn segment_udp(mut header: VirtioNetHdr, packet: &mut [u8]) -> io::Result<Vec<Vec<u8>>> {
    // The kernel's `hdr_len` is only a hint. The checksum starts at the UDP header.
    header.hdr_len = header.csum_start.saturating_add(UDP_HEADER);
    let headers_length = usize::from(header.hdr_len);
    let payload_per_segment = usize::from(header.gso_size.max(1));
    let count = packet.len().saturating_sub(headers_length).div_ceil(payload_per_segment);
    let is_ipv6 = ip_version(packet) == Some(6);

    let mut segments = vec![vec![0; VIRTIO_NET_HDR_LEN + headers_length + payload_per_segment]; count];
    let mut sizes = vec![0; count];
    gso_split(packet, header, &mut segments, &mut sizes, VIRTIO_NET_HDR_LEN, is_ipv6)?;
    // The last segment may be shorter than its buffer.
    for (segment, size) in segments.iter_mut().zip(sizes) {
        segment.truncate(VIRTIO_NET_HDR_LEN + size);
    }
    Ok(segments)
}

/// Returns the length of a packet without its virtio header.
const fn ip_length(packet: &[u8]) -> usize {
    packet.len().saturating_sub(VIRTIO_NET_HDR_LEN)
}

fn ip_version(ip_packet: &[u8]) -> Option<u8> {
    Some(ip_packet.first()? >> 4)
}

/// Returns the addresses of a packet with its virtio header, unless it is truncated or one of them
/// has no IPv4 counterpart.
fn addresses(packet: &[u8], dual_stack: &DualStack) -> Option<Addresses> {
    let ip_packet = packet.get(VIRTIO_NET_HDR_LEN..)?;
    let ipv4_at = |offset: usize| {
        let octets: [u8; 4] = *ip_packet.get(offset..)?.first_chunk()?;
        Some(Ipv4Addr::from(octets))
    };
    let ipv6_at = |offset: usize| {
        let octets: [u8; 16] = *ip_packet.get(offset..)?.first_chunk()?;
        dual_stack.to_ipv4(octets.into())
    };
    match ip_version(ip_packet)? {
        4 => Some(Addresses { source: ipv4_at(IPV4_SOURCE)?, destination: ipv4_at(IPV4_DESTINATION)? }),
        6 => Some(Addresses { source: ipv6_at(IPV6_SOURCE)?, destination: ipv6_at(IPV6_DESTINATION)? }),
        _ => None,
    }
}

fn node_of(routes: &Routes, address: Ipv4Addr) -> Option<NodeId> {
    // Pod CIDRs do not overlap, so only the last one that starts at or before the address can contain it.
    let (_, route) = routes.range(..=address).next_back()?;
    route.pod_range.contains(&address).then_some(route.node)
}

fn is_authorized(routes: &Routes, own_range: Ipv4Net, from: NodeId, addresses: Option<Addresses>) -> bool {
    let Some(Addresses { source, destination }) = addresses else { return false };
    // Policies identify a pod by its address, so a node must not send with that of another node.
    if node_of(routes, source) != Some(from) {
        return false;
    }
    // Any other destination would let the sender use this node as a router.
    own_range.contains(&destination)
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
        let routes = [2, 3]
            .map(|number| (range(number).network(), Route { pod_range: range(number), node: NodeId(number.into()) }))
            .into();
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
