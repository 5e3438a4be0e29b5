//! Arguments of `quorate site`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, value_parser};

use crate::{
    Node, WithExplicit,
    output::StatusOutput,
    values::duration,
    volume::{OperationWaitArgs, TargetLocationArgs},
};

/// Additional help text for `quorate site restore`.
pub(crate) const RESTORE_HELP: &str = "Shut down the old site first: all workloads start as soon as they have their \
    data.\n\nIf the command is interrupted, run it again. Once the node has started, the restore continues without \
    it.";

#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Set up the repositories to follow, the backups and the alerts from one file
    Setup {
        /// The site file, in TOML
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Back up all volumes, objects and loaded images to the backup target
    #[command(hide = true)]
    Backup(SiteBackupArgs),
    /// List the backups of the site in a backup target, without a cluster
    Snapshots(SiteSnapshotsArgs),
    /// Rebuild a site from its backup target, with this machine as its first node
    #[command(hide = true, after_help = RESTORE_HELP)]
    Restore(Box<SiteRestoreArgs>),
}

#[derive(Debug, Args)]
pub struct SiteBackupArgs {
    /// Wait at most this long for the volumes, and again for the rest; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct SiteSnapshotsArgs {
    #[command(flatten)]
    pub target: TargetLocationArgs,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub output: StatusOutput,
}

#[derive(Debug, Args)]
pub struct SiteRestoreArgs {
    #[command(flatten)]
    pub target: TargetLocationArgs,
    /// Restore the site backup whose ID starts with this, and the volumes as of its time [default:
    /// the latest of each]
    #[arg(long, value_name = "ID")]
    pub snapshot: Option<String>,
    /// Restore the cluster whose ID starts with this, if the target has backups of several
    #[arg(long, value_name = "ID", conflicts_with = "snapshot")]
    pub cluster: Option<String>,
    /// Place the volumes only when this many nodes are Ready
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u32).range(1..=5000))]
    pub nodes: u32,
    /// Continue scheduled backups and their retention; only if the old site is gone
    #[arg(long)]
    pub resume_schedules: bool,
    /// Discard the keys and store of the node in the data directory, and keep its volumes
    #[arg(long)]
    pub fresh: bool,
    /// Verify the objects and show what would be restored, without writing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Only prepare the data directory; the restore continues when you start the node
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait", "timeout"])]
    pub no_start: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
    #[command(flatten)]
    pub node: WithExplicit<Node>,
}
