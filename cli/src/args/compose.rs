//! Arguments of `quorate compose`. The flags match those of `docker compose`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::values::duration;

#[derive(Debug, Args)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    files: ComposeFiles,
    /// Use this project name [default: the file's `name`, or else the name of its directory]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// Read variables for interpolation from this file instead of .env; may be repeated
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Enable the services of this profile; may be repeated
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) profile: Vec<String>,
    #[command(subcommand)]
    pub(crate) command: ComposeCommand,
}

impl ComposeArgs {
    /// Returns whether the command runs without a cluster.
    pub(crate) const fn is_offline(&self) -> bool {
        matches!(self.command, ComposeCommand::Convert(_))
    }

    /// Returns the files that are named before and after the subcommand.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let after = match &self.command {
            ComposeCommand::Up(ComposeUp { files, .. })
            | ComposeCommand::Down(ComposeDown { files, .. })
            | ComposeCommand::Ps(files)
            | ComposeCommand::Convert(files) => files.file.as_slice(),
            ComposeCommand::Logs(_) => &[],
        };
        [&self.files.file, after].concat()
    }
}

// Not a global option, because `logs` uses -f to follow.
#[derive(Debug, Args)]
pub(crate) struct ComposeFiles {
    /// Read this Compose file, or - for standard input; repeat to merge files [default: compose.yaml
    /// and compose.override.yaml]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ComposeCommand {
    /// Create or update the services, wait until they are ready, and delete those that the file no
    /// longer has
    Up(ComposeUp),
    /// Delete the services, and keep their volumes
    Down(ComposeDown),
    /// List the pods of the services and their addresses
    Ps(ComposeFiles),
    /// Print the logs of the services
    Logs(ComposeLogs),
    /// Print the project as Kubernetes manifests, without a cluster
    Convert(ComposeFiles),
}

#[derive(Debug, Args)]
pub(crate) struct ComposeUp {
    /// Update only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    pub(crate) services: Vec<String>,
    #[command(flatten)]
    files: ComposeFiles,
    /// Return when the containers have started, without waiting for their health checks
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Use the images that are already loaded instead of building them
    #[arg(long)]
    pub(crate) no_build: bool,
    /// Wait at most this long for the services: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub(crate) wait_timeout: Duration,
    /// Wait for the health checks even with --detach
    #[arg(long, hide = true)]
    pub(crate) wait: bool,
    /// Build the images, which is the default
    #[arg(long, hide = true, conflicts_with = "no_build")]
    build: bool,
    /// Delete the services that the file no longer has, which is the default
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ComposeDown {
    #[command(flatten)]
    files: ComposeFiles,
    /// Also delete the volumes and their data
    #[arg(short, long)]
    pub(crate) volumes: bool,
    /// Wait at most this long for the pods to stop: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub(crate) wait_timeout: Duration,
    /// Delete the services that the file no longer has, which is the default
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ComposeLogs {
    /// Print only the logs of these services
    #[arg(value_name = "SERVICE")]
    pub(crate) services: Vec<String>,
    /// Stream the logs until the containers exit
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only this many recent lines per container
    #[arg(long, value_name = "LINES")]
    pub(crate) tail: Option<u32>,
    /// Print only lines newer than this duration: 30s, 5m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Prefix each line with its timestamp
    #[arg(short, long)]
    pub(crate) timestamps: bool,
}
