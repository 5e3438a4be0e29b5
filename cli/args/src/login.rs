//! Arguments of `quorate login`.

use clap::Args;
use data_encoding::HEXLOWER_PERMISSIVE;

use crate::{value_error::ValueError, values::host_port};

#[derive(Debug, Clone, Args)]
pub struct LoginArgs {
    /// Addresses of nodes, as HOST:PORT [default: those of the current context]
    #[arg(value_name = "NODE", value_parser = host_port)]
    pub nodes: Vec<String>,
    /// Trust the cluster whose CA has this fingerprint; needed for the first login
    #[arg(long, value_name = "FINGERPRINT", value_parser = pin)]
    pub ca_pin: Option<[u8; 32]>,
    /// Log in with a browser on this machine, instead of confirming a code on any device
    #[arg(long)]
    pub browser: bool,
    /// Print the command with which others log in to this cluster, instead of logging in
    #[arg(long, conflicts_with_all = ["nodes", "ca_pin"])]
    pub print_command: bool,
}

fn pin(text: &str) -> Result<[u8; 32], ValueError> {
    let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).unwrap_or_default();
    bytes.try_into().map_err(|_| ValueError::Pin(text.to_owned()))
}
