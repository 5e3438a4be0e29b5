//! The client for outgoing HTTP/1.1 ([`http1`]) and gRPC ([`grpc`]), over any byte stream.
//!
//! [`dial`] opens TCP connections under an address policy. [`proxy_environment`] decides which of them
//! use the machine's proxy, and [`forward_proxy`] speaks to it. The caller adds TLS. Only the Ingress
//! proxy, which pools its connections, has a client of its own.
//!
//! `reqwest` connects and follows redirects by itself. The policy must see each address that is dialled, and many
//! connections are Unix sockets or lead into a pod's network.
//!
//! Invariant: each request has a connection of its own, and no response is buffered without a limit.

pub mod dial;
pub mod forward_proxy;
pub mod grpc;
pub mod http1;
pub mod proxy_environment;
mod stream;

pub use stream::Stream;
pub use url::Url;
