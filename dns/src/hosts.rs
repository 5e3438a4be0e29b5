//! Address tables for names outside the cluster's zones: static hosts, node names and the node's
//! hosts file.
//!
//! A table answers every query for a name that it contains. A type without records gets NODATA, so
//! a client never mixes these addresses with those of an upstream server.

use std::{collections::HashMap, net::IpAddr};

use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType, domain::usage::LOCALHOST};

/// TTL of the records, in seconds.
const TTL: u32 = 30;

/// Addresses by host name.
#[derive(Debug, Default)]
pub(crate) struct HostTable(HashMap<LowerName, Vec<IpAddr>>);

impl HostTable {
    /// Builds a table. `localhost` is omitted, because it must resolve to loopback (RFC 6761).
    pub(crate) fn new<'a>(entries: impl Iterator<Item = (&'a str, IpAddr)>) -> Self {
        let mut table = HashMap::<_, Vec<_>>::new();
        for (name, address) in entries {
            let Some(name) = parse_name(name).filter(|name| !LOCALHOST.zone_of(name)) else { continue };
            let addresses = table.entry(name).or_default();
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        Self(table)
    }

    /// Returns the records of `name`, or `None` if the table does not contain it.
    pub(crate) fn resolve(&self, name: &Name, kind: RecordType) -> Option<Vec<Record>> {
        let addresses = self.0.get(&LowerName::new(name))?.iter().map(|address| RData::from(*address));
        let matching = addresses.filter(|data| data.record_type() == kind);
        Some(matching.map(|data| Record::from_rdata(name.clone(), TTL, data)).collect())
    }
}

/// Parses a configured name as a fully qualified one. Logs a name that is invalid.
pub(crate) fn parse_name(text: &str) -> Option<LowerName> {
    let name = Name::from_labels(text.split('.').map(str::as_bytes));
    let name = name.inspect_err(|error| tracing::warn!(name = text, %error, "ignoring invalid DNS name"));
    name.ok().map(LowerName::from)
}
