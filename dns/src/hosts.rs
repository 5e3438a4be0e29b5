//! Address tables for names outside the cluster's zones: static hosts, node names and the node's
//! hosts file.
//!
//! A table answers every query for a name that it contains. A type without records gets NODATA, so
//! a client never mixes these addresses with those of an upstream server.

use std::{collections::HashMap, net::IpAddr};

use hickory_proto::{
    op::ResponseCode,
    rr::{LowerName, Name, RData, Record, RecordType, domain::usage::LOCALHOST},
};

use crate::{answer::ResponseSections, zone::SERVICE_TTL};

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

    /// Returns the response for `name`, or `None` if the table does not contain it.
    pub(crate) fn resolve(&self, name: &Name, kind: RecordType) -> Option<ResponseSections> {
        let addresses = self.0.get(&LowerName::new(name))?.iter().map(|address| RData::from(*address));
        let matching = addresses.filter(|data| data.record_type() == kind);
        let answers = matching.map(|data| Record::from_rdata(name.clone(), SERVICE_TTL, data)).collect();
        Some(ResponseSections { authoritative: true, answers, ..ResponseSections::empty(ResponseCode::NoError) })
    }
}

/// Parses a configured name as a fully qualified one. Logs a name that is invalid.
pub(crate) fn parse_name(text: &str) -> Option<LowerName> {
    let name = Name::from_labels(text.split('.').map(str::as_bytes));
    let name = name.inspect_err(|error| tracing::warn!(name = text, %error, "ignoring invalid DNS name"));
    name.ok().map(LowerName::from)
}
