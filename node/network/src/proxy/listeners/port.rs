//! A port that stays bound, and is open only while somebody is behind it.
//!
//! Whoever comes to one that is closed is refused by the kernel, as if it were nobody's: TCP by a reset, UDP by an ICMP message. Yet nobody else
//! can take it meanwhile.
//!
//! Invariant: when [`Port::open`] or [`Port::close`] returns, the port is so, whoever takes what comes there.

use std::{
    io,
    net::{Shutdown, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use quorate_objects::endpoints::Protocol;
use rustix::net::connect_unspec;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::watch,
};

use crate::proxy::service_table::Listen;

/// Connections the kernel holds while they wait to be accepted.
const BACKLOG: i32 = 1024;

/// A port that is bound. One thread at a time opens and closes it.
pub(crate) struct Port {
    protocol: Protocol,
    socket: Socket,
    open: watch::Sender<bool>,
}

impl Port {
    /// Binds a port: one of TCP is closed, one of UDP open. A `beside` one of TCP may be bound although another socket of this user, which allows
    /// it, has the port at all addresses. While it is open, clients of its own address come here, and else to the other.
    pub(crate) fn bind(listen: Listen, beside: bool) -> io::Result<Self> {
        let (kind, is_tcp) = match listen.protocol {
            Protocol::Tcp => (Type::STREAM, true),
            Protocol::Udp => (Type::DGRAM, false),
        };
        let socket = Socket::new(Domain::IPV4, kind, None)?;
        socket.set_nonblocking(true)?;
        // Connections that came through it earlier may still be there. If it stayed so, others could take the port while that is closed.
        socket.set_reuse_address(is_tcp)?;
        socket.set_reuse_port(is_tcp && beside)?;
        socket.bind(&SockAddr::from(SocketAddr::V4(listen.address)))?;
        socket.set_reuse_address(false)?;
        Ok(Self { protocol: listen.protocol, socket, open: watch::Sender::new(!is_tcp) })
    }

    /// Where it is bound.
    pub(crate) fn address(&self) -> io::Result<SocketAddrV4> {
        self.socket.local_addr()?.as_socket_ipv4().ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }

    /// Lets clients in.
    pub(crate) fn open(&self) -> io::Result<()> {
        if *self.open.borrow() {
            return Ok(());
        }
        match self.protocol {
            Protocol::Tcp => {
                self.socket.set_reuse_address(true)?;
                self.socket.listen(BACKLOG)?;
            }
            Protocol::Udp => connect_unspec(&self.socket)?,
        }
        self.open.send_replace(true);
        Ok(())
    }

    /// Has clients refused. Connections that were accepted go on.
    pub(crate) fn close(&self) -> io::Result<()> {
        if !*self.open.borrow() {
            return Ok(());
        }
        match self.protocol {
            Protocol::Tcp => {
                // Told first: to whoever accepts, a socket that is closed meanwhile has failed.
                self.open.send_replace(false);
                self.socket.shutdown(Shutdown::Read)?;
                self.socket.set_reuse_address(false)?;
            }
            Protocol::Udp => {
                // It hears only whom it is connected to: itself.
                self.socket.connect(&self.socket.local_addr()?)?;
                self.open.send_replace(false);
            }
        }
        Ok(())
    }

    /// What its datagrams come and go by.
    pub(crate) fn datagrams(&self) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.socket.try_clone()?.into())
    }
}

/// Takes the connections that come to a port whenever it is open.
pub(crate) struct Connections {
    port: Arc<Port>,
    open: watch::Receiver<bool>,
    listener: Option<TcpListener>,
}

impl Connections {
    pub(crate) fn of(port: Arc<Port>) -> Self {
        Self { open: port.open.subscribe(), port, listener: None }
    }

    /// The next one, and who it is from.
    pub(crate) async fn next(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let Some(listener) = &self.listener else {
                self.open.wait_for(|open| *open).await.map_err(io::Error::other)?;
                // Made anew each time: for the runtime, what was closed once stays so.
                self.listener = Some(TcpListener::from_std(self.port.socket.try_clone()?.into())?);
                continue;
            };
            tokio::select! {
                biased;
                _ = self.open.changed() => self.listener = None,
                accepted = listener.accept() => return accepted,
            }
        }
    }
}
