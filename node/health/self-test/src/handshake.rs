//! Tests a TCP port without the server's notice.
//!
//! The client holds its last packet of the handshake back, and resets the connection instead. The server
//! therefore accepts and logs nothing. MySQL would block a client after 100 connections without a login.

use std::{
    fmt, io,
    net::{SocketAddrV4, TcpStream},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use tokio::{net::TcpSocket, time::timeout};

/// It covers two attempts of the kernel.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(2500);

/// The answer to a handshake. This is a wire type, so append new variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    Open,
    Refused,
    /// An ICMP error, or no route.
    Unreachable,
    Silent,
}

impl fmt::Display for Answer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Open => "open",
            Self::Refused => "connection refused",
            Self::Unreachable => "unreachable",
            Self::Silent => "no answer",
        })
    }
}

/// Opens a socket for [`handshake`] in the current thread's network namespace.
pub(super) fn open_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket)
}

pub(super) async fn handshake(socket: Socket, target: SocketAddrV4) -> Answer {
    let socket = TcpSocket::from_std_stream(TcpStream::from(socket));
    match timeout(HANDSHAKE_TIMEOUT, socket.connect(target.into())).await {
        Ok(Ok(_)) => Answer::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Answer::Refused,
        Ok(Err(_)) => Answer::Unreachable,
        Err(_) => Answer::Silent,
    }
}

/// Tests a port as a process of this node. Returns `None` if no socket can be opened.
pub(super) async fn from_host(target: SocketAddrV4) -> Option<Answer> {
    let socket = open_socket().inspect_err(|error| tracing::debug!(%error, "failed to open a socket")).ok()?;
    Some(handshake(socket, target).await)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[tokio::test]
    async fn open_port_is_found_without_a_connection_for_its_server() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let target = SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port());
        let mut accepted = 0;
        for _ in 0..20 {
            assert_eq!(from_host(target).await, Some(Answer::Open));
            accepted += usize::from(listener.accept().is_ok());
        }
        // The kernel completes a handshake by itself if this process stalls for 200 ms.
        assert!(accepted < 10, "the server saw {accepted} of 20 tests");
        drop(listener);
        assert_eq!(from_host(target).await, Some(Answer::Refused));
    }
}
