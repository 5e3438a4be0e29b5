//! UDP through a service: a session per client, to the same pod while it lasts.
//!
//! A session ends when nothing was carried for a while, when its pod is no longer behind the service or no longer ready, or when the pod does not
//! listen: the client's next datagram then begins another. A pod that is leaving keeps its sessions, as it keeps its connections. Many clients ask
//! once, each time from another port, and never end anything: where there are as many sessions as there may be, a new one takes the place of one
//! whose client is silent.
//!
//! Invariant: datagrams may be lost, as UDP's may, but are never cut or joined; what waits for a slow pod is bounded.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UdpSocket,
    sync::mpsc,
    time::{Instant, sleep},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use crate::proxy::{
    copy::until_idle,
    dial::{Dialler, Far},
    service_table::Listen,
    tunnel::{Receiver, Sender},
};

/// Bytes of the longest datagram.
const MAX_DATAGRAM: usize = u16::MAX as usize;
/// Datagrams that wait for a session's pod to be connected, or to take them.
const QUEUE: usize = 64;
/// How long a client has been silent at least whose session another one gets: time for an answer, and a bound to how many begin.
const SILENT: Duration = Duration::from_secs(1);
/// How long to leave a socket alone that failed.
const AFTER_FAILURE: Duration = Duration::from_millis(100);

/// Where datagrams come from.
pub(crate) enum Source {
    /// A client, through the socket it shares with others.
    Queue(mpsc::Receiver<Bytes>),
    /// A pod.
    Socket(Arc<UdpSocket>),
    /// Another node.
    Stream(Receiver),
}

/// Where datagrams go.
pub(crate) enum Sink {
    /// To a client, from the service's address.
    Client(Arc<UdpSocket>, SocketAddr),
    /// To a pod.
    Socket(Arc<UdpSocket>),
    /// To another node.
    Stream(Sender),
}

impl Source {
    /// The next datagram; `None` if there will be no more.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        match self {
            Self::Queue(queue) => Ok(queue.recv().await),
            Self::Socket(socket) => receive(socket, UdpSocket::try_recv).await.map(Some),
            Self::Stream(stream) => {
                let mut length = [0; 2];
                if stream.read(&mut length[..1]).await? == 0 {
                    return Ok(None);
                }
                stream.read_exact(&mut length[1..]).await?;
                let mut datagram = vec![0; usize::from(u16::from_be_bytes(length))];
                stream.read_exact(&mut datagram).await?;
                Ok(Some(datagram.into()))
            }
        }
    }
}

impl Sink {
    async fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        match self {
            Self::Client(socket, client) => socket.send_to(datagram, *client).await.map(drop),
            Self::Socket(socket) => socket.send(datagram).await.map(drop),
            Self::Stream(stream) => {
                let length = u16::try_from(datagram.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
                let mut framed = Vec::with_capacity(2 + datagram.len());
                framed.extend(length.to_be_bytes());
                framed.extend(datagram);
                stream.write_all(&framed).await?;
                stream.flush().await
            }
        }
    }

    async fn finish(&mut self) -> io::Result<()> {
        match self {
            Self::Client(..) | Self::Socket(_) => Ok(()),
            Self::Stream(stream) => stream.shutdown().await,
        }
    }
}

/// Receives into a buffer that is not part of the task: most sessions wait most of the time, and are many.
async fn receive<T>(socket: &UdpSocket, take: impl Fn(&UdpSocket, &mut [u8]) -> io::Result<T>) -> io::Result<T::Whole>
where
    T: Received,
{
    loop {
        socket.readable().await?;
        let mut buffer = [0; MAX_DATAGRAM];
        match take(socket, &mut buffer) {
            Ok(received) => return Ok(received.whole(&buffer)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// What a socket says of a datagram, with and without who sent it.
trait Received {
    type Whole;
    fn whole(self, buffer: &[u8]) -> Self::Whole;
}

impl Received for usize {
    type Whole = Bytes;
    fn whole(self, buffer: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&buffer[..self])
    }
}

impl Received for (usize, SocketAddr) {
    type Whole = (Bytes, SocketAddr);
    fn whole(self, buffer: &[u8]) -> Self::Whole {
        (self.0.whole(buffer), self.1)
    }
}

/// Carries datagrams both ways until one side has no more, or breaks, or nothing comes.
pub(crate) async fn relay(near: (Source, Sink), far: (Source, Sink), idle: Duration) -> io::Result<()> {
    let moved = AtomicU64::new(0);
    let ((near_source, near_sink), (far_source, far_sink)) = (near, far);
    tokio::select! {
        ended = one_way(near_source, far_sink, &moved) => ended,
        ended = one_way(far_source, near_sink, &moved) => ended,
        () = until_idle(&moved, idle) => Ok(()),
    }
}

async fn one_way(mut from: Source, mut to: Sink, moved: &AtomicU64) -> io::Result<()> {
    while let Some(datagram) = from.next().await? {
        to.send(&datagram).await?;
        moved.fetch_add(1, Ordering::Relaxed);
    }
    to.finish().await
}

/// A session as its port keeps it; ends when it is dropped.
struct Session {
    queue: mpsc::Sender<Bytes>,
    /// When its client last said something.
    heard: Instant,
    _stop: DropGuard,
}

/// Whose session ends for that of a new client, of all clients and when each was last heard: of the address that has most, the one that is
/// silent longest. An address that has fewer takes it at once, so that nobody keeps others out by beginning many.
fn gives_way(clients: impl Iterator<Item = (SocketAddr, Instant)>, new: IpAddr, now: Instant) -> Option<SocketAddr> {
    let mut each: BTreeMap<IpAddr, (usize, Reverse<Instant>, SocketAddr)> = BTreeMap::new();
    for (client, heard) in clients {
        let (count, longest, silent) = each.entry(client.ip()).or_insert((0, Reverse(heard), client));
        *count += 1;
        if Reverse(heard) > *longest {
            (*longest, *silent) = (Reverse(heard), client);
        }
    }
    let own = each.get(&new).map_or(0, |(count, ..)| *count);
    let (count, Reverse(heard), client) = each.into_values().max()?;
    (count > own + 1 || now.duration_since(heard) >= SILENT).then_some(client)
}

/// Takes datagrams for a service port until the token stops it, and its sessions.
pub(crate) async fn serve(
    dialler: Arc<Dialler>,
    listen: Listen,
    socket: UdpSocket,
    tasks: TaskTracker,
    stop: CancellationToken,
) {
    let socket = Arc::new(socket);
    let most = dialler.config.limits.sessions_per_service;
    let mut sessions: BTreeMap<SocketAddr, Session> = BTreeMap::new();
    while let Some(received) = stop.run_until_cancelled(receive(&socket, UdpSocket::try_recv_from)).await {
        let (datagram, client) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%listen, %error, "a datagram could not be received");
                sleep(AFTER_FAILURE).await;
                continue;
            }
        };
        let now = Instant::now();
        let sent = sessions.get_mut(&client).map(|session| {
            session.heard = now;
            session.queue.try_send(datagram.clone())
        });
        let datagram = match sent {
            // What a full session cannot take is lost, as on any full link.
            Some(Ok(()) | Err(mpsc::error::TrySendError::Full(_))) => continue,
            Some(Err(mpsc::error::TrySendError::Closed(datagram))) => datagram,
            None => datagram,
        };
        sessions.retain(|_, session| !session.queue.is_closed());
        if sessions.len() >= most {
            let clients = sessions.iter().map(|(client, session)| (*client, session.heard));
            let Some(silent) = gives_way(clients, client.ip(), now) else {
                tracing::debug!(%listen, %client, limit = most, "a datagram was dropped: beyond the limit of UDP sessions per service");
                continue;
            };
            sessions.remove(&silent);
        }
        let (queue, queued) = mpsc::channel(QUEUE);
        let ends = stop.child_token();
        if queue.try_send(datagram).is_ok() {
            sessions.insert(client, Session { queue, heard: now, _stop: ends.clone().drop_guard() });
        }
        let session = session(Arc::clone(&dialler), listen, Arc::clone(&socket), client, queued);
        tasks.spawn(async move { ends.run_until_cancelled(session).await });
    }
}

async fn session(
    dialler: Arc<Dialler>,
    listen: Listen,
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    queued: mpsc::Receiver<Bytes>,
) {
    let connected = match dialler.connect(listen, client).await {
        Ok(connected) => connected,
        Err(error) => {
            tracing::debug!(%listen, %client, error = &error as &dyn std::error::Error, "no session");
            return;
        }
    };
    let near = (Source::Queue(queued), Sink::Client(socket, client));
    let far = match connected.far {
        Far::Udp(pod) => {
            let pod = Arc::new(pod);
            (Source::Socket(Arc::clone(&pod)), Sink::Socket(pod))
        }
        Far::Stream(send, receive) => (Source::Stream(receive), Sink::Stream(send)),
        Far::Tcp(_) => return,
    };
    let mut table = dialler.table.clone();
    let ended = tokio::select! {
        ended = relay(near, far, dialler.config.limits.session_idle) => ended,
        _ = table.wait_for(|table| !table.has(&listen, connected.endpoint)) => Ok(()),
    };
    if let Err(error) = ended {
        tracing::debug!(%listen, %client, endpoint = %connected.endpoint, %error, "a session broke");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::config::Limits;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reports_once_a_minute_keeps_its_session() {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let ((_client, asked), (_pod, answered)) = (mpsc::channel(1), mpsc::channel(1));
        let near = (Source::Queue(asked), Sink::Socket(Arc::clone(&socket)));
        let far = (Source::Queue(answered), Sink::Socket(socket));
        let session = relay(near, far, Limits::default().session_idle);
        assert!(tokio::time::timeout(Duration::from_secs(70), session).await.is_err(), "it ended");
    }

    #[test]
    fn a_client_that_has_most_sessions_gives_way_and_nobody_is_cut_off_before_an_answer_could_come() {
        let start = Instant::now();
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let client = |last: u8, port: u16| SocketAddr::from(([10, 214, 1, last], port));
        let clients = [(client(1, 1), at(0)), (client(2, 1), at(20)), (client(2, 2), at(10)), (client(2, 3), at(30))];
        let gives_way = |new: u8, now| super::gives_way(clients.into_iter(), client(new, 9).ip(), at(now));
        assert_eq!(gives_way(3, 40), Some(client(2, 2)), "though another one was silent for longer");
        assert_eq!(gives_way(2, 1009), None, "it has as many as anybody, and may wait for its answers");
        assert_eq!(gives_way(2, 1010), Some(client(2, 2)));
    }
}
