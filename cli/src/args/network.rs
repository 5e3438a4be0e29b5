//! Values of `--pod-network`.

use clap::ValueEnum;
use quorate_node::daemon::PodNetworkMode;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum PodNetwork {
    /// Encrypted, over the node's QUIC port
    Tunnel,
    /// Unencrypted kernel routes to the nodes on this LAN that also use this mode
    Direct,
    /// A userspace proxy, without network policies; the fallback if nftables or TUN is missing
    Relay,
}

impl From<PodNetwork> for PodNetworkMode {
    fn from(mode: PodNetwork) -> Self {
        match mode {
            PodNetwork::Tunnel => Self::Tunnel,
            PodNetwork::Direct => Self::Direct,
            PodNetwork::Relay => Self::Relay,
        }
    }
}
