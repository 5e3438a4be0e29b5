//! Static configuration of the agent.
//!
//! These values are fixed while the agent runs. Anything that can change is read from the snapshot.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::PathBuf,
    time::Duration,
};

use quorate_objects::{dual_stack::DualStack, pod::sysctl::SysctlPattern};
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
    /// The IPv6 addresses of the node and its pods.
    pub ipv6: Ipv6Config,
    /// Address of the cluster DNS server, which is the pods' only nameserver.
    pub dns: Ipv4Addr,
    /// The cluster domain, for example `cluster.local`.
    pub zone: String,
    /// The unsafe sysctls that pods on this node may set in their security context.
    pub allowed_unsafe_sysctls: Vec<SysctlPattern>,
    /// Maximum time that a ready, terminating pod keeps running while the nodes remove it from
    /// their routes. This counts towards the pod's grace period and is capped at half of it.
    pub drain: Duration,
    /// Maximum number of concurrent container starts of one namespace.
    pub parallel_starts: usize,
    /// The absolute path of the kubelet directory, which this agent has to itself. `None` if the node
    /// is simulated or another program uses the directory. No plugin can register then.
    pub kubelet_dir: Option<PathBuf>,
}

/// The IPv6 addresses of a node and its pods. The default has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Ipv6Config {
    /// The node's own address. It replaces a `host_address` that is a loopback address.
    pub host: Option<Ipv6Addr>,
    /// The ranges from which pods get their addresses.
    pub dual_stack: DualStack,
}

impl Ipv6Config {
    /// Returns all addresses of the node or the pod with an IPv4 `address`, the primary one first.
    /// `host` is the node's IPv4 address.
    pub(crate) fn addresses(&self, address: &str, host: &str) -> Vec<String> {
        let Ok(ipv4) = address.parse::<Ipv4Addr>() else { return Vec::new() };
        let ipv6 = if address == host { self.host } else { self.dual_stack.to_ipv6(ipv4) };
        let ipv4 = (ipv6.is_none() || !ipv4.is_loopback()).then(|| address.to_owned());
        ipv4.into_iter().chain(ipv6.map(|ipv6| ipv6.to_string())).collect()
    }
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
