//! Arguments of the Compose commands that back up, restore, move and fail over a project's data.

use clap::Args;

use super::ComposeFiles;
use crate::volume::{FailoverOptions, OperationWaitArgs};

#[derive(Debug, Args)]
pub struct ComposeBackup {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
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
