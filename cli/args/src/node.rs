//! Arguments of the commands that start a node or change its role.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use ipnet::{Ipv4Net, Ipv6Net};
use quorate_objects::pod::sysctl::SysctlPattern;
use quorate_options::{paths::DEFAULT_KUBELET_DIR, voters::MAX_VOTERS};

use crate::{
    PodNetwork, RuntimeOptions, WithExplicit,
    network::{PODS, SERVICES},
    user,
    values::{duration, host_port, voters},
};

/// Options for starting a node.
#[derive(Debug, Clone, Args)]
pub struct Node {
    /// Store the node's state in this directory
    // It must be an absolute path, and holds [all of the node's state](nodes.md#data-directory), including volumes and
    // the native runtime's images. After you move the directory, run `quorate init` again, so that the systemd service
    // waits at boot until the directory's file system is mounted.
    // Manual: settings/node
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    pub data_dir: PathBuf,
    /// Keep the sockets of plugins and the mounts of CSI volumes in this directory
    // Drain the node before you change the [directory for plugins](nodes.md#kubelet-directory).
    // Manual: settings/node
    #[arg(long, value_name = "DIR", default_value = DEFAULT_KUBELET_DIR)]
    pub kubelet_dir: PathBuf,
    /// Listen on this address, over UDP and TCP; `[::]` stands for all IPv4 and IPv6 addresses
    // Manual: settings/node
    #[arg(long, value_name = "ADDRESS", default_value = "[::]:7443")]
    pub listen: SocketAddr,
    /// Advertise this address to other nodes instead of this machine's addresses; may be repeated
    // Manual: settings/node; default: the machine's addresses
    #[arg(long, value_name = "ADDRESS")]
    pub advertise: Vec<SocketAddr>,
    /// Add this DNS name or IP address to the HTTPS certificate; may be repeated
    // Manual: settings/node
    #[arg(long, value_name = "NAME", value_parser = user::tls_name)]
    pub tls_san: Vec<String>,
    /// Try this HOST:PORT if no node is found at its last known address; may be repeated
    // See [changed addresses](nodes.md#changed-addresses).
    // Manual: settings/node
    #[arg(long, value_name = "NODE", value_parser = host_port)]
    pub peer: Vec<String>,
    /// Set the node's name, which is fixed once it is a member [default: the hostname]
    // It has up to 63 characters, which may include dots. The default has `-` for other characters such as `_`.
    // Manual: settings/node
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub containers: RuntimeOptions,
    /// Send pod traffic to other nodes through an encrypted `tunnel`, by unencrypted `direct` routes on
    /// the LAN, or through a userspace `relay`
    // See the [modes](network.md#modes).
    // Manual: settings/node
    #[arg(long, value_name = "MODE", default_value = "tunnel", hide_possible_values = true)]
    pub pod_network: PodNetwork,
    /// Simulate pods instead of running them; requires neither a container runtime nor root
    // Manual: settings/node
    #[arg(long)]
    pub simulated: bool,
    /// Keep the node's keys sealed on disk; a passphrase or a member unlocks them at each start
    // See [autolock](security.md#autolock).
    // Manual: settings/node
    #[arg(long)]
    pub autolock: bool,
    /// Read the autolock passphrase from this file [default: the systemd credential
    /// quorate-passphrase, or a prompt]
    // Manual: settings/node
    #[arg(long, value_name = "FILE")]
    pub autolock_passphrase_file: Option<PathBuf>,
    /// Let `quorate upgrade` replace this node's program
    // Manual: settings/node
    #[arg(
        long,
        value_name = "BOOL",
        default_value_t = true,
        action = clap::ArgAction::Set,
        hide_possible_values = true
    )]
    pub allow_upgrades: bool,
    /// Let pods set these unsafe sysctls, such as `net.core.somaxconn,kernel.msg*`
    // In the file, the [sysctls](workloads.md#pod-settings) are a list.
    // Manual: settings/node
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<SysctlPattern>,
    /// Set the stderr log filter: error, warn, info, debug, trace, or per module:
    /// info,quorate_raft=debug
    // Manual: settings/node
    //
    // The variable overrides the setting `log`.
    // Manual: settings/variables; name: `QUORATE_LOG`
    #[arg(
        long,
        value_name = "FILTER",
        default_value = "info,openraft=warn,hickory_server=warn",
        env = "QUORATE_LOG",
        hide_env = true
    )]
    pub log: String,
    /// Write the log as `text`, or as `json` with one object per line
    // An object has `timestamp`, `level`, `message`, `target` and the line's own fields.
    // Manual: settings/node
    #[arg(long, value_name = "FORMAT", default_value = "text", hide_possible_values = true)]
    pub log_format: LogFormat,
}

#[derive(Debug, Args)]
pub struct Up {
    #[command(flatten)]
    pub node: Node,
    /// Allocate service IPs from this range; applies only at cluster bootstrap
    // Manual: settings/bootstrap
    #[arg(long, value_name = "CIDR", default_value_t = SERVICES)]
    pub service_range: Ipv4Net,
    /// Allocate pod IPs from this range, one /24 per node; applies only at cluster bootstrap
    // The default holds 255 nodes.
    // Manual: settings/bootstrap
    #[arg(long, value_name = "CIDR", default_value_t = PODS)]
    pub pod_range: Ipv4Net,
    /// Also give Services IPv6 addresses, from this range; applies only at cluster bootstrap
    // See [IPv6](network.md#ipv6).
    // Manual: settings/bootstrap
    #[arg(long, value_name = "CIDR")]
    pub ipv6_service_range: Option<Ipv6Net>,
    /// Also give pods IPv6 addresses, from this range; applies only at cluster bootstrap
    // Manual: settings/bootstrap
    #[arg(long, value_name = "CIDR")]
    pub ipv6_pod_range: Option<Ipv6Net>,
    /// Limit the number of voters to 1, 3, 5 or 7; applies only at cluster bootstrap
    // With seven voters, the cluster tolerates the failure of three, but every write must wait for four disks.
    // Manual: settings/bootstrap
    #[arg(long, value_name = "NUMBER", default_value_t = MAX_VOTERS, value_parser = voters)]
    pub max_voters: usize,
}

#[derive(Debug, Args)]
pub struct Join {
    /// Use this join token, as printed by `quorate token create`
    //
    // The variable gives `quorate join` its token.
    // Manual: settings/variables; name: `QUORATE_TOKEN`
    #[arg(env = "QUORATE_TOKEN", hide_env_values = true)]
    pub token: String,
    /// Discard this machine's previous node identity and join as a new node
    #[arg(long)]
    pub fresh: bool,
    /// Join as a witness, which votes but runs no pods, cannot read Secrets and needs no container runtime
    #[arg(long)]
    pub witness: bool,
    /// Run the node as a systemd service instead of in the foreground, and return when it is Ready
    #[arg(long)]
    pub service: bool,
    /// Wait at most this long for the node to become Ready; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration, requires = "service")]
    pub timeout: Duration,
    #[command(flatten)]
    pub node: WithExplicit<Node>,
}

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Turn a worker into a member, which replicates the store and holds the cluster's keys
    Promote(RoleChange),
    /// Turn a member into a worker, which erases its store and the cluster's keys
    Demote(RoleChange),
}

#[derive(Debug, Args)]
pub struct RoleChange {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub name: String,
    #[command(flatten)]
    pub waiting: WaitFlags,
}

/// Options of a command whose operation continues in the cluster.
#[derive(Debug, Args)]
pub struct WaitFlags {
    /// Wait until the operation has finished
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub wait: bool,
    /// Wait at most this long; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub timeout: Duration,
}

/// The format of the daemon's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// The alternatives to the subcommands of `docker node` that `quorate node` lacks.
pub(crate) const NODE_TIP: &str = "quorate nodes lists nodes, quorate leave n3 removes one gracefully, and quorate \
    delete node n3 removes one that is permanently lost";
