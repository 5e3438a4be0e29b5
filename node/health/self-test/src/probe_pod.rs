//! The probe pods: two network namespaces on the pod bridge, without any process.
//!
//! The daemon holds them, so they vanish with it. They stay between attempts, because each new port of the
//! bridge makes the kernel and the network manager write to the log, and because peers connect to the first.

use std::{
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use nix::{
    net::if_::if_nametoindex,
    sched::{CloneFlags, setns, unshare},
};
use quorate_network::{PodNetwork, gateway};
use quorate_runtime::{
    host::{netns::on_own_thread, veth},
    ipam,
};
use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, UdpSocket},
    runtime::Handle,
    time::timeout,
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::{
    echo::{self, Exchange},
    handshake::{self, Answer},
};

/// A datagram is sent this many times, each with [`RESPONSE_TIMEOUT`].
const DATAGRAM_ATTEMPTS: usize = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// No answer to the self-test's query is larger.
const MAX_RESPONSE: usize = 512;

/// A node's two probe pods.
pub(super) struct ProbePods {
    /// The pod that sends, and that peers test.
    pub(super) client: ProbePod,
    pub(super) neighbour: ProbePod,
    _servers: [AbortOnDropHandle<()>; 2],
}

pub(super) struct ProbePod {
    pub(super) address: Ipv4Addr,
    namespace: Arc<File>,
}

impl ProbePods {
    pub(super) async fn create(network: &PodNetwork, mtu: u16) -> io::Result<Self> {
        let [client, neighbour] = ipam::self_test_addresses(network.node_range);
        let client = ProbePod::create(network, mtu, client).await?;
        let neighbour = ProbePod::create(network, mtu, neighbour).await?;
        Ok(Self { _servers: [client.serve_echo().await?, neighbour.serve_echo().await?], client, neighbour })
    }

    /// Returns whether both still have their interfaces, which another program can delete.
    pub(super) async fn are_attached(&self) -> bool {
        let find_interface = || Ok(if_nametoindex(veth::INTERFACE)?);
        self.client.enter(find_interface).await.is_ok() && self.neighbour.enter(find_interface).await.is_ok()
    }
}

impl ProbePod {
    async fn create(network: &PodNetwork, mtu: u16, address: Ipv4Addr) -> io::Result<Self> {
        let namespace = on_own_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let pod = Self { address, namespace: Arc::new(namespace.await?) };
        veth::add_pair(&network.bridge, mtu, &pod.namespace, address).await?;
        let range = network.node_range;
        pod.enter(move || Handle::current().block_on(veth::configure(address, range, gateway(range)))).await?;
        Ok(pod)
    }

    /// Runs `operation` in the pod's network. A socket that it opens stays there.
    async fn enter<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let namespace = Arc::clone(&self.namespace);
        on_own_thread(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            operation()
        })
        .await
    }

    pub(super) async fn handshake(&self, target: SocketAddrV4) -> io::Result<Answer> {
        Ok(handshake::handshake(self.enter(handshake::open_socket).await?, target).await)
    }

    /// Exchanges a packet of this size with another probe pod.
    pub(super) async fn exchange(&self, target: Ipv4Addr, mtu: u16) -> io::Result<Exchange> {
        Ok(echo::exchange(self.enter(handshake::open_socket).await?, SocketAddrV4::new(target, echo::PORT), mtu).await)
    }

    async fn serve_echo(&self) -> io::Result<AbortOnDropHandle<()>> {
        let address = SocketAddrV4::new(self.address, echo::PORT);
        let listener = self.enter(move || std::net::TcpListener::bind(address)).await?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        Ok(AbortOnDropHandle::new(TaskTracker::new().spawn(async move { echo::serve(listener).await })))
    }

    /// Sends a datagram, and returns the beginning of the response if there is one.
    pub(super) async fn query(&self, target: SocketAddrV4, request: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let socket = self.enter(|| Socket::new(Domain::IPV4, Type::DGRAM, None)).await?;
        socket.set_nonblocking(true)?;
        // Without a connection, the socket ignores ICMP errors. They would differ between attempts.
        let socket = UdpSocket::from_std(socket.into())?;
        let mut response = vec![0; MAX_RESPONSE];
        for _ in 0..DATAGRAM_ATTEMPTS {
            socket.send_to(request, target).await?;
            if let Ok(received) = timeout(RESPONSE_TIMEOUT, socket.recv_from(&mut response)).await {
                response.truncate(received?.0);
                return Ok(Some(response));
            }
        }
        Ok(None)
    }
}
