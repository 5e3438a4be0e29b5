//! The default address ranges, the values of `--pod-network`, and the arguments of `quorate address`.

use std::net::Ipv4Addr;

use clap::{Args, ValueEnum};
use ipnet::Ipv4Net;

#[derive(Debug, Args)]
pub struct Address {
    /// Give the cluster this unused address of the nodes' LAN, for domains, the API and the published ports of projects
    /// with a standby; `none` removes it
    pub address: Option<String>,
    /// Give each LoadBalancer Service one of these addresses, such as 192.168.1.200-192.168.1.220; `none` removes them
    #[arg(long, value_name = "RANGES")]
    pub pool: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum PodNetwork {
    /// Encrypted, over the node's QUIC port
    Tunnel,
    /// Unencrypted kernel routes to the nodes on this LAN that also use this mode
    Direct,
    /// A userspace proxy, without network policies; the fallback if nftables or TUN is missing
    Relay,
}

/// The default service CIDR.
pub const SERVICES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16);

/// The default pod CIDR.
pub const PODS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 214, 0, 0), 16);
