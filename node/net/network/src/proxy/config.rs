//! Configuration and limits of the service proxy.

use std::time::Duration;

use crate::service_table::ServiceConfig;

/// Configuration of the service proxy.
#[derive(Debug, Clone)]
pub struct Config {
    /// The settings from which the service table is built.
    pub services: ServiceConfig,
    /// Resource limits.
    pub limits: Limits,
}

/// Limits on the resources that clients and other nodes can consume.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of open connections to one Service port on a node, and to all remote pod IPs together. One client
    /// may hold half. Further connections are reset.
    /// Manual: limits/relay
    pub connections_per_service: usize,
    /// Maximum number of UDP sessions per Service port. At the limit, a new session evicts an existing one.
    /// Manual: limits/relay
    pub sessions_per_service: usize,
    /// Maximum number of connections from one other node. One of its clients may hold half. Further ones are rejected.
    /// Manual: limits/relay
    pub streams_per_peer: usize,
    /// Maximum number of endpoints to try for one connection.
    pub attempts: usize,
    /// Timeout for connecting to one endpoint.
    pub dial: Duration,
    /// Idle timeout of a TCP connection, which closes after one to two such periods without data.
    /// Manual: limits/relay
    ///
    /// Keep-alive detects a dead peer much earlier.
    pub idle: Duration,
    /// Idle timeout of a UDP session, which ends after one to two such periods without data.
    /// Manual: limits/relay
    pub session_idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // One client's half is enough for a proxy in front of 10,000 others. An idle connection
            // uses two 4 KiB buffers and up to two file descriptors. Many more connections to one
            // pod would exhaust the ephemeral ports.
            connections_per_service: 32_768,
            sessions_per_service: 1024,
            streams_per_peer: 32_768,
            attempts: 3,
            dial: Duration::from_secs(2),
            // Matches kube-proxy's `--conntrack-tcp-timeout-established`. A client that waits for a
            // long query can be silent for hours.
            idle: Duration::from_secs(24 * 3600),
            // Matches the kernel's timeout for flows with replies
            // (`nf_conntrack_udp_timeout_stream`).
            session_idle: Duration::from_secs(120),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use quorate_proto::limits::fair_share::FairShareLimiter;

    use super::*;

    #[test]
    fn default_limits_allow_10_000_connections_per_client() {
        let limits = Limits::default();
        for max in [limits.connections_per_service, limits.streams_per_peer] {
            let limiter = FairShareLimiter::new(max);
            let taken: Vec<_> =
                (0..10_000).map_while(|_| limiter.try_acquire(IpAddr::V4(Ipv4Addr::LOCALHOST))).collect();
            assert_eq!(taken.len(), 10_000);
        }
    }
}
