//! Address tables for names outside the cluster's zones: static hosts, node names and the node's
//! hosts file.
//!
//! A table answers every query for a name that it contains. A type without records gets NODATA, so
//! a client never mixes these addresses with those of an upstream server.

use std::net::IpAddr;

use hickory_proto::rr::{Name, RData, Record, RecordType, domain::usage::LOCALHOST};

/// TTL of the records, in seconds.
const TTL: u32 = 30;

/// Pairs of a lowercase host name and an address, sorted by name. Names are kept as text, because
/// every node rebuilds the table of all nodes whenever one joins.
#[derive(Debug, Default)]
pub(crate) struct HostTable(Vec<(Box<str>, IpAddr)>);

impl HostTable {
    /// Builds a table. The addresses of a name keep their order.
    pub(crate) fn new<'a>(entries: impl Iterator<Item = (&'a str, IpAddr)>) -> Self {
        let mut table: Vec<_> = entries.map(|(name, address)| (name.to_ascii_lowercase().into(), address)).collect();
        table.sort_by(|(first, _): &(Box<str>, _), (second, _)| first.cmp(second));
        Self(table)
    }

    /// Returns whether the table has exactly these entries, in this order.
    pub(crate) fn equals(&self, entries: &[(&str, IpAddr)]) -> bool {
        self.0.iter().map(|(name, address)| (&**name, *address)).eq(entries.iter().copied())
    }

    /// Returns whether the table has no entries.
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the distinct addresses of a host.
    pub(crate) fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let entries = &self.0[self.0.partition_point(|(name, _)| **name < *host)..];
        let mut addresses = Vec::new();
        for (_, address) in entries.iter().take_while(|(name, _)| **name == *host) {
            if !addresses.contains(address) {
                addresses.push(*address);
            }
        }
        addresses
    }

    /// Returns whether a host's name is below `domain`.
    pub(crate) fn has_host_below(&self, domain: &str) -> bool {
        self.0.iter().any(|(name, _)| name.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.')))
    }

    /// Returns the records of `name`, or `None` if the table does not contain it. Entries for
    /// `localhost` are ignored, because it must resolve to loopback (RFC 6761).
    pub(crate) fn resolve(&self, name: &Name, kind: RecordType) -> Option<Vec<Record>> {
        let addresses = self.addresses(&host_name(name.iter())?);
        if addresses.is_empty() || LOCALHOST.zone_of(name) {
            return None;
        }
        let matching = addresses.into_iter().map(RData::from).filter(|data| data.record_type() == kind);
        Some(matching.map(|data| Record::from_rdata(name.clone(), TTL, data)).collect())
    }
}

/// Joins labels into a lowercase host name. Returns `None` if a label cannot be part of one.
pub(crate) fn host_name<'a>(labels: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let labels = labels.map(|label| str::from_utf8(label).ok().filter(|label| !label.contains('.')));
    Some(labels.collect::<Option<Vec<_>>>()?.join(".").to_ascii_lowercase())
}
