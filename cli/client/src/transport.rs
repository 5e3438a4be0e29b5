//! Client transport with failover and hedged requests.
//!
//! The transport uses the first endpoint that accepts a connection. A node that has lost power
//! looks like a slow one, so after [`HEDGE_DELAY`] the request is also sent to another node, and
//! the first response wins. Writes are idempotent, because they carry a request ID.
//!
//! Invariant: one call sends the identical request to each node at most once.

pub mod bearer;
mod quic;
pub mod relay;
pub(crate) mod unix;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, FuturesUnordered},
};
use parking_lot::Mutex as ValueMutex;
use quorate_args::{socket_url, ssh_host};
use quorate_host::clock::SystemRandom;
use quorate_mesh::{
    ClusterTrust, UserIdentity,
    quic::frame::{self, FrameError},
};
use quorate_proto::{
    codec::{WireError, cap},
    error::{ApiError, Reason, chain},
    rpc::{Request, Response, login::BearerToken},
};
use tokio::{
    io::AsyncRead,
    sync::Mutex,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    client::{Client, InputSender, ResponseStream, Transport, is_retryable, response_lost},
    config::Context,
    error::VERSION_SKEW_HINT,
    volumes,
};

/// The summary with which a node rejects a request that it cannot decode. No [`Reason`] is specific to that.
const UNDECODABLE_REQUEST: &str = "failed to decode the request";

/// Delay before the next endpoint is dialled in parallel.
const DIAL_STAGGER: Duration = Duration::from_millis(150);

/// Time without a response after which the request is also sent to another node.
const HEDGE_DELAY: Duration = Duration::from_millis(1500);

/// The same for a request that opens a backup repository. It takes seconds on a healthy node, and
/// each further node would run restic again.
const REPOSITORY_HEDGE_DELAY: Duration = Duration::from_secs(60);

/// Time allowed for reaching any node. It covers the slowest handshake of a busy node, plus one
/// retry.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// The same if an endpoint needs a login with SSH first.
const SSH_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before all endpoints are dialled again.
const REDIAL_DELAY: Duration = Duration::from_millis(250);

/// The summary line of connection errors.
const CONNECT_FAILED: &str = "failed to connect to the cluster";

/// A node address that can be dialled.
#[async_trait]
pub(crate) trait Endpoint: Send + Sync {
    /// Returns the endpoint's display name.
    fn name(&self) -> &str;

    /// Connects to the node.
    ///
    /// # Errors
    /// `Unavailable` is transient. Any other reason is permanent.
    async fn connect(&self) -> Result<Arc<dyn Connection>, ApiError>;
}

/// A connection to one node.
#[async_trait]
pub(crate) trait Connection: Send + Sync {
    /// Sends a request.
    ///
    /// # Errors
    /// Returns `Timeout`, here or in the stream, if the connection is lost. Any other reason is
    /// permanent.
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError>;

    /// Sends a request and keeps the sending half open for input.
    ///
    /// # Errors
    /// See [`Self::send`].
    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError>;

    /// Returns whether the connection can carry another request.
    fn is_open(&self) -> bool;
}

/// The way in which a user authenticates over the network.
#[derive(Clone)]
pub enum Credential {
    /// With a client certificate, once per connection.
    Certificate(Arc<UserIdentity>),
    /// With an ID token, on each request.
    Login(Arc<dyn TokenSource>),
}

/// A login at the cluster's identity provider.
#[async_trait]
pub trait TokenSource: Send + Sync {
    /// Returns the CAs that identify the cluster's nodes.
    fn trust(&self) -> &ClusterTrust;

    /// Returns the ID token, after renewing it if that is due.
    ///
    /// # Errors
    /// Returns `Unauthorized` if the user must log in.
    async fn id_token(&self) -> Result<BearerToken, ApiError>;
}

/// Creates a client for the given endpoints. Network endpoints need a context for the client
/// identity.
///
/// # Errors
/// Fails if an endpoint is invalid or the context is unusable.
pub fn client(context: Option<&Context>, endpoints: &[String], request_timeout: Duration) -> Result<Client, ApiError> {
    let networked = endpoints.iter().find(|endpoint| !endpoint.starts_with(socket_url::SCHEME));
    let identity = networked.map(|endpoint| quic::identity(context, endpoint)).transpose()?;
    client_with(identity.map(Credential::Certificate), endpoints, request_timeout)
}

/// Creates a client that uses `credential` for its network endpoints.
///
/// # Errors
/// Fails if an endpoint is invalid.
pub fn client_with(
    credential: Option<Credential>,
    endpoints: &[String],
    request_timeout: Duration,
) -> Result<Client, ApiError> {
    let more: EndpointFactory = match credential {
        Some(credential) => {
            Box::new(move |endpoint| Some(Arc::new(quic::QuicEndpoint::new(endpoint, credential.clone()))))
        }
        None => Box::new(|_| None), // Without a credential, network endpoints are unusable.
    };
    let mut nodes: Vec<Arc<dyn Endpoint>> = Vec::new();
    for endpoint in endpoints {
        if endpoint.starts_with(socket_url::SCHEME) {
            nodes.push(Arc::new(unix::UnixEndpoint::parse(endpoint)?));
        } else {
            nodes.extend(more(endpoint));
        }
    }
    // Stay below the request timeout, so that the user sees the connection error instead of a
    // generic timeout.
    let uses_ssh = endpoints.iter().any(|endpoint| endpoint.starts_with(ssh_host::SCHEME));
    let connect_timeout = if uses_ssh { SSH_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT }.min(request_timeout * 9 / 10);
    Ok(Client::new(
        Arc::new(FailoverTransport::new(nodes, more, connect_timeout)),
        Arc::new(SystemRandom),
        request_timeout,
    ))
}

/// Creates an endpoint for a discovered address, if the client can use it.
type EndpointFactory = Box<dyn Fn(&str) -> Option<Arc<dyn Endpoint>> + Send + Sync>;

/// A transport that treats all nodes as equivalent and fails over between them.
pub(crate) struct FailoverTransport(Arc<NodePool>);

struct NodePool {
    /// Append-only, so that indices are stable.
    endpoints: ValueMutex<Vec<Arc<dyn Endpoint>>>,
    endpoint_factory: EndpointFactory,
    connect_timeout: Duration,
    preference: ValueMutex<NodePreference>,
    /// Held while connecting to the first node, so that concurrent requests share the connection.
    connecting: Mutex<()>,
}

/// The node to try next.
#[derive(Default)]
struct NodePreference {
    /// The node that responded last.
    node: Option<ConnectedNode>,
    /// The index to dial first if there is no such node.
    first: usize,
}

/// A connected node.
#[derive(Clone)]
struct ConnectedNode {
    index: usize,
    connection: Arc<dyn Connection>,
}

impl FailoverTransport {
    pub(crate) fn new(
        endpoints: Vec<Arc<dyn Endpoint>>,
        endpoint_factory: EndpointFactory,
        connect_timeout: Duration,
    ) -> Self {
        let endpoints = ValueMutex::new(endpoints);
        Self(Arc::new(NodePool {
            endpoints,
            endpoint_factory,
            connect_timeout,
            preference: ValueMutex::default(),
            connecting: Mutex::default(),
        }))
    }
}

#[async_trait]
impl Transport for FailoverTransport {
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        let first = self.0.connect_in_turn().await?;
        // A watch may be idle for a long time, so the wait for the first response happens inside
        // the stream.
        let responses = Arc::clone(&self.0).race(first, request.clone());
        Ok(stream::once(responses).try_flatten().boxed())
    }

    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError> {
        let node = self.0.connect_in_turn().await?;
        node.connection.connect(request).await
    }

    fn add_endpoints(&self, endpoints: &[String]) -> Option<String> {
        let mut known = self.0.endpoints.lock();
        for endpoint in endpoints {
            if known.iter().all(|known| known.name() != endpoint) {
                known.extend((self.0.endpoint_factory)(endpoint));
            }
        }
        let index = self.0.preference.lock().node.as_ref()?.index;
        known.get(index).map(|endpoint| endpoint.name().to_owned())
    }
}

impl NodePool {
    /// Connects for a new request. Requests take turns, so that concurrent ones can share a connection.
    async fn connect_in_turn(&self) -> Result<ConnectedNode, ApiError> {
        let _turn = self.connecting.lock().await;
        self.connect(&[]).await
    }

    /// Sends the request to `first`, hedges to other nodes while there is no response, and returns
    /// the first response stream.
    async fn race(self: Arc<Self>, first: ConnectedNode, request: Request) -> Result<ResponseStream, ApiError> {
        let mut tried = vec![first.index];
        let mut waiting = FuturesUnordered::from_iter([await_first_response(first, &request)]);
        let another = async |tried: Vec<usize>| {
            sleep(hedge_delay(&request)).await;
            self.connect(&tried).await
        };
        let next = another(tried.clone());
        tokio::pin!(next);
        let (mut more, mut lost) = (true, None);
        loop {
            tokio::select! {
                biased;
                Some((node, responses)) = waiting.next() => match responses {
                    Ok(responses) => {
                        self.prefer(node);
                        return Ok(responses);
                    }
                    Err(error) => {
                        self.avoid(&node);
                        // A node whose connection was lost may have applied a write that the others
                        // rejected.
                        if error.reason == Reason::Timeout {
                            lost = Some(error.clone());
                        }
                        if waiting.is_empty() {
                            // A node rejects a valid certificate if its clock is wrong, so ask the others.
                            let is_rejected = error.reason == Reason::Unauthorized && !node.connection.is_open();
                            let other = if is_rejected { Box::pin(self.connect(&tried)).await.ok() } else { None };
                            let Some(other) = other else { return Err(lost.unwrap_or(error)) };
                            tried.push(other.index);
                            waiting.push(await_first_response(other, &request));
                            next.set(another(tried.clone()));
                        }
                    }
                },
                found = &mut next, if more => match found {
                    Ok(node) => {
                        tried.push(node.index);
                        waiting.push(await_first_response(node, &request));
                        next.set(another(tried.clone()));
                    }
                    Err(_) => more = false, // No other node is left, but pending attempts may still succeed.
                },
            }
        }
    }

    /// Connects to a node that is not in `tried`: the last one that responded, or else the first to
    /// accept.
    async fn connect(&self, tried: &[usize]) -> Result<ConnectedNode, ApiError> {
        let (known, first) = {
            let preference = self.preference.lock();
            (preference.node.clone(), preference.first)
        };
        if let Some(node) = known.filter(|node| !tried.contains(&node.index) && node.connection.is_open()) {
            return Ok(node);
        }
        let deadline = Instant::now() + self.connect_timeout;
        let mut last_failures = BTreeMap::new();
        loop {
            let endpoints = self.endpoints.lock().clone();
            let count = endpoints.len();
            let turns = (0..count).map(|turn| (first + turn) % count).filter(|index| !tried.contains(index));
            let order: Vec<_> = turns.filter_map(|index| Some((index, Arc::clone(endpoints.get(index)?)))).collect();
            let failures = match self.dial(&order, deadline, &mut last_failures).await {
                Ok(node) => {
                    self.prefer(node.clone());
                    return Ok(node);
                }
                Err(failures) => failures,
            };
            // A failed login with SSH is not repeated at once.
            let has_only_ssh = order.iter().all(|(_, endpoint)| endpoint.name().starts_with(ssh_host::SCHEME));
            let is_final = has_only_ssh || failures.iter().all(|failure| failure.reason != Reason::Unavailable);
            if is_final || Instant::now() + REDIAL_DELAY >= deadline {
                return Err(merge_errors(failures));
            }
            sleep(REDIAL_DELAY).await;
        }
    }

    /// Dials the endpoints with staggered starts. Waiting for each to fail would cost seconds per
    /// powered-off host.
    ///
    /// `last_failures` has the previous failure of each endpoint, by index. An attempt that the
    /// deadline cuts short says nothing about its endpoint, so it reports that failure instead.
    async fn dial(
        &self,
        order: &[(usize, Arc<dyn Endpoint>)],
        deadline: Instant,
        last_failures: &mut BTreeMap<usize, ApiError>,
    ) -> Result<ConnectedNode, Vec<ApiError>> {
        let mut dials: FuturesUnordered<_> = (0_u32..)
            .zip(order)
            .map(|(turn, (index, endpoint))| async move {
                sleep(DIAL_STAGGER * turn).await;
                (*index, endpoint.name(), timeout_at(deadline, endpoint.connect()).await)
            })
            .collect();
        let mut failures = Vec::new();
        while let Some((index, name, outcome)) = dials.next().await {
            let failure = match outcome {
                Ok(Ok(connection)) => return Ok(ConnectedNode { index, connection }),
                Ok(Err(failure)) => failure,
                Err(_) => last_failures.remove(&index).unwrap_or_else(|| dial_timeout_error(name)),
            };
            last_failures.insert(index, failure.clone());
            failures.push(failure);
        }
        Err(failures)
    }

    fn prefer(&self, node: ConnectedNode) {
        self.preference.lock().node = Some(node);
    }

    /// Moves a node to the back of the order after it lost its connection or its leader.
    fn avoid(&self, node: &ConnectedNode) {
        let mut preference = self.preference.lock();
        if preference.node.as_ref().is_some_and(|known| known.index == node.index) {
            *preference = NodePreference { node: None, first: node.index + 1 };
        }
    }
}

fn hedge_delay(request: &Request) -> Duration {
    match request {
        Request::Volume(request) if volumes::opens_repository(request) => REPOSITORY_HEDGE_DELAY,
        _ => HEDGE_DELAY,
    }
}

/// Sends the request and waits for the first response. A retryable error does not count as a
/// response, because another node may succeed.
async fn await_first_response(
    node: ConnectedNode,
    request: &Request,
) -> (ConnectedNode, Result<ResponseStream, ApiError>) {
    let responses = async {
        let mut responses = node.connection.send(request).await?;
        Ok(match responses.next().await {
            Some(Err(error)) => return Err(error),
            Some(Ok(Response::Error(error))) if is_retryable(&error) => return Err(error),
            Some(Ok(first)) => stream::iter([Ok(first)]).chain(responses).boxed(),
            None => responses,
        })
    }
    .await;
    (node, responses)
}

/// Builds the transient error for an endpoint that did not accept the connection in time.
fn dial_timeout_error(name: &str) -> ApiError {
    let hint = if name.starts_with(ssh_host::SCHEME) {
        "check that the machine is up, and that its node is running"
    } else {
        quic::UNREACHABLE_HINT
    };
    ApiError::new(Reason::Unavailable, CONNECT_FAILED, format!("{name}: no response")).hint(hint)
}

/// Merges the errors of all endpoints. A permanent error determines the reason and the hint.
fn merge_errors(mut failures: Vec<ApiError>) -> ApiError {
    failures.sort_by_key(|failure| failure.reason == Reason::Unavailable);
    let because = failures.iter().map(|failure| failure.because.as_str()).collect::<Vec<_>>().join("; ");
    match failures.into_iter().next() {
        Some(primary) => ApiError { because, ..primary },
        None => ApiError::new(Reason::Unavailable, CONNECT_FAILED, "there are no other endpoints to try"),
    }
}

/// Reads responses until the stream ends. The first failure, which `describe` converts, also ends it.
fn read_responses(
    reader: impl AsyncRead + Send + Unpin + 'static,
    describe: impl FnOnce(FrameError) -> ApiError + Send + 'static,
) -> ResponseStream {
    let responses = stream::unfold(Some((reader, describe)), |state| async {
        let (mut reader, describe) = state?;
        match frame::read::<Response>(&mut reader, cap::API).await {
            Ok(Some(response)) => Some((Ok(explain_version_skew(response)), Some((reader, describe)))),
            Ok(None) => None,
            Err(error) => Some((Err(describe(error)), None)),
        }
    });
    // A node of an older release can end the stream early, and callers may then poll it again.
    responses.fuse().boxed()
}

/// Adds the likely cause and its remedy if the node could not decode the request.
fn explain_version_skew(response: Response) -> Response {
    match response {
        Response::Error(error) if error.reason == Reason::BadRequest && error.what == UNDECODABLE_REQUEST => {
            let because = format!("the node and this client probably have different releases: {}", error.because);
            Response::Error(ApiError { because, ..error }.hint(VERSION_SKEW_HINT))
        }
        response => response,
    }
}

/// Builds the error for a connection that was lost before the last response.
fn connection_lost(error: &dyn std::error::Error) -> ApiError {
    response_lost(chain(error))
}

/// Builds the error for an oversized request. It is permanent, because every node has the same
/// limit.
fn request_too_large(error: &WireError) -> ApiError {
    ApiError::new(Reason::TooLarge, "failed to send the request", error.to_string()).hint("reduce its size or split it")
}

#[cfg(test)]
mod tests;
