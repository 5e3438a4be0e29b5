//! Listening sockets and client connections, with the limits that protect them from slow clients.

mod client_stream;

use std::{
    error::Error,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper::{
    Request, Response, StatusCode, Version,
    body::{Body as _, Incoming},
    header::{CONNECTION, HeaderValue},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use quorate_proto::limits::{
    fair_share::{FairShareLimiter, Permit},
    log_throttle::Throttle,
};
use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::client_stream::ClientStream;
use crate::{
    client::{Client, limiter_key},
    forwarded::is_trusted,
    proxy::Proxy,
    proxy_protocol::{self, HeaderError},
    router::Port,
    tls::Io,
    upstream::configure_socket,
};

/// Maximum size of a request header.
/// Manual: limits/ingress; unit: bytes
const MAX_HEADER: u32 = 64 << 10;
/// Maximum number of fields in an HTTP/1 request header.
/// Manual: limits/ingress
const MAX_HEADER_FIELDS: usize = 500;
/// Maximum number of concurrent requests on an HTTP/2 connection.
/// Manual: limits/ingress
const MAX_STREAMS: u32 = 128;
/// Maximum number of bytes of an HTTP/2 upload that wait for the backend.
const STREAM_WINDOW: u32 = 512 << 10;
/// Time for the PROXY header, and then for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the kernel closes a connection whose client reads nothing.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The period without a request after which a draining server closes an HTTP/1 connection.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const BACKLOG: i32 = 4096;
/// The discard-only prefix `100::/64` (RFC 6666), which contains no client.
const PROXY_KEY_PREFIX: u128 = 0x0100 << 112;

type ConnectionError = Box<dyn Error + Send + Sync>;

/// Listens on a port of all IPv4 addresses, and of all IPv6 addresses if the kernel supports them.
pub(crate) fn bind(port: u16) -> io::Result<TcpListener> {
    let socket = bind_socket(port)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Returns whether another socket listens on a port. The test does not keep a server from binding it meanwhile.
pub(crate) fn is_in_use(port: u16) -> bool {
    bind_socket(port).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn bind_socket(port: u16) -> io::Result<Socket> {
    let (socket, address) = match Socket::new(Domain::IPV6, Type::STREAM, None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (Socket::new(Domain::IPV4, Type::STREAM, None)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
    };
    // Accepted sockets inherit these options.
    configure_socket(&socket)?;
    socket.set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Serves the connections of all ports.
pub(crate) struct Server {
    pub proxy: Proxy,
    /// Tells each client to use a new connection for its next request, and closes quiet connections.
    pub draining: CancellationToken,
    http: Builder<TokioExecutor>,
    connections: FairShareLimiter,
    next_id: AtomicU64,
    idle_timeout: Duration,
    warnings: Throttle,
}

/// A connection that has a permit.
struct Accepted {
    id: u64,
    peer: IpAddr,
    port: Port,
    permit: Permit,
}

/// The state that a connection shares with its requests.
struct Connection {
    server: Arc<Server>,
    client: Arc<Client>,
    /// The protocol, which is known after the first request.
    is_http2: OnceLock<bool>,
    /// A copy of the server's state, which requests can read without a lock.
    is_draining: AtomicBool,
}

impl Server {
    /// Creates a server. It closes a connection that has no complete request for `idle_timeout`.
    pub(crate) fn new(proxy: Proxy, max_connections: usize, idle_timeout: Duration) -> Self {
        let mut http = Builder::new(TokioExecutor::new());
        // As in nginx, a client that closes its sending side has aborted its request. Allowing a
        // half-close would keep the backend working for every client that has left.
        http.http1()
            .max_buf_size(MAX_HEADER as usize)
            .max_headers(MAX_HEADER_FIELDS)
            .preserve_header_case(true)
            .title_case_headers(true);
        // The connection's window covers all streams, so an upload that is not read stalls no other.
        http.http2()
            .max_header_list_size(MAX_HEADER)
            .max_concurrent_streams(MAX_STREAMS)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS);
        Self {
            proxy,
            draining: CancellationToken::new(),
            http,
            connections: FairShareLimiter::new(max_connections),
            next_id: AtomicU64::new(1),
            idle_timeout,
            warnings: Throttle::default(),
        }
    }

    /// Accepts connections until the future is dropped, which loses none.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, port: Port) {
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok((stream, address)) => (stream, address.ip().to_canonical()),
                Err(error) => {
                    if self.may_warn() {
                        tracing::warn!(%error, port = port.number, "failed to accept an Ingress connection");
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let id = self.next_id.fetch_add(1, Relaxed);
            let Some(permit) = self.admit(id, peer) else {
                continue;
            };
            let server = Arc::clone(&self);
            self.proxy.dialer.tasks.spawn(async move {
                if let Err(error) = server.serve(stream, Accepted { id, peer, port, permit }).await {
                    tracing::debug!(%peer, %error, "Ingress connection failed");
                }
            });
        }
    }

    fn may_warn(&self) -> bool {
        self.warnings.allows(self.proxy.dialer.clock.now())
    }

    /// Acquires the permit for a connection. A proxy speaks for many clients, so each of its
    /// connections counts as a client, and only the total limits it.
    fn admit(&self, id: u64, address: IpAddr) -> Option<Permit> {
        let is_proxy = is_trusted(address, &self.proxy.table.load().settings.ingress_trusted_proxies);
        let key = if is_proxy || self.sends_proxy_header(address) {
            IpAddr::V6(Ipv6Addr::from_bits(PROXY_KEY_PREFIX | u128::from(id)))
        } else {
            limiter_key(address)
        };
        let permit = self.connections.try_acquire(key);
        if permit.is_none() && self.may_warn() {
            tracing::warn!(client = %address, "rejected an Ingress connection: connection limit reached");
        }
        permit
    }

    fn sends_proxy_header(&self, peer: IpAddr) -> bool {
        is_trusted(peer, &self.proxy.table.load().settings.ingress_proxy_protocol)
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream, accepted: Accepted) -> Result<(), ConnectionError> {
        let Some(client) = self.identify(&mut stream, accepted).await? else {
            return Ok(());
        };
        let stream: Box<dyn Io> = if client.is_tls {
            let select = |name: Option<&str>| self.proxy.table.load().server_tls(name);
            let (stream, session) = timeout(HANDSHAKE_TIMEOUT, self.proxy.dialer.tls.accept(stream, &select)).await??;
            client.tls.get_or_init(|| session);
            stream
        } else {
            Box::new(stream)
        };
        let connection = Connection {
            server: self,
            client: Arc::new(client),
            is_http2: OnceLock::new(),
            is_draining: AtomicBool::new(false),
        };
        Arc::new(connection).serve(ClientStream::new(stream)).await
    }

    /// Determines the client, from the PROXY header if the peer must send one. Returns `None` if
    /// that client has reached its share of the connections.
    async fn identify(&self, stream: &mut TcpStream, accepted: Accepted) -> Result<Option<Client>, ConnectionError> {
        let Accepted { id, peer, port, permit } = accepted;
        if self.sends_proxy_header(peer) {
            let header = timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read_header(stream)).await?;
            // Health checks close or reset their connections, which deserves no warning.
            if let Err(error @ (HeaderError::Invalid | HeaderError::TooLarge)) = &header
                && self.may_warn()
            {
                tracing::warn!(%peer, %error, "rejected an Ingress connection");
            }
            if let Some(origin) = header? {
                drop(permit);
                let Some(permit) = self.admit(id, origin.address) else { return Ok(None) };
                let mut client = Client::new(origin.address, origin.port, port.is_tls, permit);
                client.has_proxy_header = true;
                return Ok(Some(client));
            }
        }
        Ok(Some(Client::new(peer, port.number, port.is_tls, permit)))
    }
}

impl Connection {
    async fn serve(self: Arc<Self>, stream: ClientStream) -> Result<(), ConnectionError> {
        let shared = Arc::clone(&self);
        let service = service_fn(move |request: Request<Incoming>| {
            let connection = Arc::clone(&shared);
            Box::pin(async move {
                let version = request.version();
                let is_http2 = *connection.is_http2.get_or_init(|| version == Version::HTTP_2);
                let mut response = connection.server.proxy.handle(Arc::clone(&connection.client), request).await;
                // HTTP/1.0 has no chunks, so only a close can end a body of unknown length.
                let needs_close = version == Version::HTTP_10 && response.body().size_hint().exact().is_none();
                if needs_close || !is_http2 && connection.is_draining.load(Relaxed) {
                    announce_close(&mut response, version);
                }
                Ok::<_, !>(response)
            })
        });
        let mut http = pin!(self.server.http.serve_connection_with_upgrades(TokioIo::new(stream), service));
        // The set has a waker of its own, so the wakeups of requests poll no timer and take no lock.
        let mut closable = FuturesUnordered::from_iter([self.until_closable()]);
        tokio::select! {
            biased;
            result = &mut http => return result,
            _ = closable.next() => {}
        }
        http.as_mut().graceful_shutdown();
        tokio::select! {
            result = http => result,
            () = self.until_idle() => Ok(()),
        }
    }

    /// Waits until the connection is idle, or until a draining server can shut it down.
    async fn until_closable(&self) {
        // A child token has its own lock, so connections do not contend when they poll it.
        let draining = self.server.draining.child_token();
        if draining.run_until_cancelled(self.until_idle()).await.is_some() {
            return;
        }
        self.is_draining.store(true, Relaxed);
        // GOAWAY loses no request. HTTP/1 can announce a close only in a response, and an unannounced
        // close would lose a request that is on its way, so an active client gets one more response.
        while self.is_http2.get() != Some(&true) {
            if self.stays_idle_for(QUIET_PERIOD.min(self.server.idle_timeout)).await {
                return;
            }
        }
    }

    async fn until_idle(&self) {
        while !self.stays_idle_for(self.server.idle_timeout).await {}
    }

    /// Returns whether a whole period passes without a request in progress. Sampling needs no timer
    /// per request.
    async fn stays_idle_for(&self, period: Duration) -> bool {
        let finished = self.client.finished.load(Relaxed);
        sleep(period).await;
        self.client.started.load(Relaxed) == finished
    }
}

/// Makes a response the last one of its HTTP/1 connection.
fn announce_close<B>(response: &mut Response<B>, version: Version) {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        // hyper would add `keep-alive` to an HTTP/1.1 response for an HTTP/1.0 client.
        *response.version_mut() = version;
    }
}
