//! TLS to servers outside the mesh: webhooks, aggregated API servers and proxied pods.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use quorate_proto::clock::Clock;
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime, pem::PemObject as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

use crate::{
    pki::identity::Credentials,
    pki::verify::ring_provider,
    tls::{WallClock, insecure::NoVerification},
};

/// The host's trusted roots, loaded on first use.
static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let loaded = rustls_native_certs::load_native_certs();
    for error in &loaded.errors {
        tracing::warn!(%error, "failed to load some of the host's trusted certificates");
    }
    loaded.certs
});

/// Performs a TLS 1.2 or 1.3 handshake over `stream`, optionally with a `client` certificate.
///
/// `bundle` holds the certificates, in PEM, that may vouch for `server_name`. An empty bundle
/// selects the host's trusted roots. Without a bundle, the server is not verified.
///
/// # Errors
/// Fails if the bundle has no certificate, or the handshake or the verification fails.
pub async fn connect_outbound<S: AsyncRead + AsyncWrite + Send + Unpin>(
    stream: S,
    server_name: String,
    bundle: Option<&[u8]>,
    client: Option<Credentials>,
    clock: Arc<dyn Clock>,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<S>> {
    let provider = Arc::new(ring_provider());
    let verifier: Arc<dyn ServerCertVerifier> = match bundle {
        Some(bundle) => Arc::new(BundleVerifier::new(bundle, Arc::clone(&provider)).await?),
        None => Arc::new(NoVerification(Arc::clone(&provider))),
    };
    let builder = ClientConfig::builder_with_details(provider, Arc::new(WallClock(clock)))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match client {
        Some(Credentials { key, leaf, .. }) => {
            let key = PrivatePkcs8KeyDer::from(key.der().to_vec());
            builder.with_client_auth_cert(vec![leaf.to_vec().into()], key.into()).map_err(io::Error::other)?
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(server_name).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Accepts a chain to a trusted root, or a certificate that is itself trusted.
///
/// Many webhooks serve the self-signed certificate that is their own CA bundle. Go accepts that,
/// but webpki rejects a CA certificate as an end entity.
#[derive(Debug)]
struct BundleVerifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl BundleVerifier {
    async fn new(bundle: &[u8], provider: Arc<CryptoProvider>) -> io::Result<Self> {
        let invalid = |error: &dyn std::fmt::Display| io::Error::other(format!("invalid CA bundle: {error}"));
        let trusted = if bundle.is_empty() {
            tokio::task::spawn_blocking(|| SYSTEM_ROOTS.clone()).await?
        } else {
            CertificateDer::pem_slice_iter(bundle).collect::<Result<_, _>>().map_err(|error| invalid(&error))?
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
        Ok(Self { chains: chains.map_err(|error| invalid(&error))?, trusted })
    }
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trusted.contains(certificate) && is_valid_at(certificate, now) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

fn is_valid_at(certificate: &[u8], now: UnixTime) -> bool {
    let now = i64::try_from(now.as_secs()).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    let parsed = X509Certificate::from_der(certificate).ok();
    parsed.zip(now).is_some_and(|((_, certificate), now)| certificate.validity().is_valid_at(now))
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::FakeClock;
    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::ServerConfig;
    use rustls_pki_types::PrivateKeyDer;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    const NAME: &str = "hook.shop.svc";

    fn authority_params() -> CertificateParams {
        let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    async fn connects(served: &Certificate, key: &KeyPair, name: &str, bundle: &str) -> bool {
        let config = ServerConfig::builder_with_provider(Arc::new(ring_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![served.der().clone()], PrivateKeyDer::try_from(key.serialize_der()).unwrap())
            .unwrap();
        let (near, far) = tokio::io::duplex(1 << 14);
        let client =
            connect_outbound(near, name.to_owned(), Some(bundle.as_bytes()), None, Arc::new(FakeClock::default()));
        Box::pin(async { tokio::join!(TlsAcceptor::from(Arc::new(config)).accept(far), client) }).await.1.is_ok()
    }

    #[tokio::test]
    async fn chain_must_lead_to_the_bundle_and_match_the_name() {
        let [ca_key, other_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let [ca, other] = [&ca_key, &other_key].map(|key| authority_params().self_signed(key).unwrap().pem());
        let params = CertificateParams::new([NAME.to_owned()]).unwrap();
        let leaf = params.signed_by(&key, &Issuer::new(authority_params(), &ca_key)).unwrap();
        assert!(connects(&leaf, &key, NAME, &ca).await);
        assert!(!connects(&leaf, &key, "other.shop.svc", &ca).await);
        assert!(!connects(&leaf, &key, NAME, &other).await);
        assert!(!connects(&leaf, &key, NAME, "not PEM").await);
    }

    #[tokio::test]
    async fn self_signed_certificate_in_the_bundle_is_accepted_until_it_expires() {
        let (key, mut params) = (KeyPair::generate().unwrap(), authority_params());
        let valid = params.self_signed(&key).unwrap();
        assert!(connects(&valid, &key, NAME, &valid.pem()).await);
        assert!(!connects(&valid, &key, "other.shop.svc", &valid.pem()).await);
        params.not_after = rcgen::date_time_ymd(1976, 1, 1);
        let expired = params.self_signed(&key).unwrap();
        assert!(!connects(&expired, &key, NAME, &expired.pem()).await);
    }
}
