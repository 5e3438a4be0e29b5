//! DNS server startup errors.
//!
//! Invariant: no socket stays bound after an error.

use std::{io, net::SocketAddr};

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
