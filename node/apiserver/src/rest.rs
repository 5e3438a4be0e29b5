//! The REST layer: serves the Kubernetes HTTP API on every node, for `kubectl` and other clients.
//!
//! It translates HTTP into the API server's native requests. Parsing and encoding are plain
//! functions. `handler` calls the backend, `server` speaks HTTP, and `streaming` handles upgraded
//! pod connections. The user is authenticated beforehand and authorized behind [`Backend`].
//!
//! Invariant: a request is allowed or rejected exactly like the equivalent `quorate` request. Only
//! columns and subresources depend on the kind.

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
