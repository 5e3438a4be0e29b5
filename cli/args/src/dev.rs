//! Arguments of `quorate dev`.
//!
//! Options that apply only to real hosts are rejected for a simulated cluster, and vice versa.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The container runtime of a dev host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostRuntime {
    #[default]
    Docker,
    Native,
}

impl HostRuntime {
    /// Returns the value of `--runtime`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Native => "native",
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum Dev {
    /// Create the dev cluster, or its missing parts
    Up(DevUp),
    /// Remove the dev cluster completely
    Down(DevTarget),
    /// Show hosts, processes, addresses, the leader and memory usage
    Status(DevTarget),
    /// Load image archives (docker save) into every host's container runtime
    Load {
        /// Image archives
        #[arg(required = true, value_name = "ARCHIVE")]
        archives: Vec<PathBuf>,
    },
    /// Simulate a power failure: kill a host's daemon, Docker Engine and containers
    Kill(DevKill),
    /// Restart a host that was killed
    Start(DevStart),
    /// Move the clock of a host's daemon, also for its later starts
    Clock {
        #[command(flatten)]
        which: DevTarget,
        /// Host name, such as n1
        host: String,
        /// Offset from the real time (+365d, -2h, +90s), 1970 for a clock that is not set, or 0
        #[arg(allow_hyphen_values = true)]
        offset: String,
    },
    /// Run a command on a host
    Exec {
        /// Host name, such as n1
        host: String,
        /// Command and arguments
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
}

#[derive(Debug, Clone, Args)]
pub struct DevUp {
    /// Number of hosts [default: 3, or the current number]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=50))]
    pub nodes: Option<u8>,
    #[command(flatten)]
    pub which: DevTarget,
    /// Subnet for the hosts: a /24 that is unused on this machine [default: 10.99.0.0/24, or the
    /// current range]
    #[arg(long, value_name = "CIDR", conflicts_with = "simulated")]
    pub range: Option<Ipv4Net>,
    /// Pass this `--pod-network` to the daemons that start from now on [default: the current mode]
    #[arg(long, value_name = "MODE", value_parser = ["tunnel", "direct", "relay"], conflicts_with = "simulated")]
    pub pod_network: Option<String>,
    /// Container runtime of all hosts, or one for each, as in docker,native,native. The last also
    /// applies to further hosts [default: the current runtimes, or docker if it is installed]
    #[arg(long, value_name = "RUNTIME", value_delimiter = ',', conflicts_with = "simulated")]
    pub runtime: Vec<HostRuntime>,
    /// Also give the hosts, pods and Services of a new cluster IPv6 addresses
    #[arg(long, conflicts_with = "simulated")]
    pub dual_stack: bool,
}

#[derive(Debug, Clone, Args)]
pub struct DevTarget {
    /// Use the loopback cluster with simulated pods, which needs neither root nor Docker Engine
    #[arg(long)]
    pub simulated: bool,
}

#[derive(Debug, Args)]
pub struct DevKill {
    #[command(flatten)]
    pub which: DevTarget,
    /// Also discard the writes that were not synced to disk, and the host's network state
    #[arg(long, conflicts_with = "simulated")]
    pub power: bool,
    /// Host names, such as n1
    #[arg(required = true, value_name = "HOST")]
    pub hosts: Vec<String>,
}

#[derive(Debug, Args)]
pub struct DevStart {
    #[command(flatten)]
    pub which: DevTarget,
    /// Start only the host and its Docker Engine
    #[arg(long, conflicts_with = "simulated")]
    pub no_daemon: bool,
    /// Host names, such as n1
    #[arg(required = true, value_name = "HOST")]
    pub hosts: Vec<String>,
}

#[derive(Debug, Args)]
pub struct DevInit {
    /// Host name
    pub host: String,
    /// The host's container runtime
    pub runtime: HostRuntime,
}
