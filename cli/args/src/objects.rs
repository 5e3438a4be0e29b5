//! Arguments of the commands that write, read and delete objects.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use quorate_objects::meta::jsonpath::JsonPath;
use quorate_proto::clock::Timestamp;

use crate::{
    options::{DryRunArgs, Files, Selectors},
    output::Output,
    values::{duration, field, output, time},
};

#[derive(Debug, Args)]
pub struct Apply {
    #[command(flatten)]
    pub files: Files,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

#[derive(Debug, Args)]
pub struct Check {
    #[command(flatten)]
    pub files: Files,
    /// Report every field, including the supported ones
    #[arg(long)]
    pub all: bool,
}

#[derive(Debug, Args)]
pub struct Get {
    /// Objects to show: pods; pods,services; pod web-1; deploy/web; or all
    #[arg(required = true, value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub selectors: Selectors,
    /// Set the output format: table, wide, json, yaml, name, jsonpath=TEMPLATE or
    /// custom-columns=HEADING:FIELD,...
    #[arg(short, long, default_value = "table", value_parser = output)]
    pub output: Output,
    /// Omit table headers
    #[arg(long)]
    pub no_headers: bool,
    /// Sort by a field: .metadata.creationTimestamp
    #[arg(long, value_name = "FIELD", value_parser = field, conflicts_with = "watch")]
    pub sort_by: Option<JsonPath>,
    /// Show labels in tables
    #[arg(long, conflicts_with = "watch")]
    pub show_labels: bool,
    /// Show these labels as table columns: app,tier
    #[arg(short = 'L', long, value_name = "LABELS", value_delimiter = ',', conflicts_with = "watch")]
    pub label_columns: Vec<String>,
    /// Succeed even if an object is not found
    #[arg(long)]
    pub ignore_not_found: bool,
    /// Watch for changes, continuing on another node if the connected one is lost
    #[arg(short, long)]
    pub watch: bool,
    /// Read from the connected node's local state, even if it is partitioned
    #[arg(long)]
    pub stale: bool,
}

#[derive(Debug, Args)]
pub struct Describe {
    /// Objects to describe: pod web-1; deploy/web; or nodes, for all of a kind
    #[arg(required = true, value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub selectors: Selectors,
}

/// Propagation policy for the dependents of a deleted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Cascade {
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Args)]
pub struct Delete {
    /// Objects to delete: pod web-1 web-2; deploy/web; or pods, with -l or --all
    #[arg(value_name = "WHAT", required_unless_present = "filename", conflicts_with = "filename")]
    pub what: Vec<String>,
    /// Delete the objects in these manifests
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["all", "all_namespaces", "selector", "field_selector"])]
    pub filename: Vec<PathBuf>,
    /// Read directories recursively
    #[arg(short = 'R', long, requires = "filename")]
    pub recursive: bool,
    /// Delete all objects of the kind
    #[arg(long, conflicts_with_all = ["selector", "field_selector"])]
    pub all: bool,
    #[command(flatten)]
    pub selectors: Selectors,
    /// Succeed even if an object is not found
    #[arg(long)]
    pub ignore_not_found: bool,
    /// Give pods this many seconds to stop, at least one
    #[arg(long, value_name = "SECONDS")]
    pub grace_period: Option<u32>,
    /// Give pods one second to stop
    #[arg(long, conflicts_with_all = ["grace_period", "force"])]
    pub now: bool,
    /// Act like --now, and also remove pods whose nodes do not confirm termination in time; they
    /// may keep running there. Removes a Ready node without its consent
    #[arg(long)]
    pub force: bool,
    /// Choose whether dependents are deleted afterwards, deleted first or orphaned
    #[arg(long, value_enum, default_value_t = Cascade::Background)]
    pub cascade: Cascade,
    /// Wait until the objects are deleted
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub wait: bool,
    /// Wait at most this long; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct Scale {
    /// Objects to scale: deploy web; deploy/web
    #[arg(required = true, value_name = "WHAT")]
    pub what: Vec<String>,
    /// Scale to this number of replicas
    #[arg(long, value_name = "NUMBER")]
    pub replicas: u32,
}

#[derive(Debug, Args)]
pub struct Logs {
    /// Pod as NAME or pod/NAME, or one pod of deploy/NAME, cronjob/NAME or svc/NAME
    #[arg(value_name = "POD", required_unless_present = "selector", conflicts_with = "selector")]
    pub pod: Option<String>,
    /// Container name; same as -c
    #[arg(value_name = "CONTAINER", conflicts_with_all = ["container", "all_containers"])]
    pub inline: Option<String>,
    /// Select all pods with these labels: app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Select this container [default: the one in kubectl.kubernetes.io/default-container, or the
    /// first]
    #[arg(short, long, value_name = "NAME", conflicts_with = "all_containers")]
    pub container: Option<String>,
    /// Include all containers
    #[arg(long)]
    pub all_containers: bool,
    /// Include all pods of the workload or service; implies --prefix
    #[arg(long)]
    pub all_pods: bool,
    /// Prefix each line with its pod and container
    #[arg(long)]
    pub prefix: bool,
    /// Stream the log until the container exits
    #[arg(short, long)]
    pub follow: bool,
    /// Print the log of the previous container instance
    #[arg(short, long)]
    pub previous: bool,
    /// Print only this many recent lines per container; -1 for all [default: -1, or 10 with -l]
    #[arg(long, value_name = "LINES", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..=i64::from(u32::MAX)))]
    pub tail: Option<i64>,
    /// Print only lines newer than this duration: 30s, 5m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub since: Option<Duration>,
    /// Print only lines written since this time: 2027-01-15T08:00:00Z
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "since")]
    pub since_time: Option<Timestamp>,
    /// Prefix each line with its timestamp
    #[arg(long)]
    pub timestamps: bool,
    /// Print at most this many bytes per container; 0 for all
    #[arg(long, value_name = "BYTES", default_value_t = 0, hide_default_value = true)]
    pub limit_bytes: usize,
    /// Follow at most this many containers at once
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub max_log_requests: usize,
}

#[derive(Debug, Args)]
pub struct Events {
    /// Show only the events of one object: KIND/NAME
    #[arg(long = "for", value_name = "KIND/NAME")]
    pub of: Option<String>,
    /// Show only events of these types: Warning; Normal
    #[arg(long, value_name = "TYPES", value_delimiter = ',')]
    pub types: Vec<String>,
    /// Include all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Watch for new events
    #[arg(short, long)]
    pub watch: bool,
}
