//! Lets pod traffic pass firewalld, which rejects forwarded packets in an nftables table of its own.
//!
//! The pod ranges become sources of the zone `trusted`, in firewalld's runtime configuration only. A
//! reload removes them, and the next check adds them again.

use std::path::Path;

use ipnet::IpNet;

use super::command::run;
use crate::error::NetworkError;

/// A directory that firewalld creates when it starts.
const RUNTIME_DIRECTORY: &str = "/run/firewalld";

/// Adds the ranges that firewalld's table lacks. Does nothing unless firewalld runs with nftables.
pub(crate) async fn trust(ranges: impl Iterator<Item = IpNet>) -> Result<(), NetworkError> {
    let Some(table) = table().await else { return Ok(()) };
    for range in ranges.filter(|range| !has_source(&table, *range)) {
        tracing::info!(%range, "adding the pod range to firewalld's zone `trusted`");
        run("firewall-cmd", &["--zone=trusted", &format!("--add-source={range}")], "").await?;
    }
    Ok(())
}

/// Removes the ranges that [`trust`] has added. Idempotent.
pub(crate) async fn distrust(ranges: impl Iterator<Item = IpNet>) -> Result<(), NetworkError> {
    let Some(table) = table().await else { return Ok(()) };
    let present: Vec<_> = ranges.filter(|range| has_source(&table, *range)).collect();
    if present.is_empty() {
        return Ok(());
    }
    let runtime = run("firewall-cmd", &["--zone=trusted", "--list-sources"], "").await?;
    let permanent = run("firewall-cmd", &["--permanent", "--zone=trusted", "--list-sources"], "").await?;
    for range in present.into_iter().filter(|range| is_runtime_only(*range, &runtime, &permanent)) {
        run("firewall-cmd", &["--zone=trusted", &format!("--remove-source={range}")], "").await?;
    }
    Ok(())
}

/// Returns whether only the first of two lists of the zone's sources has a range. An administrator
/// has added any range that is in the permanent configuration, or in another zone.
fn is_runtime_only(range: IpNet, runtime: &str, permanent: &str) -> bool {
    let is_listed = |sources: &str| sources.split_whitespace().any(|source| source.parse() == Ok(range));
    is_listed(runtime) && !is_listed(permanent)
}

/// Returns whether firewalld has run since the machine booted.
pub(crate) fn has_started() -> bool {
    Path::new(RUNTIME_DIRECTORY).exists()
}

/// Lists firewalld's table, which costs a fraction of a query with `firewall-cmd`.
async fn table() -> Option<String> {
    if !has_started() {
        return None;
    }
    let listed = run("nft", &["--terse", "list", "table", "inet", "firewalld"], "").await;
    listed.inspect_err(|error| tracing::trace!(%error, "firewalld has no table")).ok()
}

fn has_source(table: &str, range: IpNet) -> bool {
    table.contains(&format!("saddr {range} "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_that_an_administrator_configured_is_not_removed() {
        let range = "10.214.0.0/16".parse().unwrap();
        for (runtime, permanent, is_removed) in [
            ("ipset:office 10.214.0.0/16\n", "ipset:office\n", true),
            ("10.214.0.0/16\n", "110.214.0.0/16\n", true),
            ("10.214.0.0/16\n", "192.0.2.0/24 10.214.0.0/16\n", false),
            ("\n", "\n", false),
        ] {
            assert_eq!(is_runtime_only(range, runtime, permanent), is_removed, "{runtime:?} {permanent:?}");
        }
    }
}
