//! The TCP exchange with a probe pod. Firewalls treat pings unlike the traffic of applications, in both directions.

use std::{
    io,
    net::{SocketAddrV4, TcpStream},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_proto::limits::fair_share::FairShareLimiter;
use socket2::Socket;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket},
    time::{sleep, timeout},
};

use super::handshake::HANDSHAKE_TIMEOUT;

/// The port of the Echo protocol.
pub(super) const PORT: u16 = 7;

/// It covers several retransmissions.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of connections that are served at once for one client, which may be any pod.
const MAX_CONNECTIONS_PER_CLIENT: usize = 2;

/// Maximum number of bytes that a connection gets back. It is above every MTU.
const MAX_BYTES: u64 = 1 << 16;

/// How far an exchange has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exchange {
    Complete,
    /// The handshake's small packets arrive, and full ones do not.
    Stalled,
    Refused,
    NoConnection,
}

/// Sends `mtu` bytes, which fill a packet, and reads them back.
pub(super) async fn exchange(socket: Socket, target: SocketAddrV4, mtu: u16) -> Exchange {
    let socket = TcpSocket::from_std_stream(TcpStream::from(socket));
    let mut stream = match timeout(HANDSHAKE_TIMEOUT, socket.connect(target.into())).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => return Exchange::Refused,
        Ok(Err(_)) | Err(_) => return Exchange::NoConnection,
    };
    let mut bytes = vec![0; usize::from(mtu)];
    let transfer = async {
        stream.write_all(&bytes).await?;
        stream.read_exact(&mut bytes).await
    };
    if matches!(timeout(TRANSFER_TIMEOUT, transfer).await, Ok(Ok(_))) { Exchange::Complete } else { Exchange::Stalled }
}

/// Returns to each client what it sends.
pub(super) async fn serve(listener: TcpListener) -> ! {
    let limiter: FairShareLimiter = FairShareLimiter::per_client(MAX_CONNECTIONS_PER_CLIENT);
    let mut connections = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(()) = connections.next() => continue,
        };
        let Ok((mut stream, from)) = accepted else {
            // The node is out of file descriptors, which the clients' checks report.
            sleep(TRANSFER_TIMEOUT).await;
            continue;
        };
        let Some(permit) = limiter.try_acquire(from.ip()) else { continue };
        connections.push(async move {
            let _permit = permit;
            let (reader, mut writer) = stream.split();
            // Every client ends with a reset.
            let _ended = timeout(TRANSFER_TIMEOUT, tokio::io::copy(&mut reader.take(MAX_BYTES), &mut writer)).await;
        });
    }
}
