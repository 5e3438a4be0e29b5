//! Arguments of the Compose commands that stop, start and delete deployed services.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::ComposeFiles;
use crate::values::seconds_or_duration;

#[derive(Debug, Args)]
pub struct ComposeDown {
    /// Delete only these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Also delete the named and anonymous volumes and their data
    #[arg(short, long)]
    pub volumes: bool,
    /// Kill the containers after this many seconds, if that is less than their grace period
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Also remove the images that the project has built
    #[arg(long, value_name = "IMAGES")]
    pub rmi: Option<RemovedImages>,
    /// Wait at most this long for the pods to stop: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = seconds_or_duration)]
    pub wait_timeout: Duration,
    /// Also delete the project's services that other files have defined
    #[arg(long)]
    pub remove_orphans: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RemovedImages {
    /// Those without a name in the file
    Local,
    /// Those with a name too
    All,
}

#[derive(Debug, Args)]
pub struct ComposeStop {
    /// Stop only these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Kill the containers after this many seconds, if that is less than their grace period
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

#[derive(Debug, Args)]
pub struct ComposeStart {
    /// Start only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Wait for the health checks too
    #[arg(long)]
    pub wait: bool,
    /// Wait at most this long for the services: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = seconds_or_duration)]
    pub wait_timeout: Duration,
}

#[derive(Debug, Args)]
pub struct ComposeRestart {
    /// Restart only these services, and those that depend on them with `restart: true`
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Do not restart dependent services
    #[arg(long)]
    pub no_deps: bool,
    /// Kill the containers after this many seconds, if that is less than their grace period
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Wait at most this long for the services to start: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = seconds_or_duration)]
    pub wait_timeout: Duration,
}

#[derive(Debug, Args)]
pub struct ComposeKill {
    /// Kill only these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Send this signal, by name or number; only SIGKILL and SIGTERM keep the services stopped
    #[arg(short, long, default_value = "SIGKILL")]
    pub signal: String,
    /// Include the services that the file no longer has, which is the default
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(Debug, Args)]
pub struct ComposePause {
    /// Affect only these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
}

#[derive(Debug, Args)]
pub struct ComposeRemove {
    /// Delete only these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Stop the services first
    #[arg(short, long)]
    pub stop: bool,
    /// Also delete their anonymous volumes and the data in them
    #[arg(short, long)]
    pub volumes: bool,
}
