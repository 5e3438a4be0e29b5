//! Users over HTTPS, on the TCP port with the number of the node's own: any node answers `kubectl`.
//!
//! `node/gateway` speaks HTTP and asks what was asked for; this file says who may connect, and hands requests to the API as the port does. TLS is
//! the mesh's matter.
//!
//! Invariant: no more handshakes and connections are open than the limits say, in all and from one address, and who has shown no certificate has
//! nothing but a handshake.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use ipnet::Ipv4Net;
use quorate_agent::Inputs;
use quorate_apiserver::{Caller, rest::Backend};
use quorate_mesh::Https;
use quorate_proto::{
    clock::Clock,
    error::chain,
    limits::fair_share::{Place, Places},
    random::Random,
    rpc::{Answer, Request, streaming::Connect},
};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::server::{pod_streams::Pods, watch_limit::Watching};

/// Handshakes at a time.
const HANDSHAKES: usize = 256;
/// How long each may take.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Connections of users.
const CONNECTIONS: usize = 1024;
/// Those of one address. With HTTP/1.1 each watch has one, and there may be fewer watches: some are left to ask with.
const CONNECTIONS_PER_ADDRESS: usize = 256;
/// How long a client may be silent before the kernel asks whether it still is, and how often it asks again.
const SILENCE: Duration = Duration::from_secs(30);
/// How long nothing is accepted after that failed: without a free file descriptor it would fail again at once.
const PAUSE: Duration = Duration::from_millis(100);

/// Connections the kernel holds while they wait to be accepted.
const BACKLOG: u32 = 1024;

/// Opens the port. A node that cannot have it goes on without.
pub(crate) fn bind(listen: SocketAddr) -> Option<TcpListener> {
    match open(listen) {
        Ok(listener) => Some(listener),
        Err(error) => {
            tracing::warn!(
                %listen,
                %error,
                "kubectl cannot ask this node: its TCP port was not opened; `ss -ltnp` shows who has it, --listen chooses another"
            );
            None
        }
    }
}

/// Opens it so that services may have the same port at addresses of their own, which are local to this machine as well.
fn open(listen: SocketAddr) -> io::Result<TcpListener> {
    let socket = if listen.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(listen)?;
    // Not before: somebody else who allows it, too, and has the port already would get half of the connections.
    socket.set_reuseport(true)?;
    socket.listen(BACKLOG)
}

/// Lets users ask over HTTPS.
#[derive(Clone)]
pub(crate) struct Gateway {
    https: Https,
    /// The way to pods, and the API that knows them.
    pods: Pods,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// How much is watched from each address.
    watching: Watching,
    connections: Places,
    /// The addresses of services: nobody asks the node there.
    services: Ipv4Net,
}

impl Gateway {
    pub(crate) fn new(
        https: Https,
        pods: Pods,
        services: Ipv4Net,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        let connections = Places::new(CONNECTIONS).each(CONNECTIONS_PER_ADDRESS);
        Self { https, pods, clock, random, watching: Watching::default(), connections, services }
    }

    /// Serves connections until the token is cancelled.
    pub(crate) async fn serve(self, listener: TcpListener, tasks: TaskTracker, shutdown: CancellationToken) {
        let handshakes = Places::new(HANDSHAKES);
        while let Some(accepted) = shutdown.run_until_cancelled(listener.accept()).await {
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a connection over HTTPS was not accepted");
                    sleep(PAUSE).await;
                    continue;
                }
            };
            if self.is_of_service(&stream) {
                // It has the same port, and no pod is ready. A reset is as near to a refusal as one comes here.
                drop(stream.set_zero_linger());
                continue;
            }
            let Some(handshake) = handshakes.take(from.ip()) else {
                tracing::debug!(%from, "a handshake beyond the limits was refused");
                continue;
            };
            tasks.spawn(self.clone().connection(stream, from, handshake, shutdown.clone()));
        }
    }

    fn is_of_service(&self, stream: &TcpStream) -> bool {
        let at = stream.local_addr().map(|at| at.ip().to_canonical());
        matches!(at, Ok(IpAddr::V4(address)) if self.services.contains(&address))
    }

    /// Serves one connection, if it is a user's.
    async fn connection(self, stream: TcpStream, from: SocketAddr, handshake: Place, shutdown: CancellationToken) {
        if let Err(error) = prepare(&stream) {
            return tracing::debug!(%from, %error, "a connection broke before it was served");
        }
        let accepted = shutdown.run_until_cancelled(timeout(HANDSHAKE, self.https.accept(stream))).await;
        drop(handshake);
        let (user, stream) = match accepted {
            Some(Ok(Ok(accepted))) => accepted,
            Some(Ok(Err(error))) => return tracing::debug!(%from, error = %chain(&error), "nobody was let in"),
            Some(Err(_)) => return tracing::debug!(%from, "a handshake took too long"),
            None => return,
        };
        let Some(_place) = self.connections.take(from.ip()) else {
            return tracing::debug!(%from, user = user.name, "a connection beyond the limits was refused");
        };
        let client = SocketAddr::new(from.ip().to_canonical(), 0);
        let requests = Requests { pods: self.pods, watching: self.watching, client };
        let name = Arc::from(user.name.as_str());
        tokio::select! {
            () = quorate_apiserver::rest::serve(stream, name, Arc::new(requests), self.clock, self.random, shutdown) => {}
            () = user.expired() => tracing::debug!(%from, user = user.name, "a connection ended with its certificate"),
        }
    }
}

/// What is small leaves at once, and a client that vanished is noticed: it may have nothing but a quiet watch.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE).with_interval(SILENCE))
}

/// What is asked over one connection.
struct Requests {
    pods: Pods,
    watching: Watching,
    /// Where it comes from: all connections of an address are one client.
    client: SocketAddr,
}

impl Backend for Requests {
    fn handle(&self, user: &str, request: Request) -> BoxStream<'static, Answer> {
        let counted = match self.watching.begin(Some(self.client), &request) {
            Ok(counted) => counted,
            Err(refusal) => return stream::once(ready(Answer::Refused(refusal))).boxed(),
        };
        let answers = self.pods.api.handle(Caller::User(user.to_owned()), request);
        // A watch counts as long as somebody listens.
        let next = |(mut answers, counted): (BoxStream<'static, Answer>, _)| async move {
            Some((answers.next().await?, (answers, counted)))
        };
        stream::unfold((answers, counted), next).boxed()
    }

    fn connect(
        &self,
        user: &str,
        connect: Connect,
        input: Inputs,
        output: mpsc::Sender<Answer>,
    ) -> BoxFuture<'static, ()> {
        let (pods, user) = (self.pods.clone(), Caller::User(user.to_owned()));
        async move { pods.carry(&user, connect, input, output).await }.boxed()
    }
}

#[cfg(test)]
mod tests {

    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::{
        clock::SystemRandom,
        server::{tests::Served, watch_limit::MAX_WATCHES},
        testing::{Alone, watch, within},
    };

    #[tokio::test]
    async fn whoever_only_knocks_has_so_many_connections_and_keeps_no_other_address_out() {
        let served = Served::start().await;
        let pods = served.alone.node.services.pods.clone();
        let services = "127.213.0.0/16".parse().unwrap();
        let gateway = Gateway::new(served.mesh.https(), pods, services, served.clock.clone(), Arc::new(SystemRandom));
        let listener = bind(([0, 0, 0, 0], 0).into()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let here = SocketAddr::from(([127, 0, 0, 1], port));
        let tasks = TaskTracker::new();
        tasks.spawn(gateway.serve(listener, tasks.clone(), served.alone.shutdown.clone()));

        // Half of all, which leaves as many.
        let mut knocking = Vec::new();
        for _ in 0..HANDSHAKES / 2 {
            knocking.push(within(TcpStream::connect(here)).await.unwrap());
        }
        let mut beyond = within(TcpStream::connect(here)).await.unwrap();
        assert_eq!(within(beyond.read(&mut [0])).await.unwrap(), 0, "it is closed");
        assert!(knocking[0].try_read(&mut [0]).is_err(), "it is open, and has heard nothing");

        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let stream = within(socket.connect(here)).await.unwrap();
        let mut stranger = within(quorate_mesh::unverified(stream, "n1".to_owned(), served.clock)).await.unwrap();
        assert!(within(stranger.read_u8()).await.is_err(), "it has shown no certificate");

        let service = SocketAddr::from(([127, 213, 0, 7], port));
        let reset = within(async { TcpStream::connect(service).await?.read_u8().await }).await.unwrap_err();
        assert_eq!(reset.kind(), io::ErrorKind::ConnectionReset, "whoever looks for a service finds no pod");
    }

    #[tokio::test]
    async fn all_connections_of_an_address_have_so_many_watches_together_while_somebody_listens() {
        let alone = Alone::start().await;
        let (pods, watching) = (alone.node.services.pods.clone(), Watching::default());
        let connection = || {
            let client = ([10, 0, 0, 1], 0).into();
            Requests { pods: pods.clone(), watching: watching.clone(), client }
        };
        let mut watches: Vec<_> = (0..MAX_WATCHES).map(|_| connection().handle("ada", watch())).collect();
        let first = async || within(connection().handle("ada", watch()).next()).await;
        assert!(matches!(first().await, Some(Answer::Refused(_))));
        watches.pop();
        assert!(matches!(first().await, Some(Answer::Table(_))));
    }

    #[tokio::test]
    async fn a_node_goes_on_without_a_port_that_somebody_else_has() {
        for shares in [false, true] {
            let taken = TcpSocket::new_v4().unwrap();
            taken.set_reuseport(shares).unwrap();
            taken.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let taken = taken.listen(1).unwrap();
            assert!(bind(taken.local_addr().unwrap()).is_none(), "{shares}");
        }
    }
}
