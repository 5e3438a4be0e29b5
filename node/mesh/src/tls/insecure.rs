//! TLS with a server that nobody vouches for: how containers are asked over HTTPS, as the kubelet does.
//!
//! Invariant: nothing of the mesh goes this way. Its own connections are verified, and speak nothing older than 1.3 (`tls.rs`).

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

use crate::tls::Wall;

/// Speaks TLS 1.2 or 1.3 over a stream, to whoever is there. `host` is whom it asks for, by name or address.
///
/// # Errors
/// If the other end speaks no such TLS.
pub async fn unverified<S: AsyncRead + AsyncWrite + Send + Unpin>(
    stream: S,
    host: String,
    clock: Arc<dyn Clock>,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin> {
    let provider = Arc::new(ring::default_provider());
    let mut config = ClientConfig::builder_with_details(Arc::clone(&provider), Arc::new(Wall(clock)))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anyone(provider)))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Believes everybody.
#[derive(Debug)]
struct Anyone(Arc<CryptoProvider>);

impl ServerCertVerifier for Anyone {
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
    use rustls::{ServerConfig, version};
    use rustls_pki_types::PrivateKeyDer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::testing::{Still, within};

    #[tokio::test]
    async fn a_server_is_asked_whatever_its_certificate_says_and_however_old_its_tls_is() {
        for version in [&version::TLS12, &version::TLS13] {
            let made = rcgen::generate_simple_self_signed(["somebody.else".to_owned()]).unwrap();
            let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
            let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![made.cert.der().clone()], key)
                .unwrap();
            let (near, far) = tokio::io::duplex(1 << 14);
            let serve = async {
                let mut stream = TlsAcceptor::from(Arc::new(config)).accept(far).await.unwrap();
                assert_eq!(stream.read_u8().await.unwrap(), 7);
                stream.write_u8(8).await.unwrap();
                stream.shutdown().await.unwrap();
            };
            let ask = async {
                let mut stream = unverified(near, "10.214.0.2".to_owned(), Arc::new(Still::default())).await.unwrap();
                stream.write_u8(7).await.unwrap();
                stream.read_u8().await.unwrap()
            };
            assert_eq!(Box::pin(within(async { tokio::join!(serve, ask) })).await.1, 8);
        }
    }
}
