//! Arguments of the commands that set up, run, check and remove this machine's node.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use crate::{Up, explicit::WithExplicit, node::LogFormat, ssh_host::SshHost, values::duration};

#[derive(Debug, Args)]
pub struct Init {
    /// Set up these machines over SSH, as [USER@]HOST[:PORT]; the first has the cluster, or gets it [default: this
    /// machine]
    #[arg(value_name = "HOST")]
    pub hosts: Vec<SshHost>,
    /// Also set up this machine as a witness, which votes but runs no pods
    #[arg(long, value_name = "HOST", requires = "hosts")]
    pub witness: Option<SshHost>,
    /// Take the packages for the hosts from this release directory or URL [default: where install.sh found this
    /// program]
    #[arg(long, value_name = "PLACE", requires = "hosts")]
    pub from: Option<String>,
    /// Create no join token
    #[arg(long, hide = true)]
    pub no_token: bool,
    #[command(flatten)]
    pub flags: WithExplicit<Up>,
    /// Give the cluster this floating address, as `quorate address` does
    #[arg(long, value_name = "ADDRESS")]
    pub cluster_address: Option<String>,
    /// Also set up the repositories, the backups and the alerts in this file, as `quorate site setup` does
    #[arg(long, value_name = "FILE")]
    pub site: Option<PathBuf>,
    /// Wait at most this long for the node to become Ready; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub timeout: Duration,
}

/// What `quorate init HOST...` runs on a machine.
#[derive(Debug, Subcommand)]
pub enum SetupStep {
    /// Describe this machine and what `doctor` finds
    Check {
        /// Leave out what only pods need
        #[arg(long)]
        witness: bool,
        /// Leave out what the package manager will install
        #[arg(long)]
        before_package: bool,
        #[command(flatten)]
        flags: Box<WithExplicit<Up>>,
    },
    /// Report which machines answer over UDP
    Probe {
        /// Answer the other machines at this address until standard input ends
        #[arg(long, value_name = "ADDRESS")]
        answer_at: Option<SocketAddr>,
        /// The addresses of each machine, separated by commas
        machines: Vec<String>,
    },
    /// Create a join token, and revoke it when standard input ends
    Token,
    /// Create an administrator's context
    Context,
}

#[derive(Debug, Args)]
pub struct Daemon {
    /// Read the daemon's flags from this file [default: /etc/quorate/config.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub flags: WithExplicit<Up>,
}

#[derive(Debug, Args)]
pub struct Reset {
    /// Do not ask for confirmation; persistent volumes are kept unless --delete-volumes is given
    #[arg(short, long)]
    pub yes: bool,
    /// Delete this machine's persistent volumes without asking
    #[arg(long)]
    pub delete_volumes: bool,
    /// Do not contact the Docker Engine, for a machine from which it was uninstalled
    #[arg(long)]
    pub skip_docker: bool,
    /// Remove the node in this directory [default: from the config file, or /var/lib/quorate]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Unmount the CSI volumes in this directory [default: from the config file, or /var/lib/kubelet]
    #[arg(long, value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
    /// Connect to the Docker Engine at this socket [default: from the config file, or
    /// unix:///var/run/docker.sock]
    #[arg(long, value_name = "URL")]
    pub docker: Option<String>,
    /// Remove the native runtime's sockets in this directory
    #[arg(long, value_name = "DIR", hide = true)]
    pub runtime_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct ServeAlone {
    /// Do not ask whether the standby's machine is off
    #[arg(short, long)]
    pub yes: bool,
    /// Use the node in this directory [default: from the config file, or /var/lib/quorate]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct IngressProxy {
    /// The daemon's log filter
    #[arg(long, value_name = "FILTER")]
    pub log: String,
    /// The daemon's log format
    #[arg(long, value_name = "FORMAT", hide_possible_values = true)]
    pub log_format: LogFormat,
    /// The directory of the proxy's socket
    pub directory: PathBuf,
}
