//! DNS server startup errors.
//!
//! Invariant: no socket stays bound after an error.

use crate::server::BindError;

/// Failure to start the DNS server.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listen address could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The upstream servers could not be configured.
    #[error("failed to configure the upstream DNS servers")]
    Upstream(#[source] hickory_net::NetError),
}
