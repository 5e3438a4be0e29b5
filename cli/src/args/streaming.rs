//! What connects with pods: commands in them, their files, their ports.
//!
//! Invariant: what is to run in a pod stands behind `--`, so that none of its words is taken for one of ours.

use std::net::IpAddr;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// A pod, by NAME or pod/NAME; or one pod of what has several: deploy/NAME, rs/NAME, svc/NAME
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
    /// The container [default: as kubectl.kubernetes.io/default-container says, or the first]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) container: Option<String>,
    /// Pass on what is typed, or what a pipe brings
    #[arg(short = 'i', long)]
    pub(crate) stdin: bool,
    /// Give the command a terminal
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// What to run: a program and its arguments; no shell reads them
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Attach {
    /// A pod, by NAME or pod/NAME; or one pod of what has several: deploy/NAME, rs/NAME, svc/NAME
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
    /// The container [default: as kubectl.kubernetes.io/default-container says, or the first]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) container: Option<String>,
    /// Pass on what is typed, or what a pipe brings; the container needs `stdin: true`
    #[arg(short = 'i', long)]
    pub(crate) stdin: bool,
    /// Use the container's terminal; it needs `tty: true`
    #[arg(short, long)]
    pub(crate) tty: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// What to copy, a file or a directory: PATH here, or POD:PATH, or NAMESPACE/POD:PATH
    #[arg(value_name = "FROM")]
    pub(crate) from: String,
    /// Where to: likewise. What is copied into a directory of a pod keeps its name
    #[arg(value_name = "TO")]
    pub(crate) to: String,
    /// The container [default: as kubectl.kubernetes.io/default-container says, or the first]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) container: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PortForward {
    /// A pod, by NAME or pod/NAME; or one pod of what has several: deploy/NAME, rs/NAME, svc/NAME
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
    /// Ports: 8080; 8080:80 to reach 80 as 8080; :80 to reach it as any that is free. Names of ports are good, too
    #[arg(required = true, value_name = "[LOCAL:]REMOTE")]
    pub(crate) ports: Vec<String>,
    /// Where to listen: addresses of this machine, or localhost; may be repeated
    #[arg(long, value_name = "ADDRESS", default_value = "localhost", value_delimiter = ',', value_parser = address)]
    pub(crate) address: Vec<Listen>,
}

/// Where to listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listen {
    /// At both loopback addresses, or the one there is.
    Localhost,
    /// At this one.
    Address(IpAddr),
}

fn address(text: &str) -> Result<Listen, String> {
    match text {
        "localhost" => Ok(Listen::Localhost),
        text => {
            text.parse().map(Listen::Address).map_err(|_| format!("`{text}` is no address: write 0.0.0.0 or localhost"))
        }
    }
}
