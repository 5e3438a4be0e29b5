//! What carrying connections needs to know, and its bounds.

use std::{net::SocketAddrV4, time::Duration};

use ipnet::Ipv4Net;

/// What carrying connections needs to know.
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's name, as endpoints have it.
    pub node: String,
    /// The addresses that may be services'. Services with other addresses are not listened for.
    pub service_range: Ipv4Net,
    /// Service addresses and ports that other parts of this node listen on: where names are answered, where the API is.
    pub reserved: Vec<SocketAddrV4>,
    /// Bounds.
    pub limits: Limits,
}

/// Bounds on what clients and other nodes can make us hold.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Connections open at once through one service port, or by their addresses to all pods of other nodes, of which a client may have half;
    /// beyond, new ones are reset.
    pub connections_per_service: usize,
    /// UDP sessions at once through one service port; beyond, a new one takes the place of another.
    pub sessions_per_service: usize,
    /// Streams one other node may have open here, of which a client of it may have half; beyond, new ones are refused.
    pub streams_per_peer: usize,
    /// How many endpoints are tried for one connection.
    pub attempts: usize,
    /// How long one endpoint may take to accept.
    pub dial: Duration,
    /// How long a connection may carry nothing either way. It ends between once and twice this. A side that has vanished is noticed long before.
    pub idle: Duration,
    /// The same for a UDP session.
    pub session_idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // Half of them for one client are enough for a proxy in front of ten thousand others. At rest each takes two buffers of 4 KiB and up to two
            // files; many more to one pod would find no port free.
            connections_per_service: 32_768,
            sessions_per_service: 1024,
            streams_per_peer: 32_768,
            attempts: 3,
            dial: Duration::from_secs(2),
            // As in Kubernetes (kube-proxy, `--conntrack-tcp-timeout-established`): whoever waits for a long query is silent for hours.
            idle: Duration::from_secs(24 * 3600),
            // As the kernel keeps those that were answered (`nf_conntrack_udp_timeout_stream`).
            session_idle: Duration::from_secs(120),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use quorate_proto::limits::fair_share::Places;

    use super::*;

    #[test]
    fn a_proxy_may_have_ten_thousand_connections_with_one_service() {
        let limits = Limits::default();
        for most in [limits.connections_per_service, limits.streams_per_peer] {
            let places = Places::new(most);
            let taken: Vec<_> = (0..10_000).map_while(|_| places.take(IpAddr::V4(Ipv4Addr::LOCALHOST))).collect();
            assert_eq!(taken.len(), 10_000);
        }
    }
}
