//! TLS without certificate verification, for HTTPS container probes as in the kubelet.
//!
//! Mesh connections never use this module. They are verified and require TLS 1.3
//! (`node/mesh/src/tls.rs`).

use std::{io, sync::Arc};

use quorate_proto::clock::Clock;
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::tls::WallClock;

/// Performs a TLS 1.2 or 1.3 handshake over `stream` without verifying the server. `host` is the
/// server name or IP address to request.
///
/// # Errors
/// Fails if the server supports neither version.
pub async fn connect_insecure<S: AsyncRead + AsyncWrite + Send + Unpin>(
    stream: S,
    host: String,
    clock: Arc<dyn Clock>,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin> {
    let provider = Arc::new(ring::default_provider());
    let mut config = ClientConfig::builder_with_details(Arc::clone(&provider), Arc::new(WallClock(clock)))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NoVerification(provider)))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Accepts any server certificate.
#[derive(Debug)]
struct NoVerification(Arc<CryptoProvider>);

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::FakeClock;
    use rustls::{ServerConfig, version};
    use rustls_pki_types::PrivateKeyDer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::testing::with_timeout;

    #[tokio::test]
    async fn accepts_any_certificate_over_tls_1_2_and_1_3() {
        for version in [&version::TLS12, &version::TLS13] {
            let generated = rcgen::generate_simple_self_signed(["somebody.else".to_owned()]).unwrap();
            let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der()).unwrap();
            let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![generated.cert.der().clone()], key)
                .unwrap();
            let (near, far) = tokio::io::duplex(1 << 14);
            let serve = async {
                let mut stream = TlsAcceptor::from(Arc::new(config)).accept(far).await.unwrap();
                assert_eq!(stream.read_u8().await.unwrap(), 7);
                stream.write_u8(8).await.unwrap();
                stream.shutdown().await.unwrap();
            };
            let request = async {
                let mut stream =
                    connect_insecure(near, "10.214.0.2".to_owned(), Arc::new(FakeClock::default())).await.unwrap();
                stream.write_u8(7).await.unwrap();
                stream.read_u8().await.unwrap()
            };
            assert_eq!(Box::pin(with_timeout(async { tokio::join!(serve, request) })).await.1, 8);
        }
    }
}
