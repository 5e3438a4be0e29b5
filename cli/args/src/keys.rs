//! Arguments of the commands that manage the cluster's keys: `ca`, `unlock` and `autolock`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use crate::{node::WaitFlags, output::StatusOutput, values::duration};

#[derive(Debug, Subcommand)]
pub enum Ca {
    /// Replace the CA, the cluster key, the data key and the token signing key while the cluster
    /// serves
    Rotate(Rotate),
    /// Show the CA, the encryption of Secrets and the progress of a rotation
    Status {
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
}

#[derive(Debug, Args)]
pub struct Rotate {
    /// Keep the previous CA and its tokens valid for at least this long
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = duration)]
    pub grace: Duration,
    /// Replace only the key that encrypts Secrets; all credentials stay valid
    #[arg(long, conflicts_with = "grace")]
    pub data_key_only: bool,
    #[command(flatten)]
    pub waiting: WaitFlags,
}

#[derive(Debug, Args)]
pub struct Unlock {
    /// Read the passphrase from this file, or from a prompt or standard input with -
    #[arg(long, value_name = "FILE", default_value = "-")]
    pub passphrase_file: PathBuf,
}

#[derive(Debug, Subcommand)]
pub enum Autolock {
    /// Seal the keys of this machine's stopped node, or change their passphrase
    Enable {
        #[command(flatten)]
        node: StoppedNode,
        /// Read the new passphrase from this file, or from a prompt or standard input with -
        #[arg(long, value_name = "FILE", default_value = "-")]
        new_passphrase_file: PathBuf,
        /// Set no passphrase, so that only a member can unlock this worker or witness
        #[arg(long, conflicts_with = "new_passphrase_file")]
        no_passphrase: bool,
    },
    /// Store the keys of this machine's stopped node in clear text again
    Disable(StoppedNode),
}

/// Options that select a stopped node and unlock its keys.
#[derive(Debug, Args)]
pub struct StoppedNode {
    /// Read the current passphrase from this file, or from a prompt or standard input with -
    /// [default: request the keys from a member]
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Change the node in this directory [default: from the config file, or /var/lib/quorate]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}
