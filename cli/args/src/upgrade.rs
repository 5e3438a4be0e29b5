//! Arguments of `quorate upgrade`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use quorate_age::Recipient;

use crate::{output::StatusOutput, values::duration};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct Upgrade {
    #[command(subcommand)]
    pub command: Option<UpgradeCommand>,
    /// The URL or the directory of a release, or its .deb or tarball for each architecture in the cluster
    #[arg(value_name = "PACKAGE", required = true)]
    pub packages: Vec<PathBuf>,
    /// Check the packages and show what would happen to each node, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Return once the cluster can continue on its own
    #[arg(long)]
    pub detach: bool,
    /// Return a node to its previous version unless it becomes Ready within this time
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub ready_timeout: Duration,
    /// Restart this many workers at a time
    #[arg(long, value_name = "COUNT", default_value_t = 5)]
    pub batch_size: u32,
    /// Also save the backup to this file; the members and the backup target keep one anyway
    #[arg(long, value_name = "FILE")]
    pub backup: Option<PathBuf>,
    /// Encrypt that file to this age recipient; may be repeated
    #[arg(long, value_name = "RECIPIENT", conflicts_with = "passphrase_file")]
    pub recipient: Vec<Recipient>,
    /// Encrypt that file with the passphrase in this file, or - for a prompt or standard input
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Subcommand)]
pub enum UpgradeCommand {
    /// Show the progress of the last upgrade on each node
    Status {
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
    /// Stop the upgrade before the next node restarts
    Abort,
    /// Return all nodes to their previous version, unless the upgrade is finalized
    Rollback {
        /// Return once the rollback has started
        #[arg(long)]
        detach: bool,
    },
    /// Install the new version permanently, and let the cluster use its stored formats
    #[command(alias = "finalise")]
    Finalize {
        /// Return once the finalization has started
        #[arg(long)]
        detach: bool,
    },
    /// Accept only releases that one of these keys has signed; without arguments, list the keys
    Trust {
        /// A public key, such as a release's release-key.pub; the keys replace the earlier ones
        #[arg(value_name = "KEY_FILE")]
        keys: Vec<PathBuf>,
        /// Accept all packages again, signed or not
        #[arg(long, conflicts_with = "keys")]
        any: bool,
    },
}
