//! The peer transport over the QUIC mesh, and the adapters that let subsystems use it.

pub(crate) mod mesh;
pub(crate) mod proxy_tunnel;
pub mod raft_transport;
