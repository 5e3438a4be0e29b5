//! Arguments of `quorate backup` and `quorate cluster recover`.

use std::{net::SocketAddr, path::PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use quorate_node::recovery::quorum_loss::LogSummary;

#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Save the full state of a running cluster, including secrets
    Save {
        /// Output file, or - for standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
        /// Back up the contacted node's local state, even without a quorum
        #[arg(long)]
        stale: bool,
    },
    /// Verify a backup and summarize its contents, without a cluster
    Inspect {
        /// Backup file, or - for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Create a single-node cluster on this machine from a backup
    Restore(Restore),
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Backup file
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Verify the backup and show the result without writing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Discard the keys and store of the node in the data directory, and keep its volumes
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Data directory of the new node; without --fresh, it must not contain a node
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    pub(crate) data_dir: PathBuf,
    /// UDP listen address that will be passed to `quorate up`
    #[arg(long, value_name = "ADDRESS", default_value = "[::]:7443")]
    pub(crate) listen: SocketAddr,
    /// Address that other nodes use to reach this node, if not one of this machine's; may be
    /// repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) advertise: Vec<SocketAddr>,
    /// Node name [default: the hostname]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Data directory of the node
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    pub(crate) data_dir: PathBuf,
    /// Part of the Raft log to keep
    #[arg(long, value_enum, default_value_t = Cut::Last)]
    pub(crate) cut: Cut,
    /// Compare with the `To compare` line from another machine to find the most up-to-date node;
    /// may be repeated
    #[arg(long, value_name = "LINE")]
    pub(crate) compare: Vec<LogSummary>,
    /// Perform the recovery instead of only showing the node's state
    #[arg(long)]
    pub(crate) yes: bool,
}

/// The part of a surviving member's Raft log that recovery keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cut {
    /// Keep the entire log, including unacknowledged entries
    Last,
    /// Keep only applied entries; the latest acknowledged writes may be lost
    Applied,
}
