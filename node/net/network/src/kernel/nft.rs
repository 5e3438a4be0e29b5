//! Applies scripts with the `nft` program, and checks that Quorate's tables exist.

use std::io;

use netlink_packet_netfilter::{
    NetfilterMessageInner, NetfilterProtoFamily,
    nftables::{
        DataAttribute, ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, SetElementAttribute, SetElementList,
        SetElementMessage,
    },
};
use quorate_objects::dual_stack::Family;
use rtnetlink::packet_core::NLM_F_DUMP;

use super::{command, nfnetlink};
use crate::{
    error::{CommandError, NetworkError},
    ruleset::{HANDOVER_TABLE, TABLE, TRANSLATE_CHAIN, keyword},
};

/// Applies a script as one transaction.
pub(crate) async fn apply(script: &str) -> Result<(), NetworkError> {
    run(&["-f", "-"], script).await.map(drop)
}

/// Checks that `nft` and the kernel accept a script, without applying it.
pub(crate) async fn check(script: &str) -> Result<(), NetworkError> {
    run(&["--check", "-f", "-"], script).await.map(drop)
}

/// Returns whether Quorate's table still has its rules. A firewall reload may flush it.
///
/// `nft list chain` would load the elements of every map, and hold up endpoint changes meanwhile.
pub(crate) fn is_installed(family: Family) -> bool {
    let family = if family == Family::Ipv4 { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 };
    let attributes = vec![RuleAttribute::Table(TABLE.to_owned()), RuleAttribute::Chain(TRANSLATE_CHAIN.to_owned())];
    let rules = count_rules(family, attributes);
    rules.inspect_err(|error| tracing::warn!(%error, "failed to list the nftables rules")).is_ok_and(|count| count > 0)
}

/// Returns the number of rules in a table of the family `inet`.
pub(crate) fn count_inet_rules(table: &str) -> usize {
    let rules = count_rules(NetfilterProtoFamily::Inet, vec![RuleAttribute::Table(table.to_owned())]);
    // A relaying node's kernel may lack nftables.
    rules.inspect_err(|error| tracing::debug!(%error, "failed to list the nftables rules")).unwrap_or(0)
}

fn count_rules(family: NetfilterProtoFamily, attributes: Vec<RuleAttribute>) -> io::Result<usize> {
    let list = NfTablesMessage::GetRule(RuleMessage { attributes });
    nfnetlink::request(&nfnetlink::connect()?, family, list, NLM_F_DUMP, drop)
}

/// Returns the keys in a set of Quorate's IPv4 table. It blocks.
pub(crate) fn set_keys(name: &str) -> io::Result<Vec<Vec<u8>>> {
    let attributes = vec![SetElementList::Table(TABLE.to_owned()), SetElementList::Set(name.to_owned())];
    let list = NfTablesMessage::GetSetElement(SetElementMessage { attributes });
    let mut keys = Vec::new();
    nfnetlink::request(&nfnetlink::connect()?, NetfilterProtoFamily::IPv4, list, NLM_F_DUMP, |message| {
        let NetfilterMessageInner::NfTables(NfTablesMessage::NewSetElement(message)) = message else { return };
        for attribute in message.attributes {
            let SetElementList::Elements(elements) = attribute else { continue };
            keys.extend(elements.into_iter().filter_map(element_key));
        }
    })?;
    Ok(keys)
}

fn element_key(element: ListAttribute<SetElementAttribute>) -> Option<Vec<u8>> {
    let ListAttribute::Element(fields) = element else { return None };
    fields.into_iter().find_map(|field| match field {
        SetElementAttribute::Key(DataAttribute::Value(key)) => Some(key),
        _ => None,
    })
}

/// Removes a table of the family `inet`, if it has rules. Idempotent.
pub(crate) async fn remove_inet_table(table: &str) -> Result<(), CommandError> {
    if count_inet_rules(table) == 0 {
        return Ok(());
    }
    command::run("nft", &["delete", "table", "inet", table], "").await.map(drop)
}

/// Removes the tables of the kernel data plane. Idempotent.
pub(crate) async fn remove_tables() -> Result<(), NetworkError> {
    let tables = list_tables().await?;
    let names = |family| [TABLE, HANDOVER_TABLE].map(|name| format!("table {} {name}", keyword(family)));
    for table in Family::ALL.into_iter().flat_map(names) {
        if tables.lines().any(|line| line == table) {
            apply(&format!("delete {table}\n")).await?;
        }
    }
    Ok(())
}

/// Returns a line such as `table ip quorate` for each table. A machine without `nft` has none of ours.
pub(crate) async fn list_tables() -> Result<String, NetworkError> {
    match run(&["list", "tables"], "").await {
        Err(NetworkError::NftMissing) => Ok(String::new()),
        listed => listed,
    }
}

async fn run(arguments: &[&str], input: &str) -> Result<String, NetworkError> {
    command::run("nft", arguments, input).await.map_err(|error| match error {
        error if error.is_program_missing() => NetworkError::NftMissing,
        error => error.into(),
    })
}
