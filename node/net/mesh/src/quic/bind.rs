//! UDP socket binding, with large buffers and actionable errors.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
};

#[cfg(target_os = "linux")]
use nix::sys::socket::{
    setsockopt,
    sockopt::{RcvBufForce, SndBufForce},
};
use socket2::{Domain, Protocol, Socket, Type};

use crate::error::PortError;

/// Requested buffer size. Without root, Linux caps it at `net.core.rmem_max` and `wmem_max`.
const BUFFER_SIZE: usize = 7 << 20;
/// Buffer size below which bulk transfers were measured to drop packets in the socket.
const MIN_BUFFER_SIZE: usize = 1 << 20;

/// Binds a UDP socket. The IPv6 wildcard serves IPv4 too.
pub(crate) fn bind(listen: SocketAddr) -> Result<UdpSocket, PortError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => PortError::InUse { listen, source },
        io::ErrorKind::PermissionDenied => PortError::Permission { listen, source },
        io::ErrorKind::AddrNotAvailable => PortError::NotLocal { listen, source },
        _ => PortError::Bind { listen, source },
    };
    bind_with(listen, |_| Ok(())).map_err(failed)
}

/// Like [`bind`], but first lets `configure` set options.
pub(super) fn bind_with(listen: SocketAddr, configure: fn(&Socket) -> io::Result<()>) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    if listen.is_ipv6() {
        socket.set_only_v6(!listen.ip().is_unspecified())?;
    }
    configure(&socket)?;
    socket.bind(&listen.into())?;
    enlarge_buffers(&socket);
    Ok(socket.into())
}

/// Enlarges the socket buffers. Small buffers only reduce throughput, so a failure is logged and
/// not returned.
fn enlarge_buffers(socket: &Socket) {
    // Only root may exceed the system's limits.
    #[cfg(target_os = "linux")]
    let forced =
        setsockopt(socket, RcvBufForce, &BUFFER_SIZE).and_then(|()| setsockopt(socket, SndBufForce, &BUFFER_SIZE));
    #[cfg(not(target_os = "linux"))]
    let forced = Err(nix::Error::ENOTSUP);
    let set =
        forced.or_else(|_| socket.set_recv_buffer_size(BUFFER_SIZE).and(socket.set_send_buffer_size(BUFFER_SIZE)));
    let granted = socket.recv_buffer_size().and_then(|receive| Ok(receive.min(socket.send_buffer_size()?)));
    match (set, granted) {
        (Ok(()), Ok(granted)) if granted >= MIN_BUFFER_SIZE => {}
        (_, granted) => tracing::info!(
            granted = granted.unwrap_or_default(),
            wanted = BUFFER_SIZE,
            "small UDP socket buffers: raise the sysctls net.core.rmem_max and net.core.wmem_max for full speed"
        ),
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4. A dual-stack socket reports IPv4 peers in the
/// mapped form.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
