//! The fast path: sends and receives the sealed datagrams of all packet connections on one socket.
//!
//! Invariant: a session is keyed from its connection's TLS exporter, and ends with that connection.

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    io::{self, IoSliceMut},
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU32},
};

use bytes::Bytes;
use quinn::{
    AsyncUdpSocket as _, Connection, Side,
    udp::{RecvMeta, Transmit},
};
use quorate_proto::ids::NodeId;
use tokio::{sync::Notify, time::Instant};
use zeroize::Zeroizing;

use super::{
    cipher::{MATERIAL_LENGTH, OVERHEAD, Opener, Sealer, SessionId, session_id},
    datagram::{Bundle, CONFIRMATION, Datagram, Decoder, PROBE, encode},
    validation::PathValidation,
};
use crate::{listener::PacketSink, quic::udp_socket::QuicUdpSocket};

const EXPORTER_LABEL: &[u8] = b"EXPORTER-quorate-packet/1";

/// Maximum payload of one UDP send, and of one batch that the kernel has merged.
const MAX_SEND: usize = 65_507;
const MAX_RECEIVE: usize = 65_536;

/// Number of such batches that one system call receives.
const RECEIVE_BUFFERS: usize = 8;

/// The socket for sealed datagrams, and the sessions that may use it.
pub(crate) struct FastPath {
    socket: Arc<QuicUdpSocket>,
    segmentation_offload: bool,
    inbound: Mutex<BTreeMap<SessionId, Inbound>>,
}

struct Inbound {
    peer: NodeId,
    connection: Connection,
    opener: Opener,
    decoder: Decoder,
}

/// The sending side of a connection's fast path.
pub(crate) struct Outbound {
    path: Arc<FastPath>,
    connection: Connection,
    sealer: Mutex<Sealer>,
    validation: Mutex<PathValidation>,
    next_fragment: AtomicU32,
    bundle: Mutex<Bundle>,
    /// Wakes the task that sends the bundle.
    bundled: Notify,
}

impl FastPath {
    pub(crate) fn new(socket: Arc<QuicUdpSocket>, segmentation_offload: bool) -> Arc<Self> {
        Arc::new(Self { socket, segmentation_offload, inbound: Mutex::default() })
    }

    /// Creates the sending side of a connection. It must be called only once for each.
    pub(super) fn outbound(self: &Arc<Self>, connection: &Connection) -> Option<Outbound> {
        let sealer = Sealer::new(&*keying_material(connection, connection.side())?).into();
        let (validation, next_fragment, bundle, bundled) = Default::default();
        let (path, connection) = (Arc::clone(self), connection.clone());
        Some(Outbound { path, connection, sealer, validation, next_fragment, bundle, bundled })
    }

    /// Accepts the peer's sealed datagrams until the connection closes.
    pub(super) async fn accept_from(self: Arc<Self>, peer: NodeId, connection: Connection) {
        let Some(material) = keying_material(&connection, !connection.side()) else { return };
        let opener = Opener::new(&material);
        let id = opener.id;
        let session = Inbound { peer, connection: connection.clone(), opener, decoder: Decoder::default() };
        lock(&self.inbound).entry(id).or_insert(session);
        connection.closed().await;
        lock(&self.inbound).retain(|_, session| session.connection.stable_id() != connection.stable_id());
    }

    /// Passes the packets of all sessions to the sink, for as long as it is polled.
    pub(crate) async fn receive(self: Arc<Self>, sink: Arc<dyn PacketSink>) {
        let (mut memory, mut batches) =
            (vec![0; RECEIVE_BUFFERS * MAX_RECEIVE], [RecvMeta::default(); RECEIVE_BUFFERS]);
        let mut buffers: Vec<_> = memory.chunks_mut(MAX_RECEIVE).map(IoSliceMut::new).collect();
        loop {
            let count = match poll_fn(|context| self.socket.poll_recv(context, &mut buffers, &mut batches)).await {
                Ok(count) => count,
                Err(error) => return tracing::warn!(%error, "failed to receive sealed datagrams; falling back to QUIC"),
            };
            for (buffer, batch) in buffers.iter_mut().zip(&batches[..count]) {
                let mut sessions = lock(&self.inbound);
                for datagram in buffer[..batch.len].chunks_mut(batch.stride.max(1)) {
                    if let Some(session) = session_id(datagram).and_then(|id| sessions.get_mut(id)) {
                        session.receive(datagram, &*sink);
                    }
                }
            }
            if count == RECEIVE_BUFFERS {
                // The responses to these packets wait on the same thread.
                tokio::task::yield_now().await;
            }
        }
    }
}

impl Inbound {
    fn receive(&mut self, sealed: &mut [u8], sink: &dyn PacketSink) {
        let Some(datagram) = self.opener.open(sealed) else { return };
        if datagram.first() == Some(&PROBE) {
            if let Err(error) = self.connection.send_datagram(Bytes::from_static(&[CONFIRMATION])) {
                tracing::debug!(to = %self.peer, %error, "failed to confirm a path probe");
            }
        } else {
            self.decoder.decode(datagram, |decoded| decoded.deliver(self.peer, sink));
        }
    }
}

impl Outbound {
    /// Counts a packet, and probes with `limit` bytes if that is due. Returns whether to seal the packet.
    pub(super) fn validate(&self, limit: usize) -> bool {
        let (mut validation, now) = (lock(&self.validation), Instant::now());
        if validation.record_packet(now)
            && let Err(error) = self.transmit_one(Datagram::probe(&vec![0; limit.saturating_sub(1)]))
        {
            tracing::debug!(%error, "failed to send a path probe");
        }
        validation.is_valid(now)
    }

    pub(super) fn record_confirmation(&self) {
        lock(&self.validation).record_confirmation(Instant::now());
    }

    /// Sends a packet in datagrams of at most `limit` bytes. A small one waits until its sender yields.
    pub(super) fn send(&self, packet: &[u8], limit: usize) -> io::Result<()> {
        let mut bundle = lock(&self.bundle);
        if !bundle.try_push(packet, limit) {
            self.flush(&mut bundle)?;
            if !bundle.try_push(packet, limit) {
                return self.transmit(encode(packet, limit, &self.next_fragment), limit);
            }
        }
        self.bundled.notify_one();
        Ok(())
    }

    /// Sends the small packets that wait, for as long as it is polled.
    pub(super) async fn send_bundles(&self) {
        loop {
            self.bundled.notified().await;
            if let Err(error) = self.flush(&mut lock(&self.bundle)) {
                tracing::debug!(%error, "failed to send a bundle of packets");
            }
        }
    }

    fn flush(&self, bundle: &mut Bundle) -> io::Result<()> {
        let bundle = mem::take(bundle);
        bundle.datagram().map_or(Ok(()), |datagram| self.transmit_one(datagram))
    }

    fn transmit_one(&self, datagram: Datagram<'_>) -> io::Result<()> {
        let length = datagram.length();
        self.transmit([datagram].into_iter(), length)
    }

    /// Seals and sends datagrams, of which all but the last have `limit` bytes. Sealing adds fewer bytes
    /// than QUIC does, so QUIC's limit fits the path.
    fn transmit<'a>(&self, mut datagrams: impl ExactSizeIterator<Item = Datagram<'a>>, limit: usize) -> io::Result<()> {
        let (FastPath { socket, segmentation_offload, .. }, size) = (&*self.path, limit + OVERHEAD);
        let per_send = if *segmentation_offload { socket.max_transmit_segments().min(MAX_SEND / size) } else { 1 };
        let (destination, src_ip) = (self.connection.remote_address(), self.connection.local_ip());
        let (mut sealer, mut buffer) = (lock(&self.sealer), Vec::with_capacity(datagrams.len().min(per_send) * size));
        while datagrams.len() > 0 {
            buffer.clear();
            for datagram in datagrams.by_ref().take(per_send) {
                let sealed = sealer.seal(&mut buffer, |buffer| datagram.write_to(buffer));
                sealed.map_err(|_| io::Error::other("the session's nonces are exhausted"))?;
            }
            let segment_size = (buffer.len() > size).then_some(size);
            socket.try_send(&Transmit { destination, ecn: None, contents: &buffer, segment_size, src_ip })?;
        }
        Ok(())
    }
}

impl fmt::Debug for Outbound {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Outbound").finish_non_exhaustive()
    }
}

/// Exports the keying material for the datagrams of one side (RFC 8446 §7.5).
fn keying_material(connection: &Connection, sender: Side) -> Option<Zeroizing<[u8; MATERIAL_LENGTH]>> {
    let (mut material, context) = (Zeroizing::new([0; MATERIAL_LENGTH]), [u8::from(sender.is_server())]);
    connection.export_keying_material(&mut *material, EXPORTER_LABEL, &context).ok().map(|()| material)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
