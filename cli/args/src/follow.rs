//! Arguments of `quorate follow`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use crate::{output::StatusOutput, values::duration};

const HELP: &str = "The cluster polls the branch, and deploys with your rights. Repeating the command replaces all \
    settings, but keeps the token, the deploy key and the host's key of the same address.";

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true, after_help = HELP)]
pub struct Follow {
    #[command(subcommand)]
    pub command: Option<FollowCommand>,
    /// Address of the repository: https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH
    #[arg(value_name = "URL", required = true)]
    pub url: Option<String>,
    /// Branch to deploy
    #[arg(long, value_name = "NAME", default_value = "main")]
    pub branch: String,
    /// Directory of the repository that has the Compose file or the manifests
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub path: String,
    /// Name of the project, and of its namespace unless -n is given [default: the repository's]
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Set a variable of this site, which overrides the one in .env; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Read variables of this site from this file
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// Poll at this interval, of at least 5s
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    pub interval: Duration,
    /// Deploy only at these times, such as "02:00-04:00" in UTC, or "Mon-Fri 22:00-06:00 Europe/Berlin"
    #[arg(long, value_name = "TIMES")]
    pub window: Option<String>,
    /// Count a commit as failed if its services are not ready after this time
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub wait_timeout: Duration,
    /// Accept only commits that a key in this file has signed: SSH public keys, or an armored OpenPGP key ring
    #[arg(long, value_name = "FILE")]
    pub signers_file: Option<PathBuf>,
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
    /// Do not wait for the first deployment
    #[arg(long)]
    pub no_wait: bool,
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
    /// Deploy the newest commit or images now, also if they have failed or were rolled back
    Run {
        #[command(flatten)]
        source: SourceName,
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
pub struct SourceName {
    /// Name of the source, as shown by `quorate follow list`
    #[arg(value_name = "NAME")]
    pub name: String,
}
