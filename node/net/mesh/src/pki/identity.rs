//! Node and user identities: a private key, its certificate and the trusted CAs, and their storage
//! on disk.
//!
//! Invariant: a loaded identity is consistent. Its key matches its certificate, which has exactly
//! one URI name and is signed by the first CA. On disk it is one file, written atomically and
//! readable only by its owner.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use pem::Pem;
use quorate_proto::{
    clock::Timestamp,
    ids::{ClusterId, NodeId},
    random::Random,
    rpc::cluster::NodeRole,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair},
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::pki::{
    ca::ClusterAuthority,
    certificate::{Leaf, RegisteredAt, Subject, has_subject_name, pin, read_authority, read_leaf},
    verify,
};

pub(crate) mod key_file;

/// The name of the identity file in a node's data directory.
const FILE: &str = "identity.pem";
/// The PEM labels in the identity file (RFC 7468).
const KEY_LABEL: &str = "PRIVATE KEY";
const CERTIFICATE_LABEL: &str = "CERTIFICATE";
/// Maximum size of an identity file in bytes.
const MAX_FILE: usize = 64 << 10;
/// Maximum number of CAs that a cluster has at one time.
const MAX_AUTHORITIES: usize = 8;

/// An error while creating, loading or storing an identity.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The input could not be parsed.
    #[error("the {0} is malformed")]
    Malformed(&'static str),
    /// The input exceeds a size limit.
    #[error("the {what} has {length} bytes, more than the limit of {limit}")]
    TooLarge {
        /// The kind of input.
        what: &'static str,
        /// The actual size.
        length: usize,
        /// The maximum size.
        limit: usize,
    },
    /// A certificate without exactly one URI name.
    #[error("the certificate has {0} URI names, expected exactly one")]
    UriNames(usize),
    /// A URI name that names no node, user or cluster.
    #[error("the certificate's name `{0}` is not a Quorate identity")]
    Name(String),
    /// A user name that cannot be part of a certificate's name.
    #[error("invalid user name `{0}`: must be 1 to 64 letters, digits or `-._@`, and must not start with `.`")]
    UserName(String),
    /// The certificate has an unexpected subject.
    #[error("the certificate is for {found}, not for {expected}")]
    Subject {
        /// The actual subject.
        found: String,
        /// The expected subject.
        expected: String,
    },
    /// The private key does not match the certificate.
    #[error("the private key does not match the certificate")]
    KeyMismatch,
    /// The key uses an unsupported algorithm.
    #[error("the key is not ECDSA P-256")]
    Algorithm,
    /// A name for the serving certificate is invalid.
    #[error("`{0}` is neither a DNS name nor an IP address")]
    ServingName(String),
    /// The system failed to provide randomness for a signature.
    #[error("failed to create a signature")]
    Signature,
    /// The time is out of range for a certificate.
    #[error("the time is out of range for a certificate")]
    Time,
    /// The certificate is not signed by its CA or is not currently valid.
    #[error("certificate verification failed")]
    Untrusted(#[source] rustls::Error),
    /// The certificate library returned an error.
    #[error("failed to create the certificate")]
    Certificate(#[from] rcgen::Error),
    /// There is no identity: this machine has not joined.
    #[error("there is no identity in `{0}`: this machine is not a member of a cluster yet")]
    Absent(PathBuf),
    /// The identity file is corrupt.
    #[error("`{path}` is corrupt")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The parse or verification error.
        #[source]
        source: Box<IdentityError>,
    },
    /// The file is accessible to users other than its owner.
    #[error(
        "`{path}` has insecure permissions (mode {mode:o}, expected 0600): run `chmod 600` on it, and rejoin the \
         cluster if it may have been read"
    )]
    InsecurePermissions {
        /// The file.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// An I/O error on the file.
    #[error("`{path}` cannot be {doing}")]
    File {
        /// The file.
        path: PathBuf,
        /// `read`, `written` or `removed`.
        doing: &'static str,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

/// A private key (PKCS #8, DER). Zeroised on drop and hidden from `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey(Zeroizing<Vec<u8>>);

impl PrivateKey {
    /// From its DER.
    #[must_use]
    pub fn new(der: Vec<u8>) -> Self {
        Self(Zeroizing::new(der))
    }

    /// Generates an ECDSA P-256 key with ring's random generator.
    ///
    /// # Errors
    /// Fails if the system provides no randomness.
    pub fn generate() -> Result<Self, IdentityError> {
        Ok(Self::new(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_der()))
    }

    /// Its DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.0
    }

    /// Returns a key from [`Self::generate`] as an `ECPrivateKey` (RFC 5915) that names its curve.
    fn to_sec1(&self) -> Option<Zeroizing<Vec<u8>>> {
        // PKCS #8 wraps the same structure, but names the curve outside it.
        const ALGORITHM: &[u8] = b"\x30\x81\x87\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01";
        const P256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
        const WRAPPED_HEADER: &[u8] = b"\x04\x6d\x30\x6b";
        const HEADER: &[u8] = b"\x30\x77";
        const PARAMETERS_HEADER: &[u8] = b"\xa0\x0a";
        const VERSION_AND_SECRET_SIZE: usize = 37;

        let fields = self.0.strip_prefix(ALGORITHM)?.strip_prefix(P256)?.strip_prefix(WRAPPED_HEADER)?;
        let (secret, public_key) = fields.split_at_checked(VERSION_AND_SECRET_SIZE)?;
        Some(Zeroizing::new([HEADER, secret, PARAMETERS_HEADER, P256, public_key].concat()))
    }

    /// Creates a signing request (PKCS #10, DER) for this key. It requests no names or usages,
    /// because the CA sets them.
    ///
    /// # Errors
    /// Fails if the key is not ECDSA P-256.
    pub fn signing_request(&self) -> Result<Bytes, IdentityError> {
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(self.der()), &PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        Ok(Bytes::copy_from_slice(params.serialize_request(&key)?.der()))
    }

    /// Signs a message, which must start with a label that no TLS or X.509 structure starts with.
    pub(crate) fn sign(&self, message: &[u8]) -> Result<Bytes, IdentityError> {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, self.der(), &random);
        let signature = key.map_err(|_| IdentityError::Algorithm)?.sign(&random, message);
        Ok(Bytes::copy_from_slice(signature.map_err(|_| IdentityError::Signature)?.as_ref()))
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("…")
    }
}

/// The TLS credentials of a node or user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The private key.
    pub key: PrivateKey,
    /// The leaf certificate, in DER.
    pub leaf: Bytes,
    /// The cluster's authorities, in DER; the first one signed the leaf. Bridges follow them. Those
    /// are presented to peers, and are not trusted.
    pub authorities: Vec<Bytes>,
    /// The certificate's expiry time.
    pub not_after: Timestamp,
}

impl Credentials {
    /// Verifies that the parts match and are valid at `wall`, or at the certificate's expiry if
    /// `wall` is `None`.
    fn new(
        key: PrivateKey,
        leaf: Bytes,
        authorities: Vec<Bytes>,
        wall: Option<Timestamp>,
    ) -> Result<(Self, Leaf), IdentityError> {
        if authorities.len() > MAX_AUTHORITIES {
            return Err(IdentityError::TooLarge {
                what: "list of authorities",
                length: authorities.len(),
                limit: MAX_AUTHORITIES,
            });
        }
        let read = read_leaf(&leaf)?;
        let first = authorities.first().ok_or(IdentityError::Malformed("list of authorities"))?;
        let cluster = read_authority(first)?;
        if cluster != read.cluster {
            return Err(IdentityError::Subject {
                found: format!("cluster {}", read.cluster),
                expected: format!("cluster {cluster}"),
            });
        }
        let credentials = Self { key, leaf, authorities, not_after: read.not_after };
        verify::certified_key(&credentials)?;
        verify::check_leaf(&credentials, wall.unwrap_or(read.not_after)).map_err(IdentityError::Untrusted)?;
        Ok((credentials, read))
    }

    fn to_pem(&self) -> Zeroizing<String> {
        let [key, leaf, authorities] = self.to_pem_parts();
        Zeroizing::new([key.as_str(), leaf.as_str(), authorities.as_str()].concat())
    }

    fn to_pem_parts(&self) -> [Zeroizing<String>; 3] {
        let certificate = |der: &Bytes| pem::encode(&Pem::new(CERTIFICATE_LABEL, der.as_ref()));
        let key = pem::encode(&Pem::new(KEY_LABEL, self.key.der()));
        let authorities = self.authorities.iter().map(certificate).collect();
        [key, certificate(&self.leaf), authorities].map(Zeroizing::new)
    }

    /// Parses stored credentials. An expired certificate is accepted, because it still identifies
    /// its owner and renewal starts from it. The signature is verified to detect corruption, which
    /// peers would reject permanently.
    fn from_pem(text: &[u8]) -> Result<(Self, Leaf), IdentityError> {
        if text.len() > MAX_FILE {
            return Err(IdentityError::TooLarge { what: "identity", length: text.len(), limit: MAX_FILE });
        }
        let mut parts = pem::parse_many(text).map_err(|_| IdentityError::Malformed("identity"))?.into_iter();
        let mut next = |label| parts.next().filter(|part| part.tag() == label).map(Pem::into_contents);
        let key = next(KEY_LABEL).map(PrivateKey::new).ok_or(IdentityError::Malformed("identity"))?;
        let leaf = next(CERTIFICATE_LABEL).map(Bytes::from).ok_or(IdentityError::Malformed("identity"))?;
        let authorities = parts.map(|part| Bytes::from(part.into_contents())).collect();
        Self::new(key, leaf, authorities, None)
    }
}

/// A node's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id.
    pub node: NodeId,
    /// The role that its certificate states.
    pub role: NodeRole,
    /// The node's key and certificates.
    pub credentials: Credentials,
}

impl Identity {
    /// Builds an identity from the result of a join or renewal, and verifies it at `wall`.
    ///
    /// # Errors
    /// Fails if the parts do not match, are not a node's, or are not valid at `wall`.
    pub fn assemble(
        key: PrivateKey,
        leaf: Bytes,
        authorities: Vec<Bytes>,
        wall: Timestamp,
    ) -> Result<Self, IdentityError> {
        Self::from_verified(Credentials::new(key, leaf, authorities, Some(wall))?)
    }

    /// Generates a key and signs it with a local CA, to bootstrap the first node of a cluster.
    ///
    /// # Errors
    /// Same as [`ClusterAuthority::issue_node`].
    pub fn issue(
        authority: &ClusterAuthority,
        node: NodeId,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Self, IdentityError> {
        let key = PrivateKey::generate()?;
        let leaf = authority.issue_node(&key.signing_request()?, (node, NodeRole::Member), wall, random)?;
        Self::assemble(key, leaf, vec![authority.certificate().clone()], wall)
    }

    /// Returns the point at which this node was registered, if its certificate states one.
    #[must_use]
    pub fn registered_at(&self) -> Option<RegisteredAt> {
        // The certificate was parsed when this identity was assembled, so it is not malformed.
        read_leaf(&self.credentials.leaf).ok()?.registered_at
    }

    /// Returns whether the certificate's subject field is not empty. Release 0.5 leaves it empty.
    #[must_use]
    pub fn has_subject_name(&self) -> bool {
        has_subject_name(&self.credentials.leaf)
    }

    /// Returns the SHA-256 of each trusted CA's public key, as pinned by join tokens.
    ///
    /// # Errors
    /// Does not fail for an identity that was assembled or loaded successfully.
    pub fn pins(&self) -> Result<Vec<[u8; 32]>, IdentityError> {
        self.credentials.authorities.iter().map(|authority| pin(authority)).collect()
    }

    /// Writes the identity to `directory` atomically and durably, with mode 0600.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn store(&self, directory: &Path) -> Result<(), IdentityError> {
        key_file::write(directory, FILE, &self.credentials.to_pem())
    }

    /// Loads the identity written by [`Self::store`]. Its certificate may have expired.
    ///
    /// # Errors
    /// Fails if the file is missing, has insecure permissions or is corrupt.
    pub fn load(directory: &Path) -> Result<Self, IdentityError> {
        let text = key_file::read(directory, FILE)?.ok_or_else(|| IdentityError::Absent(directory.to_owned()))?;
        let read = Credentials::from_pem(&text).and_then(Self::from_verified);
        read.map_err(|source| IdentityError::Corrupt { path: directory.join(FILE), source: Box::new(source) })
    }

    fn from_verified((credentials, leaf): (Credentials, Leaf)) -> Result<Self, IdentityError> {
        match leaf.subject {
            Subject::Node(node) => Ok(Self { cluster: leaf.cluster, node, role: leaf.role, credentials }),
            user @ (Subject::User(_) | Subject::Registered { .. }) => {
                Err(IdentityError::Subject { found: user.to_string(), expected: "a node".to_owned() })
            }
        }
    }
}

/// A user's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserIdentity {
    /// The user's cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub name: String,
    /// The user's key and certificates.
    pub credentials: Credentials,
}

impl UserIdentity {
    /// Generates a key and signs it with a local CA, for the cluster's first administrator.
    ///
    /// # Errors
    /// Same as [`ClusterAuthority::issue_user`].
    pub fn issue(
        authority: &ClusterAuthority,
        name: &str,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Self, IdentityError> {
        let key = PrivateKey::generate()?;
        let leaf = authority.issue_user(&key.signing_request()?, name, wall, random)?;
        Self::assemble(key, leaf, vec![authority.certificate().clone()], wall)
    }

    /// Builds an identity from the result of a renewal, and verifies it at `wall`.
    ///
    /// # Errors
    /// Fails if the parts do not match, are not a user's, or are not valid at `wall`.
    pub fn assemble(
        key: PrivateKey,
        leaf: Bytes,
        authorities: Vec<Bytes>,
        wall: Timestamp,
    ) -> Result<Self, IdentityError> {
        Self::from_verified(Credentials::new(key, leaf, authorities, Some(wall))?)
    }

    /// Encodes the key, certificate and CAs as PEM. The result must be stored readable only by its
    /// owner.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        self.credentials.to_pem()
    }

    /// Encodes the key, certificate and CAs as three separate PEM strings, for other programs.
    #[must_use]
    pub fn to_pem_parts(&self) -> [Zeroizing<String>; 3] {
        let [key, leaf, authorities] = self.credentials.to_pem_parts();
        // Java's fabric8 client takes the algorithm from the label, and otherwise assumes RSA.
        let labelled = |der: Zeroizing<Vec<u8>>| pem::encode(&Pem::new("EC PRIVATE KEY", der.as_slice())).into();
        [self.credentials.key.to_sec1().map_or(key, labelled), leaf, authorities]
    }

    /// Parses the output of [`Self::to_pem`]. The certificate may have expired.
    ///
    /// # Errors
    /// Fails if the text is corrupt or is a node's identity.
    pub fn from_pem(text: &str) -> Result<Self, IdentityError> {
        Self::from_verified(Credentials::from_pem(text.as_bytes())?)
    }

    fn from_verified((credentials, leaf): (Credentials, Leaf)) -> Result<Self, IdentityError> {
        match leaf.subject {
            Subject::User(name) | Subject::Registered { name, .. } => {
                Ok(Self { cluster: leaf.cluster, name, credentials })
            }
            node @ Subject::Node(_) => {
                Err(IdentityError::Subject { found: node.to_string(), expected: "a user".to_owned() })
            }
        }
    }
}

#[cfg(test)]
mod tests;
