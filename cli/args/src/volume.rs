//! Arguments of `quorate volume`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use quorate_storage::replicated_volume;

use crate::{
    output::StatusOutput,
    values::{claim, duration, size},
};

/// Additional help text for `quorate volume target set`.
pub(crate) const TARGET_HELP: &str = "`quorate backup setup` generates a password unless it gets one, and writes a \
    recovery file with all that a rebuild needs. Keep that file outside the site: nobody can read the backups without \
    the password.\n\nFor S3, credentials that no file provides are read from \
    AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_DEFAULT_REGION.";

/// The IDs of the [`ScheduleFlags`].
const SCHEDULE_FLAGS: [&str; 7] = ["every", "at", "keep", "keep_daily", "keep_weekly", "keep_monthly", "verify_share"];

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the claims of the built-in classes, with their node, usage, copies and last backup
    #[command(alias = "ls")]
    List(ListArgs),
    /// Move a volume and its pods to another node
    Move(MoveArgs),
    /// Start the pods of a claim on its standby
    Failover(FailoverArgs),
    /// Convert a local volume to a replicated one
    Migrate(MigrateArgs),
    /// Keep one copy of a replicated volume whose other copy is gone, even if it lacks writes
    Promote(PromoteArgs),
    /// Back up volumes to the backup target
    #[command(hide = true)]
    Backup(BackupArgs),
    /// List the backups of a namespace or a claim
    #[command(hide = true)]
    Snapshots(SnapshotsArgs),
    /// Replace the contents of volumes with a backup, or undo that
    #[command(hide = true)]
    Restore(RestoreArgs),
    /// Read all backups of a namespace back, and optionally restore them to scratch space
    #[command(hide = true)]
    Verify(VerifyArgs),
    /// List running and recent moves, backups, restores, verifications, clones and migrations
    Operations(OperationsArgs),
    /// Cancel an operation that has not replaced any data yet
    Cancel(CancelArgs),
    /// Show, set, reset or remove the place to which the cluster writes backups
    #[command(hide = true)]
    Target(TargetArgs),
    /// Show or change the backup schedule of a claim, a namespace or the cluster
    #[command(hide = true)]
    Schedule(ScheduleArgs),
    /// Copy a local directory or tar archive into a volume
    Import(ImportArgs),
    /// Copy a volume to a local directory or tar archive
    Export(ExportArgs),
}

/// Options of a command that starts an operation in the cluster.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct OperationWaitArgs {
    /// Return once the operation is recorded; it continues in the cluster
    #[arg(long, alias = "detach")]
    pub no_wait: bool,
    /// Wait at most this long; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration, conflicts_with = "no_wait")]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Include all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub output: StatusOutput,
}

#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Claim as NAME or pvc/NAME; claims that share a pod with it move too
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: String,
    /// Node to move to
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct MigrateArgs {
    /// Claim as NAME or pvc/NAME
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: String,
    /// Storage class of replicated volumes that the claim gets
    #[arg(long, value_name = "NAME", default_value = replicated_volume::CLASS)]
    pub class: String,
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// Claim as NAME or pvc/NAME
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: String,
    #[command(flatten)]
    pub options: FailoverOptions,
}

/// Options of the commands that start pods on their standby.
#[derive(Debug, Args)]
pub struct FailoverOptions {
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub force: bool,
    /// Give up the writes that the standby lacks without asking
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// Claim as NAME or pvc/NAME
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: String,
    /// Node whose copy is kept
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Accept the loss; without this flag, the command only says what may be lost
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Claims as NAME or pvc/NAME; claims that share a pod with them are included
    #[arg(value_name = "CLAIM", value_parser = claim, required_unless_present = "all", conflicts_with = "all")]
    pub claims: Vec<String>,
    /// Back up all bound claims of the namespace
    #[arg(long)]
    pub all: bool,
    /// With --all, include all namespaces
    #[arg(short = 'A', long, conflicts_with = "claims")]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct SnapshotsArgs {
    /// Show only the backups of this claim, which need not exist any more
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: Option<String>,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub output: StatusOutput,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Claims as NAME or pvc/NAME; one that does not exist is created
    #[arg(value_name = "CLAIM", value_parser = claim, required = true)]
    pub claims: Vec<String>,
    /// Restore the backup whose ID starts with this [default: the latest, if all have one origin]
    #[arg(long, value_name = "ID")]
    pub snapshot: Option<String>,
    /// Restore the backup of this other claim into CLAIM
    #[arg(long, value_name = "CLAIM", value_parser = claim)]
    pub from: Option<String>,
    /// Bring back the data that this restore has replaced [default: the last restore of a backup]
    #[arg(long, value_name = "OPERATION", require_equals = true, conflicts_with_all = ["snapshot", "from"])]
    pub undo: Option<Option<String>>,
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub force: bool,
    /// Replace the current data without asking
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Claims as NAME or pvc/NAME; the repository that they share with their namespace is read in full
    #[arg(value_name = "CLAIM", value_parser = claim, conflicts_with_all = ["all", "all_namespaces"])]
    pub claims: Vec<String>,
    /// Select all claims of the namespace that have a backup, which is the default
    #[arg(long)]
    pub all: bool,
    /// Include all namespaces that have a claim with a backup, and the site
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Read only the backups of the site's objects and loaded images
    #[arg(long, conflicts_with_all = ["claims", "all", "all_namespaces", "restore"])]
    pub site: bool,
    /// Also restore each claim's backup to scratch space on its node, and check the files
    #[arg(long)]
    pub restore: bool,
    /// With --restore and CLAIM, test the backup whose ID starts with this [default: the latest]
    #[arg(long, value_name = "ID", requires = "restore", requires = "claims")]
    #[arg(conflicts_with_all = ["all", "all_namespaces", "site"])]
    pub snapshot: Option<String>,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct OperationsArgs {
    /// Show only this operation
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Include all namespaces, and backups of the site
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub output: StatusOutput,
}

#[derive(Debug, Args)]
pub struct CancelArgs {
    /// ID of the operation, as shown by `quorate volume operations`
    #[arg(value_name = "ID")]
    pub id: String,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct TargetArgs {
    #[command(subcommand)]
    pub command: Option<TargetCommand>,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub output: StatusOutput,
}

#[derive(Debug, Subcommand)]
pub enum TargetCommand {
    /// Open or initialize a backup target, and write all backups to it
    #[command(after_help = TARGET_HELP)]
    Set(Box<SetTargetArgs>),
    /// Accept the repositories that the target has now, after you have replaced or removed one
    Reset {
        /// Reset it without asking
        #[arg(short, long)]
        yes: bool,
    },
    /// Stop using the backup target, and leave the backups in it
    Remove,
}

#[derive(Debug, Args)]
pub struct SetTargetArgs {
    #[command(flatten)]
    pub target: TargetLocationArgs,
    /// Accept a directory on the file system of the data, although both are lost together
    #[arg(long)]
    pub allow_same_file_system: bool,
}

#[derive(Debug, Args)]
pub struct TargetLocationArgs {
    /// A directory that all nodes share, sftp://USER@HOST/PATH, s3:https://HOST/BUCKET/PATH, or a recovery file
    #[arg(value_name = "LOCATION")]
    pub location: String,
    #[command(flatten)]
    pub credentials: TargetCredentialArgs,
}

/// The files that hold the credentials of a backup target. Other users can read a command's
/// arguments, so no option takes a secret.
#[derive(Debug, Clone, Default, Args)]
pub struct TargetCredentialArgs {
    /// Read the password of the backups from this file, or - for a prompt or standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Read the S3 access key ID from this file instead of the environment
    #[arg(long, value_name = "FILE")]
    pub s3_access_key_file: Option<PathBuf>,
    /// Read the S3 secret access key from this file instead of the environment
    #[arg(long, value_name = "FILE")]
    pub s3_secret_key_file: Option<PathBuf>,
    /// Use this S3 region instead of the one in the environment
    #[arg(long, value_name = "REGION")]
    pub s3_region: Option<String>,
    /// Trust the CA certificates in this PEM file for the S3 server
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Log in to the SFTP server with this private key, which has no passphrase
    #[arg(long, value_name = "FILE")]
    pub ssh_key_file: Option<PathBuf>,
    /// Accept only these host keys of the SFTP server, as printed by `ssh-keyscan`
    #[arg(long, value_name = "FILE")]
    pub ssh_known_hosts_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct ScheduleArgs {
    /// Claim as NAME or pvc/NAME [default: the namespace]
    #[arg(value_name = "CLAIM", value_parser = claim, conflicts_with = "cluster")]
    pub claim: Option<String>,
    /// Select the cluster's schedule, which backs up the site and all claims without another one
    #[arg(long, conflicts_with = "inherit")]
    pub cluster: bool,
    #[command(flatten)]
    pub flags: ScheduleFlags,
    /// Stop scheduled backups, and keep the existing ones
    #[arg(long, conflicts_with_all = SCHEDULE_FLAGS)]
    pub off: bool,
    /// Follow the schedule of the namespace or the cluster again
    #[arg(long, conflicts_with_all = SCHEDULE_FLAGS, conflicts_with = "off")]
    pub inherit: bool,
}

/// The settings of a schedule that a command changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ScheduleFlags {
    /// Interval between backups [default: unchanged, or 24h]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub every: Option<Duration>,
    /// Back up at this time of day, as 03:00 in UTC or "03:00 Europe/Berlin"; `any` removes it [default: unchanged]
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// Keep a scheduled backup of each of this many intervals [default: unchanged, or 7]
    #[arg(long, value_name = "COUNT")]
    pub keep: Option<u32>,
    /// Also keep one of each of this many days [default: unchanged, or the days that a longer interval has covered]
    #[arg(long, value_name = "COUNT")]
    pub keep_daily: Option<u32>,
    /// Also keep one of each of this many weeks [default: unchanged]
    #[arg(long, value_name = "COUNT")]
    pub keep_weekly: Option<u32>,
    /// Also keep one of each of this many months [default: unchanged]
    #[arg(long, value_name = "COUNT")]
    pub keep_monthly: Option<u32>,
    /// In the cluster's schedule, read this much of each repository back in a day; 0 turns
    /// verification off [default: unchanged, or 256Mi]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub verify_share: Option<u64>,
}

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Claim as NAME or pvc/NAME
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: String,
    /// Directory, tar archive (plain or gzip), or - for an archive on standard input
    #[arg(value_name = "PATH")]
    pub path: PathBuf,
    /// Import even if pods use the volume or it has files; those of the same name are overwritten
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub transfer: TransferArgs,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Claim as NAME or pvc/NAME
    #[arg(value_name = "CLAIM", value_parser = claim)]
    pub claim: String,
    /// Archive ending in .tar, .tar.gz or .tgz, a directory, or - for an archive on standard output
    #[arg(value_name = "PATH")]
    pub path: PathBuf,
    /// Overwrite an existing archive, or the files of the same name in a directory
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub transfer: TransferArgs,
}

/// Options of a copy between this machine and a volume.
#[derive(Debug, Clone, Args)]
pub struct TransferArgs {
    /// Wait at most this long for the volume, and for a node that transfers nothing; 0s waits
    /// indefinitely
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub timeout: Duration,
}
