//! Transport to the local node over its Unix socket, which requires root but no context.
//!
//! Invariant: each connection carries one request.

use std::{io, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use quorate_args::socket_url::{self, DAEMON_SOCKET, SCHEME};
use quorate_mesh::quic::frame::{self, FrameError};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason},
    rpc::Request,
};
use tokio::{io::AsyncRead, net::UnixStream, sync::Mutex};

use super::{CONNECT_FAILED, Connection, Endpoint, connection_lost, read_responses, request_too_large};
use crate::client::{InputSender, ResponseStream};

/// A daemon's Unix socket.
pub(crate) struct UnixEndpoint {
    name: String,
    path: PathBuf,
}

impl UnixEndpoint {
    /// Parses `unix:///path`.
    ///
    /// # Errors
    /// Fails if the URL has another form.
    pub(crate) fn parse(url: &str) -> Result<Self, ApiError> {
        match socket_url::path(url) {
            Some(path) => Ok(Self { name: url.to_owned(), path: path.to_owned() }),
            None => Err(ApiError::new(Reason::BadRequest, CONNECT_FAILED, format!("invalid socket endpoint `{url}`"))
                .hint(format!("use --endpoint {SCHEME}{DAEMON_SOCKET}"))),
        }
    }

    fn connect_error(&self, error: &io::Error) -> ApiError {
        let (reason, hint) = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                (Reason::Forbidden, "the local socket requires root: use sudo quorate ..., or a context")
            }
            _ => (
                Reason::Unavailable,
                "is the daemon running on this machine? Start it with `systemctl start quorate` or `quorate up`",
            ),
        };
        ApiError::new(reason, CONNECT_FAILED, format!("{}: {error}", self.name)).hint(hint)
    }
}

#[async_trait]
impl Endpoint for UnixEndpoint {
    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self) -> Result<Arc<dyn Connection>, ApiError> {
        match UnixStream::connect(&self.path).await {
            Ok(stream) => Ok(Arc::new(UnixConnection(Mutex::new(Some(stream))))),
            Err(error) => Err(self.connect_error(&error)),
        }
    }
}

/// A connection that can carry a single request.
struct UnixConnection(Mutex<Option<UnixStream>>);

impl UnixConnection {
    async fn write_request(&self, request: &Request) -> Result<UnixStream, ApiError> {
        let spent =
            || connection_lost(&io::Error::new(io::ErrorKind::NotConnected, "the connection has already been used"));
        let mut stream = self.0.lock().await.take().ok_or_else(spent)?;
        frame::write(&mut stream, request, cap::API).await.map_err(|error| match error {
            FrameError::Wire(error) => request_too_large(&error),
            error => connection_lost(&error),
        })?;
        Ok(stream)
    }
}

fn response_stream(reader: impl AsyncRead + Send + Unpin + 'static) -> ResponseStream {
    read_responses(reader, |error| connection_lost(&error))
}

#[async_trait]
impl Connection for UnixConnection {
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        Ok(response_stream(self.write_request(request).await?))
    }

    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError> {
        let (reader, writer) = self.write_request(request).await?.into_split();
        Ok((InputSender::new(writer), response_stream(reader)))
    }

    fn is_open(&self) -> bool {
        false
    }
}
