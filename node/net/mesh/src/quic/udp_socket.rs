//! A UDP socket for QUIC that avoids spurious wakeups after sends.
//!
//! Linux signals writability after every datagram leaves, even if the send buffer was never full.
//! tokio's socket subscribes to that signal, so each packet costs an extra runtime iteration, and
//! on a real link a wakeup with nothing to do. This socket registers for writability only after a
//! send would block (backpressure). It also skips the final `recv` after a partial batch, because
//! later data triggers a new readiness event.
//!
//! Invariant: no wakeup is lost. Read readiness is cleared as of the moment before the `recv` call,
//! so data that arrives during it still counts.

use std::{
    fmt,
    io::{self, ErrorKind, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use parking_lot::RwLock;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::Handle,
    task::yield_now,
};

use super::steering::{self, Handoff};

/// A UDP socket for QUIC.
#[derive(Debug)]
pub(crate) struct QuicUdpSocket {
    /// `None` once the socket is closed.
    socket: RwLock<Option<AsyncFd<UdpSocket>>>,
    state: UdpSocketState,
    /// Whether a send failed because the send buffer was full.
    full: AtomicBool,
    /// Present if another socket shares the port.
    handoff: Option<Handoff>,
}

impl QuicUdpSocket {
    /// Takes over a socket. Needs a tokio runtime.
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Arc<Self>> {
        Self::with_handoff(socket, None)
    }

    /// Like [`Self::new`], and adds a socket on `runtime` for the port's sealed datagrams if the kernel
    /// can steer them.
    pub(crate) fn with_sealed_socket(
        socket: UdpSocket,
        runtime: &Handle,
    ) -> io::Result<(Arc<Self>, Option<Arc<Self>>)> {
        let sealed = match steering::bind_sealed_socket(&socket) {
            Ok(sealed) => sealed,
            Err(error) => {
                tracing::warn!(%error, "failed to add a socket for pod traffic, which will be slower");
                return Ok((Self::new(socket)?, None));
            }
        };
        let (quic_end, sealed_end) = Handoff::pair();
        let quic = Self::with_handoff(socket, Some(quic_end))?;
        let _entered = runtime.enter();
        Ok((quic, Some(Self::with_handoff(sealed, Some(sealed_end))?)))
    }

    fn with_handoff(socket: UdpSocket, handoff: Option<Handoff>) -> io::Result<Arc<Self>> {
        let state = UdpSocketState::new((&socket).into())?;
        let socket = RwLock::new(Some(register(socket, Interest::READABLE)?));
        Ok(Arc::new(Self { socket, state, full: AtomicBool::new(false), handoff }))
    }

    /// Releases the port. From then on, sends are discarded and nothing is received.
    ///
    /// quinn keeps its reference until every connection has drained and every stream has been
    /// dropped, which has no time limit.
    pub(crate) fn close(&self) {
        self.socket.write().take();
    }
}

/// Registers a socket with the runtime for `interest` only.
#[expect(
    deprecated,
    reason = "the replacement is unsafe because a type could misreport its file descriptor, which the standard \
        library's socket does not"
)]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl AsyncUdpSocket for QuicUdpSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WriteReadiness { datagrams: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(socket) = &*self.socket.read() else { return Ok(()) };
        let sent = self.state.send(socket.get_ref().into(), transmit);
        if sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.full.store(true, Ordering::Relaxed);
        }
        sent
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        found: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(socket) = &*self.socket.read() else { return Poll::Pending };
        if let Some(meta) = self.handoff.as_ref().and_then(|handoff| handoff.try_take(context, &mut buffers[0])) {
            found[0] = meta;
            return Poll::Ready(Ok(1));
        }
        loop {
            let mut readable = ready!(socket.poll_read_ready(context))?;
            match self.state.recv(socket.get_ref().into(), buffers, found) {
                Ok(count) => {
                    // One system call returns at most `BATCH_SIZE` datagrams, regardless of the
                    // number of buffers.
                    if count < buffers.len().min(BATCH_SIZE) {
                        readable.clear_ready();
                    }
                    if let Some(handoff) = &self.handoff {
                        buffers
                            .iter_mut()
                            .zip(&mut found[..count])
                            .for_each(|(bytes, meta)| handoff.pass_on(bytes, meta));
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // The error concerns an earlier send and is reported only once.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.read().as_ref().ok_or(ErrorKind::NotConnected)?.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Polls the socket's writability for one connection.
struct WriteReadiness {
    datagrams: Arc<QuicUdpSocket>,
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl fmt::Debug for WriteReadiness {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("WriteReadiness").finish_non_exhaustive()
    }
}

impl UdpPoller for WriteReadiness {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { datagrams, waiting } = &mut *self;
        if waiting.is_none() && !datagrams.full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        ready!(waiting.get_or_insert_with(|| Box::pin(wait_writable(Arc::clone(datagrams)))).as_mut().poll(context));
        *waiting = None;
        Poll::Ready(Ok(()))
    }
}

/// Waits until the socket is writable again.
async fn wait_writable(datagrams: Arc<QuicUdpSocket>) {
    // Register a duplicate descriptor, which is closed as soon as the socket is writable.
    let duplicate =
        datagrams.socket.read().as_ref().map(|socket| register(socket.get_ref().try_clone()?, Interest::WRITABLE));
    match duplicate {
        Some(Ok(duplicate)) => drop(duplicate.writable().await),
        // The socket is closed, or the process is out of file descriptors. Let the sender retry.
        Some(Err(_)) | None => yield_now().await,
    }
    datagrams.full.store(false, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::testing::with_timeout;

    /// The number of receive buffers, more than one system call can fill.
    const BUFFER_COUNT: usize = BATCH_SIZE + 8;

    /// Returns a QUIC socket and a plain peer socket.
    fn pair() -> (Arc<QuicUdpSocket>, UdpSocket) {
        let bind = || UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        (QuicUdpSocket::new(bind()).unwrap(), bind())
    }

    /// Waits for datagrams and returns the number of bytes received.
    async fn receive(datagrams: &QuicUdpSocket) -> usize {
        let (mut bytes, mut found) = ([[0_u8; 100]; BUFFER_COUNT], [RecvMeta::default(); BUFFER_COUNT]);
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let received = poll_fn(|context| datagrams.poll_recv(context, &mut buffers, &mut found));
        let count = with_timeout(received).await.unwrap();
        found[..count].iter().map(|found| found.len).sum()
    }

    #[tokio::test]
    async fn send_does_not_trigger_writable_event() {
        let (ours, other) = pair();
        // A task that yields resumes after the runtime has polled for I/O events.
        yield_now().await;
        let ready_count = || Handle::current().metrics().io_driver_ready_count();
        let before = ready_count();
        let destination = other.local_addr().unwrap();
        let transmit = Transmit { destination, ecn: None, contents: b"hello", segment_size: None, src_ip: None };
        ours.try_send(&transmit).unwrap();
        yield_now().await;
        assert_eq!(ready_count(), before);
        assert_eq!(other.recv(&mut [0; 100]).unwrap(), 5);
    }

    #[tokio::test]
    async fn receives_everything_and_clears_readiness_when_drained() {
        let (ours, other) = pair();
        let to = ours.local_addr().unwrap();
        for count in [1, 3 * BUFFER_COUNT, BUFFER_COUNT - 1] {
            for _ in 0..count {
                other.send_to(b"hello", to).unwrap();
            }
            let mut received = 0;
            while received < 5 * count {
                received += receive(&ours).await;
            }
        }
        assert!(ours.socket.read().as_ref().unwrap().readable().now_or_never().is_none());
    }

    #[tokio::test]
    async fn blocked_sender_resumes_when_writable() {
        let (ours, _) = pair();
        let mut poller = Arc::clone(&ours).create_io_poller();
        let mut writable = || poll_fn(|context| poller.as_mut().poll_writable(context)).now_or_never().is_some();
        assert!(writable());
        ours.full.store(true, Ordering::Relaxed);
        assert!(!writable());
        with_timeout(poll_fn(|context| poller.as_mut().poll_writable(context))).await.unwrap();
        assert!(!ours.full.load(Ordering::Relaxed));
    }
}
