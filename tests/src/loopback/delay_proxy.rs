//! UDP proxy that adds latency in both directions to a daemon on loopback.
//!
//! The proxy is needed because not every kernel has netem. Peers reach a daemon that advertises the
//! proxy's address only through the proxy.
//!
//! Invariant: datagrams are delivered in order, and many can be in flight at once.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use tokio::{
    net::UdpSocket,
    runtime::{Builder, Runtime},
    sync::mpsc::{UnboundedSender, unbounded_channel},
    time::{Instant, sleep_until},
};
use tokio_util::task::TaskTracker;

/// A running proxy. Dropping it stops the proxy.
pub(super) struct DelayProxy {
    pub(super) address: SocketAddr,
    _runtime: Runtime,
}

/// Queue of delayed datagrams, each with its due time, outgoing socket and destination.
#[derive(Clone)]
struct DelayQueue {
    datagrams: UnboundedSender<(Instant, Arc<UdpSocket>, SocketAddr, Vec<u8>)>,
    delay: Duration,
}

impl DelayProxy {
    /// Starts a proxy to `daemon` with the given round-trip time.
    pub(super) fn start(daemon: SocketAddr, round_trip: Duration) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let front = runtime.block_on(bind());
        let address = front.local_addr().unwrap();
        let (datagrams, mut in_flight) = unbounded_channel();
        runtime.spawn(forward_requests(front, daemon, DelayQueue { datagrams, delay: round_trip / 2 }));
        runtime.spawn(async move {
            while let Some((due, via, to, bytes)) = in_flight.recv().await {
                sleep_until(due).await;
                // A datagram that cannot be sent is dropped, as on a real link.
                drop(via.send_to(&bytes, to).await);
            }
        });
        Self { address, _runtime: runtime }
    }
}

impl DelayQueue {
    fn send(&self, via: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8]) {
        // The receiver is closed when the proxy stops.
        drop(self.datagrams.send((Instant::now() + self.delay, Arc::clone(via), to, bytes.to_vec())));
    }
}

async fn bind() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap())
}

/// Forwards datagrams to the daemon. Each caller gets its own socket, so that responses can be
/// routed back.
async fn forward_requests(front: Arc<UdpSocket>, daemon: SocketAddr, queue: DelayQueue) {
    let (tasks, mut sockets, mut buffer) = (TaskTracker::new(), BTreeMap::new(), vec![0; 1 << 16]);
    while let Ok((length, caller)) = front.recv_from(&mut buffer).await {
        if let Entry::Vacant(new) = sockets.entry(caller) {
            tasks.spawn(forward_responses(
                Arc::clone(new.insert(bind().await)),
                Arc::clone(&front),
                caller,
                queue.clone(),
            ));
        }
        queue.send(&sockets[&caller], daemon, &buffer[..length]);
    }
}

async fn forward_responses(socket: Arc<UdpSocket>, front: Arc<UdpSocket>, caller: SocketAddr, queue: DelayQueue) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length) = socket.recv(&mut buffer).await {
        queue.send(&front, caller, &buffer[..length]);
    }
}
