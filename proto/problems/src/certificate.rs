//! Checks of the certificates of Ingresses: validity, host names, expiry and failed issuance.
//!
//! This crate cannot parse X.509, so the caller passes a function that can.

use std::{collections::BTreeSet, error::Error};

use quorate_objects::{
    diagnosis::{Finding, Inspector, Lookup, enumerate, explain_command},
    kinds::{CONFIGMAPS, INGRESSES, SECRETS},
    meta::age::human_duration,
    object::Object,
    secret::secret_value,
    settings::NAMESPACE,
    snapshot::{Snapshot, covering_wildcard},
};
use quorate_proto::{clock::Timestamp, rpc::problem::Problem};
use quorate_routing::{
    ingress::{Issuer, TlsEntry, is_builtin, tls_entries},
    issuance_failure,
    network_settings::{self, NetworkSettings},
};

use crate::{
    ingress::own_tls_entries,
    report::{Report, SHORT_GRACE, seconds_between},
};

/// Longest notice of an expiry, in seconds.
const MAX_EXPIRY_NOTICE: i64 = 14 * 86_400;

/// What a TLS Secret's certificate is valid for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The DNS names.
    pub hosts: BTreeSet<String>,
    /// The start of the lifetime.
    pub not_before: Timestamp,
    /// The end of the lifetime.
    pub not_after: Timestamp,
}

/// The reason why the certificate of a TLS Secret cannot be presented.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The Secret lacks this entry.
    #[error("`{0}` is missing")]
    MissingEntry(&'static str),
    /// The reader's parser rejects the chain or the key.
    #[error("{0}")]
    Rejected(Box<dyn Error + Send + Sync>),
}

/// Returns the certificate chain and the private key of a TLS Secret.
pub fn key_pair(secret: &Object) -> Result<(Vec<u8>, Vec<u8>), CertificateError> {
    let value = |key: &'static str| secret_value(secret, key).ok_or(CertificateError::MissingEntry(key));
    Ok((value("tls.crt")?, value("tls.key")?))
}

/// Reads the certificate of a TLS Secret.
pub type CertificateReader = fn(&Object) -> Result<Certificate, CertificateError>;

/// Returns the problems of the certificates of all Ingresses, and of the default certificate.
#[must_use]
pub fn find(snapshot: &Snapshot, now: Timestamp, read: CertificateReader) -> Vec<Problem> {
    let inspector = Inspector::for_everyone(snapshot, now);
    let mut report = Report::new(now);
    for stored in snapshot.list(&INGRESSES).filter(|stored| !stored.object.is_terminating()) {
        for entry in own_tls_entries(inspector, &stored.object) {
            report.add(&stored.object, check(inspector, &stored.object, &entry, read));
        }
        report.add(&stored.object, check_entries_without_hosts(inspector, &stored.object, read));
        report.add(&stored.object, check_issuance(inspector, &stored.object));
    }
    if let Lookup::Found(config_map) = inspector.lookup(&CONFIGMAPS, Some(NAMESPACE), network_settings::NAME) {
        report.add(config_map, check_default_certificate(inspector, read));
    }
    report.into_problems()
}

/// Checks the certificates that an Ingress supplies for the catch-all host.
fn check_entries_without_hosts(inspector: Inspector<'_>, ingress: &Object, read: CertificateReader) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !is_builtin(ingress, inspector.snapshot) {
        return findings;
    }
    for entry in tls_entries(ingress, None).iter().filter(|entry| entry.hosts.is_empty()) {
        let Some(name) = entry.secret.as_deref() else { continue };
        if matches!(inspector.lookup(&SECRETS, ingress.namespace(), name), Lookup::Missing) {
            let finding = Finding::error("CertificateMissing", format!("the TLS Secret `{name}` does not exist"));
            findings.push(finding.tolerated(ingress.creation_time(), SHORT_GRACE));
        }
        findings.extend(check(inspector, ingress, entry, read));
    }
    findings
}

/// Checks the default certificate, if its Secret exists.
fn check_default_certificate(inspector: Inspector<'_>, read: CertificateReader) -> Option<Finding> {
    let (namespace, name) = NetworkSettings::read(inspector.snapshot).ingress_default_certificate.clone()?;
    let Lookup::Found(secret) = inspector.lookup(&SECRETS, Some(namespace.as_str()), &name) else { return None };
    let finding = check_secret(secret, &[], inspector.now, read)?;
    Some(finding.hint("replace the certificate in the Secret that `ingress-default-certificate` names"))
}

fn check_secret(secret: &Object, hosts: &[String], now: Timestamp, read: CertificateReader) -> Option<Finding> {
    let name = secret.name();
    match read(secret) {
        Ok(certificate) => judge(&certificate, name, hosts, now),
        // The certificate is malformed, does not match its private key, or is not valid yet.
        // Manual: problems/ingresses
        Err(why) => Some(Finding::error("CertificateInvalid", format!("the TLS Secret `{name}` is invalid: {why}"))),
    }
}

/// Reports a failed issuance or renewal. It is only a warning while the Secret exists, because other
/// checks judge the certificate in it.
fn check_issuance(inspector: Inspector<'_>, ingress: &Object) -> Option<Finding> {
    let (secret, failure) = issuance_failure::read(ingress).pop_first()?;
    let cause = failure.describe(&secret);
    let finding = match inspector.lookup(&SECRETS, ingress.namespace(), &secret) {
        Lookup::Missing => Finding::error(issuance_failure::REASON, cause),
        Lookup::Found(_) | Lookup::Unknown => Finding::warning(issuance_failure::REASON, cause),
    };
    Some(finding.hint(format!("to retry now, remove the annotation `{}`", issuance_failure::ANNOTATION)))
}

/// Checks the certificate of a TLS entry, if its Secret exists.
#[must_use]
pub fn check(inspector: Inspector<'_>, ingress: &Object, entry: &TlsEntry, read: CertificateReader) -> Option<Finding> {
    let name = entry.secret.as_deref()?;
    let Lookup::Found(secret) = inspector.lookup(&SECRETS, ingress.namespace(), name) else { return None };
    let finding = check_secret(secret, &entry.hosts, inspector.now, read)?;
    Some(match Issuer::of(ingress) {
        None => finding.hint("replace the certificate in the Secret"),
        // Only the leader knows why it has not issued another one.
        Some(_) if inspector.is_shared => finding.hint(format!("run `{}`", explain_command(ingress))),
        Some(_) => finding,
    })
}

fn judge(certificate: &Certificate, secret: &str, hosts: &[String], now: Timestamp) -> Option<Finding> {
    let Certificate { not_before, not_after, .. } = *certificate;
    let subject = format!("the certificate in the Secret `{secret}`");
    let seconds_left = seconds_between(now, not_after);
    if seconds_left < 0 {
        let cause = format!("{subject} expired {} ago, at {not_after}", human_duration(-seconds_left));
        // The certificate has expired.
        // Manual: problems/ingresses
        return Some(Finding::error("CertificateExpired", cause).since(Some(not_after), 0));
    }
    if now < not_before {
        return Some(Finding::error("CertificateInvalid", format!("{subject} is not valid before {not_before}")));
    }
    let names: BTreeSet<String> = certificate.hosts.iter().map(|name| name.to_ascii_lowercase()).collect();
    let is_covered =
        |host: &str| names.contains(host) || covering_wildcard(host).is_some_and(|wildcard| names.contains(&wildcard));
    let uncovered = enumerate(hosts.iter().filter(|host| !is_covered(host.as_str())).cloned());
    // Such a certificate is served, and some clients fall back to its common name.
    if !uncovered.is_empty() && names.is_empty() {
        let cause = format!("{subject} has no DNS name as a subject alternative name, so browsers reject it");
        // The certificate does not cover a host of the Ingress.
        // Manual: problems/ingresses
        return Some(Finding::warning("CertificateHostMismatch", cause));
    }
    if !uncovered.is_empty() {
        let cause = format!("{subject} is not valid for {uncovered}, only for {}", enumerate(names.iter().cloned()));
        return Some(Finding::error("CertificateHostMismatch", cause));
    }
    // Issuers renew with a third of the lifetime left, so at a sixth the renewal is overdue.
    let notice = (seconds_between(not_before, not_after) / 6).min(MAX_EXPIRY_NOTICE);
    (seconds_left < notice).then(|| {
        let cause = format!("{subject} expires in {}, at {not_after}", human_duration(seconds_left));
        // The certificate expires in less than {MAX_EXPIRY_NOTICE:seconds}, and also has less than a sixth of its
        // lifetime left.
        // Manual: problems/ingresses
        Finding::warning("CertificateExpiring", cause)
    })
}
