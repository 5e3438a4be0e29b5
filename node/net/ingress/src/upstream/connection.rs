//! An HTTP/1.1 or HTTP/2 connection to an endpoint.
//!
//! Invariant: a connection carries one request at a time, also with HTTP/2, as in nginx. Streams
//! on one connection would share the server's stream limit and both flow-control windows, so one
//! could stall the others. Sharing among the requests of one client is no safer, because a client
//! may be a proxy with many users. The limit on requests in progress bounds the connections.

use std::{io, sync::Arc};

use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_routing::ingress::BackendProtocol;
use tokio_util::task::TaskTracker;

use super::{
    presence::{Presence, Watcher},
    stream::BackendStream,
};
use crate::{body::RequestBody, tls::Io};

/// Maximum size of a response header.
/// Manual: limits/ingress; unit: bytes
///
/// It is also the size of an HTTP/1.1 connection's buffer.
const MAX_HEADER_SIZE: u32 = 128 << 10;
/// Maximum number of fields in an HTTP/1.1 response header.
/// Manual: limits/ingress
///
/// hyper allocates room for all of them for each response.
const MAX_HEADER_FIELDS: usize = 512;
/// Maximum number of bytes that are held for an HTTP/2 stream whose receiver does not read.
const STREAM_WINDOW: u32 = 512 << 10;

/// The reason that a connection produced no response.
pub(super) enum SendError {
    /// The endpoint was removed, and another one can take the request.
    Replaced,
    Failed {
        error: hyper::Error,
        /// The request, if no byte of it was sent.
        unsent: Option<Box<Request<RequestBody>>>,
    },
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Sender {
    async fn send(&mut self, request: Request<RequestBody>) -> Result<Response<Incoming>, SendError> {
        let result = match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender) => sender.try_send_request(request).await,
        };
        result.map_err(|mut error| {
            let unsent = error.take_message().map(Box::new);
            SendError::Failed { error: error.into_error(), unsent }
        })
    }
}

/// The handle of a connection. Dropping it closes the connection after its current request.
pub(super) struct Connection {
    sender: Sender,
    watcher: Watcher,
}

impl Connection {
    /// Starts HTTP on a stream, and spawns the task that drives it.
    pub(super) async fn handshake(
        stream: Box<dyn Io>,
        protocol: BackendProtocol,
        presence: &Arc<Presence>,
        tasks: &TaskTracker,
    ) -> io::Result<Self> {
        let stream = TokioIo::new(BackendStream::new(stream, presence.watch()));
        let sender = if protocol.http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.max_header_list_size(MAX_HEADER_SIZE);
            builder.initial_stream_window_size(STREAM_WINDOW).max_send_buf_size(STREAM_WINDOW as usize);
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            tasks.spawn(async move { log_failure(connection.await) });
            Sender::Http2(sender)
        } else {
            let (sender, connection) = http1_builder().handshake(stream).await.map_err(io::Error::other)?;
            tasks.spawn(async move { log_failure(connection.with_upgrades().await) });
            Sender::Http1(sender)
        };
        Ok(Self { sender, watcher: presence.watch() })
    }

    /// Returns whether the connection can take a request now.
    pub(super) fn is_ready(&self) -> bool {
        match &self.sender {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(sender) => sender.is_ready(),
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        match &self.sender {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        }
    }

    /// Waits for the response header. A request that can be retried does not wait for an endpoint
    /// that has been replaced.
    pub(super) async fn send(
        &mut self,
        request: Request<RequestBody>,
        can_retry: bool,
    ) -> Result<Response<Incoming>, SendError> {
        let Self { sender, watcher } = self;
        tokio::select! {
            biased;
            result = sender.send(request) => result,
            () = watcher.replaced(), if can_retry => Err(SendError::Replaced),
        }
    }
}

fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_HEADER_SIZE as usize).max_headers(MAX_HEADER_FIELDS);
    // Old programs compare header names by case.
    builder.preserve_header_case(true).title_case_headers(true);
    // This leniency cannot confuse a client, which gets the header as the proxy writes it anew.
    builder.allow_spaces_after_header_name_in_responses(true);
    builder.allow_obsolete_multiline_headers_in_responses(true);
    builder.ignore_invalid_headers_in_responses(true);
    builder
}

fn log_failure(result: hyper::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "connection to an Ingress backend failed");
    }
}
