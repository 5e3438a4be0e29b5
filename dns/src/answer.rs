//! Authoritative query resolution, as a pure function of a zone and a source of randomness.
//!
//! A name that exists without the requested type gets NODATA with the SOA record, never NXDOMAIN,
//! because musl treats a single NXDOMAIN as final. Until the first zone is loaded, cluster names
//! get SERVFAIL, never NXDOMAIN.
//!
//! Names outside the cluster's zones resolve to `External`, except for the PTR records of pods in the
//! host network. Nothing in this module blocks.

use std::{borrow::Cow, net::IpAddr};

use hickory_proto::{
    op::{Query, ResponseCode},
    rr::{
        DNSClass, LowerName, Name, RData, Record, RecordType,
        rdata::{HINFO, NS},
    },
};
use quorate_routing::dns_client::DnsClient;

pub use crate::sections::ResponseSections;
use crate::{
    config::Settings,
    shuffle::shuffle,
    zone::{DnsRecord, POD_TTL, SERVICE_TTL, Zone},
};

/// Maximum length of a CNAME chain.
pub const MAX_ALIASES: usize = 8;
/// Maximum number of address records in the additional section.
const MAX_ADDITIONAL: usize = 20;

/// The result of resolving a query against the zone.
#[derive(Debug, Clone, PartialEq)]
pub enum Resolution {
    /// The response is complete.
    Complete(ResponseSections),
    /// The name is outside the cluster, so the query must be forwarded.
    External,
    /// The partial response ends in a CNAME to an external name.
    Alias(ResponseSections, Name),
}

/// Resolves a query from the address `source`. `number` supplies random numbers for shuffling equivalent records.
pub fn resolve_query(
    settings: &Settings,
    zone: Option<&Zone>,
    question: &Query,
    source: IpAddr,
    mut number: impl FnMut() -> u64,
) -> Resolution {
    if question.query_class != DNSClass::IN {
        return Resolution::Complete(ResponseSections::empty(ResponseCode::Refused));
    }
    let kind = question.query_type;
    if matches!(kind, RecordType::AXFR | RecordType::IXFR) {
        return Resolution::Complete(ResponseSections::empty(ResponseCode::NotImp));
    }
    let mut response = ResponseSections { authoritative: true, ..ResponseSections::default() };
    let mut name = Cow::Borrowed(&question.name);
    let client = zone.and_then(|zone| zone.clients.with_networks(source));
    for _ in 0..MAX_ALIASES {
        let lower = qualify_for_client(zone, client, &name, kind).unwrap_or_else(|| qualify(settings, zone, &name));
        let Some(apex) = settings.apex(&lower) else {
            if kind == RecordType::PTR
                && let Some(pointers) = zone.and_then(|zone| zone.host_pointers(&lower))
            {
                for pointer in pointers {
                    response.answers.push(Record::from_rdata(Name::clone(&name), pointer.ttl, pointer.data.clone()));
                }
                return Resolution::Complete(response);
            }
            return if response.answers.is_empty() {
                Resolution::External
            } else {
                Resolution::Alias(response, name.into_owned())
            };
        };
        let Some(zone) = zone else {
            return Resolution::Complete(ResponseSections::empty(ResponseCode::ServFail));
        };
        match lookup_step(zone, client, &apex, &name, &lower, kind, &mut number) {
            LookupStep::Records(records) => {
                response.additionals = additionals(zone, &records);
                response.answers =
                    if response.answers.is_empty() { records } else { [response.answers, records].concat() };
                return Resolution::Complete(response);
            }
            LookupStep::Alias(record, target) => {
                response.answers.push(*record);
                name = Cow::Owned(target);
            }
            LookupStep::Negative(code) => {
                response.code = code;
                response.authorities.push(Record::from_rdata(apex.into(), POD_TTL, zone.soa()));
                return Resolution::Complete(response);
            }
        }
    }
    Resolution::Complete(ResponseSections::empty(ResponseCode::ServFail))
}

/// Returns the name to look up for `name`. Some resolvers, including musl's, skip the search list
/// for names with many dots and query `web.shop.svc` verbatim.
fn qualify(settings: &Settings, zone: Option<&Zone>, name: &Name) -> LowerName {
    let is_short = name.iter().next_back().is_some_and(|label| label.eq_ignore_ascii_case(b"svc"));
    let full = if is_short { name.clone().append_domain(&settings.origin).ok() } else { None };
    // A name that the cluster does not have may exist in an external `svc` domain.
    full.map(|full| LowerName::new(&full))
        .filter(|full| zone.is_none_or(|zone| zone.find(full).is_some()))
        .unwrap_or_else(|| LowerName::new(name))
}

/// Returns the name below a client's namespace, if it exists there. Resolvers such as nginx's ignore the
/// search path. Only addresses are affected, so a mail server still finds the MX records of its own name.
fn qualify_for_client(
    zone: Option<&Zone>,
    client: Option<&DnsClient>,
    name: &Name,
    kind: RecordType,
) -> Option<LowerName> {
    let (zone, client) = zone.zip(client).filter(|_| matches!(kind, RecordType::A | RecordType::AAAA))?;
    let full = LowerName::new(&zone.in_namespace_of(client, name)?);
    let exists = zone.find_for(Some(client), &full).is_some_and(|records| !records.is_empty());
    exists.then_some(full)
}

enum LookupStep {
    Records(Vec<Record>),
    Alias(Box<Record>, Name),
    Negative(ResponseCode),
}

fn lookup_step(
    zone: &Zone,
    client: Option<&DnsClient>,
    apex: &LowerName,
    name: &Name,
    lower: &LowerName,
    kind: RecordType,
    number: &mut impl FnMut() -> u64,
) -> LookupStep {
    // The name is in the zone of `apex`, so only their lengths can differ.
    let is_apex = apex.iter().len() == lower.iter().len();
    let stored = match zone.find_for(client, lower) {
        Some(stored) => stored,
        None if is_apex => Cow::default(),
        None => return LookupStep::Negative(ResponseCode::NXDomain),
    };
    let record = |data, ttl| Record::from_rdata(name.clone(), ttl, data);
    let records = match kind {
        // `ANY` gets a minimal response instead of all records (RFC 8482 §4.2).
        RecordType::ANY => {
            vec![record(RData::HINFO(HINFO::new("RFC8482".to_owned(), String::new())), SERVICE_TTL)]
        }
        RecordType::SOA if is_apex => vec![record(zone.soa(), POD_TTL)],
        RecordType::NS if is_apex => {
            Vec::from_iter(zone.name_server().map(|name| record(RData::NS(NS(name)), SERVICE_TTL)))
        }
        _ => local_first(stored.iter().filter(|stored| stored.data.record_type() == kind), number)
            .into_iter()
            .map(|stored| record(stored.data.clone(), stored.ttl))
            .collect(),
    };
    if !records.is_empty() {
        return LookupStep::Records(records);
    }
    let alias = stored.iter().find_map(|stored| match &stored.data {
        RData::CNAME(target) => Some((Box::new(record(stored.data.clone(), stored.ttl)), target.0.clone())),
        _ => None,
    });
    match alias {
        Some((record, target)) => LookupStep::Alias(record, target),
        None => LookupStep::Negative(ResponseCode::NoError),
    }
}

/// Orders records with node-local targets first. Both groups are shuffled.
fn local_first<'a>(
    stored: impl Iterator<Item = &'a DnsRecord>,
    number: &mut impl FnMut() -> u64,
) -> Vec<&'a DnsRecord> {
    let mut records: Vec<_> = stored.collect();
    shuffle(&mut records, number);
    records.sort_by_key(|record| !record.is_local);
    records
}

/// Returns the address records of the hosts that `records` point to.
fn additionals(zone: &Zone, records: &[Record]) -> Vec<Record> {
    let targets = records.iter().filter_map(|record| match &record.data {
        RData::SRV(target) => Some(&target.target),
        RData::NS(server) => Some(&server.0),
        _ => None,
    });
    let addresses = targets.flat_map(|target| {
        let stored = zone.find(&LowerName::new(target)).unwrap_or_default();
        let addresses = stored.iter().filter(|stored| matches!(stored.data, RData::A(_)));
        Vec::from_iter(addresses.map(|stored| Record::from_rdata(target.clone(), stored.ttl, stored.data.clone())))
    });
    let mut found: Vec<Record> = Vec::new();
    for address in addresses {
        if found.len() < MAX_ADDITIONAL && !found.contains(&address) {
            found.push(address);
        }
    }
    found
}

#[cfg(test)]
mod alias_tests;
#[cfg(test)]
pub(crate) mod tests;
