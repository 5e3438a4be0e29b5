//! Arguments of `quorate restore`.

use clap::{Args, Subcommand};

use crate::{
    site::{RESTORE_HELP, SiteRestoreArgs},
    volume::{OperationWaitArgs, RestoreArgs},
};

/// Additional help text for `quorate restore namespace`.
const NAMESPACE_HELP: &str = "Objects that exist and claims that have data are left as they are. If the command is \
    interrupted, run it again.";

#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// Replace the contents of claims with a backup, or undo that
    #[command(alias = "pvc")]
    Claim(RestoreArgs),
    /// Create the objects that a namespace lacks, and restore its claims that have no data
    #[command(after_help = NAMESPACE_HELP)]
    Namespace(NamespaceRestoreArgs),
    /// Rebuild a site from its backup target, with this machine as its first node
    #[command(after_help = RESTORE_HELP)]
    Site(Box<SiteRestoreArgs>),
}

#[derive(Debug, Args)]
pub struct NamespaceRestoreArgs {
    /// Namespace, which need not exist any more
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Restore the site backup whose ID starts with this, and the volumes as of its time [default:
    /// the latest of each]
    #[arg(long, value_name = "ID")]
    pub snapshot: Option<String>,
    /// Show what would be restored, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub force: bool,
    /// Restore without asking
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: OperationWaitArgs,
}
