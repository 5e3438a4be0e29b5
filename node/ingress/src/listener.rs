//! Listening sockets and client connections, with the limits that protect them from slow clients.

use std::{
    convert::Infallible,
    error::Error,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use quorate_proto::limits::{fair_share::FairShareLimiter, log_throttle::Throttle};
use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    headers::Forwarded,
    proxy::{Client, Proxy, limiter_key},
    router::Port,
    tls::Io,
    upstream::configure_socket,
};

/// Maximum size of a request header in bytes.
const MAX_HEADER: u32 = 64 << 10;
/// Maximum number of concurrent requests on an HTTP/2 connection.
const MAX_STREAMS: u32 = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the kernel closes a connection whose client reads nothing.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const BACKLOG: i32 = 4096;

/// Listens on a port of all IPv4 addresses, and of all IPv6 addresses if the kernel supports them.
pub(crate) fn bind(port: u16) -> io::Result<TcpListener> {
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
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Serves the connections of all ports.
pub(crate) struct Server {
    pub proxy: Proxy,
    /// Closes each connection after its current requests.
    pub draining: CancellationToken,
    http: Builder<TokioExecutor>,
    connections: FairShareLimiter,
    idle_timeout: Duration,
    warnings: Throttle,
}

impl Server {
    /// Creates a server. It closes a connection that has no complete request for `idle_timeout`.
    pub(crate) fn new(proxy: Proxy, max_connections: usize, idle_timeout: Duration) -> Self {
        let mut http = Builder::new(TokioExecutor::new());
        http.http1().max_buf_size(MAX_HEADER as usize);
        http.http2().max_header_list_size(MAX_HEADER).max_concurrent_streams(MAX_STREAMS);
        let (connections, draining) = (FairShareLimiter::new(max_connections), CancellationToken::new());
        Self { proxy, draining, http, connections, idle_timeout, warnings: Throttle::default() }
    }

    /// Accepts connections until the future is dropped.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, port: Port) {
        let may_warn = || self.warnings.allows(self.proxy.dialer.clock.now());
        loop {
            let (stream, address) = match listener.accept().await {
                Ok((stream, address)) => (stream, address.ip().to_canonical()),
                Err(error) => {
                    if may_warn() {
                        tracing::warn!(%error, port = port.number, "failed to accept an Ingress connection");
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(_permit) = self.connections.try_acquire(limiter_key(address)) else {
                if may_warn() {
                    tracing::warn!(client = %address, "rejected an Ingress connection: connection limit reached");
                }
                continue;
            };
            let forwarded = Forwarded::new(address, port.number, port.is_tls);
            let (started, finished) = (AtomicU64::new(0), AtomicU64::new(0));
            let client = Arc::new(Client { address, is_tls: port.is_tls, forwarded, started, finished, _permit });
            let server = Arc::clone(&self);
            self.proxy.dialer.tasks.spawn(async move {
                if let Err(error) = server.serve(stream, client).await {
                    tracing::debug!(client = %address, %error, "Ingress connection failed");
                }
            });
        }
    }

    async fn serve(
        self: &Arc<Self>,
        stream: TcpStream,
        client: Arc<Client>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let stream: Box<dyn Io> = if client.is_tls {
            let select = |name: &str| self.proxy.table.load().certificate(name);
            timeout(HANDSHAKE_TIMEOUT, self.proxy.dialer.tls.accept(stream, &select)).await??
        } else {
            Box::new(stream)
        };
        let (server, requester) = (Arc::clone(self), Arc::clone(&client));
        let service = service_fn(move |request| {
            let (server, client) = (Arc::clone(&server), Arc::clone(&requester));
            Box::pin(async move { Ok::<_, Infallible>(server.proxy.handle(client, request).await) })
        });
        let mut connection = pin!(self.http.serve_connection_with_upgrades(TokioIo::new(stream), service));
        // A child token has its own lock, so connections do not contend when they poll it.
        let draining = self.draining.child_token();
        tokio::select! {
            biased;
            result = &mut connection => return result,
            _ = draining.run_until_cancelled(self.until_idle(&client)) => {}
        }
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            result = connection => result,
            () = self.until_idle(&client) => Ok(()),
        }
    }

    /// Waits for a whole period without a request in progress. Sampling needs no timer per request.
    async fn until_idle(&self, client: &Client) {
        loop {
            let finished = client.finished.load(Relaxed);
            sleep(self.idle_timeout).await;
            if client.started.load(Relaxed) == finished {
                return;
            }
        }
    }
}
