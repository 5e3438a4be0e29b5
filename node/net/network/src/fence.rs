//! The nftables tables that pass the packets of a standby's primary only while its lease lasts.
//!
//! A lease is a set element with a timeout, so the kernel ends it without the daemon. The chain runs before connection
//! tracking, so it also stops open connections. Each standby has a table of its own, which the data plane never replaces.
//!
//! Invariant: a script contains only addresses, numbers and the letters and digits of a standby's name.

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use quorate_objects::dual_stack::DualStack;

use crate::{error::NetworkError, kernel::nft};

const TABLE_PREFIX: &str = "quorate_lease_";

/// A change of one standby's table. It creates the table if that is missing, without a lease.
#[derive(Debug, Clone, Default)]
pub struct FenceUpdate {
    /// The addresses of pods that need the lease from now on.
    pub added: BTreeSet<Ipv4Addr>,
    /// An address that another pod has got.
    pub removed: Option<Ipv4Addr>,
    /// The time for which the pods may send from now. `None` keeps what the kernel has.
    pub lease: Option<Duration>,
}

/// Applies an update as one transaction.
///
/// # Errors
/// Fails if `nft` is missing, or if the kernel refuses the table.
pub async fn update(standby: &str, update: &FenceUpdate, dual_stack: &DualStack) -> Result<(), NetworkError> {
    nft::apply(&script(standby, update, dual_stack)).await
}

/// Removes the tables of all standbys but those named.
///
/// # Errors
/// Fails if `nft` does.
pub async fn remove_except(standbys: &BTreeSet<String>) -> Result<(), NetworkError> {
    let kept: BTreeSet<String> = standbys.iter().map(|name| table(name)).collect();
    let listed = nft::list_tables().await?;
    let tables = listed.lines().filter_map(|line| line.strip_prefix("table "));
    for surplus in tables.filter(|name| name.starts_with(&table("")) && !kept.contains(*name)) {
        // Deleting a table that has gone meanwhile is an error, so it is added first.
        nft::apply(&format!("add table {surplus}\ndelete table {surplus}\n")).await?;
    }
    Ok(())
}

fn table(standby: &str) -> String {
    format!("inet {TABLE_PREFIX}{}", standby.replace(|character: char| !character.is_ascii_alphanumeric(), "_"))
}

fn script(standby: &str, FenceUpdate { added, removed, lease }: &FenceUpdate, dual_stack: &DualStack) -> String {
    let table = table(standby);
    let mut lines = vec![
        format!("add table {table}"),
        format!("add set {table} ip_pods {{ type ipv4_addr; }}"),
        format!("add set {table} ip6_pods {{ type ipv6_addr; }}"),
        format!("add set {table} lease {{ type nf_proto; flags timeout; }}"),
        format!("add chain {table} fence {{ type filter hook prerouting priority -350; }}"),
        format!("flush chain {table} fence"),
        format!("add rule {table} fence ip saddr @ip_pods meta nfproto != @lease drop"),
        format!("add rule {table} fence ip6 saddr @ip6_pods meta nfproto != @lease drop"),
    ];
    let elements = |address: &Ipv4Addr| {
        let ipv6 = dual_stack.to_ipv6(*address).map(|address| format!("{table} ip6_pods {{ {address} }}"));
        [format!("{table} ip_pods {{ {address} }}")].into_iter().chain(ipv6)
    };
    // Deleting an element that does not exist is an error too.
    lines.extend(added.iter().chain(removed).flat_map(elements).map(|element| format!("add element {element}")));
    lines.extend(removed.iter().flat_map(elements).map(|element| format!("delete element {element}")));
    // A timeout of zero would never end, and some kernels round down to their tick.
    if let Some(millis) = lease.map(|lease| lease.as_millis()).filter(|millis| *millis >= 100) {
        lines.push(format!("flush set {table} lease"));
        lines.push(format!("add element {table} lease {{ ipv4 timeout {millis}ms, ipv6 timeout {millis}ms }}"));
    }
    lines.join("\n") + "\n"
}
