//! SPIFFE identities in certificates: `spiffe://<cluster>/node/<id>`, `spiffe://<cluster>/user/<name>`
//! for an administrator, and `spiffe://<cluster>/registered/<name>/<credential ID>` for any other user.
//!
//! Release 0.1 gives every `user` full access and rejects any other form, so a restricted user must
//! never have the `user` form.
//!
//! A DNS SAN states a node's role. Only members have [`ANY_NODE`], so that no client, of any release,
//! mistakes another node for an API server. Another one states a revision at which the node was
//! registered.
//!
//! Invariant: a certificate has exactly one URI SAN, which is matched exactly. The common name and
//! other names are never used for identity.

use std::fmt;

use data_encoding::HEXLOWER;
use quorate_proto::{
    clock::Timestamp,
    ids::{ClusterId, NodeId},
    kv::txn::Revision,
    rpc::cluster::NodeRole,
};
use ring::digest::{SHA256, digest};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::pki::identity::IdentityError;

/// A DNS name in every member certificate, for joining machines and clients that know no node ID yet.
pub const ANY_NODE: &str = "join.quorate.internal";

/// Returns the DNS name that all node certificates of a role share.
pub(crate) const fn role_name(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Member => ANY_NODE,
        NodeRole::Worker => "worker.quorate.internal",
        NodeRole::Witness => "witness.quorate.internal",
    }
}

/// The end of the DNS name that states a [`RegisteredAt`].
const REGISTERED_AT_SUFFIX: &str = ".registered.quorate.internal";

/// A point in the cluster's history at which a node was registered.
///
/// A node ID is never registered twice. A peer whose state has reached this point and lacks the node
/// therefore knows that the node was removed, and not that it joined later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegisteredAt {
    /// The number of the epoch. Revisions of different epochs are not comparable.
    pub epoch: u64,
    /// The revision of the state in which the issuer found the node.
    pub revision: Revision,
}

impl RegisteredAt {
    /// Returns the DNS name that states this point in a certificate.
    pub(crate) fn to_dns_name(self) -> String {
        format!("{}.{}{REGISTERED_AT_SUFFIX}", self.revision, self.epoch)
    }

    fn from_dns_name(name: &str) -> Option<Self> {
        let (revision, epoch) = name.strip_suffix(REGISTERED_AT_SUFFIX)?.split_once('.')?;
        Some(Self { epoch: epoch.parse().ok()?, revision: Revision(revision.parse().ok()?) })
    }
}

/// Maximum length of a user name in bytes.
pub(crate) const MAX_USER: usize = 64;

/// The subject of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// A node.
    Node(NodeId),
    /// An administrator.
    User(String),
    /// A user whose permissions come from RBAC.
    Registered {
        /// The user name.
        name: String,
        /// Identifies the credential across renewals, so that it can be revoked.
        id: String,
    },
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(formatter, "node/{node}"),
            Self::User(name) => write!(formatter, "user/{name}"),
            Self::Registered { name, id } => write!(formatter, "registered/{name}/{id}"),
        }
    }
}

/// The identity and expiry of a leaf certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leaf {
    pub(crate) cluster: ClusterId,
    pub(crate) subject: Subject,
    /// The role of a node. It has no meaning for a user.
    pub(crate) role: NodeRole,
    /// `None` for a user, and in the certificates that releases 0.1 and 0.2 issue.
    pub(crate) registered_at: Option<RegisteredAt>,
    pub(crate) not_after: Timestamp,
}

/// Returns the TLS server name of a node, so that the standard verifier checks the peer's identity.
pub(crate) fn server_name(cluster: ClusterId, node: NodeId) -> String {
    format!("{node}.node.{cluster}.internal")
}

pub(crate) fn uri(cluster: ClusterId, subject: &Subject) -> String {
    format!("spiffe://{cluster}/{subject}")
}

/// Returns the URI SAN of a cluster's CA, which in SPIFFE is the bare trust domain.
pub(crate) fn authority_uri(cluster: ClusterId) -> String {
    format!("spiffe://{cluster}")
}

/// Parses a leaf certificate without verifying it.
pub(crate) fn read_leaf(der: &[u8]) -> Result<Leaf, IdentityError> {
    let certificate = parse(der)?;
    let uri = only_uri(&certificate)?;
    let parts = uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once('/'));
    let (cluster, path) = parts.ok_or_else(|| IdentityError::Name(uri.clone()))?;
    let subject = match path.split_once('/') {
        Some(("node", id)) => id.parse().ok().map(Subject::Node),
        Some(("user", name)) if is_user_name(name) => Some(Subject::User(name.to_owned())),
        Some(("registered", rest)) => rest
            .split_once('/')
            .filter(|(name, id)| is_user_name(name) && is_user_name(id))
            .map(|(name, id)| Subject::Registered { name: name.to_owned(), id: id.to_owned() }),
        _ => None,
    };
    match (cluster.parse(), subject) {
        (Ok(cluster), Some(subject)) => Ok(Leaf {
            cluster,
            subject,
            role: role(&certificate),
            registered_at: registered_at(&certificate),
            not_after: not_after(&certificate)?,
        }),
        _ => Err(IdentityError::Name(uri)),
    }
}

/// Returns the cluster of a CA certificate.
pub(crate) fn read_authority(der: &[u8]) -> Result<ClusterId, IdentityError> {
    let certificate = parse(der)?;
    let uri = only_uri(&certificate)?;
    let cluster = uri.strip_prefix("spiffe://").and_then(|cluster| cluster.parse().ok());
    match cluster {
        Some(cluster) if certificate.is_ca() => Ok(cluster),
        _ => Err(IdentityError::Name(uri)),
    }
}

/// Returns the SHA-256 of a certificate's public key (SPKI), which join tokens pin.
pub(crate) fn pin(der: &[u8]) -> Result<[u8; 32], IdentityError> {
    let certificate = parse(der)?;
    let mut pin = [0; 32];
    pin.copy_from_slice(digest(&SHA256, certificate.tbs_certificate.subject_pki.raw).as_ref());
    Ok(pin)
}

/// Returns the fingerprint of a certificate's public key.
///
/// # Errors
/// Fails if the certificate is malformed.
pub fn fingerprint(der: &[u8]) -> Result<String, IdentityError> {
    Ok(HEXLOWER.encode(&pin(der)?))
}

/// Returns a certificate's public key as an uncompressed point.
///
/// # Errors
/// Fails if the certificate is malformed.
pub fn public_key(der: &[u8]) -> Result<Vec<u8>, IdentityError> {
    Ok(parse(der)?.public_key().subject_public_key.data.to_vec())
}

/// Returns the end of a certificate's lifetime.
///
/// # Errors
/// Fails if the certificate is malformed.
pub fn expiry(der: &[u8]) -> Result<Timestamp, IdentityError> {
    not_after(&parse(der)?)
}

/// Returns the common name of a certificate's subject.
pub(crate) fn read_common_name(der: &[u8]) -> Result<String, IdentityError> {
    let certificate = parse(der)?;
    let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    name.map(str::to_owned).ok_or(IdentityError::Malformed("certificate"))
}

/// Returns whether a CA certificate is a bridge: signed by an earlier CA, and not by itself.
pub(crate) fn is_bridge(der: &[u8]) -> bool {
    parse(der).is_ok_and(|certificate| certificate.issuer().as_raw() != certificate.subject().as_raw())
}

/// Returns whether a certificate's subject field is not empty.
pub(crate) fn has_subject_name(der: &[u8]) -> bool {
    parse(der).is_ok_and(|certificate| certificate.subject().iter().next().is_some())
}

/// Validates a user name. It may contain letters, digits and `-._@`, which need no URI escaping and
/// cannot form a path.
pub(crate) fn is_user_name(name: &str) -> bool {
    (1..=MAX_USER).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'@'))
        && !name.starts_with('.')
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, IdentityError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(IdentityError::Malformed("certificate")),
    }
}

fn only_uri(certificate: &X509Certificate<'_>) -> Result<String, IdentityError> {
    let names = certificate.subject_alternative_name().map_err(|_| IdentityError::Malformed("certificate"))?;
    let uris: Vec<&str> = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    match uris.as_slice() {
        [uri] => Ok((*uri).to_owned()),
        _ => Err(IdentityError::UriNames(uris.len())),
    }
}

fn role(certificate: &X509Certificate<'_>) -> NodeRole {
    let names = certificate.subject_alternative_name().ok().flatten();
    let has = |role: &NodeRole| {
        names
            .iter()
            .flat_map(|names| &names.value.general_names)
            .any(|name| *name == GeneralName::DNSName(role_name(*role)))
    };
    [NodeRole::Worker, NodeRole::Witness].into_iter().find(has).unwrap_or_default()
}

fn registered_at(certificate: &X509Certificate<'_>) -> Option<RegisteredAt> {
    let names = certificate.subject_alternative_name().ok().flatten()?;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => RegisteredAt::from_dns_name(name),
        _ => None,
    })
}

fn not_after(certificate: &X509Certificate<'_>) -> Result<Timestamp, IdentityError> {
    Timestamp::from_second(certificate.validity().not_after.timestamp())
        .map_err(|_| IdentityError::Malformed("certificate"))
}
