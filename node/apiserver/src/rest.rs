//! Lets `kubectl` and other clients of the Kubernetes API talk to any node: HTTP in front of the requests that nodes answer anyway.
//!
//! What is asked and how it is told are decided in plain functions; `gateway` asks, `serve` speaks HTTP, and `connect` what is spoken with pods
//! instead. Who the user is has been proved before, and what they may do is decided behind [`Backend`].
//!
//! Invariant: nothing is decided here that a request of `quorate` would not be refused or granted likewise; nothing but columns and
//! subresources depends on a kind.

mod conversion;
mod discovery;
pub(crate) mod handler;
mod negotiation;
mod protobuf;
pub(crate) mod query;
mod resources;
pub(crate) mod response;
pub(crate) mod route;
pub(crate) mod server;
pub(crate) mod status;
mod streaming;
pub(crate) mod verbs;

pub use self::server::{Backend, serve};
