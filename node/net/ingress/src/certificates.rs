//! The certificates that Ingresses request with the annotation `quorate.dev/tls`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{kinds::INGRESSES, snapshot::Snapshot};
use quorate_proto::kv::key::Key;
use quorate_routing::{
    ingress::{Issuer, builtin_ingresses, tls_entries},
    network_settings::NetworkSettings,
};

use crate::{acme::DnsSettings, hosts::HostOwners};

const WILDCARD_WITHOUT_DNS: &str = "a wildcard needs DNS-01; add its domain and this namespace to the Secret that \
    `acme-dns-secret` names, or list the hosts";

/// A requested certificate. Ingresses that name the same Secret share one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateRequest {
    /// The namespace of the Secret.
    pub namespace: String,
    /// The name of the Secret.
    pub secret: String,
    /// The hosts to certify.
    pub hosts: BTreeSet<String>,
    /// The keys of the requesting Ingresses, oldest first.
    pub ingresses: Vec<Key>,
}

/// Returns the certificates that are requested from `issuer`. Also returns the Ingresses that
/// cannot have all of theirs, each with the reason.
#[must_use]
pub fn requests(snapshot: &Snapshot, issuer: Issuer) -> (Vec<CertificateRequest>, BTreeMap<Key, String>) {
    let ingresses = builtin_ingresses(snapshot);
    let owners = HostOwners::new(snapshot);
    let dns = DnsSettings::read(snapshot);
    let settings = NetworkSettings::read(snapshot);
    let mut by_secret = BTreeMap::new();
    let mut refused = BTreeMap::new();
    for ingress in ingresses {
        let Some(wanted) = Issuer::serving(ingress, &settings) else { continue };
        let (Some(namespace), Ok(key)) = (ingress.namespace(), INGRESSES.key(ingress.namespace(), ingress.name()))
        else {
            continue;
        };
        let mut refuse = |subject: &str, reason: &str| {
            if wanted == issuer {
                refused.insert(key.clone(), format!("cannot issue a certificate for {subject}: {reason}"));
            }
        };
        for entry in tls_entries(ingress, Some(wanted)) {
            let Some(secret) = entry.secret else { continue };
            let (first, request) = by_secret.entry((namespace, secret.clone())).or_insert_with(|| {
                let namespace = namespace.to_owned();
                (wanted, CertificateRequest { namespace, secret, hosts: BTreeSet::new(), ingresses: Vec::new() })
            });
            request.ingresses.push(key.clone());
            if entry.hosts.is_empty() {
                refuse("this Ingress", "it names no host; set `host` in its rules");
            }
            for host in entry.hosts {
                // With invalid settings the host stays in the request. The attempt then fails and reports
                // the cause, instead of replacing the certificate with one that lacks the wildcard.
                let lacks_dns = matches!(dns.select(namespace, &host), Ok(None));
                if *first != wanted {
                    refuse(&host, "an older Ingress uses the Secret with another issuer; choose another `secretName`");
                } else if !owners.may_certify(ingress, &host) {
                    refuse(&host, "another namespace owns the host, or one that it covers; choose another host");
                } else if wanted == Issuer::Acme && host.starts_with('*') && lacks_dns {
                    refuse(&host, WILDCARD_WITHOUT_DNS);
                } else {
                    request.hosts.insert(host);
                }
            }
        }
    }
    let requests = by_secret.into_values().filter(|(first, request)| *first == issuer && !request.hosts.is_empty());
    (requests.map(|(_, request)| request).collect(), refused)
}
