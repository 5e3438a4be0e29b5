//! Certificates for Ingress hosts: signing requests for ACME, and a CA for sites without internet.
//!
//! That CA is unrelated to the cluster's. Any user who can create an Ingress chooses the names that
//! it signs, and must not be able to impersonate a node or the API.

use std::collections::BTreeSet;

use quorate_proto::{clock::Timestamp, random::Random};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SerialNumber,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};
use zeroize::Zeroizing;

use crate::pki::{identity::IdentityError, pem_text::normalize_pem};
use crate::{KeyPairError, check_key_pair};

const AUTHORITY_LIFETIME: Duration = Duration::days(3650);
const LEAF_LIFETIME: Duration = Duration::days(90);
/// Certificates are backdated by this much, for clients whose clock is behind.
const CLOCK_SKEW: Duration = Duration::days(1);

/// A certificate chain and its private key.
pub struct WebCertificate {
    /// The chain in PEM, leaf first.
    pub chain: String,
    /// The private key in PEM.
    pub key: Zeroizing<String>,
}

impl WebCertificate {
    /// Generates a CA for Ingress certificates, which is valid for ten years.
    ///
    /// # Errors
    /// Fails if `wall` is out of range for a certificate.
    pub fn authority(wall: Timestamp, random: &dyn Random) -> Result<Self, IdentityError> {
        let name = format!("Quorate Ingress CA {}", random.suffix(8));
        let mut params = params(&name, Vec::new(), wall, AUTHORITY_LIFETIME, random)?;
        // Clients install this certificate, so it must stay valid if the clock is set back.
        params.not_before = OffsetDateTime::UNIX_EPOCH;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        Ok(Self { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem().into() })
    }

    /// Generates the certificate for server names that have none.
    pub(crate) fn self_signed(wall: Timestamp, random: &dyn Random) -> Result<Self, IdentityError> {
        let hosts = vec!["ingress.invalid".to_owned()];
        let params = params("Quorate Ingress default certificate", hosts, wall, AUTHORITY_LIFETIME, random)?;
        let key = KeyPair::generate()?;
        Ok(Self { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem().into() })
    }

    /// Issues a server certificate for 90 days, with this certificate as the CA.
    ///
    /// # Errors
    /// Fails if the CA's certificate or key is invalid, or a host is not ASCII.
    pub fn issue(&self, hosts: &BTreeSet<String>, wall: Timestamp, random: &dyn Random) -> Result<Self, IdentityError> {
        let issuer = Issuer::from_ca_cert_pem(&self.chain, KeyPair::from_pem(&self.key)?)?;
        let mut params = params("Quorate Ingress", hosts.iter().cloned().collect(), wall, LEAF_LIFETIME, random)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Self { chain: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem().into() })
    }

    /// Generates a key, and returns a signing request in DER together with the key in PEM.
    ///
    /// # Errors
    /// Fails if a host is not ASCII.
    pub fn signing_request(hosts: &BTreeSet<String>) -> Result<(Vec<u8>, Zeroizing<String>), IdentityError> {
        let mut params = CertificateParams::new(hosts.iter().cloned().collect::<Vec<_>>())?;
        params.distinguished_name = DistinguishedName::new();
        let key = KeyPair::generate()?;
        Ok((params.serialize_request(&key)?.der().to_vec(), key.serialize_pem().into()))
    }
}

/// The hosts and the lifetime of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebCertificateInfo {
    /// The DNS names among the subject alternative names, which a certificate may lack.
    pub hosts: BTreeSet<String>,
    /// The start of the lifetime.
    pub not_before: Timestamp,
    /// The time at which two thirds of the lifetime have passed.
    pub renew_at: Timestamp,
    /// The end of the lifetime.
    pub not_after: Timestamp,
}

impl WebCertificateInfo {
    /// Reads the first certificate of a chain, provided that it can be presented with this key.
    ///
    /// # Errors
    /// See [`KeyPairError`].
    pub fn of_key_pair(chain: &[u8], key: &[u8]) -> Result<Self, KeyPairError> {
        check_key_pair(chain, key)?;
        Self::parse(chain).ok_or(KeyPairError::MalformedCertificate)
    }

    /// Reads the first certificate of a chain in PEM. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(chain: &[u8]) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(normalize_pem(chain).as_bytes()).ok()?;
        let (_, certificate) = X509Certificate::from_der(&der).ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let hosts = names.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(host) => Some((*host).to_owned()),
            _ => None,
        });
        let (start, end) =
            (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
        let renew_at = Timestamp::from_second(end - (end - start) / 3).ok()?;
        // RFC 5280's value for "no expiry" is the last second of 9999, which is out of range.
        let not_after = Timestamp::from_second(end).unwrap_or(Timestamp::MAX);
        let not_before = Timestamp::from_second(start).ok()?;
        Some(Self { hosts: hosts.collect(), not_before, renew_at, not_after })
    }
}

fn params(
    common_name: &str,
    hosts: Vec<String>,
    wall: Timestamp,
    lifetime: Duration,
    random: &dyn Random,
) -> Result<CertificateParams, IdentityError> {
    let now = OffsetDateTime::from_unix_timestamp(wall.as_second()).map_err(|_| IdentityError::Time)?;
    let mut params = CertificateParams::new(hosts)?;
    params.not_before = now.checked_sub(CLOCK_SKEW).ok_or(IdentityError::Time)?;
    params.not_after = params.not_before.checked_add(lifetime).ok_or(IdentityError::Time)?;
    params.serial_number = Some(SerialNumber::from((random.id() >> 1).to_be_bytes().to_vec()));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::SeededRandom;

    use super::*;

    #[test]
    fn issued_certificate_renews_after_two_thirds() {
        let (wall, random) = ("2026-01-02T00:00:00Z".parse().unwrap(), SeededRandom::new(1));
        let hosts = BTreeSet::from(["*.shop.test".to_owned(), "shop.test".to_owned()]);
        let leaf = WebCertificate::authority(wall, &random).unwrap().issue(&hosts, wall, &random).unwrap();
        let renew_at = "2026-03-02T00:00:00Z".parse().unwrap();
        let not_after = "2026-04-01T00:00:00Z".parse().unwrap();
        let not_before = "2026-01-01T00:00:00Z".parse().unwrap();
        let expected = WebCertificateInfo { hosts, not_before, renew_at, not_after };
        assert_eq!(WebCertificateInfo::parse(leaf.chain.as_bytes()), Some(expected));
        let with_mark = format!("\u{feff}{}", leaf.chain);
        assert_eq!(WebCertificateInfo::parse(with_mark.as_bytes()), WebCertificateInfo::parse(leaf.chain.as_bytes()));
        assert_eq!(WebCertificateInfo::parse(b"not PEM"), None);
    }
}
