//! Certificates for registries, and the causes of failed handshakes.

use std::{
    error::Error,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use quorate_fs::list_paths;
use rustls::{RootCertStore, crypto::ring};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use crate::protocol::Cause;

/// Several times the size of a distribution's bundle of root certificates.
const MAX_FILE_BYTES: u64 = 4 << 20;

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
}

/// Prepares the process for TLS.
pub(crate) fn prepare() -> Result<(), CertificateError> {
    // This fails only if there already is a provider, and ring is the only one in this program.
    let _ = ring::default_provider().install_default();
    check_roots()
}

/// Without any root certificate, `oci-client` panics, even for plain HTTP.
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
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let mut certificates = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>().ok()?;
    if certificates.is_empty() {
        // Windows exports a certificate as DER by default.
        certificates.push(CertificateDer::from(bytes.to_vec()));
    }
    let (_, invalid) = RootCertStore::empty().add_parsable_certificates(certificates.iter().cloned());
    (invalid == 0).then_some(certificates)
}

/// Returns the cause of a failed connection, if it was the handshake that failed.
pub(crate) fn handshake_failure(error: &(dyn Error + 'static)) -> Option<Cause> {
    if let Some(error) = error.downcast_ref::<rustls::Error>() {
        return Some(match error {
            rustls::Error::InvalidCertificate(_) => Cause::Certificate,
            rustls::Error::InvalidMessage(_) => Cause::WithoutTls,
            _ => Cause::Other,
        });
    }
    // The source of an I/O error is the source of the error that it wraps, not that error itself.
    match error.downcast_ref::<io::Error>() {
        Some(error) => handshake_failure(error.get_ref()?),
        None => handshake_failure(error.source()?),
    }
}
