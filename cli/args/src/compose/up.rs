//! Arguments of `quorate compose up`, `pull` and `build`. The flags match those of `docker compose`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::{ComposeFiles, DataCopyFlag};
use crate::values::seconds_or_duration;

/// A policy that overrides the `pull_policy` of every service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum PullFlag {
    Always,
    Missing,
    Never,
}

#[derive(Debug, Args)]
pub struct ComposeUp {
    /// Update only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Return when the containers have started, without waiting for their health checks
    #[arg(short, long)]
    pub detach: bool,
    /// Pull the images by this policy instead of each service's `pull_policy`
    #[arg(long, value_enum, value_name = "POLICY")]
    pub pull: Option<PullFlag>,
    /// Build the images even if they could be pulled
    #[arg(long, conflicts_with = "no_build")]
    pub build: bool,
    /// Use the images that are already loaded instead of building them
    #[arg(long)]
    pub no_build: bool,
    /// Leave the dependencies of the named services alone
    #[arg(long)]
    pub no_deps: bool,
    /// Replace the pods even if nothing has changed
    #[arg(long)]
    pub force_recreate: bool,
    /// Also replace the pods of the named services' dependencies
    #[arg(long)]
    pub always_recreate_deps: bool,
    /// Leave the running services as they are
    #[arg(long, conflicts_with_all = ["force_recreate", "always_recreate_deps", "renew_anon_volumes"])]
    pub no_recreate: bool,
    /// Prepare the images, volumes and names, and start nothing
    #[arg(long, conflicts_with = "renew_anon_volumes")]
    pub no_start: bool,
    /// Delete the data of anonymous volumes, including those of an image's VOLUME
    #[arg(short = 'V', long)]
    pub renew_anon_volumes: bool,
    /// Copy the project's volumes from this machine's Docker Engine into new claims
    #[arg(long)]
    pub import_volumes: bool,
    /// Start with empty volumes, although this machine's Docker Engine has data for them
    #[arg(long, conflicts_with = "import_volumes")]
    pub no_import_volumes: bool,
    /// Run a service even if another project, or another replica, runs it on the same data
    #[arg(long)]
    pub share_data: bool,
    /// From now on, keep what the cluster has of this mounted directory; may be repeated
    #[arg(long, value_name = "PATH")]
    pub keep_directory: Vec<PathBuf>,
    /// From now on, ship this mounted directory even over what containers have written; may be repeated
    #[arg(long, value_name = "PATH")]
    pub replace_directory: Vec<PathBuf>,
    /// Copy the project's data first, so that `rollback --data` can return to it
    #[arg(long, value_enum, value_name = "WHEN", default_value = "auto")]
    pub data_copy: DataCopyFlag,
    /// Run this many pods of a service until the next `up`; may be repeated
    #[arg(long, value_name = "SERVICE=COUNT", value_parser = scale)]
    pub scale: Vec<Scale>,
    /// Give each replaced pod at most this long to stop
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Wait at most this long for the services: 30s, 5m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = seconds_or_duration)]
    pub wait_timeout: Duration,
    /// Do not report pulls
    #[arg(long)]
    pub quiet_pull: bool,
    /// Print the output of a build only if it fails
    #[arg(long)]
    pub quiet_build: bool,
    /// Wait for the health checks even with --detach
    #[arg(long, hide = true)]
    pub wait: bool,
    /// Also delete the project's services that other files have defined
    #[arg(long)]
    pub remove_orphans: bool,
    /// Print no colors, which is the default
    #[arg(long, hide = true)]
    no_color: bool,
    /// Ask no questions, which is the default
    #[arg(short, long, hide = true)]
    yes: bool,
}

/// A value of `--scale`.
#[derive(Debug, Clone)]
pub struct Scale {
    pub service: String,
    pub replicas: u16,
}

#[derive(Debug, Args)]
pub struct ComposeCreate {
    /// Create only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Pull the images by this policy instead of each service's `pull_policy`
    #[arg(long, value_enum, value_name = "POLICY")]
    pub pull: Option<PullFlag>,
    /// Build the images even if they could be pulled
    #[arg(long, conflicts_with = "no_build")]
    pub build: bool,
    /// Use the images that are already loaded instead of building them
    #[arg(long)]
    pub no_build: bool,
    /// Give a service this many pods until the next `up`; may be repeated
    #[arg(long, value_name = "SERVICE=COUNT", value_parser = scale)]
    pub scale: Vec<Scale>,
    /// Do not report pulls
    #[arg(long)]
    pub quiet_pull: bool,
    /// Leave the running services as they are, which is the default
    #[arg(long, hide = true)]
    no_recreate: bool,
    /// Ask no questions, which is the default
    #[arg(short, long, hide = true)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct ComposeScale {
    /// The services, each with its number of pods
    #[arg(value_name = "SERVICE=COUNT", value_parser = scale, required = true)]
    pub scale: Vec<Scale>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Leave the dependencies of the services alone
    #[arg(long)]
    pub no_deps: bool,
}

#[derive(Debug, Args)]
pub struct ComposePull {
    /// Pull only the images of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Skip the images that can be built
    #[arg(long)]
    pub ignore_buildable: bool,
    /// Succeed even if some images cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Pull the images by this policy instead of each service's `pull_policy`
    #[arg(long, value_enum, value_name = "POLICY")]
    pub policy: Option<PullFlag>,
    /// Print only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct ComposeBuild {
    /// Build only the images of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Set a build argument; may be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pub pull: bool,
    /// Also build the images of the services' dependencies
    #[arg(long)]
    pub with_dependencies: bool,
    /// Print the output of a build only if it fails
    #[arg(short, long)]
    pub quiet: bool,
    /// Remove the intermediate containers of a failed build
    #[arg(long, hide = true)]
    pub force_rm: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a service and a count of at most {}, such as `web=3`", u16::MAX)]
struct InvalidScale;

fn scale(text: &str) -> Result<Scale, InvalidScale> {
    let (service, count) = text.split_once('=').ok_or(InvalidScale)?;
    let replicas = count.parse().map_err(|_| InvalidScale)?;
    Ok(Scale { service: service.to_owned(), replicas })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_timeout_may_lack_a_unit() {
        assert_eq!(seconds_or_duration("90").unwrap(), Duration::from_secs(90));
        assert_eq!(seconds_or_duration("2m").unwrap(), Duration::from_secs(120));
        assert!(seconds_or_duration("soon").is_err());
    }

    #[test]
    fn scale_needs_a_count() {
        assert_eq!(scale("my_web=3").unwrap().replicas, 3);
        for text in ["web", "web=", "web=-1", "web=65536"] {
            assert!(scale(text).unwrap_err().to_string().contains("at most 65535"), "{text}");
        }
    }
}
