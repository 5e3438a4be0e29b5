//! Verification of the certificates that clients present to the Ingress controller.
//!
//! The handshake only proves that the client holds the certificate's key. The chain is verified
//! afterwards, so that a refused client gets an HTTP response instead of a TLS alert.
//!
//! webpki refuses certificates and revocation lists of version 1, which OpenSSL long created by
//! default, and client certificates with `CA:TRUE`, which `openssl req -x509` sets by default. Such a
//! certificate is accepted if a trusted CA signed it directly, and revocation is checked here for all
//! certificates.

use std::{collections::BTreeSet, sync::Arc};

use pem::{EncodeConfig, LineEnding, Pem};
use quorate_proto::clock::Timestamp;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::public_key_to_spki,
};
use rustls_pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
    pem::PemObject,
};
use thiserror::Error;
use x509_parser::prelude::{
    CertificateRevocationList, FromDer as _, SubjectPublicKeyInfo, X509Certificate, X509Version,
};

use crate::pki::verify::ring_provider;
use crate::pki::{distinguished_name::rfc2253, pem_text::normalize_pem};

/// Maximum total size in bytes of the CA names that are sent to clients. TLS allows 64 KiB.
const MAX_HINT_BYTES: usize = 32 << 10;

/// The CAs that may issue client certificates, and the certificates that they have revoked.
#[derive(Debug, Clone)]
pub struct ClientAuthorities(Arc<Verifier>);

/// The reason why client certificates cannot be verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ClientAuthoritiesError {
    /// The CA bundle is unusable.
    #[error("the CA bundle must consist of one or more valid certificates in PEM")]
    Authorities,
    /// The revocation lists are unusable.
    #[error("the revocation list must consist of one or more valid lists in PEM")]
    RevocationLists,
}

/// A certificate whose key a client holds.
#[derive(Debug)]
pub struct ClientCertificate {
    /// The subject in the format of RFC 2253.
    pub subject: String,
    /// The issuer in the format of RFC 2253.
    pub issuer: String,
    /// The certificate in PEM.
    pub pem: String,
    /// The number of other certificates that the client sent, except those of the CA bundle.
    pub depth: usize,
    /// The end of the certificate's lifetime.
    pub not_after: Timestamp,
    /// The reason why the certificate is not trusted, or `None` if it is verified.
    pub failure: Option<ClientCertificateError>,
}

/// The reason why a client's certificate is not trusted. The messages contain no text of the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ClientCertificateError {
    /// No trusted CA vouches for it.
    #[error("the certificate was not issued by a trusted CA")]
    UnknownIssuer,
    /// The current time is outside its lifetime, or that of its CA.
    #[error("the certificate or its CA has expired or is not valid yet")]
    Lifetime,
    /// It or one of its intermediates is on a revocation list.
    #[error("the certificate is revoked")]
    Revoked,
    /// It violates another rule, such as its extended key usage.
    #[error("the certificate is not valid for client authentication")]
    Invalid,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CertificateId {
    issuer: Vec<u8>,
    serial: Vec<u8>,
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    /// The Unix time at which the first of `trusted` expires.
    first_expiry: i64,
    chains: Arc<dyn ClientCertVerifier>,
    revoked: BTreeSet<CertificateId>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientAuthorities {
    /// Parses a CA bundle and revocation lists. The lists are as trusted as the bundle, so their
    /// signatures and dates are not checked.
    ///
    /// # Errors
    /// Fails if either is empty or malformed.
    pub fn from_pem(authorities: &[u8], revocation_lists: Option<&[u8]>) -> Result<Self, ClientAuthoritiesError> {
        let revoked = match revocation_lists {
            Some(lists) => parse_revoked(lists).ok_or(ClientAuthoritiesError::RevocationLists)?,
            None => BTreeSet::new(),
        };
        let mut trusted: Vec<CertificateDer<'static>> =
            sections(authorities).ok_or(ClientAuthoritiesError::Authorities)?;
        trusted.retain(|der| !is_revoked(&revoked, der));
        Ok(Self(Arc::new(Verifier::new(trusted, revoked)?)))
    }

    /// Returns the time at which the last CA of the bundle expires.
    #[must_use]
    pub fn not_after(&self) -> Timestamp {
        let last_expiry = self.0.trusted.iter().filter_map(|der| expiry(der)).max();
        last_expiry.and_then(|seconds| Timestamp::from_second(seconds).ok()).unwrap_or(Timestamp::MAX)
    }

    /// Returns the verifier for the handshake, after which [`Self::verify`] must be called.
    pub(super) fn handshake_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::<Verifier>::clone(&self.0)
    }

    /// Verifies the chain of a completed handshake. Returns `None` if it has no certificate.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<ClientCertificate> {
        let (der, intermediates) = chain.split_first()?;
        let (_, leaf) = X509Certificate::from_der(der).ok()?;
        let verifier = &self.0;
        let result = if chain.iter().any(|der| is_revoked(&verifier.revoked, der)) {
            Err(ClientCertificateError::Revoked)
        } else if let Err(error) = verifier.verify_chain(der, &leaf, intermediates, now) {
            Err(error)
        } else {
            verifier.verify_authority_lifetime(der, &leaf, intermediates, now)
        };
        let encoding = EncodeConfig::new().set_line_ending(LineEnding::LF);
        Some(ClientCertificate {
            subject: rfc2253(leaf.subject()),
            issuer: rfc2253(leaf.issuer()),
            pem: pem::encode_config(&Pem::new("CERTIFICATE", der.to_vec()), encoding),
            depth: intermediates.iter().filter(|der| !verifier.is_trusted(der)).count(),
            // RFC 5280's value for "no expiry" is out of range.
            not_after: Timestamp::from_second(leaf.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX),
            failure: result.err(),
        })
    }
}

impl Verifier {
    fn new(
        trusted: Vec<CertificateDer<'static>>,
        revoked: BTreeSet<CertificateId>,
    ) -> Result<Self, ClientAuthoritiesError> {
        let mut roots = RootCertStore::empty();
        for der in &trusted {
            roots.add(der.clone()).map_err(|_| ClientAuthoritiesError::Authorities)?;
        }
        let hint_bytes: usize = roots.roots.iter().map(|root| root.subject.len()).sum();
        let provider = Arc::new(ring_provider());
        let algorithms = provider.signature_verification_algorithms;
        let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        if hint_bytes > MAX_HINT_BYTES {
            builder = builder.clear_root_hint_subjects();
        }
        let chains = builder.build().map_err(|_| ClientAuthoritiesError::Authorities)?;
        let first_expiry = trusted.iter().filter_map(|der| expiry(der)).min().unwrap_or(i64::MAX);
        Ok(Self { trusted, first_expiry, chains, revoked, algorithms })
    }

    /// Verifies that a CA of the bundle vouches for `leaf`, which is the parsed form of `der`.
    fn verify_chain(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), ClientCertificateError> {
        if leaf.version() == X509Version::V1 || leaf.is_ca() || self.is_trusted(der) {
            return self.verify_directly(leaf, now);
        }
        self.chains.verify_client_cert(der, intermediates, now).map(|_| ()).map_err(|error| classify(&error))
    }

    /// Verifies a chain again without the CAs that have expired, if there are any. webpki ignores the
    /// lifetime of a trust anchor, but nginx does not.
    fn verify_authority_lifetime(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), ClientCertificateError> {
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if seconds <= self.first_expiry {
            return Ok(());
        }
        let mut current = self.trusted.clone();
        current.retain(|authority| expiry(authority).is_some_and(|end| seconds <= end));
        match Self::new(current, BTreeSet::new()) {
            Ok(verifier) if verifier.verify_chain(der, leaf, intermediates, now).is_ok() => Ok(()),
            _ => Err(ClientCertificateError::Lifetime),
        }
    }

    fn is_trusted(&self, der: &[u8]) -> bool {
        self.trusted.iter().any(|trusted| trusted[..] == *der)
    }

    /// Verifies a certificate that a CA of the bundle signed without intermediates.
    fn verify_directly(&self, leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), ClientCertificateError> {
        let signed: &[u8] = leaf.tbs_certificate.as_ref();
        let is_issuer = |der: &CertificateDer<'_>| {
            X509Certificate::from_der(der).is_ok_and(|(_, authority)| {
                // Name constraints are not evaluated here, so a CA that has them vouches for nothing.
                authority.subject().as_raw() == leaf.issuer().as_raw()
                    && matches!(authority.name_constraints(), Ok(None))
                    && is_signed(self.algorithms.all, authority.public_key(), signed, &leaf.signature_value.data)
            })
        };
        if !self.trusted.iter().any(is_issuer) {
            return Err(ClientCertificateError::UnknownIssuer);
        }
        let lifetime = leaf.validity().not_before.timestamp()..=leaf.validity().not_after.timestamp();
        if !i64::try_from(now.as_secs()).is_ok_and(|now| lifetime.contains(&now)) {
            return Err(ClientCertificateError::Lifetime);
        }
        if !allows_client_authentication(leaf) {
            return Err(ClientCertificateError::Invalid);
        }
        Ok(())
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let (_, leaf) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signature.scheme && is_signed(algorithms, leaf.public_key(), message, signature.signature())
        });
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let (_, leaf) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(leaf.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Applies webpki's rules for extensions: an extended key usage must include client authentication, and
/// critical extensions must be understood.
fn allows_client_authentication(leaf: &X509Certificate<'_>) -> bool {
    let has_usage = leaf.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth));
    let has_unknown_extension = leaf.extensions().iter().any(|extension| {
        let parsed = extension.parsed_extension();
        extension.critical && (parsed.unsupported() || parsed.error().is_some())
    });
    has_usage && !has_unknown_extension
}

/// Returns whether `key` signed `message` with one of the algorithms for its type.
fn is_signed(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let bits: &[u8] = &key.subject_public_key.data;
    algorithms.iter().any(|algorithm| {
        let has_type = public_key_to_spki(&algorithm.public_key_alg_id(), bits)[..] == *key.raw;
        has_type && algorithm.verify_signature(bits, message, signature).is_ok()
    })
}

/// Returns the Unix time at which a certificate expires.
fn expiry(der: &[u8]) -> Option<i64> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

fn classify(error: &rustls::Error) -> ClientCertificateError {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            ClientCertificateError::UnknownIssuer
        }
        rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        ) => ClientCertificateError::Lifetime,
        _ => ClientCertificateError::Invalid,
    }
}

/// Returns the sections of one type, or `None` if there is none or the text is malformed.
fn sections<T: PemObject>(text: &[u8]) -> Option<Vec<T>> {
    let text = normalize_pem(text);
    let sections: Result<Vec<T>, _> = T::pem_slice_iter(text.as_bytes()).collect();
    sections.ok().filter(|sections| !sections.is_empty())
}

fn parse_revoked(lists: &[u8]) -> Option<BTreeSet<CertificateId>> {
    let mut revoked = BTreeSet::new();
    for der in sections::<CertificateRevocationListDer<'static>>(lists)? {
        let (_, list) = CertificateRevocationList::from_der(&der).ok()?;
        for entry in list.iter_revoked_certificates() {
            let issuer = list.issuer().as_raw().to_vec();
            revoked.insert(CertificateId { issuer, serial: entry.raw_serial().to_vec() });
        }
    }
    Some(revoked)
}

/// A certificate that cannot be parsed cannot be cleared either, so it counts as revoked.
fn is_revoked(revoked: &BTreeSet<CertificateId>, der: &[u8]) -> bool {
    if revoked.is_empty() {
        return false;
    }
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return true;
    };
    let issuer = certificate.issuer().as_raw().to_vec();
    revoked.contains(&CertificateId { issuer, serial: certificate.raw_serial().to_vec() })
}
