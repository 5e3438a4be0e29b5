//! The peer transport over the QUIC mesh, and the adapters that let subsystems use it.

mod address_choice;
pub(crate) mod api_call;
pub(crate) mod local_addresses;
pub(crate) mod mdns;
pub(crate) mod mesh;
pub(crate) mod proxy_tunnel;
pub mod raft_transport;
