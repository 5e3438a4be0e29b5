//! Static configuration of the agent.
//!
//! These values are fixed while the agent runs. Anything that can change is read from the snapshot.

use std::{net::Ipv4Addr, time::Duration};

use quorate_proto::ids::ClusterId;

/// The node's identity and the cluster settings that its pods need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The cluster ID. The agent never touches containers of other clusters.
    pub cluster: ClusterId,
    /// The node's name. The agent runs only pods whose `spec.nodeName` matches it.
    pub node: String,
    /// The node's own address: `status.hostIP`, and the address of pods with `hostNetwork`.
    pub host_address: Ipv4Addr,
    /// Address of the cluster DNS server, which is the pods' only nameserver.
    pub dns: Ipv4Addr,
    /// The cluster domain, for example `cluster.local`.
    pub zone: String,
    /// Maximum time that a ready, terminating pod keeps running while the nodes remove it from
    /// their routes. This counts towards the pod's grace period and is capped at half of it.
    pub drain: Duration,
    /// Maximum number of concurrent container starts.
    pub parallel_starts: usize,
}

impl Config {
    /// Default drain timeout. Reachable nodes confirm an endpoint's removal within milliseconds,
    /// but a node that has just failed never does.
    pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

    /// Returns 1.5 starts per core, which saturates the engine. More only increases the latency of
    /// each start (measured on Docker 20.10).
    #[must_use]
    pub const fn parallel_starts(cores: usize) -> usize {
        let starts = cores.saturating_mul(3) / 2;
        if starts == 0 { 1 } else { starts }
    }
}
