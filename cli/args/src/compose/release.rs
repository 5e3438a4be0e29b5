//! Arguments of the Compose commands that list a project's releases and return to one.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::{ComposeFiles, ListFormat};
use crate::values::seconds_or_duration;

/// When a release copies the project's data first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum DataCopyFlag {
    /// Before a pod is replaced or a task runs; on the node if the backup target is slow
    #[default]
    Auto,
    /// Even if nothing changes, and however long the backup target takes
    Always,
    /// Make no copy
    Never,
}

#[derive(Debug, Args)]
pub struct ComposeHistory {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Print a table or JSON
    #[arg(long, value_enum, default_value = "table")]
    pub format: ListFormat,
}

#[derive(Debug, Args)]
pub struct ComposeOperation {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// End the operation where it is
    #[arg(long)]
    pub cancel: bool,
}

#[derive(Debug, Args)]
pub struct ComposeRollback {
    /// Number of the release, as shown by `quorate compose history` [default: the last good one before this one]
    #[arg(value_name = "RELEASE")]
    pub release: Option<u32>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Also return to the data that the release had last, and give up all writes since
    #[arg(long)]
    pub data: bool,
    /// Copy the project's data first
    #[arg(long, value_enum, value_name = "WHEN", default_value = "auto", conflicts_with = "data")]
    pub data_copy: DataCopyFlag,
    /// Do not ask before the data is replaced, or an unverified release is deployed
    #[arg(short, long)]
    pub yes: bool,
    /// Wait at most this long for the services: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = seconds_or_duration)]
    pub wait_timeout: Duration,
}
