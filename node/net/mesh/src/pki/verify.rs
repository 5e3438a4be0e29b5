//! Certificate verification with WebPKI: trust roots, verifiers and the check of an identity's own
//! certificate.

use std::sync::Arc;

use quorate_proto::clock::Timestamp;
use rustls::{
    CertificateError, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    crypto::CryptoProvider,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};

use crate::pki::{
    certificate::{self, Subject, server_name},
    identity::{Credentials, IdentityError},
};

/// A time at which every certificate of a cluster is valid, because they all start at it. A check
/// at this time ignores expiry.
pub(crate) const IGNORE_EXPIRY: Timestamp = Timestamp::UNIX_EPOCH;

/// Returns ring's algorithms.
#[expect(
    deprecated,
    reason = "rustls would have a provider with post-quantum key exchange, but ring is the only one here"
)]
pub(crate) fn ring_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns the ring provider explicitly, so that nothing depends on a process-wide default. QUIC
/// Initial packets require AES-128-GCM.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring_provider();
    // TLS 1.2 suites are compiled in only for container probes.
    provider.cipher_suites.retain(|suite| suite.tls13().is_some());
    Arc::new(provider)
}

pub(crate) fn unix_time(time: Timestamp) -> Option<UnixTime> {
    let seconds = u64::try_from(time.as_second()).ok()?;
    Some(UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds)))
}

/// Returns the key and the chain to present. The chain includes the bridges and the issuing CA, so that a joining
/// node can find the one it pinned.
pub(crate) fn certified_key(credentials: &Credentials) -> Result<Arc<CertifiedKey>, IdentityError> {
    let bridges = credentials.authorities.iter().filter(|authority| certificate::is_bridge(authority));
    let chain =
        [&credentials.leaf].into_iter().chain(bridges).chain(credentials.authorities.first()).map(der).collect();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(credentials.key.der().to_vec()));
    CertifiedKey::from_der(chain, key, &provider()).map(Arc::new).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => IdentityError::KeyMismatch,
        other => IdentityError::Untrusted(other),
    })
}

/// Verifies that the leaf was signed by the first CA and is valid at `wall`, as a server
/// certificate for a node or a client certificate for a user.
pub(crate) fn check_leaf(credentials: &Credentials, wall: Timestamp) -> Result<(), rustls::Error> {
    let unknown = || rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
    let leaf = certificate::read_leaf(&credentials.leaf).map_err(|_| unknown())?;
    let now = unix_time(wall).ok_or(rustls::Error::FailedToGetCurrentTime)?;
    let first = credentials.authorities.first().ok_or_else(unknown)?;
    let roots = roots(std::slice::from_ref(first))?;
    match &leaf.subject {
        Subject::Node(node) => {
            let name = parse_server_name(server_name(leaf.cluster, *node))?;
            let verifier = server_verifier(roots)?;
            verifier.verify_server_cert(&der(&credentials.leaf), &[], &name, &[], now).map(drop)
        }
        Subject::User(_) | Subject::Registered { .. } => {
            client_verifier(roots)?.verify_client_cert(&der(&credentials.leaf), &[], now).map(drop)
        }
    }
}

pub(crate) fn roots(authorities: &[bytes::Bytes]) -> Result<Arc<RootCertStore>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities.iter().filter(|authority| !certificate::is_bridge(authority)) {
        roots.add(der(authority))?;
    }
    Ok(Arc::new(roots))
}

pub(crate) fn server_verifier(roots: Arc<RootCertStore>) -> Result<Arc<WebPkiServerVerifier>, rustls::Error> {
    WebPkiServerVerifier::builder_with_provider(roots, provider())
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))
}

/// Returns a verifier that also accepts callers without a certificate: joining nodes and DNS
/// clients. `node/net/mesh/src/listener.rs` authorises them.
pub(crate) fn client_verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))
}

pub(crate) fn parse_server_name(name: String) -> Result<ServerName<'static>, rustls::Error> {
    ServerName::try_from(name).map_err(|error| rustls::Error::General(error.to_string()))
}

fn der(bytes: &bytes::Bytes) -> CertificateDer<'static> {
    CertificateDer::from(bytes.to_vec())
}
