//! The gRPC server. All connections and calls run inside the future of [`serve`].
//!
//! A call's future and its replies are dropped when the client cancels the call or disconnects, and
//! at the client's deadline.

use std::{future::poll_fn, pin::pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream, FuturesUnordered},
};
use h2::{Reason, RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use quorate_http::grpc::{
    CONTENT_TYPE,
    framing::{self, MessageReader},
};
use tokio::{
    net::{UnixListener, UnixStream},
    time::sleep,
};
use tokio_util::{codec::FramedRead, io::StreamReader};

use super::{
    authority::AuthorityFilter,
    message::{MAX_MESSAGE_BYTES, encode},
    status::{self, Code, Status},
    timeout,
};

/// Maximum number of open connections. Further clients wait in the socket's backlog.
const MAX_CONNECTIONS: usize = 128;
const MAX_CALLS_PER_CONNECTION: u32 = 32;
const MAX_HEADER_BYTES: u32 = 64 << 10;

/// Time for a client to start HTTP/2, and to send the request of a call.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failure to accept, which is normally a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The encoded messages of a response. An error ends the call with that status.
pub type Reply = BoxStream<'static, Result<Bytes, Status>>;

/// Returns the response of a unary call.
pub fn reply<M: prost::Message>(message: &M) -> Reply {
    stream::iter([Ok(encode(message))]).boxed()
}

/// The methods of a server.
#[async_trait]
pub trait Service: Send + Sync + 'static {
    /// Handles one call. `method` is its full path, and `request` its encoded message.
    ///
    /// # Errors
    /// The status is sent to the client. An unknown method should be [`Code::Unimplemented`].
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status>;
}

/// Serves until the future is dropped, which ends its connections.
pub async fn serve(listener: UnixListener, service: Arc<dyn Service>) -> ! {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            stream = accept(&listener), if connections.len() < MAX_CONNECTIONS => {
                connections.push(serve_connection(stream, Arc::clone(&service)));
            }
            Some(ended) = connections.next() => log_failure(ended),
        }
    }
}

/// A failure of the transport is the client's to report.
fn log_failure(ended: Result<(), h2::Error>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "lost a gRPC client");
    }
}

async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "failed to accept a gRPC connection"),
        }
        sleep(ACCEPT_RETRY_DELAY).await;
    }
}

async fn serve_connection(stream: UnixStream, service: Arc<dyn Service>) -> Result<(), h2::Error> {
    let (reader, writer) = stream.into_split();
    let reader = StreamReader::new(FramedRead::new(reader, AuthorityFilter::default()));
    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(MAX_CALLS_PER_CONNECTION)
        .max_header_list_size(MAX_HEADER_BYTES)
        .handshake::<_, Bytes>(tokio::io::join(reader, writer));
    let mut connection =
        tokio::time::timeout(READ_TIMEOUT, handshake).await.map_err(|_| Reason::SETTINGS_TIMEOUT)??;
    let mut calls = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = connection.accept() => {
                let Some((request, respond)) = accepted.transpose()? else { return Ok(()) };
                calls.push(serve_call(request, respond, Arc::clone(&service)));
            }
            Some(ended) = calls.next() => log_failure(ended),
        }
    }
}

async fn serve_call(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    service: Arc<dyn Service>,
) -> Result<(), h2::Error> {
    let limit = request.headers().get(timeout::HEADER).and_then(|value| timeout::from_header(value.as_bytes()));
    let mut deadline = pin!(sleep(limit.unwrap_or(Duration::MAX)));
    let expired = || Status::new(Code::DeadlineExceeded, "the call did not finish before the client's deadline");
    let started = tokio::select! {
        started = dispatch(request, service) => started,
        () = &mut deadline => Err(expired()),
        reset = poll_fn(|context| respond.poll_reset(context)) => return reset.map(drop),
    };
    let mut replies = match started {
        Ok(replies) => replies,
        // A "trailers-only" response.
        Err(failure) => {
            return respond.send_response(response_head(status::to_headers(Some(&failure))), true).map(drop);
        }
    };
    let mut sender = respond.send_response(response_head(HeaderMap::new()), false)?;
    let failure = loop {
        let next = tokio::select! {
            next = replies.next() => next,
            () = &mut deadline => Some(Err(expired())),
            reset = poll_fn(|context| sender.poll_reset(context)) => return reset.map(drop),
        };
        let Some(message) = next else { break None };
        match message.and_then(|message| framing::frame(&message).map_err(Status::from)) {
            Ok(framed) => send(&mut sender, framed).await?,
            Err(failure) => break Some(failure),
        }
    };
    sender.send_trailers(status::to_headers(failure.as_ref()))
}

async fn dispatch(request: Request<RecvStream>, service: Arc<dyn Service>) -> Result<Reply, Status> {
    let method = request.uri().path().to_owned();
    let read = tokio::time::timeout(READ_TIMEOUT, read_request(request.into_body())).await;
    let too_slow = || Status::new(Code::DeadlineExceeded, format!("the request took longer than {READ_TIMEOUT:?}"));
    let message = read.map_err(|_| too_slow())??;
    service.call(&method, message).await
}

async fn read_request(body: RecvStream) -> Result<Bytes, Status> {
    let mut messages = MessageReader::new(body, MAX_MESSAGE_BYTES);
    let unsupported = || Status::new(Code::Unimplemented, "a request must have exactly one message");
    let message = messages.read().await?.ok_or_else(unsupported)?;
    match messages.read().await? {
        None => Ok(message),
        Some(_) => Err(unsupported()),
    }
}

fn response_head(mut headers: HeaderMap) -> Response<()> {
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    let mut head = Response::new(());
    *head.headers_mut() = headers;
    head
}

/// Sends no faster than the client reads, because `h2` would buffer without a limit.
async fn send(sender: &mut SendStream<Bytes>, mut data: Bytes) -> Result<(), h2::Error> {
    while !data.is_empty() {
        sender.reserve_capacity(data.len());
        let allowed = sender.capacity().min(data.len());
        if allowed > 0 {
            sender.send_data(data.split_to(allowed), false)?;
        } else {
            poll_fn(|context| sender.poll_capacity(context)).await.ok_or(Reason::CANCEL)??;
        }
    }
    Ok(())
}
