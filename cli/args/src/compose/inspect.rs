//! Arguments of the Compose commands that change nothing.

use std::{ffi::OsString, num::NonZeroUsize, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use quorate_proto::clock::Timestamp;

use super::ComposeFiles;
use crate::{
    value_error::ValueError,
    values::{duration, time},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ListFormat {
    #[value(alias = "pretty")]
    Table,
    Json,
}

/// The state of a container, in Docker's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ContainerState {
    Created,
    Running,
    Paused,
    Restarting,
    Removing,
    #[value(alias = "stopped")]
    Exited,
    Scheduled,
}

#[derive(Debug, Args)]
pub struct ComposePs {
    /// List only these services
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Include stopped and finished services, and the pods of `run`
    #[arg(short, long)]
    pub all: bool,
    /// Print only the names of the pods
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the names of the services
    #[arg(long)]
    pub services: bool,
    /// List only the containers in this state; may be repeated
    #[arg(long, value_name = "STATE")]
    pub status: Vec<ContainerState>,
    /// Same as --status, written status=STATE
    #[arg(long, hide = true, value_parser = status_filter)]
    pub filter: Vec<ContainerState>,
    /// Set the output format: table, json (one object per line), or a template such as '{{.Name}}' or
    /// 'table {{.Service}}\t{{.Status}}'
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: String,
    /// Shorten nothing, which is the default
    #[arg(long, hide = true)]
    no_trunc: bool,
}

fn status_filter(text: &str) -> Result<ContainerState, ValueError> {
    let state = text.strip_prefix("status=").and_then(|state| ContainerState::from_str(state, false).ok());
    state.ok_or_else(|| ValueError::Filter { text: text.to_owned(), example: "status=running" })
}

#[derive(Debug, Args)]
pub struct ComposeLogs {
    /// Print only the logs of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Use this project name [default: the file's `name`, or else the name of its directory]
    #[arg(short, long, value_name = "NAME")]
    pub(super) project_name: Option<String>,
    /// Stream the logs until the containers exit
    #[arg(short, long)]
    pub follow: bool,
    /// Print only this many recent lines per container; -n with a number or `all` is the same
    #[arg(long, value_name = "LINES", default_value = "all", allow_negative_numbers = true, value_parser = tail)]
    pub tail: Tail,
    // The value of the -n that was read as the tail. It may also name a namespace.
    #[arg(skip)]
    pub ambiguous_namespace: Option<String>,
    /// Print only lines newer than this duration or time: 5m, 2027-01-15T08:00:00Z
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub since: Option<Since>,
    /// Prefix each line with its timestamp
    #[arg(short, long)]
    pub timestamps: bool,
    /// Do not prefix each line with its service and replica
    #[arg(long)]
    pub no_log_prefix: bool,
    /// Use only this replica of the service, counted from 1 by age
    #[arg(long, value_name = "NUMBER", requires = "services")]
    pub index: Option<NonZeroUsize>,
    /// Add no colors, which is the default
    #[arg(long, hide = true)]
    no_color: bool,
    /// Refused
    #[arg(long, hide = true)]
    pub until: Option<String>,
}

/// The part of a log to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tail {
    All,
    Lines(u32),
}

fn tail(text: &str) -> Result<Tail, ValueError> {
    match text {
        "all" | "-1" => Ok(Tail::All),
        _ => text.parse().map(Tail::Lines).map_err(|_| ValueError::Number(text.to_owned())),
    }
}

/// A command line in which `-n` has been replaced.
pub(crate) struct SpeltOutTail {
    pub(crate) words: Vec<OsString>,
    /// The value of that `-n`.
    pub(crate) value: String,
}

/// Rewrites `-n LINES` after the words `compose` and `logs` as `--tail=LINES`, if there is one.
///
/// `-n` is the tail in Docker Compose and the namespace here, so its value decides.
pub(crate) fn spell_out_tail(words: &[OsString]) -> Option<SpeltOutTail> {
    let compose = words.iter().position(|word| word == "compose")?;
    let logs = compose + words[compose..].iter().position(|word| word == "logs")?;
    for (at, word) in words.iter().enumerate().skip(logs + 1) {
        let short_flags = word.to_str().and_then(|word| word.strip_prefix('-'));
        let Some((switches, attached)) = short_flags.and_then(|flags| flags.split_once('n')) else { continue };
        if !switches.chars().all(|switch| matches!(switch, 'f' | 't')) {
            continue;
        }
        let (value, rest) = match attached {
            "" => (words.get(at + 1)?.to_str()?, at + 2),
            attached => (attached.trim_start_matches('='), at + 1),
        };
        if tail(value).is_err() {
            continue;
        }
        let mut rewritten = words[..at].to_vec();
        if !switches.is_empty() {
            rewritten.push(format!("-{switches}").into());
        }
        rewritten.push(format!("--tail={value}").into());
        rewritten.extend_from_slice(&words[rest..]);
        return Some(SpeltOutTail { words: rewritten, value: value.to_owned() });
    }
    None
}

/// The start of the part of a log to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    Ago(Duration),
    Time(Timestamp),
}

fn since(text: &str) -> Result<Since, ValueError> {
    let parsed = duration(text).map(Since::Ago).or_else(|_| time(text).map(Since::Time));
    parsed.map_err(|_| ValueError::Since(text.to_owned()))
}

#[derive(Debug, Args)]
pub struct ComposePort {
    /// Service that has the port
    #[arg(value_name = "SERVICE")]
    pub service: String,
    /// Port in the container
    #[arg(value_name = "PORT")]
    pub port: u16,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Select the port's protocol
    #[arg(long, value_name = "PROTOCOL", default_value = "tcp", value_parser = ["tcp", "udp"])]
    pub protocol: String,
    /// Use this replica, counted from 1 by age [default: the oldest that runs]
    #[arg(long, value_name = "NUMBER")]
    pub index: Option<NonZeroUsize>,
}

#[derive(Debug, Args)]
pub struct ComposeList {
    /// Include the projects in which nothing runs
    #[arg(short, long)]
    pub all: bool,
    /// Print only the names
    #[arg(short, long)]
    pub quiet: bool,
    /// List only the projects whose name contains this text
    #[arg(long, value_name = "name=TEXT", value_parser = name_filter)]
    pub filter: Option<String>,
    /// Set the output format
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: ListFormat,
}

fn name_filter(text: &str) -> Result<String, ValueError> {
    let name = text.strip_prefix("name=").map(str::to_owned);
    name.ok_or_else(|| ValueError::Filter { text: text.to_owned(), example: "name=shop" })
}

#[derive(Debug, Args)]
pub struct ComposeConfig {
    /// Print only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Only check the files
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the names of the services
    #[arg(long, group = "list")]
    pub services: bool,
    /// Print only the names of the volumes
    #[arg(long, group = "list")]
    pub volumes: bool,
    /// Print only the names of the networks
    #[arg(long, group = "list")]
    pub networks: bool,
    /// Print only the names of the images
    #[arg(long, group = "list")]
    pub images: bool,
    /// Print only the names of all profiles
    #[arg(long, group = "list")]
    pub profiles: bool,
    /// Set the output format
    #[arg(long, value_name = "FORMAT", default_value = "yaml")]
    pub format: ConfigFormat,
    /// Write to this file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Keep `env_file` instead of moving its variables into `environment`
    #[arg(long)]
    pub no_env_resolution: bool,
    /// Refused
    #[arg(long, hide = true)]
    pub no_interpolate: bool,
    /// Refused
    #[arg(long, hide = true)]
    pub resolve_image_digests: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ConfigFormat {
    Yaml,
    Json,
}

#[derive(Debug, Args)]
pub struct ComposeConvert {
    #[command(flatten)]
    pub(super) files: ComposeFiles,
    /// Convert as `up` does when it runs on the node of this name
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

#[derive(Debug, Args)]
pub struct ComposeVersion {
    /// Print only the number
    #[arg(long)]
    pub short: bool,
    /// Set the output format
    #[arg(short, long, value_name = "FORMAT", default_value = "pretty", value_parser = ["pretty", "json"])]
    pub format: String,
}
