//! The certificates of hosts and the authorities of their clients, as a table loads them from Secrets.

use std::{io, sync::Arc};

use quorate_objects::{kinds::SECRETS, object::Object, secret::secret_value};
use quorate_routing::ingress::{Issuer, tls_entries};
use thiserror::Error;

use super::{
    Problem,
    builder::{Builder, Source},
};
use crate::{
    client_check::ClientCheck,
    tls::{Certificate, ClientVerifier},
};

/// A Secret that cannot be used. The message continues a sentence that names the Secret.
#[derive(Debug, Error)]
enum SecretError {
    #[error("does not exist")]
    Missing,
    #[error("is invalid: its key `{0}` is missing or not base64")]
    Key(&'static str),
    #[error("is invalid: {0}")]
    Load(#[from] io::Error),
}

impl Builder<'_> {
    pub(super) fn add_default_certificate(&mut self) {
        let Some((namespace, name)) = self.table.settings.ingress_default_certificate.clone() else { return };
        match self.certificate(&namespace, &name) {
            Ok(certificate) => self.table.default_certificate = Some(certificate),
            Err(error) => {
                let because = format!("the Secret {namespace}/{name} of `ingress-default-certificate` {error}");
                self.table.problems.insert(Problem { ingress: "*".to_owned(), because });
            }
        }
    }

    pub(super) fn add_certificates(&mut self, source: &Source<'_>) {
        let issuer = Issuer::serving(source.object, &self.table.settings);
        for entry in tls_entries(source.object, issuer) {
            let certificate = entry.secret.and_then(|name| match self.certificate(source.namespace(), &name) {
                Ok(certificate) => Some(certificate),
                // The leader has not issued it yet.
                Err(SecretError::Missing) if issuer.is_some() => None,
                Err(error) => {
                    self.report(source, format!("its TLS Secret {name} {error}"));
                    None
                }
            });
            if entry.hosts.is_empty()
                && self.table.catch_all_certificate.is_none()
                && self.owners.owns(source.object, "")
            {
                self.table.catch_all_certificate.clone_from(&certificate);
            }
            for host in entry.hosts {
                if !self.owners.owns(source.object, &host) {
                    self.report(
                        source,
                        format!("its TLS entry for {host} is ignored: another namespace owns the host"),
                    );
                    continue;
                }
                let site = self.site(&host);
                site.has_tls = true;
                site.uses_acme |= issuer == Some(Issuer::Acme);
                site.certificate = site.certificate.take().or_else(|| certificate.clone());
            }
        }
    }

    /// Returns the check of client certificates that an Ingress describes, and puts it on the hosts that its
    /// namespace owns. A handshake has one verifier, so the oldest Ingress of a host decides.
    pub(super) fn add_client_check(&mut self, source: &Source<'_>) -> Option<Arc<ClientCheck>> {
        let settings = source.options.as_ref()?.client_certificates.as_ref()?;
        let verifier = self.client_verifier(source.namespace(), &settings.secret);
        let verifier =
            verifier.map_err(|error| self.report(source, format!("its CA Secret {} {error}", settings.secret))).ok()?;
        let check = Arc::new(ClientCheck::new(settings, verifier).map_err(|error| self.report(source, error)).ok()?);
        for host in source.hosts() {
            if self.owners.owns(source.object, host) && self.host_check(host).is_none() {
                let site = self.site(host);
                site.client_verifier = Some(Arc::clone(check.verifier()));
                site.client_check = Some(Arc::clone(&check));
            }
        }
        Some(check)
    }

    fn certificate(&mut self, namespace: &str, name: &str) -> Result<Certificate, SecretError> {
        let secret = self.snapshot.find(&SECRETS, Some(namespace), name).ok_or(SecretError::Missing)?;
        let version = (secret.key.clone(), secret.modified);
        let cached = self.table.certificates.get(&version).or_else(|| self.previous.certificates.get(&version));
        let certificate = match cached {
            Some(certificate) => Arc::clone(certificate),
            None => self.tls.load(&required(&secret.object, "tls.crt")?, &required(&secret.object, "tls.key")?)?,
        };
        self.table.certificates.insert(version, Arc::clone(&certificate));
        Ok(certificate)
    }

    fn client_verifier(&mut self, namespace: &str, name: &str) -> Result<ClientVerifier, SecretError> {
        let secret = self.snapshot.find(&SECRETS, Some(namespace), name).ok_or(SecretError::Missing)?;
        let version = (secret.key.clone(), secret.modified);
        let cached = self.table.client_verifiers.get(&version).or_else(|| self.previous.client_verifiers.get(&version));
        let verifier = match cached {
            Some(verifier) => Arc::clone(verifier),
            None => {
                let authorities = required(&secret.object, "ca.crt")?;
                // An unreadable list must not count as an empty one.
                let has_list = secret.object.at(&["data", "ca.crl"]).is_some();
                let revocation_lists = has_list.then(|| required(&secret.object, "ca.crl")).transpose()?;
                self.tls.load_client_verifier(&authorities, revocation_lists.as_deref())?
            }
        };
        self.table.client_verifiers.insert(version, Arc::clone(&verifier));
        Ok(verifier)
    }
}

fn required(secret: &Object, key: &'static str) -> Result<Vec<u8>, SecretError> {
    secret_value(secret, key).ok_or(SecretError::Key(key))
}
