//! Arguments of `quorate top`.

use clap::{Args, Subcommand, ValueEnum};

use crate::options::Selectors;

/// The kind of object whose resource usage is shown.
#[derive(Debug, Subcommand)]
pub enum Top {
    /// Show the resource usage of each node, and its share of the allocatable resources
    #[command(visible_aliases = ["node", "no"])]
    Nodes(TopNodes),
    /// Show the resource usage of pods
    #[command(visible_aliases = ["pod", "po"])]
    Pods(TopPods),
}

#[derive(Debug, Args)]
pub struct TopNodes {
    /// Show only this node
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// Select nodes by label: zone=a,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS", default_value = "", hide_default_value = true)]
    pub selector: String,
    /// Sort by usage, highest first, instead of by name
    #[arg(long, value_name = "RESOURCE", value_enum)]
    pub sort_by: Option<SortResource>,
}

#[derive(Debug, Args)]
pub struct TopPods {
    /// Show only this pod
    #[arg(value_name = "NAME", conflicts_with = "all_namespaces")]
    pub name: Option<String>,
    #[command(flatten)]
    pub selectors: Selectors,
    /// Show each container separately
    #[arg(long)]
    pub containers: bool,
    /// Sort by usage, highest first, instead of by name
    #[arg(long, value_name = "RESOURCE", value_enum)]
    pub sort_by: Option<SortResource>,
}

/// A resource to sort by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SortResource {
    Cpu,
    Memory,
}
