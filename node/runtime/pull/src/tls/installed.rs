//! Verification of a server's certificate, which may itself be one that the administrator installed.
//!
//! Go trusts such a certificate as it is. webpki would look for its issuer, and refuses one that is
//! marked as a CA, as that of `openssl req -x509` is.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        VerifierBuilderError, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

#[derive(Debug)]
pub(super) struct Verifier {
    installed: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    pub(super) fn new(installed: Vec<CertificateDer<'static>>) -> Result<Self, VerifierBuilderError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(installed.iter().cloned());
        let provider = Arc::new(super::ring_provider());
        Ok(Self { installed, chains: WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()? })
    }
}

/// Checks the time and the name. Any installed certificate would otherwise stand for every server.
fn verify_installed(certificate: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = now.as_secs().cast_signed();
    if now < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    // By default, `openssl req -x509` writes a common name and no subject alternative name.
    let mut common_names = parsed.subject().iter_common_name().flat_map(|common_name| common_name.as_str());
    let has_only_common_name = matches!(parsed.subject_alternative_name(), Ok(None));
    if has_only_common_name && common_names.any(|common_name| common_name.eq_ignore_ascii_case(&name.to_str())) {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.installed.iter().any(|installed| installed.as_ref() == certificate.as_ref()) {
            return verify_installed(certificate, name, now).map(|()| ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(certificate, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use quorate_process::Program;

    use super::*;

    /// Creates `NAME.crt` for the common name `registry.test`, valid for 30 days.
    fn create(directory: &Path, name: &str, options: &str) -> CertificateDer<'static> {
        let arguments =
            format!("req -x509 -nodes -subj /CN=registry.test -keyout {name}.key -out {name}.crt {options}");
        Program::new("openssl").args(arguments.split_whitespace()).current_dir(directory).run_blocking().unwrap();
        crate::tls::read_file(&directory.join(format!("{name}.crt"))).unwrap().remove(0)
    }

    fn verify(
        installed: &CertificateDer<'static>,
        shown: &CertificateDer<'_>,
        name: &str,
        days: u64,
    ) -> Result<(), String> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + days * 86_400));
        let verifier = Verifier::new(vec![installed.clone()]).unwrap();
        let verified = verifier.verify_server_cert(shown, &[], &name.try_into().unwrap(), &[], now);
        verified.map(drop).map_err(|error| crate::tls::handshake_failure(&std::io::Error::other(error)).unwrap().1)
    }

    #[test]
    fn installed_certificate_is_trusted_for_its_own_name_and_time() {
        let directory = tempfile::tempdir().unwrap();
        let plain = create(directory.path(), "plain", "");
        let named = create(directory.path(), "named", "-addext subjectAltName=DNS:other.test");
        assert_eq!(verify(&plain, &plain, "registry.test", 0), Ok(()));
        assert_eq!(verify(&named, &named, "other.test", 0), Ok(()));
        assert!(verify(&plain, &plain, "registry.test", 31).unwrap_err().contains("Expired"));
        assert!(verify(&plain, &plain, "other.test", 0).unwrap_err().contains("not valid for name"));
        assert!(verify(&named, &named, "registry.test", 0).unwrap_err().contains("not valid for name"));
        assert!(verify(&plain, &named, "other.test", 0).is_err());
    }

    #[test]
    fn unsupported_ca_is_explained_and_its_certificates_can_be_installed() {
        let directory = tempfile::tempdir().unwrap();
        let ca = create(directory.path(), "ca", "-newkey ec -pkeyopt ec_paramgen_curve:P-521 -sha512");
        let extensions = "-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:registry.test";
        let leaf = create(directory.path(), "leaf", &format!("-CA ca.crt -CAkey ca.key {extensions}"));
        assert!(verify(&ca, &leaf, "registry.test", 0).unwrap_err().contains("P-521"));
        assert_eq!(verify(&leaf, &leaf, "registry.test", 0), Ok(()));
    }
}
