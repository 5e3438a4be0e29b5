//! QUIC through SSH, for networks that block UDP.
//!
//! `quorate relay` on the other machine passes datagrams between its standard streams and a node. The connection
//! inside is the usual one, so the context's credentials decide, and the account needs no privileges.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_args::ssh_host::SshEndpoint;
use quorate_proto::error::{ApiError, Reason};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UdpSocket,
    task::JoinSet,
    time::Instant,
};

use super::CONNECT_FAILED;
use crate::ssh::{Conversation, RemoteCommand};

/// The size of the length that precedes each datagram, in bytes.
const HEADER: usize = 2;

/// Maximum size of a datagram with its length, in bytes.
const MAX_FRAME: usize = HEADER + u16::MAX as usize;

/// The time for which a failed login is not repeated. Servers ban clients that fail too often.
const RETRY_DELAY: Duration = Duration::from_secs(20);

/// Several endpoints are dialled at once, so none may prompt.
const OPTIONS: [&str; 2] = ["BatchMode=yes", "ConnectTimeout=8"];

/// The way to a node through a machine's SSH server.
pub(super) struct Route {
    endpoint: SshEndpoint,
    last_failure: Mutex<Option<(Instant, ApiError)>>,
}

/// A local address that leads to the node for as long as this exists.
pub(super) struct Tunnel {
    pub(super) address: SocketAddr,
    _task: JoinSet<io::Result<()>>,
}

impl Route {
    pub(super) const fn new(endpoint: SshEndpoint) -> Self {
        Self { endpoint, last_failure: Mutex::new(None) }
    }

    pub(super) async fn open(&self) -> Result<Tunnel, ApiError> {
        let last_failure = self.last_failure.lock().clone();
        if let Some((_, error)) = last_failure.filter(|(time, _)| time.elapsed() < RETRY_DELAY) {
            return Err(error);
        }
        let SshEndpoint { host, node } = &self.endpoint;
        let failure = |because: &str| {
            ApiError::new(Reason::Unavailable, CONNECT_FAILED, format!("{}: {because}", self.endpoint))
                .hint(format!("check that the nodes are running, and that `ssh ssh://{host} quorate version --client` works without a prompt"))
        };
        let command = RemoteCommand {
            host,
            options: OPTIONS.map(str::to_owned).to_vec(),
            words: vec!["quorate", "relay", "--", node],
        };
        let (relay, _) = Box::pin(command.start("")).await.map_err(|error| {
            let error = failure(&error.because);
            *self.last_failure.lock() = Some((Instant::now(), error.clone()));
            error
        })?;
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|error| failure(&error.to_string()))?;
        let address = socket.local_addr().map_err(|error| failure(&error.to_string()))?;
        // If it fails, the connection inside times out and is dialled again.
        let mut task = JoinSet::new();
        task.spawn(forward(socket, relay));
        Ok(Tunnel { address, _task: task })
    }
}

/// Passes datagrams between the relay and the first client of the socket.
async fn forward(socket: UdpSocket, mut relay: Conversation) -> io::Result<()> {
    let (mut outgoing, mut incoming) = (vec![0; MAX_FRAME], vec![0; MAX_FRAME]);
    socket.connect(socket.peek_from(&mut outgoing).await?.1).await?;
    let send = async {
        loop {
            let length = socket.recv(&mut outgoing[HEADER..]).await?;
            relay.stdin.write_all(frame(&mut outgoing, length)?).await?;
        }
    };
    let receive = async {
        loop {
            let datagram = &mut incoming[..usize::from(relay.stdout.read_u16().await?)];
            relay.stdout.read_exact(datagram).await?;
            socket.send(datagram).await?;
        }
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

/// Writes the header of the datagram in `buffer`, and returns both.
fn frame(buffer: &mut [u8], length: usize) -> io::Result<&[u8]> {
    buffer[..HEADER].copy_from_slice(&u16::try_from(length).map_err(io::Error::other)?.to_be_bytes());
    Ok(&buffer[..HEADER + length])
}

/// Runs `quorate relay` until its input ends.
///
/// # Errors
/// Fails if `node` has no address.
pub fn serve(node: &str, mut input: impl Read, mut output: impl Write + Send + 'static) -> io::Result<()> {
    let address = node.to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
    let any = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind(SocketAddr::new(any, 0))?;
    socket.connect(address)?;
    writeln!(output, "ready")?;
    output.flush()?;

    let receiver = socket.try_clone()?;
    thread::spawn(move || -> io::Result<()> {
        let mut buffer = vec![0; MAX_FRAME];
        loop {
            // An error reports a datagram that a stopped node has refused.
            if let Ok(length) = receiver.recv(&mut buffer[HEADER..]) {
                output.write_all(frame(&mut buffer, length)?)?;
                output.flush()?;
            }
        }
    });
    let (mut header, mut buffer) = ([0; HEADER], vec![0; MAX_FRAME]);
    while input.read_exact(&mut header).is_ok() {
        let datagram = &mut buffer[..usize::from(u16::from_be_bytes(header))];
        input.read_exact(datagram)?;
        // QUIC repeats what is lost.
        _ = socket.send(datagram);
    }
    Ok(())
}
