//! The arguments of `quorate problems`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::{StatusOutput, values::duration};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Problems {
    /// Include all namespaces, which is the default without -n
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub output: StatusOutput,
    #[command(subcommand)]
    pub command: Option<ProblemsCommand>,
}

#[derive(Debug, Subcommand)]
pub enum ProblemsCommand {
    /// Stop listing and sending a problem that is deliberate
    Silence {
        #[command(flatten)]
        problem: ProblemName,
        /// Why it is deliberate; everyone who may see the problem can read this
        #[arg(long, value_name = "TEXT")]
        because: String,
        /// End the silence after this time: 8h, 30d [default: never]
        #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
        period: Option<Duration>,
    },
    /// List and send a silenced problem again
    Unsilence(ProblemName),
}

#[derive(Debug, Args)]
pub struct ProblemName {
    /// The object as `quorate problems` names it: node/n1, service/web, deployment/web
    pub object: String,
    /// The problem's reason: PublishedPortsUnreachable
    pub reason: String,
    /// Select the problem of one port [default: of all that have it now]
    #[arg(long)]
    pub port: Option<u16>,
}
