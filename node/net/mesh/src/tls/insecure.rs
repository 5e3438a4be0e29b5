//! TLS without certificate verification, for HTTPS container probes as in the kubelet.
//!
//! Mesh connections never use this module. They are verified and require TLS 1.3
//! (`node/net/mesh/src/tls.rs`).

use std::{io, sync::Arc};

use quorate_proto::clock::Clock;
use rustls::{
    AlertDescription, ClientConfig, DigitallySignedStruct, NamedGroup, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::pki::verify::ring_provider;
use crate::tls::WallClock;

/// Signature schemes that ring cannot verify. They are offered too, because no signature is checked.
const UNVERIFIABLE_SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::ECDSA_NISTP521_SHA512,
    // `rsa_pss_pss_sha256`, `rsa_pss_pss_sha384` and `rsa_pss_pss_sha512` (RFC 8446, section 4.2.3).
    SignatureScheme::Unknown(0x0809),
    SignatureScheme::Unknown(0x080a),
    SignatureScheme::Unknown(0x080b),
];

/// Performs a TLS 1.2 or 1.3 handshake without verifying the server, whose name or address is `host`.
///
/// A TLS 1.2 server with a P-521 certificate requires the client to list that key exchange group.
/// ring has no P-521 key exchange, and a server that prefers it would select it. The curve is
/// therefore listed only on a second connection, after the server has refused the first.
///
/// # Errors
/// Fails if the server supports neither TLS 1.2 nor 1.3 with a cipher suite and group of ring.
pub async fn connect_probe(
    stream: TcpStream,
    host: String,
    clock: Arc<dyn Clock>,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin> {
    let (server, mut provider) = (stream.peer_addr()?, ring_provider());
    let is_refused = |error: &io::Error| {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        cause == Some(&rustls::Error::AlertReceived(AlertDescription::HandshakeFailure))
    };
    match handshake(stream, host.clone(), Arc::clone(&clock), provider.clone()).await {
        Err(error) if is_refused(&error) => provider.kx_groups.push(&P521CertificateCurve),
        result => return result,
    }
    handshake(TcpStream::connect(server).await?, host, clock, provider).await
}

/// Lists P-521 as a supported group without implementing its key exchange.
#[derive(Debug)]
struct P521CertificateCurve;

impl SupportedKxGroup for P521CertificateCurve {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        Err(rustls::Error::General("the server selected P-521 key exchange, which is not supported".to_owned()))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

async fn handshake<S: AsyncRead + AsyncWrite + Send + Unpin>(
    stream: S,
    host: String,
    clock: Arc<dyn Clock>,
    provider: CryptoProvider,
) -> io::Result<TlsStream<S>> {
    let provider = Arc::new(provider);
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
pub(super) struct NoVerification(pub(super) Arc<CryptoProvider>);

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
        let verifiable = self.0.signature_verification_algorithms.supported_schemes();
        verifiable.into_iter().chain(UNVERIFIABLE_SCHEMES).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader},
        process::{Command, Stdio},
    };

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
            let config = ServerConfig::builder_with_provider(Arc::new(ring_provider()))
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
                    handshake(near, "10.214.0.2".to_owned(), Arc::new(FakeClock::default()), ring_provider())
                        .await
                        .unwrap();
                stream.write_u8(7).await.unwrap();
                stream.read_u8().await.unwrap()
            };
            assert_eq!(Box::pin(with_timeout(async { tokio::join!(serve, request) })).await.1, 8);
        }
    }

    /// Requests a page from OpenSSL's test server, which uses a new certificate with this key type.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    async fn probe_openssl(key: &str, server_options: &str) -> io::Result<[u8; 12]> {
        let dir = tempfile::tempdir().unwrap();
        let openssl = |arguments: String| {
            let mut command = Command::new("openssl");
            command.args(arguments.split(' ')).current_dir(dir.path());
            command
        };
        let generate = format!("req -x509 -nodes -subj /CN=web -keyout key.pem -out cert.pem -newkey {key}");
        let generated = openssl(generate).output().expect("the Debian package openssl is needed");
        assert!(generated.status.success(), "{generated:?}");
        let serve = format!("s_server -accept 127.0.0.1:0 -www -key key.pem -cert cert.pem {server_options}");
        let mut server = openssl(serve).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
        let address = lines.find_map(|line| line.strip_prefix("ACCEPT ").map(str::to_owned)).unwrap();
        let request = async {
            let stream = TcpStream::connect(address).await?;
            let mut stream = connect_probe(stream, "127.0.0.1".to_owned(), Arc::new(FakeClock::default())).await?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.map(|_| status)
        };
        let status = Box::pin(with_timeout(request)).await;
        server.kill().unwrap();
        server.wait().unwrap();
        status
    }

    #[tokio::test]
    async fn probe_accepts_keys_that_ring_cannot_verify() {
        let p521 = "ec -pkeyopt ec_paramgen_curve:P-521";
        for (key, server_options) in [
            (p521, "-tls1_3"),
            (p521, "-tls1_2"),
            ("rsa-pss", "-tls1_3"),
            ("rsa:2048", "-tls1_2 -serverpref -groups P-521:P-384"),
        ] {
            let status = probe_openssl(key, server_options).await.map_err(|error| error.to_string());
            assert_eq!(status, Ok(*b"HTTP/1.0 200"), "{key} {server_options}");
        }
    }
}
