//! gRPC over HTTP/2 on Unix sockets: unary and server-streaming calls, without compression.
//!
//! Methods are named by their full path, such as `/csi.v1.Node/NodeGetInfo`.
//!
//! Invariant: the length of a message is checked before the message is buffered.

mod authority;
mod client;
mod framing;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod server;
mod socket;
mod status;
mod timeout;

pub use self::{
    client::Client,
    framing::{decode, encode},
    server::{Reply, Service, reply, serve},
    socket::bind,
    status::{Code, Status},
};

const CONTENT_TYPE: &str = "application/grpc";

#[cfg(test)]
mod tests;
