//! The redirections of a relaying node on a machine without iptables, such as RHEL 10. Each has a table.

use std::net::SocketAddrV4;

use super::{command, nft};
use crate::error::CommandError;

pub(super) const PODS_TABLE: &str = "quorate_relay";
pub(super) const API_TABLE: &str = "quorate_relay_api";

/// A destination NAT for TCP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Redirect {
    pub(super) table: &'static str,
    /// The match for connections that arrive on an interface.
    pub(super) arriving: String,
    /// The match for connections of this machine's processes.
    pub(super) local: String,
    pub(super) to: SocketAddrV4,
}

impl Redirect {
    /// Replaces the table, unless this is the `installed` redirection and the kernel still has its rules.
    pub(super) async fn sync(self, installed: &mut Option<Self>) -> Result<(), CommandError> {
        let Self { table, arriving, local, to } = &self;
        let chains = [("prerouting", arriving), ("output", local)];
        if installed.as_ref() == Some(&self) && nft::count_inet_rules(table) == chains.len() {
            return Ok(());
        }
        // Deleting a table that does not exist is an error, so it is added first.
        let mut script = format!("add table inet {table}\ndelete table inet {table}\nadd table inet {table}\n");
        for (hook, matched) in chains {
            script += &format!("add chain inet {table} {hook} {{ type nat hook {hook} priority -100; }}\n");
            script += &format!("add rule inet {table} {hook} {matched} meta l4proto tcp dnat ip to {to}\n");
        }
        command::run("nft", &["-f", "-"], &script).await?;
        *installed = Some(self);
        Ok(())
    }
}

/// Removes both tables. Idempotent.
pub(super) async fn remove() -> Result<(), CommandError> {
    nft::remove_inet_table(PODS_TABLE).await?;
    nft::remove_inet_table(API_TABLE).await
}
