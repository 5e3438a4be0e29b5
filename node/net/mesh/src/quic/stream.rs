//! Bidirectional QUIC streams, wrapping quinn's types.
//!
//! Invariant: a stream dropped before `finish` is reset, so the peer never mistakes partial data
//! for a complete message.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use quinn::VarInt;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::SetOnce,
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::{
    alpn::Alpn,
    quic::{
        frame::{self, FrameError},
        transport_config::{self, LinkClass},
    },
};

/// Reset code of a stream that was dropped before it was finished.
const ABANDONED: u32 = 1;

/// Prevents the stream's connection from being closed as unused.
#[derive(Debug)]
struct ConnectionGuard {
    connection: quinn::Connection,
    _in_use: TaskTrackerToken,
}

/// Both directions of a stream.
#[derive(Debug)]
pub struct Stream {
    /// The sending half.
    pub send: SendStream,
    /// The receiving half.
    pub receive: ReceiveStream,
}

impl Stream {
    pub(crate) fn new(
        connection: &quinn::Connection,
        in_use: TaskTrackerToken,
        (send, receive): (quinn::SendStream, quinn::RecvStream),
    ) -> Self {
        let guard = Arc::new(ConnectionGuard { connection: connection.clone(), _in_use: in_use });
        Self {
            send: SendStream { inner: send, ended: false, _guard: Arc::clone(&guard) },
            receive: ReceiveStream { inner: receive, guard, token_user: None },
        }
    }

    /// Sets where [`Self::mark_authenticated`] reports the user.
    pub(crate) fn with_token_user(mut self, token_user: Arc<SetOnce<String>>) -> Self {
        self.receive.token_user = Some(token_user);
        self
    }

    /// Writes one frame of at most `cap` bytes.
    ///
    /// # Errors
    /// See [`frame::write`].
    pub async fn write_frame<T: Serialize + Sync>(&mut self, value: &T, cap: usize) -> Result<(), FrameError> {
        frame::write(&mut self.send, value, cap).await
    }

    /// Reads one frame of at most `cap` bytes. Returns `None` if the peer finished the stream
    /// first.
    ///
    /// # Errors
    /// See [`frame::read`].
    pub async fn read_frame<T: DeserializeOwned>(&mut self, cap: usize) -> Result<Option<T>, FrameError> {
        frame::read(&mut self.receive, cap).await
    }

    /// Signals that no more data will be written.
    ///
    /// # Errors
    /// Fails if the stream is already closed.
    pub fn finish(&mut self) -> io::Result<()> {
        self.send.finish()
    }

    /// Splits the stream into halves that separate tasks can use.
    #[must_use]
    pub fn into_split(self) -> (SendStream, ReceiveStream) {
        (self.send, self.receive)
    }

    /// Gives a connection of [`Alpn::Bearer`] the limits of an authenticated client, after a token of
    /// `user` has been accepted. The connection counts for its first user.
    pub fn mark_authenticated(&self, user: &str) {
        let Some(token_user) = &self.receive.token_user else { return };
        if token_user.set(user.to_owned()).is_err() {
            return; // An earlier stream has raised the limits.
        }
        transport_config::raise_limits(&self.receive.guard.connection, Alpn::Bearer, LinkClass::Lan);
    }

    /// Closes the entire connection with an application error code. DNS over QUIC requires this for
    /// framing errors (RFC 9250 §4.3).
    pub fn close_connection(&self, code: u32) {
        self.receive.guard.connection.close(VarInt::from_u32(code), &[]);
    }
}

/// The sending direction of a stream.
#[derive(Debug)]
pub struct SendStream {
    inner: quinn::SendStream,
    ended: bool,
    _guard: Arc<ConnectionGuard>,
}

impl SendStream {
    /// Signals that no more data will be written. Data already written is still delivered.
    ///
    /// # Errors
    /// Fails if the stream is already closed.
    pub fn finish(&mut self) -> io::Result<()> {
        self.ended = true;
        self.inner.finish().map_err(|error| io::Error::new(io::ErrorKind::BrokenPipe, error))
    }

    /// Aborts the stream. The peer receives an error with `code` instead of the remaining data.
    pub fn reset(&mut self, code: u32) {
        self.ended = true;
        // Fails only if the stream is already closed.
        self.inner.reset(VarInt::from_u32(code)).unwrap_or_default();
    }

    /// Sets the send priority. Higher values are sent first, and the default is 0. Votes and
    /// heartbeats use +10, snapshots and logs −10.
    pub fn set_priority(&self, priority: i32) {
        // Fails only if the stream is already closed.
        self.inner.set_priority(priority).unwrap_or_default();
    }

    /// Waits until the peer stops the stream, has received all of it, or disconnects.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.inner.stopped();
        // An error means that the peer disconnected.
        async move { stopped.await.map(drop).unwrap_or_default() }
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        if !self.ended {
            self.reset(ABANDONED);
        }
    }
}

impl AsyncWrite for SendStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.inner), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.inner), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(if self.ended { Ok(()) } else { self.finish() })
    }
}

/// The receiving direction of a stream. Dropping it before the end sends `STOP_SENDING`.
#[derive(Debug)]
pub struct ReceiveStream {
    inner: quinn::RecvStream,
    guard: Arc<ConnectionGuard>,
    /// The user whose bearer token the connection counts for. `None` unless a client opened the stream.
    token_user: Option<Arc<SetOnce<String>>>,
}

impl Drop for ReceiveStream {
    fn drop(&mut self) {
        // Consume the FIN if it has already arrived. Dropping the stream before that costs a
        // `STOP_SENDING` frame.
        let (mut nothing, mut context) = ([0; 1], Context::from_waker(Waker::noop()));
        // Poll once without waiting, and discard any data.
        drop(AsyncRead::poll_read(Pin::new(&mut self.inner), &mut context, &mut ReadBuf::new(&mut nothing)));
    }
}

impl AsyncRead for ReceiveStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.inner), context, buffer)
    }
}
