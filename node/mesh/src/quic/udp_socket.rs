//! A UDP socket as QUIC uses it, which wakes nobody for what was sent.
//!
//! Linux tells that there is room each time a datagram has left, also if there always was some. tokio's own socket listens to that, so every
//! packet costs its sender another turn of the runtime, and on a real link an awakening, in which there is nothing to do. Here only those listen
//! who found no room. Nor is the socket asked once more after it gave all that it had: what comes later is told.
//!
//! Invariant: whoever waits is woken. That there is something to receive is forgotten as of the moment before the socket was asked, so that what
//! comes meanwhile still counts.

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

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::yield_now,
};

/// A UDP socket for QUIC.
#[derive(Debug)]
pub(crate) struct Datagrams {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether there was no room when something was to be sent.
    full: AtomicBool,
}

impl Datagrams {
    /// Takes over a socket. Needs a tokio runtime.
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { socket: listen(socket, Interest::READABLE)?, state, full: AtomicBool::new(false) })
    }
}

/// Has the runtime told when a socket is ready for this, and for nothing else.
#[expect(
    deprecated,
    reason = "what replaces it is unsafe, since a type may lie about its file: one of the standard library does not"
)]
fn listen(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl AsyncUdpSocket for Datagrams {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Room { datagrams: self, awaited: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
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
        loop {
            let mut readable = ready!(self.socket.poll_read_ready(context))?;
            match self.state.recv(self.socket.get_ref().into(), buffers, found) {
                Ok(count) => {
                    // The kernel is asked for no more than this at once, however many buffers there are.
                    if count < buffers.len().min(BATCH_SIZE) {
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // It is about something that was sent, and told once.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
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

/// Tells one connection whether there is room to send.
struct Room {
    datagrams: Arc<Datagrams>,
    awaited: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl fmt::Debug for Room {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Room").finish_non_exhaustive()
    }
}

impl UdpPoller for Room {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { datagrams, awaited } = &mut *self;
        if awaited.is_none() && !datagrams.full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        ready!(awaited.get_or_insert_with(|| Box::pin(room(Arc::clone(datagrams)))).as_mut().poll(context));
        *awaited = None;
        Poll::Ready(Ok(()))
    }
}

/// Waits until there is room again.
async fn room(datagrams: Arc<Datagrams>) {
    // The same socket under another number, which is gone as soon as there is room.
    let same = datagrams.socket.get_ref().try_clone().and_then(|socket| listen(socket, Interest::WRITABLE));
    match same {
        Ok(same) => drop(same.writable().await),
        // This process has too many files open: whoever sends looks again in a moment.
        Err(_) => yield_now().await,
    }
    datagrams.full.store(false, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use tokio::runtime::Handle;

    use super::*;
    use crate::testing::within;

    /// There is room for so many datagrams: more than the kernel is asked for at once.
    const AT_ONCE: usize = BATCH_SIZE + 8;

    /// A socket for QUIC, and one of somebody else.
    fn pair() -> (Arc<Datagrams>, UdpSocket) {
        let bind = || UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        (Arc::new(Datagrams::new(bind()).unwrap()), bind())
    }

    /// Waits for datagrams; how many bytes came.
    async fn receive(datagrams: &Datagrams) -> usize {
        let (mut bytes, mut found) = ([[0_u8; 100]; AT_ONCE], [RecvMeta::default(); AT_ONCE]);
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let received = poll_fn(|context| datagrams.poll_recv(context, &mut buffers, &mut found));
        let count = within(received).await.unwrap();
        found[..count].iter().map(|found| found.len).sum()
    }

    #[tokio::test]
    async fn whoever_sends_is_not_told_that_there_is_room_as_ever() {
        let (ours, other) = pair();
        // A task that yields goes on after the runtime has looked at what it was told.
        yield_now().await;
        let told = || Handle::current().metrics().io_driver_ready_count();
        let before = told();
        let destination = other.local_addr().unwrap();
        let transmit = Transmit { destination, ecn: None, contents: b"hello", segment_size: None, src_ip: None };
        ours.try_send(&transmit).unwrap();
        yield_now().await;
        assert_eq!(told(), before);
        assert_eq!(other.recv(&mut [0; 100]).unwrap(), 5);
    }

    #[tokio::test]
    async fn all_that_comes_is_received_and_a_socket_that_gave_all_is_not_asked_again() {
        let (ours, other) = pair();
        let to = ours.local_addr().unwrap();
        for count in [1, 3 * AT_ONCE, AT_ONCE - 1] {
            for _ in 0..count {
                other.send_to(b"hello", to).unwrap();
            }
            let mut received = 0;
            while received < 5 * count {
                received += receive(&ours).await;
            }
        }
        assert!(ours.socket.readable().now_or_never().is_none());
    }

    #[tokio::test]
    async fn whoever_found_no_room_goes_on_when_there_is_some() {
        let (ours, _) = pair();
        let mut room = Arc::clone(&ours).create_io_poller();
        let mut writable = || poll_fn(|context| room.as_mut().poll_writable(context)).now_or_never().is_some();
        assert!(writable());
        ours.full.store(true, Ordering::Relaxed);
        assert!(!writable());
        within(poll_fn(|context| room.as_mut().poll_writable(context))).await.unwrap();
        assert!(!ours.full.load(Ordering::Relaxed));
    }
}
