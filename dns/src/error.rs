//! DNS server startup errors.
//!
//! Invariant: no socket stays bound after an error.

use std::{io, net::SocketAddr};

use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;

/// Failure to bind a listen address.
#[derive(Debug, Error)]
#[error("failed to bind the DNS server to {address} over {transport}")]
pub struct BindError {
    /// The address.
    pub address: SocketAddr,
    /// `UDP` or `TCP`.
    pub transport: &'static str,
    /// The underlying I/O error.
    #[source]
    pub source: io::Error,
}

impl BindError {
    /// Converts the error into a user-facing error with a hint.
    #[must_use]
    pub fn to_api_error(&self) -> ApiError {
        let error = ApiError::new(Reason::Unavailable, self.to_string(), self.source.to_string());
        let port = self.address.port();
        match self.source.kind() {
            io::ErrorKind::AddrInUse => error.hint(format!(
                "another server is listening on port {port} of all addresses: find it with `ss -lnup sport = \
                 {port}` and restrict it to its own addresses (dnsmasq: `bind-dynamic`, bind: `listen-on`)"
            )),
            io::ErrorKind::AddrNotAvailable => {
                error.hint("the address is not local to this node: the route for the service range is missing")
            }
            io::ErrorKind::PermissionDenied => error.hint("ports below 1024 require root or CAP_NET_BIND_SERVICE"),
            _ => error,
        }
    }
}
