//! Arguments of `quorate follow`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use crate::{output::StatusOutput, values::duration};

const HELP: &str = "The cluster polls the branch, and deploys with your rights. Repeating the command replaces all \
    settings, but keeps the token, the deploy key and the host's key of the same address. `quorate follow set` changes \
    only some.";

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true, after_help = HELP)]
pub struct Follow {
    #[command(subcommand)]
    pub command: Option<FollowCommand>,
    /// Address of the repository: https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH
    #[arg(value_name = "URL", required = true)]
    pub url: Option<String>,
    /// Name of the project, and of its namespace unless -n is given [default: the repository's]
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    #[command(flatten)]
    pub settings: SourceSettings,
}

/// The flags that `quorate follow URL` and `quorate follow set` share.
#[derive(Debug, Args)]
pub struct SourceSettings {
    /// Branch to deploy [default: main]
    #[arg(long, value_name = "NAME")]
    pub branch: Option<String>,
    /// Directory of the repository that has the Compose file or the manifests [default: .]
    #[arg(long, value_name = "DIR")]
    pub path: Option<String>,
    /// Set a variable of this site, which overrides the one in .env; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Read variables of this site from this file
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// Poll at this interval, of at least 5s [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub interval: Option<Duration>,
    /// Deploy only at these times, such as "02:00-04:00" in UTC, or "Mon-Fri 22:00-06:00 Europe/Berlin"
    #[arg(long, value_name = "TIMES")]
    pub window: Option<String>,
    /// Count a commit as failed if its services are not ready after this time [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub wait_timeout: Option<Duration>,
    /// Accept only commits that a key in this file has signed: SSH public keys, or an armored OpenPGP key ring
    #[arg(long, value_name = "FILE")]
    pub signers_file: Option<PathBuf>,
    /// Accept unsigned commits, although the source has had signers
    #[arg(long, conflicts_with = "signers_file")]
    pub no_signers: bool,
    /// Log in over HTTPS with the token in this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Trust the certificates in this PEM file instead of the roots of the members' machines
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Log in over SSH with this private key, which has no passphrase [default: a new deploy key]
    #[arg(long, value_name = "FILE")]
    pub ssh_key_file: Option<PathBuf>,
    /// Take the host's key from this file [default: ~/.ssh/known_hosts, or else the key that the host shows now]
    #[arg(long, value_name = "FILE")]
    pub known_hosts_file: Option<PathBuf>,
    /// Also decrypt the repository's *.age files with the age identity in this file
    #[arg(long, value_name = "FILE")]
    pub identity_file: Option<PathBuf>,
    /// Do not wait for the deployment
    #[arg(long)]
    pub no_wait: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Subcommand)]
pub enum FollowCommand {
    /// List the followed repositories and the watched images, of all namespaces unless -n is given
    #[command(alias = "ls")]
    List {
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
    /// Change only the given settings, and give the source your rights
    Set(Box<FollowSet>),
    /// Deploy the newest commit or images now, also if they have failed or were rolled back
    Run {
        #[command(flatten)]
        source: SourceName,
        /// Keep the cluster's data of a mounted directory that a commit and a container have both changed
        #[arg(long, value_name = "DIR")]
        keep_directory: Vec<PathBuf>,
        /// Replace the cluster's data of such a directory with the commit's files
        #[arg(long, value_name = "DIR")]
        replace_directory: Vec<PathBuf>,
        /// Do not wait for the result
        #[arg(long)]
        no_wait: bool,
    },
    /// Stop polling until `resume`
    Pause(SourceName),
    /// Poll again
    Resume(SourceName),
    /// Stop following, and keep what is deployed
    #[command(alias = "rm")]
    Remove(SourceName),
    /// Print the age recipient for which to encrypt files such as .env.age
    Key {
        /// Name of the project, which need not exist yet
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct FollowSet {
    #[command(flatten)]
    pub source: SourceName,
    #[command(flatten)]
    pub settings: SourceSettings,
    /// Remove a variable of this site; may be repeated
    #[arg(long, value_name = "NAME")]
    pub unset_env: Vec<String>,
    /// Deploy at any time again
    #[arg(long, conflicts_with = "window")]
    pub no_window: bool,
}

#[derive(Debug, Args)]
pub struct SourceName {
    /// Name of the source, as shown by `quorate follow list`
    #[arg(value_name = "NAME")]
    pub name: String,
}
