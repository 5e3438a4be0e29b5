//! TLS to registries: their certificates, the handshake, and the causes of its failure.

mod installed;

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_fs::list_paths;
use quorate_http::Stream;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme, WantsVerifier,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::CryptoProvider,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use tokio_rustls::TlsConnector;

use self::installed::Verifier;
use crate::protocol::Cause;

/// Several times the size of a distribution's bundle of root certificates.
const MAX_FILE_BYTES: u64 = 4 << 20;

const SUPPORTED_KEYS: &str = "use P-256, P-384, Ed25519 or RSA of at least 2048 bits";

/// Certificates that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file or directory is unreadable.
    #[error("failed to read the CA certificates in {}", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file has other content.
    #[error("{} must hold CA certificates in PEM format, of at most {MAX_FILE_BYTES} bytes", .0.display())]
    Invalid(PathBuf),
    /// The machine trusts no CA.
    #[error("this machine has no root certificates: install the package `ca-certificates`")]
    NoRoots,
    /// The TLS library rejects its configuration.
    #[error("failed to set up TLS: {0}")]
    Setup(String),
}

/// The client side of TLS, for all servers of a session.
pub(crate) struct Connector {
    connector: TlsConnector,
    verifies: bool,
}

impl Connector {
    /// Trusts the machine's root certificates and `extra_roots`.
    pub(crate) fn verifying(extra_roots: Vec<CertificateDer<'static>>) -> Result<Self, CertificateError> {
        let mut installed = rustls_native_certs::load_native_certs().certs;
        installed.extend(extra_roots);
        let verifier = Verifier::new(installed).map_err(|error| CertificateError::Setup(error.to_string()))?;
        let config =
            config_builder()?.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
        Ok(Self { connector: Arc::new(config).into(), verifies: true })
    }

    pub(crate) fn accepting_any() -> Result<Self, CertificateError> {
        let builder = config_builder()?.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate));
        Ok(Self { connector: Arc::new(builder.with_no_client_auth()).into(), verifies: false })
    }

    pub(crate) const fn verifies(&self) -> bool {
        self.verifies
    }

    /// Completes the handshake with a host, which is a name or an address without brackets.
    pub(crate) async fn connect(&self, stream: Box<dyn Stream>, host: &str) -> io::Result<Box<dyn Stream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(self.connector.connect(name, stream).await?))
    }
}

fn config_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, CertificateError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring_provider()));
    builder.with_safe_default_protocol_versions().map_err(|error| CertificateError::Setup(error.to_string()))
}

/// Accepts any server. A signature proves nothing if anybody may choose the key.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ring_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Checks that the machine trusts any CA. Otherwise each registry would seem to have a bad certificate.
pub(crate) fn check_roots() -> Result<(), CertificateError> {
    if rustls_native_certs::load_native_certs().certs.is_empty() { Err(CertificateError::NoRoots) } else { Ok(()) }
}

/// Reads a file of one or more certificates.
pub(crate) fn read_file(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    let length = read.map_err(|source| CertificateError::Read { path: path.to_owned(), source })?;
    let certificates = if length as u64 > MAX_FILE_BYTES { None } else { parse(&bytes) };
    certificates.ok_or_else(|| CertificateError::Invalid(path.to_owned()))
}

/// Reads the files `*.crt` in a directory, which may be missing.
pub(crate) fn read_directory(directory: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let unreadable = |source| CertificateError::Read { path: directory.to_owned(), source };
    let mut certificates = Vec::new();
    for path in list_paths(directory).map_err(unreadable)? {
        if path.extension().is_some_and(|extension| extension == "crt") {
            certificates.extend(read_file(&path)?);
        }
    }
    Ok(certificates)
}

fn parse(bytes: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let text = crate::text::decode(bytes);
    let mut certificates = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>().ok()?;
    if certificates.is_empty() {
        // Windows exports a certificate as DER by default.
        certificates.push(CertificateDer::from(bytes.to_vec()));
    }
    let (_, invalid) = RootCertStore::empty().add_parsable_certificates(certificates.iter().cloned());
    (invalid == 0).then_some(certificates)
}

/// Returns ring's algorithms.
#[expect(
    deprecated,
    reason = "rustls would have a provider with post-quantum key exchange, but ring is the only one here"
)]
fn ring_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns the cause and the description of a failed connection, if it was the handshake that failed.
pub(crate) fn handshake_failure(error: &io::Error) -> Option<(Cause, String)> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    Some(match error {
        // The library's text lists the names in the certificate, which may be that of a private service.
        rustls::Error::InvalidCertificate(rustls::CertificateError::NotValidForNameContext { expected, .. }) => {
            (Cause::Certificate, format!("the certificate is not valid for name {:?}", expected.to_str()))
        }
        rustls::Error::InvalidCertificate(
            rustls::CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | rustls::CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => (
            Cause::Certificate,
            format!(
                "the certificate's CA uses a key or a hash that cannot be verified, such as P-521 or SHA-1; {SUPPORTED_KEYS}, or install the registry's own certificate as its `ca_file`"
            ),
        ),
        rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure) => {
            (Cause::Other, format!("the server supports none of the offered ciphers or signatures; {SUPPORTED_KEYS}"))
        }
        rustls::Error::InvalidCertificate(_) => (Cause::Certificate, error.to_string()),
        rustls::Error::InvalidMessage(_) => (Cause::WithoutTls, error.to_string()),
        _ => (Cause::Other, error.to_string()),
    })
}
