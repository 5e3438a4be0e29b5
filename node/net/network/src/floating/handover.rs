//! Keeps TCP connections alive when their floating address moves between two live nodes.
//!
//! The previous holder still has their conntrack entries. The new holder passes it every segment that
//! belongs to no connection of its own, and the responses go straight to the client.
//!
//! The rules have tables of their own, so a kernel without nftables' `dup` loses only this feature.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_objects::dual_stack::Family;
use quorate_proto::error::chain;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::sync::watch;

use crate::{
    kernel::nft,
    ruleset::{HANDOVER_TABLE, keyword},
};

/// The LAN address of the previous holder of each floating address.
pub(super) type Forwarding = BTreeMap<IpAddr, IpAddr>;

/// Installs each state of the forwarding. The first replaces the tables of the previous run, which would otherwise keep
/// passing segments to a node that is no longer watched.
pub(super) struct HandoverRules(pub(super) watch::Receiver<Forwarding>);

impl Task for HandoverRules {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.0.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let script = script(&self.0.borrow_and_update());
        if let Err(error) = nft::apply(&script).await {
            tracing::warn!(error = %chain(&error), "failed to update the handover rules for older connections");
        }
        Ok(Next::OnWork)
    }
}

/// Returns the script that replaces the tables.
fn script(forwarding: &Forwarding) -> String {
    let mut lines = Vec::new();
    for family in Family::ALL {
        let ip = keyword(family);
        let table = format!("{ip} {HANDOVER_TABLE}");
        // Deleting a table that does not exist is an error, so it is added first.
        lines.extend(["add", "delete"].map(|verb| format!("{verb} table {table}")));
        let entries: Vec<_> = forwarding.iter().filter(|(address, _)| Family::of(**address) == family).collect();
        if entries.is_empty() {
            continue;
        }
        lines.push(format!("add table {table}"));
        // The chain runs after conntrack, and before a translation would start a new connection.
        lines.push(format!("add chain {table} prerouting {{ type filter hook prerouting priority -115; }}"));
        for (address, next_hop) in entries {
            for unknown in ["tcp flags & syn == 0 ct state new", "tcp flags & (fin | rst) != 0 ct state invalid"] {
                lines
                    .push(format!("add rule {table} prerouting {ip} daddr {address} {unknown} dup to {next_hop} drop"));
            }
        }
    }
    lines.join("\n") + "\n"
}
