//! Arguments of the Compose commands that back up, restore, move and fail over a project's data.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ComposeFiles;
use crate::volume::{FailoverOptions, OperationWaitArgs};

#[derive(Debug, Args)]
pub struct ComposeBackup {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
    #[command(subcommand)]
    pub command: Option<BackupFiles>,
}

#[derive(Debug, Subcommand)]
pub enum BackupFiles {
    /// List the files of a backup, or without a path the project's backups
    Ls {
        /// A volume or a mounted path as in the Compose file: data, data/orders, ./uploads or web:/srv/uploads
        path: Option<String>,
        /// Read the backup whose ID starts with this [default: the last manual or scheduled one]
        #[arg(long, value_name = "ID", requires = "path")]
        snapshot: Option<String>,
    },
    /// Copy a file or a directory of a backup to this machine
    Get {
        /// A path as for `ls`
        path: String,
        /// Local file or directory to create, or a directory to create it in; nothing is overwritten
        #[arg(default_value = ".")]
        destination: PathBuf,
        /// Read the backup whose ID starts with this [default: the last manual or scheduled one]
        #[arg(long, value_name = "ID")]
        snapshot: Option<String>,
    },
}

#[derive(Debug, Args)]
pub struct ComposeRestore {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Restore on this node, and give up the data on a node that is not Ready
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Restore the backup of the volumes or of the site whose ID starts with this [default: the latest]
    #[arg(long, value_name = "ID")]
    pub snapshot: Option<String>,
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
pub struct ComposeMove {
    /// Node to move to
    #[arg(value_name = "NODE")]
    pub node: String,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}

#[derive(Debug, Args)]
pub struct ComposeFailover {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    #[command(flatten)]
    pub options: FailoverOptions,
}
