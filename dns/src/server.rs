//! DNS listeners. For UDP, hickory's server does the I/O and [`Responder`] resolves the queries.
//! TCP is in the `tcp` module.
//!
//! hickory limits a message to 4096 bytes. It does not limit the number of datagrams in progress
//! (cluster names never block, and forwarding has its own limit), or the memory it reserves for the
//! question count that a header claims. It responds to an unparsable message with a bare `FORMERR`,
//! regardless of the sender and even if the message is marked as a response. These cannot be
//! counted, because hickory does not call the handler, but they are harmless. A 12-byte response to
//! at least 12 bytes allows no amplification. The `FORMERR` is itself a parsable response and is
//! dropped, so two such servers cannot form a loop.
//!
//! hickory logs two `info` lines per query under the target `hickory_server`. Filter that target at
//! `warn`, or logging dominates the cost of a query.
//!
//! Invariant: each socket is bound to one address, so a response leaves from the address that was
//! queried. All tasks stop on shutdown.

pub mod doq;
mod tcp;

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use hickory_net::runtime::Time;
use hickory_proto::op::{Header, HeaderCounts, Metadata};
use hickory_server::{
    server::{Request, RequestHandler, ResponseHandler, ResponseInfo, Server},
    zone_handler::MessageResponseBuilder,
};
use quorate_proto::random::Random;
use quorate_task::{Next, Pass, PassResult, Runner, Task};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::Config,
    error::BindError,
    message::{self, HeaderCheck, Transport},
    responder::Responder,
};

/// Size of the kernel receive buffer, which queues queries while the server is busy.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Number of times that a listen address with port 0 is bound again after a port conflict.
const BIND_RETRIES: usize = 16;

/// The UDP and TCP sockets of one listen address.
struct Sockets {
    address: SocketAddr,
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Starts the DNS server, which serves until `shutdown` is cancelled. Cluster names get `SERVFAIL`
/// until the first [`Responder::publish`].
///
/// # Errors
/// Fails if an address cannot be bound.
pub fn start(
    config: Config,
    random: &dyn Random,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> Result<Responder, BindError> {
    let sockets: Vec<Sockets> =
        config.listen.iter().copied().map(|address| bind(address, bind_tcp)).collect::<Result<_, _>>()?;
    let published = config.published.map(|address| bind(address, bind_tcp)).transpose()?;
    let limits = config.limits;
    let runner = Runner::new(tasks, &config.task_registry, shutdown);
    let listening = sockets.iter().map(|socket| socket.address).collect();
    let responder = Responder::new(config, listening, published.as_ref().map(|socket| socket.address), random);
    // Each socket has its own server, so that the exit of any one is detected. Each listener has its own
    // budget, so that outside clients cannot use up the connections of pods.
    let serve = |Sockets { address, udp, tcp }, responder: Responder, [udp_task, tcp_task]: [&'static str; 2]| {
        let mut over_udp = Server::new(Handler(responder.clone()));
        over_udp.register_socket(udp);
        runner.spawn(udp_task, UdpServer { server: over_udp, address });
        let budget = limits.connection_budget();
        runner.spawn(tcp_task, tcp::TcpServer { responder, listener: tcp, budget, runner: runner.clone() });
    };
    for sockets in sockets {
        // The task fails if the node's DNS server has stopped serving UDP, which lasts until you restart the daemon, or
        // cannot accept TCP connections.
        // Manual: problems/tasks
        serve(sockets, responder.clone(), ["dns_udp", "dns_tcp"]);
    }
    if let Some(sockets) = published {
        // The task fails if the DNS server fails in the same way as in `dns_udp` and `dns_tcp`, at its published
        // address.
        // Manual: problems/tasks
        serve(sockets, responder.for_published_address(), ["dns_published_udp", "dns_published_tcp"]);
    }
    Ok(responder)
}

/// Binds UDP and TCP to the same port. For port 0, the kernel chooses a port that is free for UDP,
/// and another one is tried if it is in use for TCP.
fn bind(
    requested: SocketAddr,
    mut bind_tcp: impl FnMut(SocketAddr) -> io::Result<TcpListener>,
) -> Result<Sockets, BindError> {
    let failed = |address, transport| move |source| BindError { address, transport, source };
    let mut retries = if requested.port() == 0 { BIND_RETRIES } else { 0 };
    loop {
        let udp = bind_udp(requested).map_err(failed(requested, "UDP"))?;
        let address = udp.local_addr().map_err(failed(requested, "UDP"))?;
        match bind_tcp(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries > 0 => retries -= 1,
            tcp => return Ok(Sockets { address, udp, tcp: tcp.map_err(failed(address, "TCP"))? }),
        }
    }
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    // The kernel may grant less than requested, which only means that queries are dropped sooner
    // under a flood.
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::from(address))?;
    UdpSocket::from_std(socket.into())
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    const BACKLOG: i32 = 1024;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    // Accepted connections inherit `TCP_NODELAY`, so a response does not wait for the previous one
    // to be acknowledged.
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::from(address))?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

struct UdpServer {
    server: Server<Handler>,
    address: SocketAddr,
}

impl Task for UdpServer {
    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let ended = pass.serve(self.server.block_until_done()).await;
        let cause = ended.err().map(|error| format!(": {error}")).unwrap_or_default();
        pass.failed_permanently(format!("stopped serving DNS over UDP on {}{cause}; restart the daemon", self.address));
        Ok(Next::Done)
    }

    async fn stop(&mut self) {
        if let Err(error) = self.server.shutdown_gracefully().await {
            tracing::debug!(address = %self.address, %error, "DNS server shutdown failed");
        }
    }
}

/// Handles each message that hickory has parsed.
struct Handler(Responder);

#[async_trait]
impl RequestHandler for Handler {
    async fn handle_request<R: ResponseHandler, T: Time>(&self, request: &Request, mut client: R) -> ResponseInfo {
        let sent = match message::check_header(request.as_slice()) {
            HeaderCheck::Ignore => return unsent(request.metadata),
            HeaderCheck::Error(header, code) => {
                let builder = MessageResponseBuilder::from_message_request(request);
                client.send_response(builder.error_msg(&header, code)).await
            }
            HeaderCheck::Query(_) => {
                let response = self.0.respond(request, Transport::Udp).await;
                client.send_response(response.message()).await
            }
        };
        sent.unwrap_or_else(|error| {
            tracing::debug!(to = %request.src(), %error, "failed to send DNS response");
            unsent(request.metadata)
        })
    }
}

/// Returns the `ResponseInfo` that hickory requires when no response was sent.
fn unsent(metadata: Metadata) -> ResponseInfo {
    Header { metadata, counts: HeaderCounts::default() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tcp_port_conflict_is_retried_a_limited_number_of_times() {
        let bind_after = |conflicts: usize| {
            let mut attempts = 0;
            bind(([127, 0, 0, 1], 0).into(), |address| {
                attempts += 1;
                if attempts > conflicts { bind_tcp(address) } else { Err(io::ErrorKind::AddrInUse.into()) }
            })
        };
        let Sockets { udp, tcp, .. } = bind_after(3).unwrap();
        assert_eq!(udp.local_addr().unwrap(), tcp.local_addr().unwrap());
        assert_eq!(bind_after(usize::MAX).err().unwrap().transport, "TCP");
    }
}
