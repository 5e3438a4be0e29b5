//! The gRPC client. Each call has a connection of its own, as in the kubelet, so a plugin that
//! restarts needs no reconnection logic. No task is spawned: dropping a call closes its connection,
//! which cancels the call on the server.

use std::{path::PathBuf, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::Fuse,
    stream::{self, BoxStream},
};
use h2::client::{Connection, ResponseFuture};
use http::{Request, StatusCode, header};
use tokio::{net::UnixStream, time::Instant};

use super::{
    CONTENT_TYPE,
    framing::{self, MessageReader},
    socket,
    status::{self, Code, Status, transport_failure},
    timeout as timeout_header,
};

/// A client of the server on one Unix socket.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// Creates a client without connecting.
    #[must_use]
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    /// Returns whether a server listens on the socket, even if its backlog is full.
    pub async fn is_listening(&self) -> bool {
        match socket::connect(&self.socket).await {
            Ok(_) => true,
            Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
        }
    }

    /// Makes a unary call. The server is told the timeout.
    ///
    /// # Errors
    /// Returns the server's status, [`Code::DeadlineExceeded`] after `timeout`, or
    /// [`Code::Unavailable`] if the transport fails.
    pub async fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        method: &str,
        request: &Q,
        timeout: Duration,
    ) -> Result<R, Status> {
        let started = Instant::now();
        // The connection's state is large, and would otherwise be part of every caller's future.
        let exchange = Box::pin(self.exchange(method, framing::encode(request), timeout));
        match tokio::time::timeout(timeout, exchange).await {
            Ok(Ok(message)) => framing::decode(message),
            // Some servers cancel or reset a call at its deadline.
            Ok(Err(Status { code: Code::Cancelled | Code::Unavailable, .. })) if started.elapsed() >= timeout => {
                Err(timed_out(method, timeout))
            }
            Ok(Err(status)) => Err(status),
            Err(_) => Err(timed_out(method, timeout)),
        }
    }

    /// Makes a server-streaming call. `timeout` covers only the connect and the send. The stream ends
    /// after its first error.
    ///
    /// # Errors
    /// Fails if the server is unreachable. The server's own status is an item of the stream.
    pub async fn stream<Q: prost::Message, R: prost::Message + Default + 'static>(
        &self,
        method: &str,
        request: &Q,
        timeout: Duration,
    ) -> Result<BoxStream<'static, Result<R, Status>>, Status> {
        let start = Box::pin(self.start(method, framing::encode(request), None));
        let call = tokio::time::timeout(timeout, start).await.map_err(|_| timed_out(method, timeout))??;
        let messages = stream::try_unfold(call, |mut call| async move {
            let Some(message) = call.read().await? else { return Ok(None) };
            framing::decode::<R>(message).map(|message| Some((message, call)))
        });
        Ok(messages.boxed())
    }

    async fn exchange(&self, method: &str, request: Bytes, timeout: Duration) -> Result<Bytes, Status> {
        let mut call = self.start(method, request, Some(timeout)).await?;
        let message = call.read().await?.ok_or_else(|| Status::new(Code::Internal, "the response has no message"))?;
        // The status follows the message, and may still be a failure.
        match call.read().await? {
            None => Ok(message),
            Some(_) => Err(Status::new(Code::Internal, "the response has more than one message")),
        }
    }

    async fn start(&self, method: &str, request: Bytes, timeout: Option<Duration>) -> Result<Call, Status> {
        let head = request_head(method, timeout)?;
        let stream = socket::connect(&self.socket).await.map_err(|error| {
            Status::new(Code::Unavailable, format!("failed to connect to {}: {error}", self.socket.display()))
        })?;
        let failed = |error: h2::Error| transport_failure(&error);
        let (requests, connection) = h2::client::handshake(stream).await.map_err(failed)?;
        let mut requests = requests.ready().await.map_err(failed)?;
        let (head, mut body) = requests.send_request(head, false).map_err(failed)?;
        body.send_data(framing::frame(&request)?, true).map_err(failed)?;
        let mut connection = Box::new(connection.fuse());
        // This writes the request, even if the caller does not read the response at once.
        if let Some(closed) = (&mut *connection).now_or_never() {
            closed.map_err(failed)?;
        }
        Ok(Call { connection, response: Response { head, messages: None } })
    }
}

fn request_head(method: &str, timeout: Option<Duration>) -> Result<Request<()>, Status> {
    // Servers that are not written in Go reject a socket's path as the authority.
    let mut head = Request::post(format!("http://localhost{method}"))
        .header(header::CONTENT_TYPE, CONTENT_TYPE)
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, concat!("quorate/", env!("CARGO_PKG_VERSION")));
    if let Some(timeout) = timeout {
        head = head.header(timeout_header::HEADER, timeout_header::to_header(timeout));
    }
    head.body(()).map_err(|error| Status::new(Code::Internal, format!("invalid method `{method}`: {error}")))
}

fn timed_out(method: &str, timeout: Duration) -> Status {
    Status::new(Code::DeadlineExceeded, format!("{method} did not respond within {timeout:?}"))
}

/// A call whose request has been sent.
struct Call {
    connection: Box<Fuse<Connection<UnixStream>>>,
    response: Response,
}

impl Call {
    /// Drives the connection until the next message arrives. Returns `None` if the call succeeded.
    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        let mut read = pin!(self.response.read());
        tokio::select! {
            message = &mut read => message,
            // The response may have arrived before the connection closed. If not, it reports the cause.
            _ = &mut *self.connection => read.await,
        }
    }
}

struct Response {
    head: ResponseFuture,
    /// `None` until the head has arrived.
    messages: Option<MessageReader>,
}

impl Response {
    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        let messages = match self.messages.take() {
            Some(messages) => messages,
            None => {
                let (head, body) = (&mut self.head).await.map_err(|error| transport_failure(&error))?.into_parts();
                // A call without messages may have its status in the head, and no trailers.
                if let Some(outcome) = status::from_headers(&head.headers) {
                    return outcome.map(|()| None);
                }
                if head.status != StatusCode::OK {
                    let code =
                        if head.status == StatusCode::NOT_FOUND { Code::Unimplemented } else { Code::Unavailable };
                    return Err(Status::new(code, format!("the server responded with HTTP status {}", head.status)));
                }
                MessageReader::new(body)
            }
        };
        let messages = self.messages.insert(messages);
        if let Some(message) = messages.read().await? {
            return Ok(Some(message));
        }
        let trailers = messages.body.trailers().await.map_err(|error| transport_failure(&error))?;
        match trailers.as_ref().and_then(status::from_headers) {
            Some(outcome) => outcome.map(|()| None),
            None => Err(Status::new(Code::Unavailable, "the response ended without a status")),
        }
    }
}
