//! HTTPS server for `kubectl`, on the TCP port with the same number as the node's QUIC port.
//!
//! Every member serves it. The API server implements HTTP and translates requests, and the mesh
//! provides TLS. This module admits connections and passes requests to the API, as the QUIC port
//! does.
//!
//! Invariant: a connection counts for its tenant from its first authenticated request on. Until
//! then it is in a pool that evicts to make room, so connections without credentials lock nobody out.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture},
    stream::BoxStream,
};
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use quorate_agent::InputStream;
use quorate_apiserver::{
    BudgetExceeded, BudgetPermit, Caller, Resource, StatusError, TenantBudgets, WriteResult,
    rest::{Backend, Client, Frontend},
};
use quorate_mesh::{Https, HttpsUser};
use quorate_metrics::credentials;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, chain},
    kv::query::ReadConsistency,
    limits::{
        backoff::Backoff,
        connection_pool::{ConnectionPool, Slot},
        fair_share::{FairShareLimiter, Permit},
    },
    random::Random,
    rpc::{Request, Response, streaming::Connect, write::WriteRequest},
};
use quorate_task::{Pass, PassResult, Runner, Task};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::server::{credential, pod_streams::PodStreams};

/// Maximum number of concurrent handshakes per address.
const MAX_HANDSHAKES_PER_ADDRESS: usize = 128;
/// Timeout for one handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of connections that have not sent an authenticated request, including handshakes.
const MAX_UNAUTHENTICATED: usize = 4096;
/// TCP keepalive idle time and probe interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a failed `accept`. Without a free file descriptor it would fail again immediately.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Length of the kernel's listen backlog.
const BACKLOG: u32 = 1024;

/// Binds the port. If that fails, the node continues without HTTPS.
pub(crate) fn bind(listen: SocketAddr) -> Option<TcpListener> {
    match open(listen) {
        Ok(listener) => Some(listener),
        Err(error) => {
            tracing::warn!(
                %listen,
                %error,
                "failed to bind the TCP port, so kubectl cannot use this node; find the port's owner with `ss \
                 -ltnp`, or choose another with --listen"
            );
            None
        }
    }
}

/// Binds with `SO_REUSEPORT`, so that services can use the same port on their own addresses, which
/// are also local to this machine.
pub(crate) fn open(listen: SocketAddr) -> io::Result<TcpListener> {
    let socket = if listen.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if listen.is_ipv6() {
        // The wildcard serves IPv4 too, whatever `net.ipv6.bindv6only` says.
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(listen)?;
    // Set this only after binding. Otherwise another process that has the port with the same option
    // would get half of the connections.
    socket.set_reuseport(true)?;
    socket.listen(BACKLOG)
}

/// The HTTPS server for users.
#[derive(Clone)]
pub(crate) struct HttpsServer {
    https: Https,
    /// The API, and connections to pods.
    pods: PodStreams,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// The connections that have not sent an authenticated request, by address.
    unauthenticated: ConnectionPool<IpAddr>,
    /// The service range. Only its first address is meant for the API.
    services: Ipv4Net,
    frontend: Option<Arc<dyn Frontend>>,
    /// The node whose kubelet API is served instead of the cluster's API.
    kubelet: Option<Arc<str>>,
}

impl HttpsServer {
    pub(crate) fn new(
        https: Https,
        pods: PodStreams,
        services: Ipv4Net,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        let unauthenticated = ConnectionPool::new(MAX_UNAUTHENTICATED);
        Self { https, pods, clock, random, unauthenticated, services, frontend: None, kubelet: None }
    }

    /// Also serves a web application.
    pub(crate) fn with_frontend(self, frontend: Option<Arc<dyn Frontend>>) -> Self {
        Self { frontend, ..self }
    }

    /// Serves only the kubelet API of `node`.
    pub(crate) fn for_kubelet(self, node: &str) -> Self {
        Self { frontend: None, kubelet: Some(node.into()), ..self }
    }

    /// Presents the certificate of another acceptor.
    pub(super) fn with_acceptor(self, https: Https) -> Self {
        Self { https, ..self }
    }

    /// Starts the task that serves the connections of a listener.
    pub(crate) fn spawn(self, name: &'static str, listener: TcpListener, runner: &Runner) {
        let handshakes: FairShareLimiter = FairShareLimiter::per_client(MAX_HANDSHAKES_PER_ADDRESS);
        let (Runner { tracker, shutdown, .. }, services) = (runner.clone(), self.services);
        let admit = move |stream, from: SocketAddr| {
            let Some(handshake) = handshakes.try_acquire(from.ip()) else {
                return tracing::debug!(%from, "rejected connection: handshake limit reached");
            };
            tracker.spawn(self.clone().serve_connection(stream, from, Some(handshake), shutdown.clone()));
        };
        runner.spawn(name, Acceptor { listener, services, admit: Box::new(admit) });
    }

    /// Authenticates and serves one connection. The permit is released after the handshake.
    pub(super) async fn serve_connection(
        self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        from: SocketAddr,
        handshake: Option<Permit>,
        shutdown: CancellationToken,
    ) {
        let address = from.ip().to_canonical();
        let evicted = CancellationToken::new();
        let eviction = evicted.clone();
        let slot = self.unauthenticated.admit(address, move || eviction.cancel());
        let accepted = tokio::select! {
            accepted = timeout(HANDSHAKE_TIMEOUT, self.https.clone().accept(stream)) => accepted,
            () = evicted.cancelled() => return tracing::debug!(%from, "evicted a TLS handshake"),
            () = shutdown.cancelled() => return,
        };
        drop(handshake);
        let (user, stream) = match accepted {
            Ok(Ok(accepted)) => accepted,
            Ok(Err(error)) => return tracing::debug!(%from, error = %chain(&error), "TLS handshake failed"),
            Err(_) => return tracing::debug!(%from, "TLS handshake timed out"),
        };
        if let Some(user) = &user {
            credentials::record_client_certificate(user.not_after(), self.clock.wall());
        }
        let certificate = user.as_ref().map(|user| credential(user.subject.clone()));
        let peer = Client { access: Arc::clone(self.pods.api.access()), certificate, address: Some(address) };
        let counted = Mutex::new(Counted::ForAddress { _slot: slot });
        let requests = ConnectionBackend { pods: self.pods, counted, frontend: self.frontend, kubelet: self.kubelet };
        let expired = OptionFuture::from(user.as_ref().map(HttpsUser::expired));
        tokio::select! {
            () = quorate_apiserver::rest::serve(Box::pin(stream), peer, Arc::new(requests), self.clock, self.random, shutdown) => {}
            () = evicted.cancelled() => tracing::debug!(%from, "evicted an unauthenticated connection"),
            Some(()) = expired => tracing::debug!(%from, "closed connection: client certificate expired or revoked"),
            () = self.https.authority_retired(), if user.is_none() => tracing::debug!(%from, "closed connection: the CA was replaced"),
        }
    }
}

/// Accepts the connections that are meant for the API.
pub(super) struct Acceptor {
    pub(super) listener: TcpListener,
    /// The service range.
    pub(super) services: Ipv4Net,
    pub(super) admit: Box<dyn FnMut(TcpStream, SocketAddr) + Send>,
}

impl Task for Acceptor {
    const RETRY: Backoff = Backoff::fixed(ACCEPT_RETRY_DELAY);

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        pass.serve(self.accept_all()).await
    }
}

impl Acceptor {
    async fn accept_all(&mut self) -> PassResult {
        loop {
            let (stream, from) = self.listener.accept().await?;
            if targets_service(&stream, self.services) {
                // The service uses this port but has no ready pod. A reset is the closest equivalent to
                // a refused connection.
                drop(stream.set_zero_linger());
                continue;
            }
            match prepare(&stream) {
                Ok(()) => (self.admit)(stream, from),
                Err(error) => tracing::debug!(%from, %error, "failed to configure connection"),
            }
        }
    }
}

fn targets_service(stream: &TcpStream, services: Ipv4Net) -> bool {
    let api_service = quorate_objects::identity::api_service_address(services.network());
    let at = stream.local_addr().map(|at| at.ip().to_canonical());
    matches!(at, Ok(IpAddr::V4(address)) if services.contains(&address) && address != *api_service.ip())
}

/// Disables Nagle's algorithm and enables keepalive, which detects a vanished client that has only
/// an idle watch.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL))
}

/// The limit that a connection counts towards.
enum Counted {
    ForAddress { _slot: Slot<IpAddr> },
    ForTenant { _permit: BudgetPermit },
}

/// Handles the requests of one connection.
struct ConnectionBackend {
    pods: PodStreams,
    counted: Mutex<Counted>,
    frontend: Option<Arc<dyn Frontend>>,
    kubelet: Option<Arc<str>>,
}

impl Backend for ConnectionBackend {
    fn api(&self) -> &quorate_apiserver::Api {
        &self.pods.api
    }

    fn frontend(&self) -> Option<&dyn Frontend> {
        self.frontend.as_deref()
    }

    fn kubelet_node(&self) -> Option<&str> {
        self.kubelet.as_deref()
    }

    fn count_connection(&self, budgets: &TenantBudgets) -> Result<(), BudgetExceeded> {
        // A panic cannot leave the value partly replaced.
        let mut counted = self.counted.lock();
        if matches!(*counted, Counted::ForAddress { .. }) {
            *counted = Counted::ForTenant { _permit: budgets.try_acquire(Resource::Connections, 1)? };
        }
        Ok(())
    }

    fn registry(&self) -> Arc<quorate_apiserver::ResourceRegistry> {
        self.pods.api.registry()
    }

    fn refresh_registry(&self, read: ReadConsistency) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.pods.api.refresh_registry(read))
    }

    fn handle(&self, user: &Caller, request: Request) -> BoxStream<'static, Response> {
        self.pods.api.handle(user.clone(), request)
    }

    fn write<'a>(
        &'a self,
        user: &'a Caller,
        write: &'a WriteRequest,
    ) -> BoxFuture<'a, Result<WriteResult, StatusError>> {
        self.pods.api.write(user, write).boxed()
    }

    fn connect(
        &self,
        user: &Caller,
        connect: Connect,
        input: InputStream,
        output: mpsc::Sender<Response>,
    ) -> BoxFuture<'static, ()> {
        let (pods, user) = (self.pods.clone(), user.clone());
        async move { pods.relay(&user, connect, input, output).await }.boxed()
    }
}

#[cfg(test)]
mod tests {

    use quorate_apiserver::Tenant;
    use quorate_host::clock::SystemRandom;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::{
        server::tests::TestServer,
        testing::{SingleNode, within},
    };

    #[tokio::test]
    async fn idle_handshakes_are_limited_per_address() {
        let served = TestServer::start().await;
        let pods = served.alone.node.services.pods.clone();
        let services = "127.213.0.0/16".parse().unwrap();
        let gateway =
            HttpsServer::new(served.mesh.https(), pods, services, served.clock.clone(), Arc::new(SystemRandom));
        let listener = bind(([0, 0, 0, 0], 0).into()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let here = SocketAddr::from(([127, 0, 0, 1], port));
        gateway.spawn("https", listener, &Runner { shutdown: served.alone.shutdown.clone(), ..Runner::default() });

        let mut idle = Vec::new();
        for _ in 0..MAX_HANDSHAKES_PER_ADDRESS {
            idle.push(within(TcpStream::connect(here)).await.unwrap());
        }
        let mut beyond = within(TcpStream::connect(here)).await.unwrap();
        assert_eq!(within(beyond.read(&mut [0])).await.unwrap(), 0, "the excess connection must be closed");
        assert!(idle[0].try_read(&mut [0]).is_err(), "earlier connections must stay open and idle");

        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let stream = within(socket.connect(here)).await.unwrap();
        let mut unauthenticated =
            within(quorate_mesh::connect_probe(stream, "n1".to_owned(), served.clock)).await.unwrap();
        unauthenticated.write_all(b"GET /api/v1/pods HTTP/1.1\r\nHost: n1\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        within(unauthenticated.read_exact(&mut status)).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 401", "a client without credentials must be refused");

        let service = SocketAddr::from(([127, 213, 0, 7], port));
        let reset = within(async { TcpStream::connect(service).await?.read_u8().await }).await.unwrap_err();
        assert_eq!(
            reset.kind(),
            io::ErrorKind::ConnectionReset,
            "a connection to a service without pods must be reset"
        );
    }

    #[tokio::test]
    async fn authenticated_connection_counts_for_its_tenant_instead_of_its_address() {
        let alone = SingleNode::start().await;
        let pods = alone.node.services.pods.clone();
        let pool = ConnectionPool::new(MAX_UNAUTHENTICATED);
        let connect = || {
            let slot = pool.admit(IpAddr::from([10, 0, 0, 1]), || {});
            let counted = Mutex::new(Counted::ForAddress { _slot: slot });
            ConnectionBackend { pods: pods.clone(), counted, frontend: None, kubelet: None }
        };
        let [shop, bank] =
            ["shop", "bank"].map(|name| pods.api.access().budgets().for_tenant(Tenant::Namespace(name.into())));
        let mut held: Vec<_> = std::iter::from_fn(|| shop.try_acquire(Resource::Connections, 1).ok()).collect();
        held.pop();

        let (last, beyond) = (connect(), connect());
        last.count_connection(&shop).unwrap();
        last.count_connection(&shop).unwrap();
        let error = beyond.count_connection(&shop).unwrap_err().to_string();
        assert_eq!(error, "namespace `shop` has used its share of this node's budget of 20480 connections");
        assert_eq!(pool.in_use(), 1, "only the refused connection can be evicted");
        connect().count_connection(&bank).unwrap();
        drop(last);
        beyond.count_connection(&shop).unwrap();
    }

    #[tokio::test]
    async fn bind_returns_none_if_port_is_in_use() {
        for shares in [false, true] {
            let taken = TcpSocket::new_v4().unwrap();
            taken.set_reuseport(shares).unwrap();
            taken.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let taken = taken.listen(1).unwrap();
            assert!(bind(taken.local_addr().unwrap()).is_none(), "{shares}");
        }
    }
}
