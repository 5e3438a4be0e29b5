//! Arguments of `quorate compose top`, `stats`, `images` and `volumes`.

use clap::Args;

use super::{ComposeFiles, ListFormat};

#[derive(Debug, Args)]
pub struct ComposeTop {
    /// List only the processes of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
}

#[derive(Debug, Args)]
pub struct ComposeStats {
    /// Show only these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Include the containers that are not running
    #[arg(short, long)]
    pub all: bool,
    /// Print one result and exit
    #[arg(long)]
    pub no_stream: bool,
    /// Print the complete IDs of the containers
    #[arg(long)]
    pub no_trunc: bool,
    /// Set the output format: table, json (one object per line), or a template such as '{{.Name}} {{.CPUPerc}}'
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: String,
}

#[derive(Debug, Args)]
pub struct ComposeImages {
    /// List only the images of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Print only the IDs of the images
    #[arg(short, long)]
    pub quiet: bool,
    /// Set the output format
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: ListFormat,
}

#[derive(Debug, Args)]
pub struct ComposeVolumes {
    /// List only the volumes and bind mounts of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Print only the names of the volumes
    #[arg(short, long)]
    pub quiet: bool,
    /// Set the output format: table, json (one object per line), or a template such as '{{.Name}} {{.Mountpoint}}'
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: String,
}
