//! QUIC transport: the UDP socket, the listener, ALPN dispatch, streams and framing.

pub(crate) mod alpn;
pub(crate) mod bind;
pub mod frame;
pub(crate) mod listener;
pub(crate) mod outbound;
pub(crate) mod rate_limit;
pub(crate) mod stream;
pub(crate) mod transport_config;
mod udp_socket;
