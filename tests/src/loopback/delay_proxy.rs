//! A long way to a daemon on loopback: an address that passes datagrams on, there and back, each a while later.
//!
//! Not every kernel has netem. A daemon that advertises this address is reached by no other.
//!
//! Invariant: datagrams keep their order, and many are on their way at once.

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

/// The way; it ends when this is dropped.
pub(super) struct Far {
    pub(super) address: SocketAddr,
    _runtime: Runtime,
}

/// Takes datagrams, each with the socket by which it is to leave and where to.
#[derive(Clone)]
struct Line {
    datagrams: UnboundedSender<(Instant, Arc<UdpSocket>, SocketAddr, Vec<u8>)>,
    takes: Duration,
}

impl Far {
    /// To an address and back takes so long.
    pub(super) fn to(daemon: SocketAddr, round_trip: Duration) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let front = runtime.block_on(bind());
        let address = front.local_addr().unwrap();
        let (datagrams, mut on_their_way) = unbounded_channel();
        runtime.spawn(there(front, daemon, Line { datagrams, takes: round_trip / 2 }));
        runtime.spawn(async move {
            while let Some((due, by, to, bytes)) = on_their_way.recv().await {
                sleep_until(due).await;
                // What cannot be sent is lost, as on any link.
                drop(by.send_to(&bytes, to).await);
            }
        });
        Self { address, _runtime: runtime }
    }
}

impl Line {
    fn send(&self, by: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8]) {
        // Nobody takes it when the way ends.
        drop(self.datagrams.send((Instant::now() + self.takes, Arc::clone(by), to, bytes.to_vec())));
    }
}

async fn bind() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap())
}

/// Passes on what callers send, each by a socket of its own, so that it is known whom an answer is for.
async fn there(front: Arc<UdpSocket>, daemon: SocketAddr, line: Line) {
    let (tasks, mut sockets, mut buffer) = (TaskTracker::new(), BTreeMap::new(), vec![0; 1 << 16]);
    while let Ok((length, caller)) = front.recv_from(&mut buffer).await {
        if let Entry::Vacant(new) = sockets.entry(caller) {
            tasks.spawn(back(Arc::clone(new.insert(bind().await)), Arc::clone(&front), caller, line.clone()));
        }
        line.send(&sockets[&caller], daemon, &buffer[..length]);
    }
}

async fn back(socket: Arc<UdpSocket>, front: Arc<UdpSocket>, caller: SocketAddr, line: Line) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length) = socket.recv(&mut buffer).await {
        line.send(&front, caller, &buffer[..length]);
    }
}
