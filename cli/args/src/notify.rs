//! Arguments of `quorate notify`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum};

use crate::values::duration;

#[derive(Debug, Subcommand)]
pub enum Notify {
    /// Add a receiver, or replace all settings of an existing one
    Set(SetReceiver),
    /// List the receivers, without their URLs and tokens
    Show,
    /// Make the leader send a test message, and wait for the result
    Test {
        /// Receiver to test [default: all]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    /// Remove a receiver
    Remove {
        /// Receiver to remove
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct SetReceiver {
    /// Name of the receiver
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Requests that the receiver expects
    #[arg(long, value_enum)]
    pub format: ReceiverFormat,
    /// URL of the receiver; a user and a password in it are sent as basic authentication
    #[arg(long, value_name = "URL", required_unless_present = "url_file", conflicts_with = "url_file")]
    pub url: Option<String>,
    /// Read the URL from this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub url_file: Option<PathBuf>,
    /// Send the bearer token in this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Trust the certificates in this PEM file instead of the roots of the members' machines
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Name of this cluster in messages [default: the start of its ID]
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// Interval between messages after a burst of five, or between heartbeats [default: 5m, or 1m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub interval: Option<Duration>,
}

/// The requests that a receiver expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReceiverFormat {
    /// Problems as JSON objects
    Json,
    /// Problems as text for a Slack-compatible incoming webhook
    Slack,
    /// Problems as text for an ntfy topic
    Ntfy,
    /// Problems as an Adaptive Card for a workflow of Microsoft Teams
    Teams,
    /// Problems as text for a Discord webhook
    Discord,
    /// Problems as text from a Telegram bot
    Telegram,
    /// A periodic GET for as long as the cluster has a quorum
    Heartbeat,
}
