//! In-process test cluster: proxies connected by in-memory tunnels, with real loopback sockets as
//! pods and clients.

use std::{
    io,
    net::{IpAddr, SocketAddr, SocketAddrV4},
    ops::Deref,
    pin::Pin,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use ipnet::Ipv4Net;
use quorate_objects::ports::Protocol;
use quorate_proto::testing::SeededRandom;
use quorate_routing::endpoints::{
    Endpoint, HostPort, LoadBalancer, PodPort, PortEndpoints, Routing, ServiceAddress, ServiceEndpoints,
};
use quorate_task::{Runner, TaskRegistry};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    sync::mpsc,
    time::timeout,
};
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::{
    proxy::{
        Limits, TunnelError,
        listeners::port::BoundPort,
        service_proxy::*,
        tcp::{ProxyTarget, serve},
    },
    service_table::{ServiceConfig, Sources},
};

/// Upper bound for any wait in these tests. Reaching it fails the test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, what).await.expect("timed out")
}

/// Original destinations of redirected connections, by client address. Stands in for the kernel's
/// conntrack table.
static ORIGINAL_DESTINATIONS: Mutex<BTreeMap<SocketAddr, SocketAddrV4>> = Mutex::new(BTreeMap::new());

fn original_destination(stream: &TcpStream) -> io::Result<SocketAddrV4> {
    let destination = ORIGINAL_DESTINATIONS.lock().remove(&stream.peer_addr()?);
    destination.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Counts the warnings that this crate logs.
#[derive(Default)]
pub(crate) struct Warnings(pub(crate) AtomicUsize);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN && metadata.target().starts_with("quorate_network")
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// A proxy with the inputs of its table.
#[derive(Clone)]
pub(crate) struct TestNode {
    proxy: Proxy,
    inputs: Arc<Mutex<crate::Desired>>,
}

impl TestNode {
    pub(crate) fn publish(&self, services: &[ServiceEndpoints], host_ports: Vec<HostPort>) {
        let services = services.iter().cloned().map(Arc::new).collect();
        self.update(|inputs| (inputs.services, inputs.host_ports) = (services, host_ports));
    }

    pub(crate) fn publish_addresses(&self, addresses: Vec<IpAddr>) {
        self.update(|inputs| inputs.addresses = addresses);
    }

    fn update(&self, change: impl FnOnce(&mut crate::Desired)) {
        let mut inputs = self.inputs.lock();
        change(&mut inputs);
        let crate::Desired { addresses, services, host_ports, .. } = &*inputs;
        let sources = Sources { addresses, services, host_ports, zones: &BTreeMap::new() };
        self.proxy.publish(ServiceTable::build(&self.proxy.config().services, &sources));
    }
}

impl Deref for TestNode {
    type Target = Proxy;

    fn deref(&self) -> &Proxy {
        &self.proxy
    }
}

/// The proxies and the tunnels between them. Dropping it shuts them all down.
pub(crate) struct TestCluster {
    nodes: Arc<Mutex<BTreeMap<String, TestNode>>>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
    limits: Limits,
}

impl TestCluster {
    pub(crate) fn new() -> Self {
        Self::with_limits(|_| ())
    }

    pub(crate) fn with_limits(change: impl FnOnce(&mut Limits)) -> Self {
        let mut limits = Limits::default();
        change(&mut limits);
        Self { nodes: Arc::default(), tasks: TaskTracker::new(), shutdown: CancellationToken::new(), limits }
    }

    /// Starts a node that listens on service addresses (127.213.0.0/16).
    pub(crate) fn node(&self, name: &str) -> TestNode {
        self.start(name, [127, 213, 0, 0])
    }

    /// Starts a node that does not listen on service addresses. All nodes share one loopback
    /// interface, so only one can bind them.
    pub(crate) fn remote_node(&self, name: &str) -> TestNode {
        self.start(name, [127, 255, 0, 0])
    }

    fn start(&self, name: &str, services: [u8; 4]) -> TestNode {
        let services = ServiceConfig {
            mode: crate::topology::Mode::Relay,
            node: name.to_owned(),
            service_range: Ipv4Net::new_assert(services.into(), 16),
            dual_stack: quorate_objects::dual_stack::DualStack::default(),
            reserved: vec!["127.213.0.10:53".parse().unwrap()],
        };
        let config = Config { services, limits: self.limits };
        let wire = MemoryTunnel { from: name.to_owned(), nodes: Arc::clone(&self.nodes), tasks: self.tasks.clone() };
        let random = Arc::new(SeededRandom::new(1));
        let proxy = Proxy::start(
            config,
            Arc::new(wire),
            random,
            &Runner::new(&self.tasks, &TaskRegistry::default(), &self.shutdown),
        );
        let node = TestNode { proxy, inputs: Arc::default() };
        self.nodes.lock().insert(name.to_owned(), node.clone());
        node
    }

    pub(crate) fn publish(&self, services: &[ServiceEndpoints]) {
        for node in self.nodes.lock().values() {
            node.publish(services, Vec::new());
        }
    }

    /// Publishes these pods to every node. The first node has the pod CIDR 127.214.1.0/24, the
    /// second 127.214.2.0/24.
    pub(crate) fn publish_pods(&self, pods: &[SocketAddrV4]) {
        let nodes = self.nodes.lock();
        let part = |number: u8| Ipv4Net::new_assert([127, 214, number, 0].into(), 24);
        let parts: Vec<_> = nodes.keys().zip(1..).map(|(name, number)| (name.clone(), part(number))).collect();
        for (node, (_, part)) in nodes.values().zip(&parts) {
            let local = pods.iter().map(|pod| *pod.ip()).filter(|pod| part.contains(pod)).collect();
            node.publish_pods(PodAddresses { nodes: parts.clone(), local, policies: Arc::default() });
        }
    }

    /// Starts a node's redirect listener and returns its address.
    pub(crate) fn start_redirect_listener(&self, node: &Proxy) -> SocketAddrV4 {
        let any = ListenAddr { protocol: Protocol::Tcp, address: "127.0.0.1:0".parse().unwrap() };
        let port = Arc::new(BoundPort::bind(any, false).unwrap());
        port.open().unwrap();
        let address = port.address().unwrap();
        let (dialler, listen) = (Arc::clone(&node.inner.dialler), ListenAddr { address: address.into(), ..any });
        let (tasks, stop) = (self.tasks.clone(), self.shutdown.clone());
        self.tasks.spawn(serve(
            dialler,
            listen,
            ProxyTarget::OriginalDestination(original_destination),
            port,
            tasks,
            stop.clone(),
            stop,
        ));
        address
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

struct MemoryTunnel {
    from: String,
    nodes: Arc<Mutex<BTreeMap<String, TestNode>>>,
    tasks: TaskTracker,
}

#[async_trait]
impl Tunnel for MemoryTunnel {
    async fn open(&self, node: &str) -> Result<(Sender, Receiver), TunnelError> {
        let unknown = || TunnelError { node: node.to_owned(), source: "there is no such node".into() };
        let to = self.nodes.lock().get(node).cloned().ok_or_else(unknown)?;
        let ((near_send, far_receive), (far_send, near_receive)) = (pipe(), pipe());
        let from = self.from.clone();
        // The stream itself conveys the result to the dialling side.
        self.tasks.spawn(async move { to.accept(&from, far_send, far_receive).await.ok() });
        Ok((near_send, near_receive))
    }
}

/// Creates one direction of a stream that can be reset like a QUIC stream.
pub(crate) fn pipe() -> (Sender, Receiver) {
    let (write, read) = duplex(16 << 10);
    let reset = Arc::new(AtomicBool::new(false));
    (
        Box::new(PipeWriter { inner: write, reset: Arc::clone(&reset), ended: false }),
        Box::new(PipeReader { inner: read, reset }),
    )
}

struct PipeWriter {
    inner: DuplexStream,
    reset: Arc<AtomicBool>,
    ended: bool,
}

struct PipeReader {
    inner: DuplexStream,
    reset: Arc<AtomicBool>,
}

impl Drop for PipeWriter {
    fn drop(&mut self) {
        self.reset.store(!self.ended, Ordering::SeqCst);
    }
}

impl AsyncWrite for PipeWriter {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ended = true;
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

impl AsyncRead for PipeReader {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A reset discards unread data.
        if self.reset.load(Ordering::SeqCst) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.inner).poll_read(context, into)
    }
}

/// Builds the endpoint of a pod.
pub(crate) fn endpoint(node: &str, address: SocketAddrV4, ready: bool) -> PodPort {
    let (pod, node) = (address.to_string(), node.to_owned());
    let endpoint = Endpoint {
        pod,
        address: *address.ip(),
        ipv6: None,
        node,
        ready,
        terminating: false,
        serving: ready,
        hostname: None,
    };
    PodPort { endpoint, port: address.port() }
}

/// A service with one port, at `127.213.<test>.1:8080`, and on nodes at port 30080.
pub(crate) fn service(test: u8, protocol: Protocol, endpoints: &[PodPort]) -> ServiceEndpoints {
    ServiceEndpoints {
        namespace: "shop".into(),
        name: "web".into(),
        address: ServiceAddress::Cluster([127, 213, test, 1].into()),
        families: vec![quorate_objects::dual_stack::Family::Ipv4],
        external_ips: Vec::new(),
        refused_external_ports: Vec::new(),
        load_balancer: LoadBalancer::default(),
        ports: vec![PortEndpoints {
            name: None,
            protocol,
            port: 8080,
            node_port: Some(30080),
            on_nodes: false,
            endpoints: endpoints.to_vec(),
        }],
        pods: endpoints.iter().map(|end| end.endpoint.clone()).collect(),
        publish_not_ready: false,
        routing: Routing::default(),
        dns_names: Default::default(),
    }
}

pub(crate) fn address(test: u8) -> SocketAddrV4 {
    SocketAddrV4::new([127, 213, test, 1].into(), 8080)
}

/// Waits until exactly `count` ports are bound.
pub(crate) async fn wait_for_listeners(proxy: &Proxy, count: usize) {
    with_timeout(proxy.health().wait_for(|health| health.bound == count)).await.unwrap();
}

/// Starts a pod that sends its address to each client, reads until EOF, and echoes the data.
pub(crate) async fn echo() -> SocketAddrV4 {
    echo_at([127, 0, 0, 1]).await
}

/// Like [`echo`], on the given address.
pub(crate) async fn echo_at(address: [u8; 4]) -> SocketAddrV4 {
    let listener = TcpListener::bind(SocketAddr::from((address, 0))).await.unwrap();
    let SocketAddr::V4(at) = listener.local_addr().unwrap() else { panic!() };
    spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            spawn(async move {
                stream.write_all(format!("{at}\n").as_bytes()).await?;
                let mut received = Vec::new();
                stream.read_to_end(&mut received).await?;
                stream.write_all(&received).await?;
                stream.shutdown().await
            });
        }
        Ok(())
    });
    at
}

/// Starts a pod that hands its accepted connections to the test.
pub(crate) async fn pod() -> (SocketAddrV4, mpsc::UnboundedReceiver<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(at) = listener.local_addr().unwrap() else { panic!() };
    let (accepted, connections) = mpsc::unbounded_channel();
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if accepted.send(stream).is_err() {
                break;
            }
        }
        Ok(())
    });
    (at, connections)
}

/// Starts a pod that responds to each datagram with its own address and the payload.
pub(crate) async fn udp_echo() -> SocketAddrV4 {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(at) = socket.local_addr().unwrap() else { panic!() };
    spawn(async move {
        let mut buffer = vec![0; 65536];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await?;
            let response = [format!("{at} ").as_bytes(), &buffer[..length]].concat();
            socket.send_to(&response, from).await?;
        }
    });
    at
}

/// Returns an address that has no listener.
pub(crate) async fn unused_address() -> SocketAddrV4 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(at) = listener.local_addr().unwrap() else { panic!() };
    at
}

/// Spawns a pod's task, which ends with the test's runtime.
fn spawn(task: impl Future<Output = io::Result<()>> + Send + 'static) {
    TaskTracker::new().spawn(task);
}

/// Connects and reads the pod's greeting, which is its address.
pub(crate) async fn connect_and_greet(to: SocketAddrV4) -> io::Result<(TcpStream, SocketAddrV4)> {
    read_greeting(TcpStream::connect(to).await?).await
}

/// Like [`connect_and_greet`], from the given client address.
pub(crate) async fn connect_from(client: [u8; 4], to: SocketAddrV4) -> io::Result<(TcpStream, SocketAddrV4)> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((client, 0).into())?;
    read_greeting(socket.connect(to.into()).await?).await
}

/// Like [`connect_and_greet`], for a redirected connection to a remote pod.
pub(crate) async fn connect_redirected(
    redirect: SocketAddrV4,
    pod: SocketAddrV4,
) -> io::Result<(TcpStream, SocketAddrV4)> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    ORIGINAL_DESTINATIONS.lock().insert(socket.local_addr()?, pod);
    read_greeting(socket.connect(redirect.into()).await?).await
}

async fn read_greeting(mut stream: TcpStream) -> io::Result<(TcpStream, SocketAddrV4)> {
    let mut line = Vec::new();
    loop {
        match with_timeout(stream.read_u8()).await? {
            b'\n' => break,
            byte => line.push(byte),
        }
    }
    Ok((stream, String::from_utf8(line).unwrap().parse().unwrap()))
}

/// Writes the data, half-closes the connection, and returns everything received until EOF.
pub(crate) async fn send_and_receive(stream: &mut TcpStream, what: &[u8]) -> io::Result<Vec<u8>> {
    let mut received = Vec::new();
    let (mut read, mut write) = stream.split();
    let sending = async {
        write.write_all(what).await?;
        write.shutdown().await
    };
    with_timeout(async { tokio::try_join!(sending, read.read_to_end(&mut received)) }).await?;
    Ok(received)
}
