//! QUIC transport: one mesh connection per node, and one stream per request.
//!
//! Invariant: requests are sent only to nodes of the context's cluster.

use std::sync::Arc;

use async_trait::async_trait;
use quorate_args::ssh_host::SshEndpoint;
use quorate_host::clock::SystemClock;
use quorate_mesh::{Client, ClientError, ReceiveStream, SendStream, UserIdentity, quic::frame::FrameError};
use quorate_proto::{
    clock::{Clock as _, Timestamp},
    codec::cap,
    error::{ApiError, Reason},
    rpc::{Request, login::BearerHeader},
};

use super::{
    CONNECT_FAILED, Connection, Credential, Endpoint, bearer, chain, connection_lost, read_responses,
    relay::{Route, Tunnel},
    request_too_large,
};
use crate::{
    client::{InputSender, ResponseStream},
    config::Context,
};

/// Hint for unreachable nodes.
pub(super) const UNREACHABLE_HINT: &str = "check that the nodes are running. Where UDP is blocked, use --endpoint \
    ssh://USER@HOST. If their addresses have changed, run `quorate context renew` as root on a node, or use \
    --endpoint HOST:PORT";

/// Hint for a node whose certificate has expired by this machine's clock.
pub(super) const EXPIRED_NODE_HINT: &str =
    "check this machine's clock with `date -u`; if it is right, set the node's clock";

/// Hint for a node that considers the user's certificate expired, although this machine does not.
const NODE_AHEAD_HINT: &str = "the certificate is valid by this machine's clock: compare the node's time with \
    `date -u`, and correct the clock that is wrong";

/// Loads the client identity from the context.
///
/// # Errors
/// Fails if there is no context, or its identity is invalid.
pub(super) fn identity(context: Option<&Context>, endpoint: &str) -> Result<Arc<UserIdentity>, ApiError> {
    let Some(context) = context else {
        return Err(ApiError::new(
            Reason::NotFound,
            CONNECT_FAILED,
            format!("connecting to {endpoint} requires a context with credentials"),
        )
        .hint("`quorate context list` shows the contexts; select one with --context NAME"));
    };
    if context.uses_single_sign_on() {
        let because = "a context with a login cannot use both a socket and a node's address";
        return Err(ApiError::new(Reason::BadRequest, CONNECT_FAILED, because).hint("pass only one kind of --endpoint"));
    }
    let invalid = |because: String| {
        ApiError::new(Reason::Invalid, CONNECT_FAILED, format!("invalid `identity` in the context: {because}"))
            .hint("run `quorate context renew` as root on a node to reissue it, or switch with `quorate context use`")
    };
    let identity = UserIdentity::from_pem(&context.identity).map_err(|error| invalid(error.to_string()))?;
    if identity.cluster != context.cluster_id()? {
        return Err(invalid("it was issued by a different cluster".to_owned()));
    }
    Ok(Arc::new(identity))
}

/// A node's QUIC endpoint.
pub(super) struct QuicEndpoint {
    name: String,
    credential: Credential,
    ssh: Option<Route>,
}

impl QuicEndpoint {
    /// `name` is `host:port`, or leads through SSH.
    pub(super) fn new(name: &str, credential: Credential) -> Self {
        Self { name: name.to_owned(), credential, ssh: SshEndpoint::parse(name).map(Route::new) }
    }
}

#[async_trait]
impl Endpoint for QuicEndpoint {
    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self) -> Result<Arc<dyn Connection>, ApiError> {
        let tunnel = match &self.ssh {
            Some(route) => Some(Arc::new(route.open().await?)),
            None => None,
        };
        let address = tunnel.as_ref().map_or_else(|| self.name.clone(), |tunnel| tunnel.address.to_string());
        let connected = match &self.credential {
            Credential::Certificate(identity) => {
                let clock = Arc::new(SystemClock::start());
                let connected = Client::connect(std::slice::from_ref(&address), identity, clock).await;
                connected.map_err(|error| connect_error(&error))
            }
            Credential::Login(login) => bearer::connect(&address, login.trust()).await,
        };
        let client =
            connected.map_err(|error| ApiError { because: error.because.replace(&address, &self.name), ..error })?;
        Ok(Arc::new(QuicConnection { client: Arc::new(client), credential: self.credential.clone(), _tunnel: tunnel }))
    }
}

#[derive(Clone)]
struct QuicConnection {
    client: Arc<Client>,
    credential: Credential,
    _tunnel: Option<Arc<Tunnel>>,
}

impl QuicConnection {
    /// Converts a stream error. A rejected certificate surfaces only after a request has been sent.
    fn stream_error(&self, error: &dyn std::error::Error) -> ApiError {
        match (&self.credential, self.client.close_error()) {
            (Credential::Certificate(identity), Some(closed @ ClientError::Rejected { .. })) => {
                let error = connect_error(&closed);
                let (not_after, here) = (identity.credentials.not_after, SystemClock::start().wall());
                let is_skew = |there| clocks_disagree_on_expiry(not_after, here, there);
                if self.client.time_of_rejection().is_some_and(is_skew) { error.hint(NODE_AHEAD_HINT) } else { error }
            }
            _ => connection_lost(error),
        }
    }

    async fn write_request(&self, request: &Request) -> Result<(SendStream, ReceiveStream), ApiError> {
        let header = match &self.credential {
            Credential::Certificate(_) => None,
            Credential::Login(login) => Some(BearerHeader::Request(login.id_token().await?)),
        };
        let mut stream = self.client.open().await.map_err(|error| self.stream_error(&error))?;
        if let Some(header) = header {
            stream.write_frame(&header, cap::CONTROL).await.map_err(|error| self.stream_error(&error))?;
        }
        stream.write_frame(request, cap::API).await.map_err(|error| match error {
            FrameError::Wire(error) => request_too_large(&error),
            error => self.stream_error(&error),
        })?;
        Ok(stream.into_split())
    }
}

/// Returns the response stream, which keeps the connection alive until it is dropped.
fn response_stream(receive: ReceiveStream, connection: QuicConnection) -> ResponseStream {
    read_responses(receive, move |error| connection.stream_error(&error))
}

#[async_trait]
impl Connection for QuicConnection {
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        let (mut send, receive) = self.write_request(request).await?;
        send.finish().map_err(|error| self.stream_error(&error))?;
        Ok(response_stream(receive, self.clone()))
    }

    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError> {
        let (send, receive) = self.write_request(request).await?;
        Ok((InputSender::new(send), response_stream(receive, self.clone())))
    }

    fn is_open(&self) -> bool {
        self.client.close_error().is_none()
    }
}

/// Returns whether a certificate has expired by the node's clock only, and not just by the small
/// difference that any two clocks have.
fn clocks_disagree_on_expiry(not_after: Timestamp, here: Timestamp, there: Timestamp) -> bool {
    here <= not_after && there.as_second().saturating_sub(here.as_second()) > 60
}

/// Converts a connection error. A cluster mismatch or a rejected certificate is permanent, and
/// anything else is transient.
fn connect_error(error: &ClientError) -> ApiError {
    let (reason, hint) = match error {
        ClientError::Rejected { .. } => {
            (Reason::Unauthorized, "if the certificate has expired, run `quorate context renew` as root on a node")
        }
        ClientError::OtherCluster { .. } => (
            Reason::Unauthorized,
            "run `quorate context renew` as root on that node to create a context for its cluster; \
             `quorate context list` shows the contexts",
        ),
        ClientError::ServerCertificateExpired { .. } => (Reason::Unavailable, EXPIRED_NODE_HINT),
        _ => (Reason::Unavailable, UNREACHABLE_HINT),
    };
    ApiError::new(reason, CONNECT_FAILED, describe(error)).hint(hint)
}

/// Returns the cause of a connection error.
pub(super) fn describe(error: &ClientError) -> String {
    match error {
        ClientError::Unreachable { tried } => tried.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "),
        error => chain(error),
    }
}
