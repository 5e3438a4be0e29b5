//! TLS configuration for all connections: TLS 1.3 only, ring only, no resumption and no early data.
//!
//! The standard WebPKI verifiers check chains, validity periods and signatures. Authorisation and
//! the expiry of a caller's certificate are checked after the handshake, in
//! `node/net/mesh/src/listener.rs`.
//!
//! Invariant: every connection is verified individually, and rejected if verification fails.
//! Sessions are never resumed, because resumption skips the client verifier.

pub(crate) mod client_authorities;
pub(crate) mod insecure;
pub(crate) mod named;
pub(crate) mod outbound;
pub(crate) mod sni;

use std::{fmt, sync::Arc};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use quorate_proto::clock::Clock;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    server::{
        NoServerSessionStorage, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::SingleCertAndKey,
    time_provider::TimeProvider,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::TlsAcceptor;

use self::named::{NamedCertificates, SelectByName};
use crate::{
    alpn::Alpn,
    pki::{
        certificate::{self, ANY_NODE, Leaf, role_name},
        identity::{Credentials, IdentityError},
        verify::{
            IGNORE_EXPIRY, certified_key, client_verifier, parse_server_name, provider, roots, server_verifier,
            unix_time,
        },
    },
};

/// ALPN identifiers of HTTP/2 and HTTP/1.1 (RFC 7301), in order of preference.
const HTTP: [&str; 2] = ["h2", "http/1.1"];

/// Adapts the injected wall clock to rustls' `TimeProvider`.
pub(crate) struct WallClock(pub(crate) Arc<dyn Clock>);

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        unix_time(self.0.wall())
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("WallClock")
    }
}

/// A `TimeProvider` for which no certificate of the cluster has expired.
#[derive(Debug)]
struct IgnoreExpiry;

impl TimeProvider for IgnoreExpiry {
    fn current_time(&self) -> Option<UnixTime> {
        unix_time(IGNORE_EXPIRY)
    }
}

/// Verifies a client certificate as of its `notAfter` time, which defers the expiry check to the
/// listener.
#[derive(Debug)]
pub(crate) struct VerifyAtExpiry(pub(crate) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for VerifyAtExpiry {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let end = certificate::read_leaf(leaf).ok().and_then(|leaf| unix_time(leaf.not_after));
        let end = end.ok_or(rustls::Error::InvalidCertificate(CertificateError::BadEncoding))?;
        self.0.verify_client_cert(leaf, chain, end)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Builds the QUIC server configuration for the given ALPNs.
pub(crate) fn server(
    credentials: &Credentials,
    verifier: Arc<dyn ClientCertVerifier>,
    alpns: &[Alpn],
    clock: Arc<dyn Clock>,
) -> Result<QuicServerConfig, IdentityError> {
    let names = alpns.iter().map(|alpn| alpn.name().into()).collect();
    let certificate = Arc::new(SingleCertAndKey::from(certified_key(credentials)?));
    QuicServerConfig::try_from(server_config(certificate, verifier, names, clock)?)
        .map_err(|error| IdentityError::Untrusted(rustls::Error::General(error.to_string())))
}

/// Builds the TLS acceptor for HTTP over TCP. A client may omit its certificate and send a bearer
/// token. An expired certificate fails the handshake, which tells the client why.
pub(crate) fn https(
    credentials: &Credentials,
    named: Arc<ArcSwap<NamedCertificates>>,
    roots: Arc<RootCertStore>,
    clock: Arc<dyn Clock>,
) -> Result<TlsAcceptor, IdentityError> {
    let verifier = client_verifier(roots).map_err(IdentityError::Untrusted)?;
    let certificates = Arc::new(SelectByName { named, default: certified_key(credentials)? });
    Ok(TlsAcceptor::from(Arc::new(server_config(certificates, verifier, HTTP.map(Into::into).into(), clock)?)))
}

fn server_config(
    certificates: Arc<dyn ResolvesServerCert>,
    verifier: Arc<dyn ClientCertVerifier>,
    alpns: Vec<Vec<u8>>,
    clock: Arc<dyn Clock>,
) -> Result<rustls::ServerConfig, IdentityError> {
    let mut config = rustls::ServerConfig::builder_with_details(provider(), Arc::new(WallClock(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(IdentityError::Untrusted)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificates);
    config.alpn_protocols = alpns;
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
    Ok(config)
}

/// Builds the QUIC client configuration for one ALPN. Without credentials, the client is anonymous.
///
/// Connections between nodes name their peer, so the dialler checks expiry after the handshake, when it
/// knows whether that peer is registered. All others accept any member, and only expiry keeps a deleted
/// one from posing as such forever.
pub(crate) fn client(
    credentials: Option<&Credentials>,
    verifier: Arc<dyn ServerCertVerifier>,
    alpn: Alpn,
    clock: Arc<dyn Clock>,
) -> Result<QuicClientConfig, IdentityError> {
    let names_peer = Alpn::BETWEEN_NODES.contains(&alpn);
    let time: Arc<dyn TimeProvider> = if names_peer { Arc::new(IgnoreExpiry) } else { Arc::new(WallClock(clock)) };
    let builder = rustls::ClientConfig::builder_with_details(provider(), time)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(IdentityError::Untrusted)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match credentials {
        Some(credentials) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(credentials)?)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.name().into()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    QuicClientConfig::try_from(config)
        .map_err(|error| IdentityError::Untrusted(rustls::Error::General(error.to_string())))
}

/// Returns the negotiated ALPN and the peer's leaf certificate. The leaf is `None` without a
/// certificate, and an error if its name is invalid.
pub(crate) fn handshake_info(connection: &quinn::Connection) -> (Option<Alpn>, Result<Option<Leaf>, IdentityError>) {
    let alpn = connection
        .handshake_data()
        .and_then(|data| data.downcast::<HandshakeData>().ok())
        .and_then(|data| data.protocol.as_deref().and_then(Alpn::from_wire));
    (alpn, peer_chain(connection).first().map(|leaf| certificate::read_leaf(leaf)).transpose())
}

/// Returns the certificates that the peer presented, its own first.
pub(crate) fn peer_chain(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let chain = connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}

/// Server verifier for callers that know no node ID: a client with the cluster's CAs, or a joining
/// node with a pin.
///
/// With a pin, only the CA in the presented chain that has the pinned public key is trusted. The
/// verifier stores its last error, because the connection error carries it only as text.
pub(crate) struct AnyNodeVerifier {
    trust: TrustAnchor,
    provider: Arc<CryptoProvider>,
    failure: Mutex<Option<rustls::Error>>,
}

enum TrustAnchor {
    Authorities(Arc<WebPkiServerVerifier>),
    /// Like `Authorities`, but also accepts nodes that are not members.
    AnyRole(Arc<WebPkiServerVerifier>),
    Pin([u8; 32]),
    /// Like `Pin`, but also accepts nodes that are not members.
    PinAnyRole([u8; 32]),
}

impl AnyNodeVerifier {
    pub(crate) fn pinned(pin: [u8; 32]) -> Arc<Self> {
        Self::new(TrustAnchor::Pin(pin))
    }

    /// Like [`Self::for_any_role`], with a pin.
    pub(crate) fn pinned_for_any_role(pin: [u8; 32]) -> Arc<Self> {
        Self::new(TrustAnchor::PinAnyRole(pin))
    }

    pub(crate) fn from_authorities(authorities: &[bytes::Bytes]) -> Result<Arc<Self>, rustls::Error> {
        Ok(Self::new(TrustAnchor::Authorities(server_verifier(roots(authorities)?)?)))
    }

    /// Also accepts a worker or a witness. The caller must send such a node nothing confidential.
    pub(crate) fn for_any_role(authorities: &[bytes::Bytes]) -> Result<Arc<Self>, rustls::Error> {
        Ok(Self::new(TrustAnchor::AnyRole(server_verifier(roots(authorities)?)?)))
    }

    fn new(trust: TrustAnchor) -> Arc<Self> {
        Arc::new(Self { trust, provider: provider(), failure: Mutex::new(None) })
    }

    /// Returns the error of the most recent verification, if it failed.
    pub(crate) fn last_error(&self) -> Option<rustls::Error> {
        self.failure.lock().clone()
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let name = match &self.trust {
            TrustAnchor::Authorities(_) | TrustAnchor::Pin(_) => ANY_NODE,
            TrustAnchor::AnyRole(_) | TrustAnchor::PinAnyRole(_) => {
                certificate::read_leaf(leaf).map_or(ANY_NODE, |leaf| role_name(leaf.role))
            }
        };
        let verifier = match &self.trust {
            TrustAnchor::Authorities(verifier) | TrustAnchor::AnyRole(verifier) => Arc::clone(verifier),
            TrustAnchor::Pin(pin) | TrustAnchor::PinAnyRole(pin) => {
                let pinned = chain.iter().rfind(|der| certificate::pin(der).is_ok_and(|found| found == *pin));
                let pinned = pinned.ok_or(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
                server_verifier(roots(&[bytes::Bytes::copy_from_slice(pinned)])?)?
            }
        };
        verifier.verify_server_cert(leaf, chain, &parse_server_name(name.to_owned())?, &[], now)
    }
}

impl ServerCertVerifier for AnyNodeVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.verify(leaf, chain, now);
        *self.failure.lock() = verified.as_ref().err().cloned();
        verified
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.3 only".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl fmt::Debug for AnyNodeVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("AnyNodeVerifier")
    }
}

#[cfg(test)]
mod tests;
