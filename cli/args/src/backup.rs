//! Arguments of `quorate backup` and `quorate cluster recover`.

use std::{net::SocketAddr, path::PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use quorate_age::Recipient;
use quorate_options::log_summary::LogSummary;

use crate::{
    values::claim,
    volume::{
        OperationWaitArgs, ScheduleArgs, ScheduleFlags, SnapshotsArgs, TARGET_HELP, TargetArgs, TargetLocationArgs,
        VerifyArgs,
    },
};

/// Additional help text for the commands that write backup files.
const FILE_HELP: &str =
    "These files contain no volumes and no loaded images. `quorate backup setup` sets up backups of everything.";

/// Additional help text for `quorate backup schedule`.
const SCHEDULE_HELP: &str = "Without a claim or -n, this is the schedule of the cluster; `--cluster --off` stops it, and \
    `quorate volume schedule --off` that of a namespace.\n\n\
    --recipient sets another schedule, on which each member saves a file without volumes. While that exists, --every, \
    --keep and --off alone apply to it.";

/// Additional help text for `quorate backup setup`.
fn setup_help() -> String {
    format!(
        "A new schedule has the defaults --every 24h --keep 7 --keep-weekly 4 --keep-monthly 6. Repeating the command \
         changes nothing.\n\nFor SFTP without --ssh-key-file, the command generates a key and offers to install it with \
         your own `ssh`.\n\n{TARGET_HELP}"
    )
}

#[derive(Debug, Subcommand)]
pub enum Backup {
    /// Set up scheduled, verified backups of all volumes, objects and loaded images
    #[command(after_help = setup_help())]
    Setup(Box<BackupSetup>),
    /// Back up the whole site, or some claims
    Now(BackupNow),
    /// List the backups of all namespaces, of one with -n, or of a claim
    List(SnapshotsArgs),
    /// Show or change the schedule of the cluster, a namespace or a claim
    #[command(after_help = SCHEDULE_HELP)]
    Schedule(BackupSchedule),
    /// Read all backups of a namespace back, and optionally restore them to scratch space
    Verify(VerifyArgs),
    /// Show, set, reset or remove the place to which the cluster writes backups
    Target(TargetArgs),
    /// Delete one backup from the backup target
    Delete(DeleteBackup),
    /// Save a running cluster's objects to a file, including Secrets but no volumes
    #[command(hide = true, after_help = FILE_HELP)]
    Save(SaveBackup),
    /// Verify a backup file and summarize its contents, without a cluster
    #[command(hide = true)]
    Inspect {
        /// Backup file, or - for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        key: BackupKey,
    },
    /// Create a single-node cluster on this machine from a backup file
    #[command(hide = true)]
    Restore(Restore),
    /// Generate an age identity for encrypted backups, and print its recipient
    #[command(hide = true)]
    Keygen {
        /// Identity file to create; an existing file is never overwritten
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
pub struct BackupSetup {
    #[command(flatten)]
    pub target: TargetLocationArgs,
    /// Accept a directory on the file system of the data, although both are lost together
    #[arg(long)]
    pub allow_same_file_system: bool,
    /// Write the recovery file here [default: ~/quorate-recovery.json]
    #[arg(long, value_name = "FILE")]
    pub recovery_file: Option<PathBuf>,
    #[command(flatten)]
    pub schedule: ScheduleFlags,
    /// Install a generated SFTP key without asking
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct BackupNow {
    /// Claims as NAME or pvc/NAME; claims that share a pod with them are included [default: all of the namespace
    /// with -n, or else the whole site]
    #[arg(value_name = "CLAIM", value_parser = claim, conflicts_with_all = ["all", "all_namespaces"])]
    pub claims: Vec<String>,
    /// Back up all bound claims of the namespace
    #[arg(long)]
    pub all: bool,
    /// Back up the claims of all namespaces, but not the cluster's objects
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct DeleteBackup {
    /// ID of the backup or its start, as shown by `quorate backup list`
    #[arg(value_name = "ID")]
    pub id: String,
    /// Delete a backup of the site, as shown by `quorate site snapshots`
    #[arg(long)]
    pub site: bool,
    /// Delete it even if it is the last backup of a volume or a site
    #[arg(long)]
    pub force: bool,
    /// Delete it without asking
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Default, Args)]
pub struct SaveBackup {
    /// Output file, or - for standard output
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Overwrite an existing file
    #[arg(long)]
    pub force: bool,
    /// Back up the contacted node's local state, even without a quorum
    #[arg(long)]
    pub stale: bool,
    /// Encrypt the backup to this age recipient; may be repeated
    #[arg(long, value_name = "RECIPIENT", conflicts_with = "passphrase_file")]
    pub recipient: Vec<Recipient>,
    /// Encrypt the backup with the passphrase in this file, or - for a prompt or standard input
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Default, Args)]
pub struct BackupKey {
    /// Decrypt the backup with the age identities in this file
    #[arg(long, value_name = "FILE", conflicts_with = "passphrase_file")]
    pub identity: Option<PathBuf>,
    /// Decrypt the backup with the passphrase in this file, or - for a prompt or standard input
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct BackupSchedule {
    #[command(flatten)]
    pub schedule: ScheduleArgs,
    /// Encrypt scheduled files to this age recipient; may be repeated
    #[arg(long, value_name = "RECIPIENT")]
    #[arg(conflicts_with_all = ["claim", "cluster", "inherit", "off", "at", "keep_daily", "keep_weekly", "keep_monthly", "verify_share"])]
    pub recipient: Vec<Recipient>,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// Backup file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Verify the backup and show the result without writing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Discard the keys and store of the node in the data directory, and keep its volumes
    #[arg(long)]
    pub fresh: bool,
    /// Data directory of the new node; without --fresh, it must not contain a node
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    pub data_dir: PathBuf,
    /// UDP listen address that will be passed to `quorate up`
    #[arg(long, value_name = "ADDRESS", default_value = "[::]:7443")]
    pub listen: SocketAddr,
    /// Address that other nodes use to reach this node, if not one of this machine's; may be
    /// repeated
    #[arg(long, value_name = "ADDRESS")]
    pub advertise: Vec<SocketAddr>,
    /// Node name [default: the hostname]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub key: BackupKey,
}

#[derive(Debug, Args)]
pub struct Recover {
    /// Data directory of the node
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    pub data_dir: PathBuf,
    /// Part of the Raft log to keep
    #[arg(long, value_enum, default_value_t = Cut::Last)]
    pub cut: Cut,
    /// Compare with the `To compare` line from another machine to find the most up-to-date node;
    /// may be repeated
    #[arg(long, value_name = "LINE")]
    pub compare: Vec<LogSummary>,
    /// Perform the recovery instead of only showing the node's state
    #[arg(long)]
    pub yes: bool,
}

/// The part of a surviving member's Raft log that recovery keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Cut {
    /// Keep the entire log, including unacknowledged entries
    Last,
    /// Keep only applied entries; the latest acknowledged writes may be lost
    Applied,
}
