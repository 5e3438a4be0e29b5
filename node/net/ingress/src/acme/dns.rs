//! The TXT records of DNS-01 challenges: publication, the propagation check, and removal.
//!
//! A record goes to the name that the settings give. CNAME records are not followed, because the
//! cluster's resolver often sees another view than the CA, and a wildcard CNAME matches
//! `_acme-challenge` too.

use std::time::Duration;

use bytes::Bytes;
use hickory_proto::{ProtoError, rr::Name};
use hyper::{Request, header::CONTENT_TYPE};
use quorate_proto::{clock::Instant, error::chain};
use serde_json::json;
use thiserror::Error;
use tokio::time::sleep;

use super::{
    cloudflare::CloudflareError,
    dns_settings::{AcmeDnsAccount, DnsDomain, Provider},
    http::{Client, HttpError},
    name_server::{self, Change, NameServerError},
    tsig::TsigKey,
};

/// The time in which all name servers must have the records.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An acme-dns account keeps only its latest records.
const ACME_DNS_RECORDS: usize = 2;

/// A failure to publish the record of a challenge.
#[derive(Debug, Error)]
pub enum DnsError {
    /// The host is too long for the prefix.
    #[error("{0} is not a valid DNS name")]
    Name(String, #[source] ProtoError),
    /// The dynamic update failed.
    #[error("failed to add the TXT record {name} at {server}")]
    Update {
        /// The record's name.
        name: String,
        /// The name server.
        server: String,
        /// The cause.
        source: NameServerError,
    },
    /// The request to acme-dns failed.
    #[error("failed to set the TXT record at acme-dns; check `url`, `username`, `password` and `subdomain`")]
    AcmeDns(#[from] HttpError),
    /// A request to Cloudflare failed.
    #[error("failed to add the TXT record at Cloudflare")]
    Cloudflare(#[from] CloudflareError),
    /// A name server lacks the record.
    #[error("{server} does not serve the TXT record {name}; check the zone transfer, or set `alias` for a CNAME")]
    NotPropagated {
        /// The record's name.
        name: String,
        /// The name server.
        server: String,
        /// The failure of the last query, if it failed.
        source: Option<NameServerError>,
    },
}

/// The TXT record of one challenge.
pub(super) struct ChallengeRecord<'a> {
    domain: &'a DnsDomain,
    /// The absolute name that the CA queries. A wildcard shares it with its parent.
    queried_name: String,
    value: String,
}

impl<'a> ChallengeRecord<'a> {
    pub(super) fn new(domain: &'a DnsDomain, host: &str, value: String) -> Self {
        Self { domain, queried_name: format!("_acme-challenge.{}.", host.trim_start_matches("*.")), value }
    }

    /// Returns whether the provider can hold this record in addition to `others`.
    pub(super) fn fits_beside(&self, others: &[Self]) -> bool {
        let Provider::AcmeDns(account) = &self.domain.provider else { return true };
        let sharing =
            others.iter().filter(|other| matches!(&other.domain.provider, Provider::AcmeDns(its) if its == account));
        sharing.count() < ACME_DNS_RECORDS
    }

    fn name(&self) -> Result<Name, DnsError> {
        match &self.domain.alias {
            Some(alias) => Ok(alias.clone()),
            None => {
                Name::from_ascii(&self.queried_name).map_err(|error| DnsError::Name(self.queried_name.clone(), error))
            }
        }
    }
}

/// Publishes the records, and waits until the CA can be expected to see them.
pub(super) async fn publish(client: &Client, records: &[ChallengeRecord<'_>]) -> Result<(), DnsError> {
    let mut delay = Duration::ZERO;
    for record in records {
        delay = delay.max(record.domain.propagation_delay);
        match &record.domain.provider {
            Provider::Rfc2136(zone) => {
                let name = record.name()?;
                let result = name_server::update(zone, Change::Add, &name, &record.value, client.clock().wall()).await;
                let server = zone.server.clone();
                result.map_err(|source| DnsError::Update { name: name.to_ascii(), server, source })?;
            }
            Provider::AcmeDns(account) => update_acme_dns(client, account, &record.value).await?,
            Provider::Cloudflare(account) => {
                account.add(client, record.name()?.to_ascii().trim_end_matches('.'), &record.value).await?;
            }
        }
    }
    let deadline = client.clock().now() + CHECK_TIMEOUT;
    for record in records {
        // The primary acknowledges an update that it ignores because of a CNAME. The key selects the
        // same view as for the update.
        if let Provider::Rfc2136(zone) = &record.domain.provider
            && record.domain.check_servers.is_empty()
        {
            await_record(client, record, &zone.server, Some(&zone.key), deadline).await?;
        }
        for server in &record.domain.check_servers {
            await_record(client, record, server, None, deadline).await?;
        }
    }
    sleep(delay).await;
    Ok(())
}

/// Removes the records. One that remains does no harm, so a failure does not fail the order.
pub(super) async fn withdraw(client: &Client, records: &[ChallengeRecord<'_>]) {
    for record in records {
        // A record with an invalid name was never added.
        let Ok(name) = record.name() else { continue };
        let removed = match &record.domain.provider {
            Provider::Rfc2136(zone) => {
                let result =
                    name_server::update(zone, Change::Delete, &name, &record.value, client.clock().wall()).await;
                result.map_err(|error| chain(&error))
            }
            Provider::Cloudflare(account) => {
                let result = account.remove(client, name.to_ascii().trim_end_matches('.'), &record.value).await;
                result.map_err(|error| chain(&error))
            }
            // It has no removal.
            Provider::AcmeDns(_) => Ok(()),
        };
        if let Err(because) = removed {
            tracing::warn!(%name, because, "failed to remove the TXT record of an ACME challenge");
        }
    }
}

async fn await_record(
    client: &Client,
    record: &ChallengeRecord<'_>,
    server: &str,
    key: Option<&TsigKey>,
    deadline: Instant,
) -> Result<(), DnsError> {
    let name = record.name()?;
    loop {
        let result = name_server::has_record(server, key, &name, &record.value, client.clock().wall()).await;
        if matches!(result, Ok(true)) {
            return Ok(());
        }
        if client.clock().now() >= deadline {
            let server = server.to_owned();
            return Err(DnsError::NotPropagated { name: name.to_ascii(), server, source: result.err() });
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn update_acme_dns(client: &Client, account: &AcmeDnsAccount, value: &str) -> Result<(), HttpError> {
    let body = json!({"subdomain": account.subdomain, "txt": value}).to_string();
    let request = Request::post(format!("{}/update", account.url))
        .header("x-api-user", account.username.as_str())
        .header("x-api-key", account.password.as_str())
        .header(CONTENT_TYPE, "application/json")
        .body(Bytes::from(body))?;
    let uri = request.uri().clone();
    let client = client.with_host_roots();
    let status = client.send(request).await?.status();
    if status.is_success() { Ok(()) } else { Err(HttpError::Status(uri, status)) }
}
